//! `duramenctl cluster erasure`.

use duramen_client::when;
use duramen_types::{Clock as _, SystemClock};
use serde_json::{Value, json};

use crate::admin::{self, ADMIN_ACTION_TIMEOUT, Action};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output;

const PATH: &str = "/admin/erasure";

pub async fn run(to: &Connection, before: &str, as_json: bool) -> Result<(), CommandError> {
    let now = SystemClock::new().now();
    let invalid =
        |reason: &str| CommandError::usage(format!("--before: {reason}"), "give a point in time in the past");
    let before = when::parse(before, now).map_err(|error| invalid(&error.to_string()))?;
    if before > now {
        return Err(invalid("the time is in the future"));
    }
    let response = admin::call(to, Action::Read, PATH, ADMIN_ACTION_TIMEOUT).await?.document(PATH)?;
    let mut nodes = response["nodes"].as_array().cloned().unwrap_or_default();
    for files in nodes.iter_mut().filter_map(|node| node.get_mut("files")?.as_array_mut()) {
        files.retain(|file| file["oldest"].as_u64() <= Some(before.as_micros()));
    }
    let is_erased = !nodes.is_empty() && nodes.iter().all(|node| problems(node).is_empty());
    let before = when::format(before);
    if as_json {
        output::json(&json!({ "erased": is_erased, "before": before, "nodes": nodes }))?;
    } else {
        for node in &nodes {
            let mut lines = problems(node);
            if lines.is_empty() {
                lines.push(format!("no records from before {before}, except any that the archive still has"));
            }
            lines.iter().try_for_each(|line| {
                output::line(&format!("node {}: {}", node["node"], output::escaped(line)))
            })?;
        }
    }
    if is_erased {
        return Ok(());
    }
    Err(CommandError::failed(
        "not_erased",
        format!("a node may have records from before {before}"),
        "follow the advice for each node, and check again",
    ))
}

fn problems(node: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let files = node["files"].as_array().into_iter().flatten();
    let files = files
        .map(|file| format!("{} may have older records; {}", text(&file["path"]), text(&file["advice"])));
    node["error"]
        .as_str()
        .map(|error| format!("could not be checked: {error}"))
        .into_iter()
        .chain(files)
        .collect()
}

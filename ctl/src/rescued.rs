//! The `cluster rescued` command, which lists the outcomes of provisional acknowledgements whose leader failed.

use duramen_types::HybridTime;
use serde_json::Value;

use crate::admin::{ADMIN_ACTION_TIMEOUT, ADMIN_TIMEOUT, Action, call};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output::{self, items, size, text};

pub async fn run(to: &Connection, give_up: Option<u64>, as_json: bool) -> Result<(), CommandError> {
    let (action, path, limit) = match give_up {
        Some(node) => (Action::ArchiveChange, format!("/admin/nodes/{node}/give-up"), ADMIN_ACTION_TIMEOUT),
        None => (Action::Read, "/rescued".to_owned(), ADMIN_TIMEOUT),
    };
    let windows = call(to, action, &path, limit).await?.document(&path)?;
    if as_json {
        return output::json(&windows);
    }
    let rows: Vec<_> = items(&windows).flat_map(rows).collect();
    if rows.is_empty() {
        return output::line("no records were rescued, and none are possibly lost");
    }
    output::table(
        &["node", "shard", "term", "acknowledged after", "outcome", "records", "now in", "from offset"],
        rows,
    )?;
    if let Some(window) = items(&windows).find(|window| window["fate"] == "possibly_lost") {
        let node = &window["node"];
        output::line(&format!("to rescue the records, start node {node} with its old disk"))?;
        output::line(
            "if the node has rejoined after corruption, export them from its `.lost` directory; \
             see \"Records possibly lost\" in the runbook",
        )?;
        output::line(&format!(
            "if the disk is lost or the node was replaced, run: duramenctl cluster rescued --give-up {node}"
        ))?;
    }
    Ok(())
}

fn rows(window: &Value) -> Vec<Vec<String>> {
    let time =
        duramen_client::when::format(HybridTime::from_micros(window["time"].as_u64().unwrap_or_default()));
    let row = |outcome: &str, records: String, stream: &str, offset: &Value| {
        let [node, shard, term] = ["node", "shard", "term"].map(|name| text(&window[name]));
        vec![node, shard, term, time.clone(), outcome.to_owned(), records, stream.to_owned(), text(offset)]
    };
    let mut rows = Vec::new();
    for stream in items(&window["streams"]) {
        let name = format!("{}/{}", text(&stream["tenant"]), text(&stream["stream"]));
        rows.push(row("rescued", text(&stream["records"]), &name, &stream["first_offset"]));
    }
    if window["records_of_deleted_streams"] != 0 {
        rows.push(row("stream deleted", text(&window["records_of_deleted_streams"]), "-", &Value::Null));
    }
    if window["fate"] != "rescued" {
        let most = format!("at most {} or {} s", size(&window["most_bytes"]), window["most_seconds"]);
        rows.push(row(&text(&window["fate"]).replace('_', " "), most, "-", &Value::Null));
    }
    rows
}

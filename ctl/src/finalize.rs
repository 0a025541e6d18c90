//! `duramenctl cluster finalize`.

use duramen_client::ErrorCode;
use serde_json::Value;

use crate::admin::{self, ADMIN_ACTION_TIMEOUT, Action};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output;

const PATH: &str = "/admin/finalize";

pub async fn run(to: &Connection, dry_run: bool, as_json: bool) -> Result<(), CommandError> {
    let action = if dry_run { Action::Read } else { Action::ClusterChange };
    let result =
        admin::call(to, action, PATH, ADMIN_ACTION_TIMEOUT).await?.document(PATH).map_err(|error| {
            error
                .with_advice_for(
                    ErrorCode::Unimplemented,
                    "this node runs a release without feature levels; upgrade every node first",
                )
                .with_advice_for(
                    ErrorCode::InvalidArgument,
                    "this attempt changed nothing; `duramenctl cluster status` shows each node's release",
                )
                .with_advice_for(
                    ErrorCode::Unavailable,
                    "this attempt finalized nothing; `duramenctl cluster status` shows each node's address and state",
                )
        })?;
    if as_json {
        return output::json(&result);
    }
    describe(&result).iter().try_for_each(|line| output::line(line))?;
    let topics = result["uncompacted_topics"].as_array().map_or(&[][..], Vec::as_slice);
    if !topics.is_empty() {
        output::line(
            "these topics have cleanup.policy=compact, but keep every record until you run `duramenctl stream set TOPIC --compact`:",
        )?;
    }
    topics
        .iter()
        .filter_map(Value::as_str)
        .try_for_each(|topic| output::line(&format!("  {}", output::visible(topic))))
}

fn describe(result: &Value) -> Vec<String> {
    let previous = &result["previous_level"];
    let level = &result["level"];
    if previous == level {
        return vec![format!("feature level {level} is already active; there is nothing to finalize")];
    }
    let (summary, verb) = if result["dry_run"] == true {
        (
            format!(
                "dry run: every check passed, and finalizing would raise the feature level from {previous} to {level}"
            ),
            "would",
        )
    } else {
        (format!("raised the feature level from {previous} to {level}"), "will")
    };
    let way_back = match result["restore_point"].as_str() {
        Some(name) => format!("the only way back is the restore point {name}, which omits all later records"),
        None => "there is no restore point to go back to".to_owned(),
    };
    vec![summary, format!("releases that don't support level {level} {verb} no longer start; {way_back}")]
}

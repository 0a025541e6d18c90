//! The `status` and `metrics` commands.

use duramen_types::counted;
use serde_json::Value;

use crate::admin::{self, ADMIN_TIMEOUT, Action, call};
use crate::cluster;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output::{self, items, size, text, time, whole_seconds};

/// Prints a summary of the node, its shards and, in a cluster, all nodes.
pub async fn show(to: &Connection) -> Result<(), CommandError> {
    let status = admin::get(to, "/status").await?;
    if to.as_json {
        return output::json(&status);
    }
    output::fields(summary(&status))?;
    output::line("")?;
    let headings = ["shard", "role", "term", "streams", "first local", "synced", "committed", "archived"];
    let row = |shard: &Value| {
        let role = if shard["leader"] == true { "leader" } else { "follower" };
        let archived = if status["archive"].is_null() { &Value::Null } else { &shard["archived"] };
        let numbers =
            ["term", "streams", "local_first", "flushed", "committed"].map(|name| text(&shard[name]));
        [text(&shard["shard"]), role.to_owned()].into_iter().chain(numbers).chain([text(archived)]).collect()
    };
    output::table(&headings, items(&status["shards"]).map(row).collect())?;
    if items(&status["nodes"]).next().is_some() {
        output::line("")?;
        cluster::show_nodes(&status["nodes"])?;
    }
    Ok(())
}

fn summary(status: &Value) -> Vec<(&'static str, String)> {
    let disk = &status["disk"];
    let segments = counted(disk["segments"].as_u64().unwrap_or_default(), "segment");
    let full = if disk["full"] == true { " (full: appends are rejected)" } else { "" };
    vec![
        ("node", text(&status["node"])),
        ("version", text(&status["version"])),
        ("uptime", whole_seconds(&status["uptime_seconds"])),
        ("time", time(&status["time"])),
        ("cluster", text(&status["cluster"])),
        ("archive", status["archive"].as_str().map_or_else(|| "none".to_owned(), output::visible)),
        (
            "branch",
            status["branch"]
                .as_str()
                .filter(|name| !name.is_empty())
                .map_or_else(|| "-".to_owned(), output::visible),
        ),
        ("data directory", text(&status["data"])),
        ("WAL size", format!("{} in {segments}", size(&disk["bytes"]))),
        ("free disk space", format!("{}{full}", size(&disk["available_bytes"]))),
    ]
}

/// Prints the metrics unchanged or, with `--json`, as one JSON line per sample.
pub async fn metrics(to: &Connection) -> Result<(), CommandError> {
    let text = call(to, Action::Read, "/metrics", ADMIN_TIMEOUT).await?.text("/metrics")?;
    if !to.as_json {
        return output::line(text.trim_end());
    }
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some((series, value)) = line.rsplit_once(' ') {
            let number = value.parse::<f64>().map_or_else(|_| value.into(), Value::from);
            output::json(&output::object([("series", series.into()), ("value", number)]))?;
        }
    }
    Ok(())
}

//! The `archive` commands.

mod export_key;

use std::time::Duration;

use duramen_text::when;
use serde_json::Value;

use crate::admin::{self, Action};
use crate::cli::ArchiveCommand;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output::{self, items, size, text, time};

pub async fn run(to: &Connection, command: &ArchiveCommand) -> Result<(), CommandError> {
    match command {
        ArchiveCommand::Status => status(to).await,
        ArchiveCommand::Flush => flush(to).await,
        ArchiveCommand::Snapshot => snapshot(to).await,
        ArchiveCommand::Check => check(to, to.as_json).await,
        ArchiveCommand::ExportKey { file, data } => export_key::run(to, file, data.as_deref()).await,
    }
}

async fn status(to: &Connection) -> Result<(), CommandError> {
    let status = admin::get(to, "/admin/archive/status").await?;
    if to.as_json {
        return output::json(&status);
    }
    output::fields(summary(&status))?;
    let columns = ["shard", "committed", "archived", "manifest", "snapshot"];
    let rows = items(&status["shards"]).map(|shard| columns.map(|name| text(&shard[name])).into());
    output::line("")?;
    output::table(&columns, rows.collect())
}

async fn flush(to: &Connection) -> Result<(), CommandError> {
    let status = admin::run_action(to, Action::ArchiveChange, "/admin/archive/flush").await?;
    if to.as_json {
        return output::json(&status);
    }
    output::line("flushed: all records that were committed before this command are archived")?;
    output::fields(summary(&status))
}

/// Returns the rows that describe the archive as a whole, with one for each current error.
fn summary(status: &Value) -> Vec<(&'static str, String)> {
    let lag = match status["lag_entries"].as_u64().unwrap_or_default() {
        0 if items(&status["shards"]).any(|shard| shard["committed"] == 0)
            && status["reachable"] == false =>
        {
            "unknown".to_owned()
        }
        0 => "none (all records are archived)".to_owned(),
        entries => format!(
            "{:.1} s, {}, {entries} log {}",
            status["lag_seconds"].as_f64().unwrap_or_default(),
            size(&status["lag_bytes"]),
            if entries == 1 { "entry" } else { "entries" },
        ),
    };
    let errors = items(&status["troubles"]).map(|error| {
        (
            "error",
            format!(
                "{} (since {}): {}",
                text(&error["part"]),
                time(&error["since"]),
                text(&error["message"])
            ),
        )
    });
    let rows = [
        ("archive", text(&status["url"])),
        ("branch", text(&status["branch"])),
        ("state", if status["reachable"] == true { "ok" } else { "failing" }.to_owned()),
        ("recovery point", time(&status["closed_through"])),
        ("lag", lag),
    ];
    let state = &status["maintenance"];
    let copies = items(&status["second_archives"]).map(|copy| ("second archive", second_archive(copy)));
    rows.into_iter().chain(retention(state)).chain(maintenance(state)).chain(copies).chain(errors).collect()
}

fn second_archive(copy: &Value) -> String {
    let lag = when::format_duration(Duration::from_secs(copy["lag_seconds"].as_u64().unwrap_or_default()));
    let mut line = format!("{}: {lag} behind, reported {}", text(&copy["name"]), time(&copy["reported"]));
    if copy["overdue"] == true {
        line += "; OVERDUE, so its copy service may have stopped";
    }
    if copy["problem"].is_string() {
        line += &format!("; {}", text(&copy["problem"]));
    }
    line
}

/// Returns no rows for a node that doesn't report the retention window, or has not read it yet.
fn retention(state: &Value) -> Vec<(&'static str, String)> {
    if state["merging"].is_null() || state["erases"].is_null() {
        return Vec::new();
    }
    let Some(seconds) = state["window_seconds"].as_u64() else {
        return vec![("retention", "no window, so nothing expires".to_owned())];
    };
    let window = when::format_days(Duration::from_secs(seconds));
    vec![
        ("retention", format!("{window}, with the horizon at {}", time(&state["horizon"]))),
        ("erasure", if state["erases"] == true { "on" } else { "off" }.to_owned()),
    ]
}

/// Returns no rows for a node that doesn't report maintenance.
fn maintenance(state: &Value) -> Vec<(&'static str, String)> {
    let mode = match (state["merging"].as_bool(), state["hosted"] == true) {
        (None, _) => return Vec::new(),
        (Some(false), _) => {
            return vec![("maintenance", "merging is off; see `duramen-archiver expire --help`".to_owned())];
        }
        (Some(true), true) => "daily, on a node",
        (Some(true), false) => "only when `duramen-archiver expire --delete` runs",
    };
    let stalled = if state["stalled"] == true { "stalled; " } else { "" };
    let mut rows = vec![("maintenance", format!("{stalled}{mode}"))];
    if state["finished"].is_null() {
        rows.push(("last run", "none yet".to_owned()));
    } else {
        let freed = duramen_types::counted(state["freed_objects"].as_u64().unwrap_or_default(), "object");
        rows.push((
            "last run",
            format!("{}, freed {} in {freed}", time(&state["finished"]), size(&state["freed_bytes"])),
        ));
        rows.push((
            "objects",
            format!("{} ({}) after that run", text(&state["objects"]), size(&state["bytes"])),
        ));
    }
    if state["error"].is_string() {
        rows.push(("failed run", text(&state["error"])));
    }
    rows
}

/// Asks the node to write snapshots and prints them, or a notice if there was nothing new to write.
async fn snapshot(to: &Connection) -> Result<(), CommandError> {
    let written = admin::run_action(to, Action::ArchiveChange, "/admin/snapshot").await?;
    match written["snapshots"].as_array() {
        _ if to.as_json => output::json(&written),
        Some(none) if none.is_empty() => {
            output::line("nothing to do: every shard's latest snapshot is up to date")
        }
        _ => output::document(&written),
    }
}

/// Probes the archive's object store and prints the results. Fails if a probe failed or was skipped.
async fn check(to: &Connection, as_json: bool) -> Result<(), CommandError> {
    let report = admin::run_action(to, Action::ArchiveCheck, "/admin/archive/check").await?;
    let probes = report.get("probes").and_then(Value::as_array).cloned().unwrap_or_default();
    let outcomes: Vec<(String, String)> = probes.iter().map(|probe| outcome(&probe["outcome"])).collect();
    if as_json {
        output::json(&report)?;
    } else {
        let row = |(probe, (outcome, detail)): (&Value, &(String, String))| {
            let seconds = probe["duration_seconds"].as_f64().unwrap_or_default();
            let name = probe["name"].as_str().unwrap_or_default();
            vec![output::visible(name), outcome.clone(), format!("{seconds:.3}"), output::visible(detail)]
        };
        let headings = ["probe", "outcome", "seconds", "detail"];
        output::table(&headings, probes.iter().zip(&outcomes).map(row).collect())?;
    }
    if outcomes.iter().any(|(outcome, _)| outcome == "failed" || outcome == "skipped") {
        let what = format!(
            "the object store at {} did not pass all checks",
            report["url"].as_str().unwrap_or_default()
        );
        return Err(CommandError::failed(
            "archive",
            what,
            "fix the failed checks; archiving needs all of them to pass",
        ));
    }
    Ok(())
}

/// Splits a probe's outcome into a one-word status and a detail message, which may be empty.
fn outcome(outcome: &Value) -> (String, String) {
    match outcome {
        Value::Object(members) => members
            .iter()
            .next()
            .map(|(word, detail)| (word.clone(), detail.as_str().unwrap_or_default().to_owned()))
            .unwrap_or_default(),
        other => (other.as_str().unwrap_or_default().to_owned(), String::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn probe_outcome_splits_into_status_and_detail() {
        assert_eq!(outcome(&json!("passed")), ("passed".to_owned(), String::new()));
        assert_eq!(outcome(&json!({ "failed": "denied" })), ("failed".to_owned(), "denied".to_owned()));
    }

    #[test]
    fn summary_shows_the_lag_and_each_error() {
        let rows = summary(&json!({
            "reachable": false, "lag_entries": 7, "lag_bytes": 2048, "lag_seconds": 12.34, "closed_through": null,
            "troubles": [{ "part": "store", "message": "expired token", "since": 1_795_684_147_000_000_u64 }],
        }));
        let row = |name: &str| rows.iter().find(|row| row.0 == name).unwrap().1.as_str();
        assert_eq!((row("state"), row("recovery point")), ("failing", "-"));
        assert_eq!(row("lag"), "12.3 s, 2.0 KiB, 7 log entries");
        assert_eq!(row("error"), "store (since 2026-11-26T09:09:07Z): expired token");
    }
}

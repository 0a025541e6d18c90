//! `table status`.

use std::time::Duration;

use duramen_client::when;
use duramen_table::{Error, Lag, Source, StaleReason, Status};
use duramen_types::{Clock as _, HybridTime, SystemClock, counted};
use serde_json::{Value, json};

use super::file::TableFile;
use super::progress::{Verbosity, problems};
use crate::error::CommandError;
use crate::output;

struct Report<'a> {
    source: &'a Source,
    status: Status,
    rows: u64,
    lag: Option<&'a Lag>,
}

/// Prints the file's status even if the cluster is unreachable, and then fails. It never writes to the file.
pub async fn show(file: TableFile<'_>, is_offline: bool) -> Result<(), CommandError> {
    let table = file.open()?;
    let (lag, mismatch) =
        if is_offline || table.source().as_of.is_some() { (Ok(None), None) } else { compare(file).await };
    let mut status = file.explain(table.status())?;
    if status.stale.is_none() && mismatch.is_some() && !file.to.as_json {
        eprintln!(
            "note: the table doesn't match this cluster; the file is unchanged, and still serves its rows"
        );
    }
    status.stale = status.stale.or(mismatch);
    let report = Report {
        source: table.source(),
        status,
        rows: file.explain(table.count())?,
        lag: lag.as_ref().ok().and_then(Option::as_ref),
    };
    if file.to.as_json { output::json(&report.document()) } else { output::fields(report.fields()) }?;
    match report.status.stale {
        Some(reason) => file.explain(Err(Error::Stale(reason))),
        None => lag.map(drop),
    }
}

/// Returns the lag, and the evidence if the table doesn't match the cluster.
async fn compare(file: TableFile<'_>) -> (Result<Option<Lag>, CommandError>, Option<StaleReason>) {
    let follower = match file.follower(Verbosity::Delays).await {
        Ok(follower) => follower,
        Err(error) => return (Err(error), None),
    };
    match follower.lag().await {
        Err(Error::Stale(reason)) => (Ok(None), Some(reason)),
        lag => (file.explain(lag).map(Some), None),
    }
}

impl Report<'_> {
    const fn state(&self) -> &'static str {
        match (self.status.stale, self.status.is_built) {
            (Some(_), _) => "stale",
            (None, true) => "ready",
            (None, false) => "building",
        }
    }

    fn document(&self) -> Value {
        let Self { source, status, rows, lag } = self;
        let partitions = status.positions.iter().map(|position| {
            json!({ "partition": position.partition, "first_offset": position.trimmed.get(), "next_offset": position.next.get() })
        });
        json!({
            "tenant": source.tenant.as_str(),
            "stream": source.stream.as_str(),
            "as_of": source.as_of.map(HybridTime::as_micros),
            "state": self.state(),
            "stale_reason": status.stale,
            "rows": rows,
            "partitions": partitions.collect::<Value>(),
            "current_at": source.as_of.or(status.current_at()).map(HybridTime::as_micros),
            "lag_records": lag.map(|lag| lag.records),
            "lag_seconds": lag.map(|lag| lag.time.as_secs_f64()),
            "rescued": lag.map(|lag| lag.rescued.iter().map(|name| name.as_str()).collect::<Value>()),
            "counters": status.counters,
            "schema": status.schema.text(),
            "cursor": status.cursor.as_ref().map(|name| name.as_str()),
            "rebuilt_records": status.rebuilt_records,
            "last_error": status.last_error.as_ref().map(|(time, message)| json!({ "time": time.as_micros(), "message": message })),
        })
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        let Self { source, status, rows, lag } = self;
        let mut fields = vec![
            ("stream", source.to_string()),
            ("state", self.state().to_owned()),
            ("rows", rows.to_string()),
        ];
        fields.extend(status.positions.iter().map(|position| match status.positions.len() {
            1 => ("next offset", position.next.to_string()),
            _ => ("next offset", format!("{} in partition {}", position.next, position.partition)),
        }));
        if let Some(lag) = lag {
            fields.push(("lag", format!("{}, {}", counted(lag.records, "record"), rounded(lag.time))));
            fields.extend(
                lag.rescued
                    .iter()
                    .map(|name| ("rescued", format!("the records of {name} are not in the table"))),
            );
        } else if source.as_of.is_none() {
            fields.extend(status.current_at().map(|time| ("current at", with_age(time))));
        }
        let columns: Vec<_> = status
            .schema
            .columns()
            .iter()
            .map(|column| format!("{} ({})", column.name, column.kind))
            .collect();
        if !columns.is_empty() {
            fields.push(("columns", columns.join(", ")));
        }
        fields.extend(status.schema.expiry_header().map(|name| ("expiry header", name.to_owned())));
        let total = status.counters.records;
        fields.extend(
            problems(&status.counters)
                .map(|(count, problem)| ("warning", format!("{count} of {total} records {problem}"))),
        );
        fields.extend(status.cursor.as_ref().map(|name| ("cursor", name.to_string())));
        fields.extend(
            status.rebuilt_records.map(|count| {
                ("rebuild", format!("running or interrupted, after {}", counted(count, "record")))
            }),
        );
        fields.extend(
            status
                .last_error
                .iter()
                .map(|(time, message)| ("last error", format!("{}: {message}", with_age(*time)))),
        );
        fields.into_iter().map(|(name, text)| (name, output::visible(&text))).collect()
    }
}

pub fn with_age(time: HybridTime) -> String {
    format!("{} ({} ago)", when::format(time), rounded(SystemClock::new().now().since(time)))
}

fn rounded(duration: Duration) -> String {
    if duration.as_secs() == 0 { format!("{}ms", duration.as_millis()) } else { when::format_days(duration) }
}

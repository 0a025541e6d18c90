//! `stream history` and `stream list --deleted`.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;

use duramen_client::{Client, Error, StreamEvent, StreamEvents, when};
use duramen_types::{HybridTime, StreamEventKind, StreamName, counted};
use serde_json::{Value, json};

use crate::catalog::{PAGE_SIZE, all_pages, time_json};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output;
use crate::restore::{records, records_of, restore_json, settings};

pub async fn show(client: &Client, stream: &StreamName, to: &Connection) -> Result<(), CommandError> {
    let (mut events, since) =
        all_events(async |page| client.stream_history(stream, PAGE_SIZE, page.as_deref()).await).await?;
    events.reverse();
    if to.as_json {
        return print_json(&events);
    }
    // A purge of a topic has one event for each partition.
    let changes = events.chunk_by(|one, next| one.kind == next.kind && one.just_before == next.just_before);
    let row = |events: &[StreamEvent]| {
        let event = &events[0];
        let kind = event.kind.map_or_else(|| "unknown".to_owned(), |kind| kind.to_string());
        let can_undo =
            !matches!(event.kind, Some(StreamEventKind::Created | StreamEventKind::RestoreCancelled));
        let before = if can_undo { when::format(event.just_before) } else { "-".to_owned() };
        vec![when::format(event.time), kind, before, summary(stream, events)]
    };
    print_table(&["time", "event", "just before", "details"], changes.map(row).collect(), since)
}

/// Describes the events of one change, which may concern several partitions.
fn summary(stream: &StreamName, events: &[StreamEvent]) -> String {
    match events {
        [only] if only.stream == stream.as_str() => details(only),
        [only] => format!("{} in {}", details(only), output::visible(&only.stream)),
        _ => {
            let partitions: BTreeSet<_> = events.iter().map(|event| &event.stream).collect();
            format!(
                "{} in {}",
                counted(events.iter().map(removed_records).sum::<u64>(), "record"),
                counted(partitions.len() as u64, "partition")
            )
        }
    }
}

/// The number of records that a trim or a deletion has removed.
fn removed_records(event: &StreamEvent) -> u64 {
    let Range { start, end } = event.offsets;
    event.trimmed_from.map_or(end.since(start), |from| start.since(from))
}

pub async fn list_deleted(client: &Client, prefix: &str, to: &Connection) -> Result<(), CommandError> {
    let (events, since) =
        all_events(async |page| client.list_deleted_streams(prefix, PAGE_SIZE, page.as_deref()).await)
            .await?;
    let row = |event: &StreamEvent| {
        vec![output::visible(&event.stream), removed_records(event).to_string(), when::format(event.time)]
    };
    if to.as_json {
        return print_json(&events);
    }
    print_table(&["stream", "records", "deleted"], events.iter().map(row).collect(), since)
}

/// Returns the events of all pages, and the time since which they are complete.
async fn all_events(
    list: impl AsyncFn(Option<String>) -> Result<StreamEvents, Error>,
) -> Result<(Vec<StreamEvent>, HybridTime), Error> {
    let since = Cell::new(HybridTime::ZERO);
    let page = async |page| {
        let events = list(page).await?;
        since.set(events.complete_since.unwrap_or_default());
        Ok(events.page)
    };
    Ok((all_pages(page).await?, since.get()))
}

fn print_json(events: &[StreamEvent]) -> Result<(), CommandError> {
    events.iter().try_for_each(|event| output::json(&event_json(event)))
}

fn print_table(headings: &[&str], rows: Vec<Vec<String>>, since: HybridTime) -> Result<(), CommandError> {
    output::table(headings, rows)?;
    eprintln!("note: the history starts at {}", when::format(since));
    Ok(())
}

fn details(event: &StreamEvent) -> String {
    match (&event.config, event.trimmed_from, &event.restore) {
        (Some(config), ..) => settings(config),
        (_, Some(from), _) => records(&(from..event.offsets.start)),
        (.., Some(restore)) => format!(
            "{} of {} as of {}: {}",
            restore.mode,
            restore.source,
            when::format(restore.as_of),
            records_of(restore, &restore.offsets)
        ),
        _ => counted(removed_records(event), "record"),
    }
}

fn event_json(event: &StreamEvent) -> Value {
    json!({
        "stream": event.stream,
        "id": event.id,
        "kind": event.kind,
        "time": time_json(event.time),
        "just_before": time_json(event.just_before),
        "first_readable": event.offsets.start,
        "tail": event.offsets.end,
        "trimmed_from": event.trimmed_from,
        "config": event.config,
        "restore": event.restore.as_ref().map(restore_json),
    })
}

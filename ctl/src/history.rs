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
use crate::restore::{Counts, requested_mode, restore_json, settings};

pub async fn show(client: &Client, stream: &StreamName, to: &Connection) -> Result<(), CommandError> {
    let (mut events, since) =
        all_events(async |page| client.stream_history(stream, PAGE_SIZE, page.as_deref()).await).await?;
    events.reverse();
    let counts = &Counts::look_up(client, events.iter().filter_map(|event| event.restore.as_ref()), to).await;
    if to.as_json {
        return print_json(&events, counts);
    }
    // A purge of a topic has one event for each partition.
    let changes = events.chunk_by(|one, next| one.kind == next.kind && one.just_before == next.just_before);
    let row = |events: &[StreamEvent]| {
        let event = &events[0];
        let kind = event.kind.map_or_else(|| "unknown".to_owned(), |kind| kind.to_string());
        let can_undo =
            !matches!(event.kind, Some(StreamEventKind::Created | StreamEventKind::RestoreCancelled));
        let before = if can_undo { when::format(event.just_before) } else { "-".to_owned() };
        vec![when::format(event.time), kind, before, summary(stream, events, counts)]
    };
    print_table(&["time", "event", "just before", "details"], changes.map(row).collect(), since)
}

/// Describes the events of one change, which may concern several partitions.
fn summary(stream: &StreamName, events: &[StreamEvent], counts: &Counts) -> String {
    match events {
        [only] if only.stream == stream.as_str() => details(only, counts),
        [only] => format!("{} in {}", details(only, counts), output::visible(&only.stream)),
        _ => {
            let partitions: BTreeSet<_> = events.iter().map(|event| &event.stream).collect();
            format!(
                "{} in {}",
                counted(events.iter().map(removed_offsets).sum::<u64>(), "offset"),
                counted(partitions.len() as u64, "partition")
            )
        }
    }
}

/// The number of offsets that a trim or a deletion has removed. The history doesn't know which of them were in gaps.
fn removed_offsets(event: &StreamEvent) -> u64 {
    let Range { start, end } = event.offsets;
    event.trimmed_from.map_or(end.since(start), |from| start.since(from))
}

pub async fn list_deleted(client: &Client, prefix: &str, to: &Connection) -> Result<(), CommandError> {
    let (events, since) =
        all_events(async |page| client.list_deleted_streams(prefix, PAGE_SIZE, page.as_deref()).await)
            .await?;
    let row = |event: &StreamEvent| {
        let expired = if event.is_expired { " (expired)" } else { "" };
        let deleted = format!("{}{expired}", when::format(event.time));
        vec![output::visible(&event.stream), removed_offsets(event).to_string(), deleted]
    };
    if to.as_json {
        return events.iter().try_for_each(|event| {
            let mut shown = event_json(event, &Counts::default());
            shown["expired"] = event.is_expired.into();
            output::json(&shown)
        });
    }
    print_table(&["stream", "offsets", "deleted"], events.iter().map(row).collect(), since)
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

fn print_json(events: &[StreamEvent], counts: &Counts) -> Result<(), CommandError> {
    events.iter().try_for_each(|event| output::json(&event_json(event, counts)))
}

fn print_table(headings: &[&str], rows: Vec<Vec<String>>, since: HybridTime) -> Result<(), CommandError> {
    output::table(headings, rows)?;
    eprintln!("note: the history starts at {}", when::format(since));
    Ok(())
}

fn details(event: &StreamEvent, counts: &Counts) -> String {
    match (&event.config, event.trimmed_from, &event.restore) {
        (Some(config), ..) => settings(config),
        (_, Some(from), _) => format!("offsets {from} to {}", event.offsets.start.get().saturating_sub(1)),
        (.., Some(restore)) => format!(
            "{} of {} as of {}: {}",
            requested_mode(restore),
            restore.source,
            when::format(restore.as_of),
            counts.describe(restore)
        ),
        _ => counted(removed_offsets(event), "offset"),
    }
}

fn event_json(event: &StreamEvent, counts: &Counts) -> Value {
    json!({
        "stream": event.stream,
        "id": event.id,
        "kind": event.kind,
        "time": time_json(event.time),
        "just_before": time_json(event.just_before),
        "first_readable": event.offsets.start,
        "tail": event.offsets.end,
        "partition_tail": event.partition_tail,
        "trimmed_from": event.trimmed_from,
        "config": event.config,
        "restore": event.restore.as_ref().map(|restore| restore_json(restore, counts)),
    })
}

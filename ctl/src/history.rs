//! `stream history` and `stream list --deleted`.

use std::cell::Cell;

use duramen_client::{Client, Error, StreamEvent, StreamEvents, when};
use duramen_types::{HybridTime, StreamEventKind, StreamName};
use serde_json::{Value, json};

use crate::catalog::{PAGE_SIZE, all_pages, time_json, try_describe};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output;
use crate::restore::{records, records_of, restore_json, settings};
use crate::topic::only_first_partition;

pub async fn show(client: &Client, stream: &StreamName, to: &Connection) -> Result<(), CommandError> {
    let (mut events, since) =
        all_events(async |page| client.stream_history(stream, PAGE_SIZE, page.as_deref()).await).await?;
    events.reverse();
    let row = |event: &StreamEvent| {
        let kind = event.kind.map_or_else(|| "unknown".to_owned(), |kind| kind.to_string());
        let can_undo =
            !matches!(event.kind, Some(StreamEventKind::Created | StreamEventKind::RestoreCancelled));
        let before = if can_undo { when::format(event.just_before) } else { "-".to_owned() };
        vec![when::format(event.time), kind, before, details(event)]
    };
    print(&events, since, &["time", "event", "just before", "details"], row, to)?;
    if !to.as_json
        && let Some(note) =
            try_describe(client, stream, to).await.and_then(|topic| only_first_partition(stream, &topic))
    {
        eprintln!("{note}");
    }
    Ok(())
}

pub async fn list_deleted(client: &Client, prefix: &str, to: &Connection) -> Result<(), CommandError> {
    let (events, since) =
        all_events(async |page| client.list_deleted_streams(prefix, PAGE_SIZE, page.as_deref()).await)
            .await?;
    let row = |event: &StreamEvent| {
        vec![
            output::visible(&event.stream),
            event.offsets.start.to_string(),
            event.offsets.end.to_string(),
            when::format(event.time),
        ]
    };
    print(&events, since, &["stream", "first", "tail", "deleted"], row, to)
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

fn print(
    events: &[StreamEvent],
    since: HybridTime,
    headings: &[&str],
    row: impl Fn(&StreamEvent) -> Vec<String>,
    to: &Connection,
) -> Result<(), CommandError> {
    if to.as_json {
        return events.iter().try_for_each(|event| output::json(&event_json(event)));
    }
    output::table(headings, events.iter().map(row).collect())?;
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
        _ => records(&event.offsets),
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

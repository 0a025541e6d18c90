//! The `stream trim` command, for one partition or for all.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_client::{Client, CursorInfo, SearchOptions};
use duramen_types::{Clock as _, Gaps, HybridTime, Offset, StreamName, SystemClock, counted};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;

use crate::catalog::{
    PAGE_SIZE, all_pages, as_of_just_before, describe_timeout, suggested, try_describe,
    try_describe_compaction, with_time,
};
use crate::cli::TrimArgs;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::{output, topic};

const CONCURRENT_PARTITIONS: usize = 16;

pub async fn run(client: &Client, args: &TrimArgs, to: &Connection) -> Result<(), CommandError> {
    let statuses = try_describe_compaction(client, &args.stream, to).await;
    let gaps = Vec::from_iter(statuses.into_iter().map(|status| status.reverted));
    match args.to {
        Some(offset) if !args.all_partitions => trim(client, &args.stream, offset, &gaps, to).await,
        _ => trim_topic(client, args, &gaps, to).await,
    }
}

/// The number of `offsets` of a partition that are outside its gaps.
fn count_records(gaps: &[Gaps], index: u32, offsets: Range<Offset>) -> u64 {
    gaps.get(index as usize).cloned().unwrap_or_default().count_outside(offsets)
}

/// The offsets to delete in each partition that has any.
async fn plan(client: &Client, args: &TrimArgs) -> Result<Vec<(u32, Range<Offset>)>, CommandError> {
    topic::require_topic("--all-partitions", &args.stream)?;
    if args.before > Some(SystemClock::new().now()) {
        return Err(CommandError::usage(
            "--before is in the future",
            "to delete all records, use --before now",
        ));
    }
    let mut options = SearchOptions::default();
    options.before = args.before;
    options.limit = Some(0);
    // This comes first, so that it has every transaction that still holds the search back.
    let held = held_offsets(client, &args.stream).await?;
    let mut plan = Vec::from_iter((0..).zip(client.search(&args.stream, &options).await?.offsets));
    for (index, offsets) in &mut plan {
        let reaches_held = held.get(&*index).is_some_and(|first| *first <= offsets.end);
        if let Some(before) = args.before
            && reaches_held
        {
            return Err(held_back(*index, before));
        }
        if args.to > Some(offsets.end) {
            let what = format!("partition {index} ends at offset {}, so nothing was trimmed", offsets.end);
            return Err(CommandError::failed(
                "out_of_range",
                what,
                "give a lower offset, or use --before TIME",
            ));
        }
        offsets.end = args.to.unwrap_or(offsets.end);
    }
    plan.retain(|(_, offsets)| !offsets.is_empty());
    Ok(plan)
}

/// The last stable offset of each partition in which an open transaction holds records back. A search ends there.
async fn held_offsets(client: &Client, name: &StreamName) -> Result<BTreeMap<u32, Offset>, CommandError> {
    let streams = Box::pin(topic::describe(client, name, None)).await?.streams;
    let mut options = SearchOptions::default();
    options.limit = Some(0);
    let searched = client.search(name, &options).await?.offsets;
    let held = streams.iter().filter_map(|stream| {
        let (_, index) = topic::partition_of(stream);
        let stable = searched.get(index as usize)?.end;
        (stable < stream.tail).then_some((index, stable))
    });
    Ok(held.collect())
}

fn held_back(partition: u32, before: HybridTime) -> CommandError {
    CommandError::failed(
        "unavailable",
        format!("an open transaction holds back records of partition {partition} that may be older than --before, so nothing was trimmed"),
        format!(
            "wait until `duramenctl transaction list` no longer shows it, and run the command again with --before {}",
            duramen_client::when::format(before)
        ),
    )
    .with_retryable(true)
}

async fn trim_topic(
    client: &Client,
    args: &TrimArgs,
    gaps: &[Gaps],
    to: &Connection,
) -> Result<(), CommandError> {
    let topic = &args.stream;
    let plan = plan(client, args).await?;
    let trim = async |(index, offsets): &(u32, Range<Offset>)| {
        let stream = topic.partition(*index);
        let time = if args.dry_run { None } else { Some(client.trim_stream(&stream, offsets.end).await?.1) };
        Ok::<_, CommandError>((time, passed_cursors(client, &stream, offsets.end, to).await))
    };
    let results = stream::iter(&plan).map(trim).buffered(CONCURRENT_PARTITIONS).try_collect::<Vec<_>>().await;
    let advice = "some partitions may be trimmed; run the command again, or undo it with `duramenctl stream restore --untrim`";
    let results = results.map_err(|error| {
        if error.is_access_denied() {
            error
        } else {
            error.with_unknown_outcome().with_advice(advice.to_owned())
        }
    })?;
    let mut missed = BTreeMap::<&str, u64>::new();
    for ((index, offsets), (_, cursors)) in plan.iter().zip(&results) {
        for cursor in cursors {
            *missed.entry(&cursor.name).or_default() +=
                count_records(gaps, *index, cursor.offset..offsets.end);
        }
    }
    report(args, &plan, gaps, results.iter().filter_map(|(time, _)| *time).min(), &missed, to)
}

/// Prints the result of a trim or of its dry run. `time` is that of the first trim, and `missed` has the number of unread records for each
/// cursor.
fn report(
    args: &TrimArgs,
    plan: &[(u32, Range<Offset>)],
    gaps: &[Gaps],
    time: Option<HybridTime>,
    missed: &BTreeMap<&str, u64>,
    to: &Connection,
) -> Result<(), CommandError> {
    let topic = &args.stream;
    let records: u64 = plan.iter().map(|(index, offsets)| count_records(gaps, *index, offsets.clone())).sum();
    if to.as_json {
        let partitions = plan
            .iter()
            .map(|(index, offsets)| json!({ "partition": index, "first_readable": offsets.end.get() }));
        return output::json(&json!({
            "stream": topic.as_str(),
            "dry_run": args.dry_run,
            "records": records,
            "partitions": Vec::from_iter(partitions),
            "passed_cursors": Vec::from_iter(missed.keys()),
            "time": time.map(duramen_client::when::format),
        }));
    }
    for (name, count) in missed {
        eprintln!(
            "warning: the trim makes the consumer of cursor {} miss {}",
            output::visible(name),
            counted(*count, "record")
        );
    }
    let what = format!("{} in {}", counted(records, "record"), counted(plan.len(), "partition"));
    output::line(&match time {
        Some(time) => format!(
            "trimmed topic {topic}: deleted {what}\nWithin the recovery window, you can bring them back:\n  {}",
            suggested("stream restore", topic, &format!("{} --untrim", as_of_just_before(time)), to)
        ),
        None if plan.is_empty() => format!("nothing to trim in {topic}"),
        None => format!("dry run: the trim would delete {what}"),
    })
}

async fn trim(
    client: &Client,
    stream: &StreamName,
    offset: Offset,
    gaps: &[Gaps],
    to: &Connection,
) -> Result<(), CommandError> {
    let before = try_describe(client, stream, to).await;
    let (first, time) = client.trim_stream(stream, offset).await?;
    if let Some(note) = before.as_ref().and_then(|before| topic::only_first_partition(stream, before)) {
        eprintln!("{note}. To trim all of them, add --all-partitions");
    }
    let passed = passed_cursors(client, stream, first, to).await;
    if to.as_json {
        let mut trimmed = json!({ "stream": stream.as_str(), "first_readable": first.get() });
        if !passed.is_empty() {
            trimmed["passed_cursors"] = passed.iter().map(|cursor| cursor.name.as_str()).collect();
        }
        return output::json(&with_time(trimmed, time));
    }
    let trimmed = before.map(|before| before.streams[0].first_readable..first);
    if trimmed.as_ref().is_some_and(Range::is_empty) {
        return output::line(&format!(
            "nothing to trim: the first readable offset of {stream} is already {first}"
        ));
    }
    for cursor in &passed {
        let name = output::visible(&cursor.name);
        let missed = counted(count_records(gaps, 0, cursor.offset..first), "record");
        eprintln!(
            "warning: cursor {name} is at offset {}, so its consumer will miss {missed}",
            cursor.offset
        );
    }
    let count = trimmed.map(|offsets| count_records(gaps, 0, offsets));
    let records = count.map_or_else(|| "the records".to_owned(), |count| counted(count, "record"));
    let restored = stream.topic();
    let limit = count.map(|count| format!(" --limit {count}")).unwrap_or_default();
    output::line(&format!(
        "trimmed stream {stream}: deleted {records} before offset {first}\n\
         Within the recovery window, you can still read the deleted records:\n  {}\n\
         To bring them back:\n  {}",
        suggested("read", stream, &format!("{}{limit}", as_of_just_before(time)), to),
        suggested("stream restore", &restored, &format!("{} --untrim", as_of_just_before(time)), to),
    ))
}

/// The cursors before the offset `first`. The trim has happened, so a failure is only a warning.
async fn passed_cursors(
    client: &Client,
    stream: &StreamName,
    first: Offset,
    to: &Connection,
) -> Vec<CursorInfo> {
    let list =
        all_pages(async |page: Option<String>| client.list_cursors(stream, PAGE_SIZE, page.as_deref()).await);
    let Ok(Ok(cursors)) = tokio::time::timeout(describe_timeout(to), list).await else {
        eprintln!("warning: failed to check whether the trim has passed a cursor");
        return Vec::new();
    };
    cursors.into_iter().filter(|cursor| cursor.offset < first).collect()
}

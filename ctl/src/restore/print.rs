//! The plans and results of restores, as text and as JSON.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytesize::ByteSize;
use duramen_client::{CursorChange, RestorePlan, StreamRestore, TenantRestore, when};
use duramen_types::{HybridTime, Offset, RestoreMode, RestoreState, StreamConfig, StreamName, counted};
use serde_json::{Value, json};

use super::Result;
use super::counts::{Counts, discarded};
use crate::catalog::{suggested, time_json};
use crate::cli::StreamRestoreArgs;
use crate::connection::Connection;
use crate::output;

pub const DRY_RUN_NOTICE: &str = "This was a dry run, and nothing was changed.";
/// A plan lists this many cursors. `--json` lists all of them.
const MAX_LISTED_CURSORS: usize = 20;

/// Describes the settings that were set explicitly.
pub fn settings(config: &StreamConfig) -> String {
    let set = [
        config.acknowledgement.map(|level| format!("acknowledgement {level}")),
        config
            .retention
            .age_seconds
            .map(|age| format!("retention by age {}", when::format_duration(Duration::from_secs(age)))),
        config.retention.bytes.map(|bytes| format!("retention by size {}", ByteSize(bytes))),
        config.compression.map(|codec| format!("archive compression {codec}")),
        config.timestamps.map(|policy| format!("timestamps {policy}")),
        config.rescue.map(|policy| format!("rescue {policy}")),
    ];
    let set: Vec<_> = set.into_iter().flatten().collect();
    if set.is_empty() { "default settings".to_owned() } else { set.join(", ") }
}

/// The mode, which tells a revert from a rollback.
pub fn requested_mode(restore: &StreamRestore) -> RestoreMode {
    if restore.revert == Some(true) { RestoreMode::Revert } else { restore.mode }
}

fn summary(restore: &StreamRestore, counts: &Counts) -> Vec<(&'static str, String)> {
    let mode = match requested_mode(restore) {
        RestoreMode::Copy => format!("copy of {}", restore.source),
        mode => mode.to_string(),
    };
    let mut fields = vec![
        ("stream", format!("{} ({mode})", restore.stream)),
        ("as of", when::format(restore.as_of)),
        ("restores", format!("{}, about {}", counts.describe(restore), ByteSize(restore.bytes))),
    ];
    if restore.partitions > 1 {
        fields.insert(1, ("partitions", restore.partitions.to_string()));
    }
    if restore.mode == RestoreMode::Replace {
        fields.push(("discards", discarded(restore)));
    }
    let kafka = if restore.partitions > 1 { ", and the topic's Kafka settings" } else { "" };
    fields.push(("settings", settings(&restore.config) + kafka));
    fields
}

pub fn plan(plan: &RestorePlan, counts: &Counts) -> Result {
    let restore = &plan.restore;
    let mut fields = summary(restore, counts);
    for (label, names) in [("linked topics", &plan.linked_topics), ("linked groups", &plan.linked_groups)] {
        if !names.is_empty() {
            fields.push((label, output::visible(&names.join(", "))));
        }
    }
    if plan.kept_records > 0 {
        let kept = counted(plan.kept_records, "new record");
        fields.push(("keeps", format!("{kept}, included above")));
    }
    fields.extend(plan.partitioner.map(|partitioner| ("partitioner", partitioner.to_string())));
    let mut cursors = BTreeMap::<_, Vec<_>>::new();
    for change in &plan.partition_cursors {
        cursors.entry(&change.cursor).or_default().push(change);
    }
    let describe = |changes: &Vec<&CursorChange>| match changes[..] {
        [only] if restore.partitions == 1 && only.partition == 0 => cursor_change(only),
        [only] => format!("{} in partition {}", cursor_change(only), only.partition),
        _ => cursor_changes(changes),
    };
    fields.extend(cursors.values().take(MAX_LISTED_CURSORS).map(|changes| ("cursor", describe(changes))));
    if cursors.len() > MAX_LISTED_CURSORS {
        fields
            .push(("cursor", format!("and {} more, which --json lists", cursors.len() - MAX_LISTED_CURSORS)));
    }
    fields.extend(
        plan.rescued
            .iter()
            .map(|rescued| ("also restores", format!("{}: {}", rescued.stream, counts.describe(rescued)))),
    );
    output::fields(fields)?;
    output::line(&cost(plan))?;
    plan.warnings.iter().try_for_each(|warning| output::line(warning))
}

fn cost(plan: &RestorePlan) -> String {
    let restore = &plan.restore;
    if plan.instant && plan.kept_records > 0 {
        return format!(
            "Only the new records are copied. Appends to {} are rejected meanwhile.",
            restore.stream
        );
    } else if plan.instant {
        return format!(
            "No records are copied. Appends to {} are rejected only for a moment.",
            restore.stream
        );
    }
    let duration = restore.rate.and_then(|rate| {
        let seconds = restore.bytes.checked_div(rate).filter(|seconds| *seconds > 0)?;
        Some(format!(
            ", which takes at least {} at {}/s",
            when::format_duration(Duration::from_secs(seconds)),
            ByteSize(rate)
        ))
    });
    format!(
        "Appends to {} are rejected during the copy{}. The archive stores the records again.",
        restore.stream,
        duration.unwrap_or_default()
    )
}

fn cursor_change(change: &CursorChange) -> String {
    let name = output::visible(&change.cursor);
    match (change.before, change.after) {
        (Some(before), Some(after)) => format!("{name} moves from {before} to {after}"),
        (None, Some(after)) => format!("{name} at {after}"),
        (_, None) => format!("{name} is removed"),
    }
}

/// Sums up the changes to one cursor in several partitions.
fn cursor_changes(changes: &[&CursorChange]) -> String {
    let mut totals = BTreeMap::<_, (u64, u64)>::new();
    for change in changes {
        let (effect, distance) = match (change.before, change.after) {
            (Some(before), Some(after)) if after < before => ("moves back", before.since(after)),
            (Some(before), Some(after)) => ("moves forward", after.since(before)),
            (None, Some(_)) => ("is restored", 0),
            (_, None) => ("is removed", 0),
        };
        let (partitions, records) = totals.entry(effect).or_default();
        *partitions += 1;
        *records += distance;
    }
    let describe = |(effect, (partitions, records))| match records {
        0 => format!("{effect} in {}", counted(partitions, "partition")),
        _ => format!("{effect} by {} in {}", counted(records, "offset"), counted(partitions, "partition")),
    };
    let effects: Vec<_> = totals.into_iter().map(describe).collect();
    format!("{} {}", output::visible(&changes[0].cursor), effects.join(", and "))
}

/// Prints what has become of a plan.
pub fn outcome(
    plan: &RestorePlan,
    counts: &Counts,
    undo_time: Option<HybridTime>,
    args: &StreamRestoreArgs,
    to: &Connection,
) -> Result {
    let restore = &plan.restore;
    let stream = &plan.restore.stream;
    if to.as_json {
        let cursors = plan
            .cursors
            .iter()
            .map(|change| json!({ "cursor": change.cursor, "before": change.before, "after": change.after }));
        let mut document = restore_json(restore, counts);
        document["cursors"] = cursors.collect();
        let with_partition = |change: &CursorChange| {
            let CursorChange { partition, cursor, before, after, .. } = change;
            json!({ "partition": partition, "cursor": cursor, "before": before, "after": after })
        };
        document["partition_cursors"] = plan.partition_cursors.iter().map(with_partition).collect();
        document["instant"] = json!(plan.instant);
        document["revert"] = json!(plan.revert);
        document["kept_records"] = json!(plan.kept_records);
        document["linked_topics"] = json!(plan.linked_topics);
        document["linked_groups"] = json!(plan.linked_groups);
        document["partitioner"] = json!(plan.partitioner);
        document["warnings"] = json!(plan.warnings);
        document["rescued"] = plan.rescued.as_ref().map(|rescued| restore_json(rescued, counts)).into();
        return output::json(&document);
    }
    match (restore.state, undo_time) {
        _ if args.common.dry_run => output::line(DRY_RUN_NOTICE),
        (RestoreState::Running, _) => output::line(&format!(
            "The restore is running. To see its progress:\n  {}",
            suggested("stream restore", stream, "--status", to)
        )),
        (RestoreState::Finished, Some(undo_time)) => {
            output::line(&format!("restored stream {stream}: {}", counts.describe(restore)))?;
            if let Some(token) = &restore.fencing_token {
                output::line(&format!("Its new fencing token is {token}"))?;
            }
            let as_of = format!("--as-of {}", when::format(undo_time));
            let linked = if is_linked(plan) { " --linked" } else { "" };
            let cursors = if args.restore_cursors { " --restore-cursors" } else { "" };
            let undo =
                suggested("stream restore", stream, &format!("{as_of} --replace{linked}{cursors}"), to);
            // Each partition has its own first discarded offset, but they share the log time.
            let period = format!("{as_of} --since {}", when::format(restore.as_of.next()));
            if !plan.linked_topics.is_empty() {
                let topics = plan.linked_topics.iter().filter_map(|topic| StreamName::parse(topic).ok());
                let searches = topics.map(|topic| suggested("search", &topic, &period, to));
                let searches = Vec::from_iter(searches).join("\n  ");
                output::line(&format!(
                    "Within the recovery window, you can read what the linked topics have discarded:\n  {searches}"
                ))?;
            }
            if restore.discarded.is_empty() {
                return if is_linked(plan) || args.restore_cursors {
                    output::line(&format!("Within the recovery window, you can undo this restore:\n  {undo}"))
                } else {
                    Ok(())
                };
            }
            let read = match restore.partitions {
                1 => suggested("read", stream, &format!("{as_of} --from {}", restore.discarded.start), to),
                _ => suggested("search", stream, &period, to),
            };
            output::line(&format!(
                "Discarded {}. Within the recovery window, you can read them, or undo this restore:\n  {read}\n  {undo}",
                discarded(restore),
            ))
        }
        _ => Ok(()),
    }
}

pub fn status(restore: &StreamRestore, counts: &Counts, as_json: bool) -> Result {
    if as_json {
        return output::json(&restore_json(restore, counts));
    }
    let mut fields = summary(restore, counts);
    fields.extend([("state", restore.state.to_string()), ("copied", percent_copied(restore))]);
    if restore.state == RestoreState::Cancelled && restore.partitions > 1 {
        // The totals of a cancelled topic are unknown.
        fields.retain(|(name, _)| !["restores", "discards", "copied"].contains(name));
    }
    fields.extend(restore.started.map(|time| ("started", when::format(time))));
    fields.extend(restore.ended.map(|time| ("ended", when::format(time))));
    fields.extend(restore.error.as_ref().map(|error| ("error", output::escaped(error).into_owned())));
    fields.extend(restore.fencing_token.clone().map(|token| ("new fencing token", token)));
    output::fields(fields)
}

pub fn list(restores: &[StreamRestore], counts: &Counts, as_json: bool) -> Result {
    if as_json {
        return restores.iter().try_for_each(|restore| output::json(&restore_json(restore, counts)));
    }
    let has_topics = restores.iter().any(|restore| restore.partitions > 1);
    let row = |restore: &StreamRestore| {
        let Range { start, end } = restore.offsets;
        let offset =
            |offset: Offset| if restore.partitions > 1 { "-".to_owned() } else { offset.to_string() };
        let mut row = vec![
            restore.stream.to_string(),
            when::format(restore.as_of),
            offset(start),
            offset(end),
            ByteSize(restore.bytes).to_string(),
            restore.state.to_string(),
            percent_copied(restore),
        ];
        if has_topics {
            row.extend([restore.partitions.to_string(), counts.records(restore).to_string()]);
        }
        row
    };
    let mut headings = vec!["stream", "as of", "first", "tail", "size", "state", "copied"];
    if has_topics {
        headings.extend(["partitions", "records"]);
    }
    output::table(&headings, restores.iter().map(row).collect())?;
    for restore in restores {
        if let Some(error) = &restore.error {
            output::line(&format!("{} has stalled: {}", restore.stream, output::escaped(error)))?;
        }
        if let Some(token) = &restore.fencing_token {
            output::line(&format!("{} has the new fencing token {token}", restore.stream))?;
        }
    }
    Ok(())
}

pub fn tenant(all: &TenantRestore, counts: &Counts, as_json: bool) -> Result {
    if as_json {
        return tenant_json(all, counts);
    }
    if all.restores.is_empty() && all.skipped.is_empty() {
        output::line("no deleted streams were found")?;
    } else {
        list(&all.restores, counts, false)?;
    }
    for skipped in &all.skipped {
        output::line(&format!("skipped {}: {}", skipped.stream, output::escaped(&skipped.message)))?;
    }
    print_warnings(all);
    Ok(())
}

fn print_warnings(all: &TenantRestore) {
    all.warnings.iter().for_each(|warning| eprintln!("warning: {}", output::escaped(warning)));
}

/// Scripts expect one line for each stream, so the first line also has the warnings.
fn tenant_json(all: &TenantRestore, counts: &Counts) -> Result {
    let mut lines = Vec::from_iter(all.restores.iter().map(|restore| restore_json(restore, counts)));
    for skipped in &all.skipped {
        lines.push(json!({ "stream": skipped.stream, "state": "skipped", "code": skipped.code, "error": skipped.message }));
    }
    if let Some(first) = lines.first_mut() {
        first["warnings"] = json!(all.warnings);
    } else {
        print_warnings(all);
    }
    lines.iter().try_for_each(output::json)
}

fn percent_copied(restore: &StreamRestore) -> String {
    let [copied, total] =
        [restore.position, restore.offsets.end].map(|offset| u128::from(offset.since(restore.offsets.start)));
    format!("{}%", (100 * copied).checked_div(total).unwrap_or(if restore.id.is_some() { 100 } else { 0 }))
}

pub fn restore_json(restore: &StreamRestore, counts: &Counts) -> Value {
    json!({
        "stream": restore.stream,
        "source": restore.source,
        "id": restore.id,
        "mode": restore.mode,
        "revert": restore.revert,
        "state": restore.state,
        "as_of": time_json(restore.as_of),
        "first_readable": restore.offsets.start,
        "tail": restore.offsets.end,
        "position": restore.position,
        "partitions": restore.partitions,
        "records": counts.records(restore),
        "reverted_offsets": counts.reverted_offsets(restore),
        "bytes": restore.bytes,
        "discarded_from": restore.discarded.start,
        "discarded_records": restore.discarded.end.since(restore.discarded.start),
        "rate": restore.rate,
        "config": restore.config,
        "started": restore.started.map(time_json),
        "ended": restore.ended.map(time_json),
        "error": restore.error,
        "fencing_token": restore.fencing_token,
    })
}

pub fn is_linked(plan: &RestorePlan) -> bool {
    !(plan.linked_topics.is_empty() && plan.linked_groups.is_empty())
}

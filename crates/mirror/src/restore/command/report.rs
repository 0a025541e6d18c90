//! The plan and the result of a restore, as text and as JSON.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::when;
use duramen_text::escape::escaped;
use duramen_types::{counted, listed};
use serde_json::{Value, json};

use crate::restore::RestorePlan;
use crate::restore::acls::AclRestore;
use crate::restore::cancel::Cancellation;
use crate::restore::job::{Job, TopicRestore};
use crate::restore::progress::Mode;
use crate::restore::scanner::describe_range;

const MAX_LISTED_GROUPS: usize = 20;

/// Joins lines, which may have the names of Kafka's groups and principals.
pub(super) fn text(lines: Vec<String>) -> String {
    Vec::from_iter(lines.iter().map(|line| escaped(line))).join("\n")
}

/// Aligns the cells of each column.
fn table<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> Vec<String> {
    let widths: [usize; COLUMNS] = std::array::from_fn(|column| {
        rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default()
    });
    let line = |row: &[String; COLUMNS]| {
        let (last, others) = row.split_last().expect("a table has a column");
        let others = others.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  "));
        others.chain([last.clone()]).collect()
    };
    rows.iter().map(line).collect()
}

/// Each warning once, although many topics may have it.
pub(super) fn warnings(job: &Job) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let of_topics = job.topics.iter().flat_map(|topic| &topic.plan.warnings);
    let all = of_topics.chain(job.acls.iter().flat_map(|acls| &acls.warnings));
    all.filter(|warning| seen.insert(*warning)).map(|warning| format!("warning: {warning}")).collect()
}

fn groups(job: &Job) -> BTreeSet<&String> {
    job.topics.iter().flat_map(|topic| &topic.plan.groups).collect()
}

fn action(job: &Job, plan: &RestorePlan) -> String {
    match plan.replication_factor {
        _ if job.request.only_groups.is_some() => "keeps its records".to_owned(),
        _ if plan.is_resumed => "continues an interrupted restore".to_owned(),
        Some(factor) => format!("new, with {}", counted(u64::from(factor), "replica")),
        None if job.request.mode == Mode::Append => "exists, and gets the records at its end".to_owned(),
        None if plan.truncated_offsets == 0 => "exists, and is empty".to_owned(),
        None => format!("exists, and loses its {}", counted(plan.truncated_offsets, "offset")),
    }
}

pub(super) fn plan(job: &Job) -> Vec<String> {
    let first = &job.topics[0].plan;
    let offsets: u64 = job.topics.iter().map(|topic| topic.plan.offsets).sum();
    let partitions: u64 = job.topics.iter().map(|topic| u64::from(topic.plan.partitions)).sum();
    let is_single = job.request.single_topic().is_some();
    let source = if is_single { first.source.to_string() } else { counted(job.topics.len(), "topic") };
    let mut fields = vec![("source", format!("{source} as of {}", when::format(first.as_of)))];
    if job.request.only_groups.is_none() {
        fields.push((
            "restores",
            format!("up to {} in {}", counted(offsets, "record"), counted(partitions, "partition")),
        ));
    }
    fields.push(("Kafka cluster", first.cluster_id.clone()));
    if is_single {
        fields.push(("Kafka topic", format!("{} ({})", first.topic, action(job, first))));
        let settings = first.settings.iter().map(|(name, value)| format!("{name}={value}"));
        fields.extend(listed(settings, usize::MAX).map(|settings| ("settings", settings)));
    }
    fields.push(("groups", listed(groups(job), MAX_LISTED_GROUPS).unwrap_or_else(|| "none".to_owned())));
    let sync_point = job.topics.iter().filter_map(|topic| topic.plan.sync_point).min();
    fields.extend(sync_point.map(|time| ("sync point", when::format(time))));
    let mut lines = table(&Vec::from_iter(fields.into_iter().map(|(label, text)| [label.to_owned(), text])));

    if !is_single {
        let mut rows = vec![["TOPIC", "PARTITIONS", "OFFSETS", "GROUPS", "ON KAFKA"].map(str::to_owned)];
        for TopicRestore { plan, .. } in &job.topics {
            let [partitions, offsets, groups] =
                [plan.partitions.into(), plan.offsets, plan.groups.len() as u64]
                    .map(|count| count.to_string());
            rows.push([plan.topic.to_string(), partitions, offsets, groups, action(job, plan)]);
        }
        lines.push(String::new());
        lines.extend(table(&rows));
    }
    lines.extend(kept_offsets(job));
    lines.extend(group_offsets(job));
    lines.extend(job.acls.iter().flat_map(bindings));
    lines.extend(warnings(job));
    lines
}

/// The partitions that `--keep-offsets` can't restore exactly as they were.
fn kept_offsets(job: &Job) -> Vec<String> {
    let mut rows = vec![["TOPIC", "PARTITION", "OLD START", "NEW START", "EXACT FROM"].map(str::to_owned)];
    let mut exact = 0_u64;
    for topic in &job.topics {
        let progress = topic.progress.borrow();
        for (index, exact_from) in &topic.exact_from {
            let partition = &progress.partitions[index];
            if partition.base == partition.first.offset {
                exact += 1;
                continue;
            }
            let [old, new, exact_from] =
                [partition.first.offset, partition.base, *exact_from].map(|offset| offset.to_string());
            rows.push([topic.plan.topic.to_string(), index.to_string(), old, new, exact_from]);
        }
    }
    let mut lines = Vec::new();
    if exact > 0 {
        lines.push(format!("Every offset stays the same in {}.", counted(exact, "partition")));
    }
    if rows.len() > 1 {
        lines.push(
            "In these partitions, the records before a gap move up, so a checkpoint may repeat them:"
                .to_owned(),
        );
        lines.extend(table(&rows));
    }
    lines
}

fn group_offsets(job: &Job) -> Vec<String> {
    if job.request.only_groups.is_none() {
        return Vec::new();
    }
    let mut rows = vec![["GROUP", "TOPIC", "PARTITION", "NEW OFFSET"].map(str::to_owned)];
    for (group, offsets) in job.topics.iter().flat_map(|topic| &topic.groups) {
        for (partition, committed) in offsets {
            let index = partition.index.to_string();
            rows.push([group.clone(), partition.topic.to_string(), index, committed.offset.to_string()]);
        }
    }
    table(&rows)
}

fn bindings(acls: &AclRestore) -> Vec<String> {
    let mut lines = vec![format!("Kafka lacks {} of {}.", acls.missing.len(), counted(acls.selected, "ACL"))];
    let mut principal = None;
    for binding in &acls.missing {
        if principal.replace(&binding.principal) != Some(&binding.principal) {
            lines.push(format!("  {}", binding.principal));
        }
        let mark = if acls.revoked.contains(binding) { "  (REVOKED since the restored time)" } else { "" };
        lines.push(format!("    {binding}{mark}"));
    }
    lines
}

pub(super) fn result(job: &Job, shown_warnings: &[String]) -> Vec<String> {
    let mut lines = warnings(job);
    let shown = BTreeSet::from_iter(shown_warnings);
    lines.retain(|line| !shown.contains(line));
    let groups = counted(groups(job).len(), "group");
    if job.request.only_groups.is_some() {
        lines.push(format!("Restored the offsets of {groups}."));
        return lines;
    }
    let single = job.request.single_topic().map(|_| &job.topics[0].plan.topic);
    let topics = single.map_or_else(|| counted(job.topics.len(), "topic"), |name| format!("topic {name}"));
    let records = counted(job.topics.iter().map(TopicRestore::records).sum::<u64>(), "record");
    lines.push(match &job.acls {
        Some(acls) => format!(
            "Restored and verified {topics} with {records}, {groups} and {}.",
            counted(acls.selected, "ACL")
        ),
        None => format!("Restored and verified {topics} with {records} and {groups}."),
    });
    let mirror = job.topics.iter().find_map(|topic| topic.plan.mirror_of_target.as_ref());
    if let Some(mirror) = mirror {
        let topics = single.map_or_else(|| "TOPIC...".to_owned(), ToString::to_string);
        lines.push(format!(
            "Next, run `duramenctl mirror accept {mirror} {topics}` when `mirror status` shows the change, so that the backup follows it."
        ));
    }
    lines
}

pub(super) fn documents(job: &Job, dry_run: bool) -> Vec<Value> {
    let mut documents = Vec::new();
    for topic in &job.topics {
        let progress = topic.progress.borrow();
        let mut document = json!(topic.plan);
        document["as_of"] = json!(when::format(topic.plan.as_of));
        document["groups_as_of"] = json!(progress.topic.groups_as_of.map(when::format));
        document["sync_point"] = json!(topic.plan.sync_point.map(when::format));
        document["dry_run"] = json!(dry_run);
        document["records"] = json!((!dry_run).then(|| topic.records()));
        let foreign = progress
            .partitions
            .iter()
            .filter_map(|(index, partition)| Some((index, partition.first_foreign?)));
        document["first_foreign_offsets"] = json!(BTreeMap::from_iter(foreign));
        if let Some(starts) = progress.padding() {
            document["start_offsets"] = json!(starts);
            document["exact_from_offsets"] = json!(topic.exact_from);
        }
        documents.push(document);
    }
    if let Some(AclRestore { selected, missing, revoked, warnings }) = &job.acls {
        documents.push(json!({
            "acls": selected,
            "missing": missing,
            "revoked": revoked,
            "warnings": warnings,
            "dry_run": dry_run,
        }));
    }
    documents
}

pub(super) fn cancellation(cancellations: &[Cancellation], is_done: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for Cancellation { target, progress, written, deletes_topic, warnings } in cancellations {
        let name = &target.name;
        lines.push(match (is_done, deletes_topic) {
            (false, true) => format!(
                "The restore of {} has created topic {name}, which will be deleted.",
                progress.topic.request
            ),
            (false, false) => format!(
                "Topic {name} stays, and gets back its settings from before the restore of {}.",
                progress.topic.request
            ),
            (true, true) => format!("Cancelled the restore, and deleted topic {name}."),
            (true, false) => format!("Cancelled the restore into topic {name}."),
        });
        if !is_done {
            lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
        } else if !deletes_topic {
            lines.extend(written.iter().map(|(index, offsets)| {
                format!("  Partition {index} keeps restored records at offsets {}.", describe_range(offsets))
            }));
        }
    }
    lines
}

pub(super) fn cancellation_documents(cancellations: &[Cancellation], dry_run: bool) -> Vec<Value> {
    let document = |Cancellation { target, progress, written, deletes_topic, warnings }: &Cancellation| {
        json!({
            "topic": target.name,
            "cancelled": progress.topic.request,
            "deletes_topic": deletes_topic,
            "written_offsets": written,
            "warnings": warnings,
            "dry_run": dry_run,
        })
    };
    cancellations.iter().map(document).collect()
}

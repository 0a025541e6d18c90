//! `mirror status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_client::{MirrorArchive, when};
use duramen_mirror::{Mirror, Status};
use duramen_types::mirror::{ChangeKind, MirrorName, PendingChange, TopicCopy};
use duramen_types::{HybridTime, StreamName, counted};
use serde_json::{Value, json};

use super::{Result, name_of};
use crate::connection::Connection;
use crate::{connect, output, read};

type Topics = BTreeMap<StreamName, TopicCopy>;

/// `--json` lists all of them.
const MAX_LISTED_BEHIND: usize = 20;

pub async fn show(mirror: Option<&str>, as_of: Option<&str>, to: &Connection) -> Result {
    let as_of = as_of.map(read::parse_as_of).transpose()?;
    let client = connect(to).await?;
    let names = match mirror {
        Some(argument) => vec![name_of(argument)?],
        None => client.describe_mirrors(as_of).await?.mirrors.into_keys().collect(),
    };
    if names.is_empty() && !to.as_json {
        return output::line(&format!("tenant {} has no mirrors", client.tenant()));
    }
    for name in &names {
        let mirror = Mirror::new(&client, name);
        // Read first, so that the recovery point is never after the sync point.
        let archive = match as_of {
            Some(_) => MirrorArchive::Unknown,
            None => client.describe_mirror_archive(false).await?,
        };
        let status = mirror.status(as_of).await?;
        let topics = mirror.topics(as_of).await?;
        if to.as_json {
            output::json(&document(name, &status, &topics, &archive))?
        } else {
            print(name, &status, &topics, &archive)?
        }
    }
    Ok(())
}

fn count_groups(topics: &Topics) -> usize {
    let cursors =
        topics.values().flat_map(|copy| copy.partitions.values()).flat_map(|partition| &partition.cursors);
    BTreeSet::from_iter(cursors.filter(|(_, cursor)| cursor.is_mirrored).map(|(name, _)| name)).len()
}

pub fn change_json(topic: &StreamName, kind: ChangeKind, change: &PendingChange) -> Value {
    json!({ "topic": topic, "kind": kind, "frozen": kind.freezes(), "since": when::format(change.since), "detail": change.detail })
}

fn document(name: &MirrorName, status: &Status, topics: &Topics, archive: &MirrorArchive) -> Value {
    let Status { stored, time, state, .. } = status;
    let (recovery_point, archive_error) = match archive {
        MirrorArchive::Present { recovery_points, error, .. } => {
            (recovery_points.get(name).copied(), error.as_ref())
        }
        _ => (None, None),
    };
    let pending = stored.pending.iter().map(|((topic, kind), change)| change_json(topic, *kind, change));
    let behind = stored.cycles.counting().map(|(topic, behind)| {
        json!({
            "topic": topic,
            "state": behind.lag,
            "since": when::format(behind.counts_since),
            "sync_point": behind.sync_point.map(when::format),
            "reason": behind.reason,
        })
    });
    let acls = stored.cycles.acls.as_ref();
    let partitions = topics.iter().map(|(name, copy)| (name, copy.topic.config.partitions));
    json!({
        "name": name,
        "state": state,
        "cluster_id": stored.registration.cluster_id,
        "sync_point": stored.sync_point.map(when::format),
        "sync_point_age_seconds": stored.sync_point.map(|point| time.since(point).as_secs_f64()),
        "recovery_point": recovery_point.map(when::format),
        "recovery_point_age_seconds": recovery_point.map(|point| time.since(point).as_secs_f64()),
        "archive_error": archive_error,
        "waiting_for": Some(&stored.delay).filter(|delay| !delay.is_empty()),
        "topics": BTreeMap::from_iter(partitions),
        "groups": count_groups(topics),
        "acls": acls.map(|acls| acls.bindings),
        "acl_error": acls.map(|acls| &acls.problem).filter(|problem| !problem.is_empty()),
        "behind": Vec::from_iter(behind),
        "topic_sync_point": stored.last_cycle().map(when::format),
        "promoted_topics": stored.promoted,
        "pending": Vec::from_iter(pending),
        "skipped": stored.skipped,
        "lost_offsets": stored.lost_offsets(),
        "losses": BTreeMap::from_iter(stored.losses.iter().map(|(stream, loss)| (stream, loss.offsets))),
    })
}

pub fn sync_point(status: &Status) -> String {
    status.stored.sync_point.map_or_else(|| "none".to_owned(), |point| with_age(point, status.time))
}

fn with_age(point: HybridTime, now: HybridTime) -> String {
    let age = Duration::from_secs(now.since(point).as_secs());
    format!("{} ({} old)", when::format(point), when::format_duration(age))
}

fn print(name: &MirrorName, status: &Status, topics: &Topics, archive: &MirrorArchive) -> Result {
    let stored = &status.stored;
    let partitions: u64 = topics.values().map(|copy| u64::from(copy.topic.config.partitions)).sum();
    let mut fields = vec![
        ("mirror", format!("{name} ({})", status.state)),
        ("Kafka cluster", stored.registration.cluster_id.clone()),
        ("topics", format!("{}, with {}", topics.len(), counted(partitions, "partition"))),
        ("groups", count_groups(topics).to_string()),
    ];
    match &stored.cycles.acls {
        Some(acls) if acls.problem.is_empty() => fields.push(("ACLs", acls.bindings.to_string())),
        Some(acls) if acls.bindings == 0 => fields.push(("ACLs", format!("not copied: {}", acls.problem))),
        Some(acls) => {
            fields.push(("ACLs", format!("{}, no longer updated: {}", acls.bindings, acls.problem)))
        }
        None => {}
    }
    fields.push(("sync point", sync_point(status)));
    match archive {
        MirrorArchive::Present { recovery_points, error, .. } => {
            let point = recovery_points.get(name).map(|point| with_age(*point, status.time));
            fields.push(("recovery point", point.unwrap_or_else(|| "none is in the archive yet".to_owned())));
            fields.extend(error.clone().map(|error| ("archive error", error)));
        }
        MirrorArchive::Absent => {
            fields.push(("recovery point", "none, because the node has no archive".to_owned()))
        }
        _ => {}
    }
    let behind = Vec::from_iter(stored.cycles.counting());
    if !stored.delay.is_empty()
        && !stored.has_ended
        && !behind.iter().any(|(_, topic)| topic.reason == stored.delay)
    {
        fields.push(("waiting", stored.delay.clone()));
    }
    for (name, topic) in behind.iter().take(MAX_LISTED_BEHIND) {
        fields.push((
            "behind",
            format!("{name} ({} since {}): {}", topic.lag, when::format(topic.counts_since), topic.reason),
        ));
    }
    if behind.len() > MAX_LISTED_BEHIND {
        fields.push(("behind", counted(behind.len() - MAX_LISTED_BEHIND, "further topic")));
    }
    if !behind.is_empty()
        && let Some(point) = stored.last_cycle()
    {
        fields.push(("other topics", format!("complete up to {}", with_age(point, status.time))));
    }
    if !stored.promoted.is_empty() {
        fields.push(("promoted", counted(stored.promoted.len(), "topic")));
    }
    if !stored.losses.is_empty() {
        let is_accepted =
            stored.pending.keys().all(|(_, kind)| matches!(kind, ChangeKind::Trim | ChangeKind::Settings));
        let lost = format!(
            "{} in {} since the mirror began{}",
            counted(stored.lost_offsets(), "offset"),
            counted(stored.losses.len(), "partition"),
            if is_accepted { ", all accepted" } else { "" }
        );
        fields.push(("never copied", lost));
    }
    fields.extend(stored.skipped.iter().map(|(what, reason)| ("skipped", format!("{what}: {reason}"))));
    for ((topic, kind), change) in &stored.pending {
        let frozen = if kind.freezes() { ", frozen" } else { "" };
        fields.push((
            "pending",
            format!("{topic} ({kind}{frozen} since {}): {}", when::format(change.since), change.detail),
        ));
    }
    output::fields(
        fields.into_iter().map(|(label, text)| (label, output::escaped(&text).into_owned())).collect(),
    )?;
    if topics.keys().any(|topic| stored.has_ended || stored.promoted.contains(topic)) {
        output::line(
            "A promotion is unfinished. If it was interrupted, repeat `duramenctl mirror promote`.",
        )?;
    }
    if status.is_paused {
        output::line(&format!(
            "Duramen was restored. When Kafka is right again, run `duramenctl mirror resume {name}`."
        ))?;
    }
    if !stored.pending.is_empty() {
        output::line(&format!(
            "After an accident, use `duramenctl mirror restore`. To apply a change to the copy, run `duramenctl mirror accept {name} TOPIC`."
        ))?;
    }
    Ok(())
}

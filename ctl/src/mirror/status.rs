//! `mirror status`.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{MirrorArchive, when};
use duramen_mirror::{Mirror, Status};
use duramen_types::mirror::{ChangeKind, MirrorName, PendingChange};
use duramen_types::{HybridTime, StreamName, counted};
use serde_json::{Value, json};

use super::{Result, name_of};
use crate::connection::Connection;
use crate::{connect, output, read};

/// The number of partitions of each topic.
type Topics = BTreeMap<StreamName, u32>;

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
        let topics = Topics::from_iter(
            mirror.topics(as_of).await?.into_iter().map(|(name, copy)| (name, copy.topic.config.partitions)),
        );
        if to.as_json {
            output::json(&document(name, &status, &topics, &archive))?
        } else {
            print(name, &status, &topics, &archive)?
        }
    }
    Ok(())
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
        "topics": topics,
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
    let partitions: u64 = topics.values().copied().map(u64::from).sum();
    let mut fields = vec![
        ("mirror", format!("{name} ({})", status.state)),
        ("Kafka cluster", stored.registration.cluster_id.clone()),
        ("topics", format!("{}, with {}", topics.len(), counted(partitions, "partition"))),
        ("sync point", sync_point(status)),
    ];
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
    if !stored.delay.is_empty() && !stored.has_ended {
        fields.push(("waiting", stored.delay.clone()));
    }
    if !stored.promoted.is_empty() {
        fields.push(("promoted", counted(stored.promoted.len(), "topic")));
    }
    if !stored.losses.is_empty() {
        let lost = format!(
            "{} in {}",
            counted(stored.lost_offsets(), "offset"),
            counted(stored.losses.len(), "partition")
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

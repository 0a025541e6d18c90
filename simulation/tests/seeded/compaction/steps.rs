//! The random steps of a history. The present and a past moment are checked after each one.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use duramen_api::{AppendPayload, AppendRequest, Code, RestoreRequest};
use duramen_node::Node;
use duramen_restore_core::Target;
use duramen_simulation::cluster::{Cluster, RestoreMethod};
use duramen_simulation::stream_ref;
use duramen_tiering::maintenance::EraseRequest;
use duramen_types::batch::Record;
use duramen_types::kafka::TopicConfig;
use duramen_types::{Compression, Offset, ReadView, RestoreMode, RestoreState, StreamConfig};
use futures::FutureExt as _;
use rand::Rng as _;

use super::maintenance::Maintainer;
use super::model::DELETE_RETENTION;
use super::readers::partition;
use super::site::{NODES, Site};
use super::{PARTITIONS, TOPIC};
use crate::topics::kafka::enter;

const STEPS: usize = 10;
const HURRY: Option<EraseRequest> = Some(EraseRequest::Now { before: None });

pub fn play(seed: u64) -> Result<String> {
    let site = &mut Site::start(seed)?;
    let mut maintainer = Maintainer::new(site);
    let keys = [3, 12, 60][site.random.random_range(0..3)];
    create(site)?;
    for _ in 0..STEPS {
        for _ in 0..site.random.random_range(1..8) {
            append_random(site, keys)?;
        }
        site.note_moment()?;
        site.pause(0..700)?;
        let earlier = site.random.random_range(0..site.past.len());
        let step = site.random.random_range(0..16);
        site.cluster.log(format_args!("step {step}, with the moment {}", site.past[earlier].time));
        match step {
            0..2 => fail_node(site)?,
            2..5 => trim(site)?,
            5..7 => untrim(site, earlier, false)?,
            7 => untrim(site, earlier, true)?,
            8 => roll_back(site, earlier)?,
            9 => undelete(site)?,
            10 => restore_cluster(site, earlier)?,
            11..14 => expire(site, &mut maintainer, earlier)?,
            _ => site.flush()?,
        }
        site.note_moment()?;
        site.check(None)?;
        let past = site.random.random_range(0..site.past.len());
        site.check(Some(past))?;
    }
    (0..site.past.len()).try_for_each(|past| site.check(Some(past)))?;
    let is_erased = erase_key(site, &mut maintainer)?;
    maintainer.verify(site)?;
    Ok(format!(
        "{:?}, {} reads with gaps, {} batches dropped, erased: {is_erased}",
        site.cluster.now(),
        site.reads_with_gaps,
        maintainer.dropped_batches
    ))
}

fn create(site: &mut Site) -> Result<()> {
    site.retry("the creation", &|node| {
        async move {
            let retention = DELETE_RETENTION.as_millis().to_string();
            let settings = [
                ("cleanup.policy", "compact"),
                ("max.compaction.lag.ms", "50"),
                ("delete.retention.ms", &retention),
            ];
            let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let config = StreamConfig { compression: Some(Compression::None), ..StreamConfig::default() };
            let guard = enter(&node).await?;
            unless(
                Code::StreamExists,
                guard.create_topic(&stream_ref(TOPIC), Some(PARTITIONS), settings, config).await,
            )
        }
        .boxed()
    })
}

/// Accepts the error that a repeated request gets.
fn unless<T>(repeated: Code, result: duramen_api::Result<T>) -> Result<()> {
    result.map(drop).or_else(|error| if error.code == repeated { Ok(()) } else { Err(error.into()) })
}

fn append_random(site: &mut Site, keys: u32) -> Result<()> {
    let random = &mut site.random;
    let index = random.random_range(0..PARTITIONS);
    let count = random.random_range(1..9);
    let record = |_| {
        let key = random.random_range(0..keys);
        let value = match random.random_range(0..9) {
            0..3 => None,
            3 => Some(Bytes::new()),
            _ => Some(
                format!(
                    "{:<1$}",
                    format!("value of {key}: {}", random.random::<u64>()),
                    random.random_range(0..150)
                )
                .into(),
            ),
        };
        let has_key = key == 0 || random.random_ratio(19, 20);
        Record {
            key: has_key.then(|| key.to_string().into()),
            value,
            headers: vec![("header".to_owned(), None)],
            timestamp: random.random_range(0..1000),
        }
    };
    let records = (0..count).map(record).collect();
    append(site, index, records)
}

/// The records may go in several batches at once, which then tend to share a log entry.
fn append(site: &mut Site, index: u32, records: Vec<Record>) -> Result<()> {
    let mut tail = site.present.partitions[index as usize].tail();
    let mut requests = Vec::new();
    for batch in records.chunks(site.random.random_range(1..9)) {
        let mut request = AppendRequest::new(partition(index), AppendPayload::Records(batch.to_vec()));
        request.match_offset = Some(Offset::new(tail));
        requests.push(request);
        tail += batch.len() as u64;
    }
    let time = site.retry("an append", &|node| {
        let requests = requests.clone();
        async move {
            let mut pending = Vec::new();
            for request in requests {
                pending.push(node.admit(request).await?);
            }
            for append in pending {
                unless(Code::OffsetMismatch, append.acknowledged().await)?;
            }
            Ok(node.describe_stream(&partition(index)).await?.last_append)
        }
        .boxed()
    })?;
    site.present.partitions[index as usize].records.extend(records.into_iter().map(|record| (record, time)));
    Ok(())
}

/// A paused leader continues its pass after another one has begun the next.
fn fail_node(site: &mut Site) -> Result<()> {
    let at = site.random.random_range(0..NODES);
    let outage = Duration::from_millis(site.random.random_range(10..2500));
    if site.random.random() {
        site.kill(at);
    } else {
        let end = site.cluster.now() + outage;
        site.cluster.machines[at].freeze(end);
    }
    site.cluster.wait(outage)?;
    site.start_nodes()
}

fn trim(site: &mut Site) -> Result<()> {
    let index = site.random.random_range(0..PARTITIONS);
    let model = &mut site.present.partitions[index as usize];
    model.trimmed = site.random.random_range(model.trimmed..=model.tail());
    let to = Offset::new(model.trimmed);
    site.retry("a trim", &|node| {
        async move { Ok(node.trim_stream(&partition(index), to).await.map(drop)?) }.boxed()
    })
}

fn set_compaction(site: &mut Site, is_on: bool) -> Result<()> {
    site.retry("switching compaction", &|node| {
        async move {
            let settings = [(TopicConfig::COMPACTION.to_owned(), Some(is_on.to_string()))].into();
            let guard = enter(&node).await?;
            guard.configure_topic(&stream_ref(TOPIC), None, settings).await?;
            ensure!(
                guard
                    .describe_compaction(&stream_ref(TOPIC), None)
                    .await?
                    .iter()
                    .all(|status| status.enabled == is_on)
            );
            Ok(())
        }
        .boxed()
    })
}

/// Returns false if the node rejects an untrim, because it has no effect or would cross a rollback.
fn restore(site: &mut Site, mode: RestoreMode, moment: Option<usize>) -> Result<bool> {
    let mut request = RestoreRequest::new(stream_ref(TOPIC));
    request.mode = Some(mode);
    request.as_of = moment.map(|at| site.past[at].time);
    let has_begun = site.retry("starting a restore", &|node| {
        let request = request.clone();
        async move {
            match node.restore_stream(&request).await {
                Err(error) if error.code == Code::InvalidArgument && mode == RestoreMode::Untrim => Ok(false),
                begun => unless(Code::StreamExists, begun).map(|()| true),
            }
        }
        .boxed()
    })?;
    if has_begun {
        if site.random.random_ratio(1, 4) {
            fail_node(site)?;
        }
        site.retry("finishing a restore", &|node| {
            async move {
                let status = node.stream_restore(&stream_ref(TOPIC), None).await?;
                ensure!(status.state == RestoreState::Finished, "{status:?}");
                Ok(())
            }
            .boxed()
        })?;
        site.present.restored = site.cluster.true_time();
    }
    Ok(has_begun)
}

fn untrim(site: &mut Site, moment: usize, undoes_compaction: bool) -> Result<()> {
    let then = site.past[moment].clone();
    let is_same_stream = site.present.restored == then.restored;
    set_compaction(site, !undoes_compaction)?;
    if restore(site, RestoreMode::Untrim, Some(moment))? || is_same_stream {
        for (now, then) in site.present.partitions.iter_mut().zip(&then.partitions) {
            now.trimmed = now.trimmed.min(then.trimmed);
        }
    }
    for index in (0..PARTITIONS).filter(|_| undoes_compaction && is_same_stream) {
        let mut expected =
            Vec::from_iter(site.read(index, ReadView::Compacted, Some(then.time))?.into_keys());
        expected
            .extend(then.partitions[index as usize].tail()..site.present.partitions[index as usize].tail());
        ensure!(
            site.read(index, ReadView::Compacted, None)?.into_keys().eq(expected),
            "compaction was not undone"
        );
    }
    set_compaction(site, true)
}

fn roll_back(site: &mut Site, moment: usize) -> Result<()> {
    site.present = site.past[moment].clone();
    restore(site, RestoreMode::Replace, Some(moment)).map(drop)
}

fn undelete(site: &mut Site) -> Result<()> {
    site.retry("the deletion", &|node| {
        async move { unless(Code::UnknownStream, node.delete_stream(&stream_ref(TOPIC)).await) }.boxed()
    })?;
    restore(site, RestoreMode::Undelete, None).map(drop)
}

fn restore_cluster(site: &mut Site, moment: usize) -> Result<()> {
    let machine = site.random.random_range(0..NODES);
    if site.random.random() {
        wait_for_appends(site, machine)?;
        site.cluster.salvage(machine)?;
    } else {
        site.flush()?;
        site.past.truncate(moment + 1);
        site.present = site.past[moment].clone();
        let method =
            if site.random.random() { RestoreMethod::Branch } else { RestoreMethod::Hydrate(machine) };
        site.cluster.restore(&Target::Time(site.present.time), method)?;
    }
    site.cluster.wait(Duration::from_secs(5))?;
    site.start_nodes()
}

/// Waits until a node has every acknowledged append, but perhaps only a part of a pass. The other two nodes are a majority without it.
fn wait_for_appends(site: &mut Site, machine: usize) -> Result<()> {
    let applied = |cluster: &Cluster, at: usize| {
        let positions = cluster.machines[at].look(Node::positions).unwrap_or_default();
        Vec::from_iter(positions.iter().map(|position| position.applied))
    };
    let targets = Vec::from_iter((0..NODES).map(|at| applied(&site.cluster, at)));
    site.cluster.wait(Duration::from_millis(50))?;
    site.cluster
        .log(format_args!("the survivor has applied {:?} of {targets:?}", applied(&site.cluster, machine)));
    site.cluster.until("the survivor has caught up", Duration::from_secs(5), |cluster| {
        let own = applied(cluster, machine);
        Ok(targets.iter().all(|target| own.iter().zip(target).all(|(own, target)| own >= target)))
    })?;
    site.cluster.log("the survivor has caught up");
    Ok(())
}

/// Moves the horizon to a moment. The nodes are down meanwhile, because the weeks don't pass for them.
fn expire(site: &mut Site, maintainer: &mut Maintainer, moment: usize) -> Result<()> {
    site.flush()?;
    (0..NODES).for_each(|at| site.kill(at));
    site.past.drain(..moment);
    site.horizon = site.past[0].time;
    match site.random.random_range(0..4) {
        0 => maintainer.run(site, 10, None),
        1 => maintainer.run(site, 6, Some(EraseRequest::Continuous(true))),
        _ => maintainer.run(site, 2, HURRY),
    }?;
    site.start_nodes()
}

/// Deletes key 0, waits until its tombstones are gone too, and erases it. Only another branch may prevent that.
fn erase_key(site: &mut Site, maintainer: &mut Maintainer) -> Result<bool> {
    let key = Some(Bytes::from("0"));
    for index in 0..PARTITIONS {
        append(site, index, vec![Record { key: key.clone(), ..Record::default() }])?;
        append(site, index, vec![Record::default()])?;
    }
    let deadline = site.cluster.now() + Duration::from_secs(60);
    for index in 0..PARTITIONS {
        while site.read(index, ReadView::Compacted, None)?.values().any(|record| record.key == key) {
            ensure!(site.cluster.now() < deadline, "compaction never removes a deleted key");
            site.pause(300..400)?;
        }
    }
    site.note_moment()?;
    site.flush()?;
    (0..NODES).for_each(|at| site.kill(at));
    site.horizon = site.past[site.past.len() - 1].time;
    ensure!(!maintainer.is_erased(site, "value of 0:")?, "the check passes too early");
    maintainer.run(site, 1, None)?;
    maintainer.run(site, 2, HURRY)?;
    let is_erased = maintainer.is_erased(site, "value of 0:")?;
    ensure!(is_erased || site.cluster.branch() != Default::default(), "the check fails after an erasure");
    site.start_nodes()?;
    site.check(None).map(|()| is_erased)
}

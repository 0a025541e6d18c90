//! Requests that span shards, while those move.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use duramen_api::{Code, Error, RestoreRequest, StreamRef};
use duramen_node::Node;
use duramen_node::kafka::{MemberRef, OffsetCommit, TopicPartition};
use duramen_simulation::stream_ref;
use duramen_types::{HybridTime, RestoreMode};
use futures::FutureExt as _;

use super::site::Site;
use super::steps::inject_fault;
use super::workload::{TOPIC, append_request, read_all};
use crate::topics::kafka::{NO_EPOCH, connect, enter};

const CHANGED: &str = "changed";
const LISTED: &str = "listed-";
const LISTED_STREAMS: usize = 12;
const GROUP: &str = "processors";
const CLOCK_SKEW_MICROS: i64 = 150_000;

/// A repeated request may find its own effect.
fn tolerate<T>(result: duramen_api::Result<T>, code: Code) -> duramen_api::Result<()> {
    result.map(drop).or_else(|error| if error.code == code { Ok(()) } else { Err(error) })
}

fn retryable(error: impl ToString) -> Error {
    Error::new(Code::Unavailable, error.to_string())
}

/// It has one partition in each shard.
pub fn create_topic(site: &mut Site, name: &'static str) -> Result<()> {
    let partitions = Some(site.shape.shards.into());
    site.retry("the creation", &|node| {
        async move {
            let guard = enter(&node).await.map_err(retryable)?;
            tolerate(
                guard
                    .create_topic(&stream_ref(name), partitions, Default::default(), Default::default())
                    .await,
                Code::StreamExists,
            )
        }
        .boxed()
    })
}

fn partitions(site: &Site) -> Vec<StreamRef> {
    let topic = stream_ref(CHANGED);
    (0..site.shape.shards)
        .map(|index| StreamRef { name: topic.name.partition(index.into()), ..topic.clone() })
        .collect()
}

fn append(site: &mut Site, stream: &StreamRef, value: &str) -> Result<HybridTime> {
    site.retry("an append", &|node| {
        let request = append_request(stream.clone(), value.to_owned());
        async move { Ok(node.append_and_wait(request).await.map_err(retryable)?.time) }.boxed()
    })
}

fn append_to_all(site: &mut Site, value: &str) -> Result<HybridTime> {
    partitions(site)
        .iter()
        .try_fold(HybridTime::ZERO, |latest, stream| Ok(append(site, stream, value)?.max(latest)))
}

/// No record of the new topic enters an old partition, and a fault never leaves a rollback half done.
pub fn recreate_and_roll_back(site: &mut Site) -> Result<()> {
    create_topic(site, CHANGED)?;
    append_to_all(site, "old")?;
    site.retry("the deletion", &|node| {
        async move { tolerate(node.delete_stream(&stream_ref(CHANGED)).await, Code::UnknownStream) }.boxed()
    })?;
    create_topic(site, CHANGED)?;
    let mut request = RestoreRequest::new(stream_ref(CHANGED));
    request.mode = Some(RestoreMode::Replace);
    request.as_of = Some(append_to_all(site, "good")?);
    // The rollback is still copying when the fault strikes.
    request.rate = Some(200);
    site.run(Duration::from_micros(2 * CLOCK_SKEW_MICROS.cast_unsigned()))?;
    append_to_all(site, "bad")?;
    let started = site.ask("the rollback", &|node| {
        let request = request.clone();
        async move { node.restore_stream(&request).await.map(drop) }.boxed()
    })?;
    site.cluster.log(format_args!("rollback: {started:?}"));
    inject_fault(site)?;
    site.until("the rollback has ended", |site| {
        site.retry("a list", &|node| {
            async move { Ok(node.stream_restores(&stream_ref(CHANGED).tenant).await?.is_empty()) }.boxed()
        })
    })?;
    let mut contents = BTreeSet::new();
    for stream in partitions(site) {
        let mut values = site.retry("a read", &|node| read_all(node, stream.clone()).boxed())?;
        values.dedup();
        contents.insert(values.join(" "));
    }
    ensure!(
        contents.iter().eq(["good"]) || started.is_err() && contents.iter().eq(["good bad"]),
        "the partitions have {contents:?}"
    );
    Ok(())
}

/// An offset commit is stamped after the application's output, even if the leader of the output has a fast clock.
pub fn commit_after_output(site: &mut Site) -> Result<()> {
    let output = stream_ref("output");
    let mut machines = site.cluster.machines.iter();
    let Some(leader) = machines.position(|machine| machine.look(|node| node.leads(&output)) == Some(true))
    else {
        return Ok(());
    };
    site.cluster.machines[leader].clock.jump(CLOCK_SKEW_MICROS);
    let written = append(site, &output, "result")?;
    // Only the coordinator accepts the commit.
    let mut committed = None;
    for _ in 0..4 * site.members.len() {
        committed = site
            .ask("a commit", &|node| commit(node, written).map(|result| result.map_err(retryable)).boxed())?
            .ok();
        if committed.is_some() {
            break;
        }
    }
    site.cluster.log(format_args!("output at {written}, commit at {committed:?}"));
    site.cluster.machines[leader].clock.set_right();
    ensure!(committed.is_none_or(|committed| committed >= written), "the commit precedes the output");
    Ok(())
}

async fn commit(node: Node, written: HybridTime) -> Result<HybridTime> {
    let input = stream_ref(TOPIC);
    let cursor = GROUP.parse()?;
    // An unchanged offset would not be written.
    let metadata = written.to_string();
    let offsets = vec![(
        TopicPartition { topic: TOPIC, index: 0 },
        OffsetCommit { offset: 0, leader_epoch: NO_EPOCH, metadata },
    )];
    let no_member = MemberRef { id: "", instance: None, generation: -1 };
    connect(&node).await?.client("").commit_offsets(GROUP, no_member, offsets).await?.remove(0)?;
    Ok(node.cursor(&input, &cursor).await?.committed)
}

/// A list is whole, or it fails.
pub fn check_list(site: &mut Site) -> Result<()> {
    if site.any_running().is_err() {
        return Ok(());
    }
    let listed = site.ask("a list", &|node| {
        async move { node.list_streams(&stream_ref(TOPIC).tenant, LISTED, None, 1000).await }.boxed()
    })?;
    ensure!(
        listed.as_ref().map_or(true, |page| page.streams.len() == LISTED_STREAMS),
        "the list is short: {listed:?}"
    );
    Ok(())
}

pub fn create_listed_streams(site: &mut Site) -> Result<()> {
    (0..LISTED_STREAMS)
        .try_for_each(|number| append(site, &stream_ref(&format!("{LISTED}{number}")), "").map(drop))
}

//! Scripted cases with topics and consumer groups.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::{AppendPayload, AppendRequest, RestoreRequest, StreamRef};
use duramen_node::Node;
use duramen_node::kafka::{NewTopic, TopicChange};
use duramen_simulation::cluster::{Cluster, End};
use duramen_simulation::{observe, stream_ref};
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, HybridTime, RestoreMode};

use super::cases::{Case, SECOND, WAIT_TIMEOUT, isolate, three_nodes};
use super::harness::Harness;
use super::kafka_clients::{KafkaClients, connect};

pub const ALL: [Case; 3] = [
    ("a group keeps its generation while every node fails in turn", group_survives_failovers),
    ("a topic is rolled back as a whole, whenever a node fails", roll_back_at_each_step),
    ("a topic is deleted and undeleted as a whole, whenever a node fails", undelete_at_each_step),
];

const TOPIC: &str = "wide";

fn group_survives_failovers() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let mut clients = KafkaClients::new(1);
    clients.has_crashes = false;
    harness.cluster.until("both consumers have joined", WAIT_TIMEOUT, |cluster| {
        clients.turn(cluster).map(|()| clients.members() == 2)
    })?;
    let before = clients.assignments();
    harness.kafka = Some(clients);
    for round in 0..6 {
        if round < 3 {
            harness.cluster.end(round, End::PowerCut)
        } else {
            isolate(&harness.cluster, round % 3)
        }
        harness.work(SECOND)?;
        harness.cluster.wires.heal();
        harness.cluster.start(round % 3);
        harness.work_until("it is whole", WAIT_TIMEOUT, Cluster::is_whole)?;
    }
    let clients = harness.kafka.as_mut().context("they were set")?;
    clients.check(&mut harness.cluster)?;
    assert_eq!(clients.assignments(), before);
    Ok(harness)
}

fn partition(index: u32) -> StreamRef {
    stream_ref(stream_ref(TOPIC).name.partition(index).as_str())
}

async fn append(node: &Node, index: u32, value: &'static str) -> Result<HybridTime> {
    let request = AppendRequest::new(
        partition(index),
        AppendPayload::Records(vec![Record { value: Some(value.into()), ..Record::default() }]),
    );
    Ok(node
        .append_and_wait(AppendRequest { acknowledgement: Some(Acknowledgement::Quorum), ..request })
        .await?
        .time)
}

/// Creates three partitions with one record each, and returns the time of the last record.
fn create(cluster: &mut Cluster) -> Result<HybridTime> {
    cluster.ask(0, "a topic", |node| async move {
        connect(&node)
            .await?
            .client("")
            .create_topic(TOPIC, &NewTopic { partitions: Some(3), ..NewTopic::default() })
            .await?;
        append(&node, 0, "a").await?;
        append(&node, 1, "b").await?;
        append(&node, 2, "c").await
    })?
}

/// Starts `request` on a node, and cuts that node's power after it has applied `steps` further entries, or has come to rest.
fn interrupt<F: Future + Send + 'static>(
    cluster: &mut Cluster,
    steps: u64,
    request: impl FnOnce(Node) -> F,
) -> Result<()> {
    let leads = |at: &usize| {
        cluster.machines[*at].positions().is_some_and(|shards| shards[1 + steps as usize % 2].leads)
    };
    let at = (0..3).find(leads).context("no leader")?;
    let applied = |cluster: &Cluster| {
        cluster.machines[at]
            .positions()
            .into_iter()
            .flatten()
            .map(|shard| shard.applied.map_or(0, |id| id.index.get()))
            .sum::<u64>()
    };
    let end = applied(cluster) + steps;
    let until = cluster.now() + SECOND;
    let request = request(cluster.machines[at].node().context("it is down")?);
    cluster.machines[at].spawn(async move { drop(request.await) });
    cluster.until("the steps are taken", WAIT_TIMEOUT, |cluster| {
        Ok(applied(cluster) >= end || cluster.now() >= until)
    })?;
    cluster.end(at, End::PowerCut);
    cluster.wait(SECOND)?;
    cluster.start(at);
    cluster.until("it is whole", WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole()))
}

/// The values of each partition, once no restore is running.
fn contents(cluster: &mut Cluster) -> Result<Vec<String>> {
    cluster.ask(0, "the partitions", |node| async move {
        while !node.stream_restores(&stream_ref(TOPIC).tenant).await?.is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(observe::now(&node)
            .await?
            .into_iter()
            .filter(|(name, _)| name.starts_with(TOPIC))
            .map(|(_, seen)| seen.values.concat())
            .collect())
    })?
}

fn roll_back_at_each_step() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let mut request = RestoreRequest::new(stream_ref(TOPIC));
    let cluster = &mut harness.cluster;
    let mut restored = 0;
    (request.mode, request.as_of) = (Some(RestoreMode::Replace), Some(create(cluster)?));
    for steps in 1..=14 {
        if contents(cluster)?.len() == 3 {
            cluster.ask(0, "a mistake", |node| async move {
                connect(&node)
                    .await?
                    .client("")
                    .alter_topic(TOPIC, &TopicChange { partitions: Some(4), ..TopicChange::default() })
                    .await?;
                futures::future::try_join_all((0..4).map(|index| append(&node, index, "!"))).await
            })??;
        }
        let request = request.clone();
        interrupt(cluster, steps, |node| async move { node.restore_stream(&request).await })?;
        let found = contents(cluster)?;
        ensure!(
            found == ["a", "b", "c"] || found == ["a!", "b!", "c!", "!"],
            "{found:?} after {steps} steps"
        );
        restored += usize::from(found.len() == 3);
    }
    ensure!(restored >= 11, "only {restored} restores have survived");
    Ok(harness)
}

/// In the last round, a producer keeps appending to a partition while the topic is deleted.
/// The undelete must bring back every acknowledged record.
fn undelete_at_each_step() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    let mut expected = ["a", "b", "c"].map(str::to_owned);
    create(cluster)?;
    for steps in 1..=5 {
        interrupt(cluster, steps, |node| async move { node.delete_stream(&stream_ref(TOPIC)).await })?;
        cluster.wait(2 * SECOND)?;
        let found = contents(cluster)?;
        ensure!(found.is_empty() || found == expected, "{found:?} after {steps} steps of a deletion");
        interrupt(cluster, 2 * steps + 1, |node| async move {
            node.restore_stream(&RestoreRequest::new(stream_ref(TOPIC))).await
        })?;
        assert_eq!(contents(cluster)?, expected, "after {steps} steps");
    }
    let acknowledged = cluster.ask(0, "a deletion under load", |node| async move {
        let topic = stream_ref(TOPIC);
        let node = &node;
        let appends = futures::future::join_all((0..30).map(|millis| async move {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            append(node, 1, "+").await.ok()
        }));
        let (deleted, times) = futures::join!(node.delete_stream(&topic), appends);
        ensure!(times.iter().max() > Some(&Some(deleted?)), "no append came between the two deletions");
        node.restore_stream(&RestoreRequest::new(topic)).await?;
        Ok(times.iter().flatten().count())
    })??;
    expected[1] += &"+".repeat(acknowledged);
    assert_eq!(contents(cluster)?, expected);
    Ok(harness)
}

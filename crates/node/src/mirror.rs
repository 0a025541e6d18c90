//! The node's part of mirrors (ADR 53). It stores what the mirror's process has decided, and never contacts Kafka.

mod append;
mod archive;
mod describe;

use std::collections::{BTreeMap, BTreeSet};

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_shards::catalog::Catalog;
use duramen_shards::cluster::Cluster;
use duramen_shards::errors::reject_system_stream;
use duramen_shards::local::LocalNode;
use duramen_shards::query::stream::TopicOf;
use duramen_state::Selection;
use duramen_streams::access_control::Access;
use duramen_streams::append::Appends;
use duramen_streams::read::Reads;
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::reconciler::{finish_deletion, reconcile};
use duramen_streams::topics::settings;
use duramen_types::kafka::{GroupId, KafkaOp, TopicConfig};
use duramen_types::mirror::{CursorUpdate, MirrorName, MirrorOp, PartitionSync, StatusStep, Step, TopicStep};
use duramen_types::{ControlOp, HybridTime, ShardId, StreamName, TenantName};
use futures::future::try_join_all;

pub(crate) use self::append::append;
pub(crate) use self::archive::describe_archive;
pub(crate) use self::describe::{describe_mirrors, describe_topics};

/// The components that the requests of mirrors use.
#[derive(Clone, Copy)]
pub(crate) struct Mirroring<'a> {
    pub(crate) local: &'a LocalNode,
    pub(crate) cluster: &'a Cluster,
    pub(crate) catalog: &'a Catalog,
    pub(crate) access: &'a Access,
    pub(crate) appends: &'a Appends,
    pub(crate) reads: &'a Reads,
    pub(crate) directory: &'a Directory,
}

/// Commits a step in the shards that it concerns. Returns a time that is not before its entries, or the generation that it has acquired.
pub(crate) async fn change(node: Mirroring<'_>, op: &MirrorOp) -> Result<HybridTime> {
    node.catalog.check_tenant(&op.tenant).await?;
    if op.generation.is_some() || matches!(op.step, Step::Status(StatusStep::Acquire(_))) {
        check_may_run(node, &op.tenant, &op.mirror, op.generation).await?;
    }
    let change = Change { node, op };
    match &op.step {
        Step::Status(_) => return change.status().await,
        Step::Claim => change.claim().await?,
        Step::Topic(name, step) => change.topic(name, step.clone()).await?,
        Step::Sync(partitions) => change.sync(partitions).await?,
    }
    Ok(node.local.latest_time())
}

/// Rejects a process of a paused mirror, which may still have the stored generation. Also rejects a generation that was not issued for
/// this mirror, because a batch header names no tenant.
async fn check_may_run(
    node: Mirroring<'_>,
    tenant: &TenantName,
    mirror: &MirrorName,
    generation: Option<HybridTime>,
) -> Result<()> {
    let meta = node.local.shards.meta();
    let may_run = || {
        let state = meta.local_state();
        let status = state.mirrors().statuses().get(&(tenant.clone(), mirror.clone()))?;
        Some(
            !status.is_paused(node.local.history.id().start)
                && generation.is_none_or(|own| own == status.generation),
        )
    };
    if may_run() != Some(true) {
        node.cluster.read_barrier(meta).await?;
    }
    if may_run().unwrap_or(generation.is_none()) { Ok(()) } else { Err(not_held(mirror)) }
}

/// Whether a mirror is about to create a topic of this name.
pub(crate) fn expects_topic(local: &LocalNode, topic: &StreamRef) -> bool {
    let state = local.shards.meta().local_state();
    state.mirrors().statuses().iter().any(|((tenant, _), status)| {
        *tenant == topic.tenant
            && status.baselines.contains_key(&topic.name)
            && !status.promoted.contains(&topic.name)
            && !status.has_ended
    })
}

fn not_held(mirror: &MirrorName) -> Error {
    Error::new(Code::Fenced, format!("mirror {mirror} is paused, promoted, or held by another process"))
}

struct Change<'a> {
    node: Mirroring<'a>,
    op: &'a MirrorOp,
}

impl Change<'_> {
    fn with_step(&self, step: Step) -> ControlOp {
        let MirrorOp { tenant, mirror, generation, .. } = self.op;
        ControlOp::Mirror(Box::new(MirrorOp {
            tenant: tenant.clone(),
            mirror: mirror.clone(),
            generation: *generation,
            step,
        }))
    }

    fn stream(&self, name: &StreamName) -> StreamRef {
        StreamRef { tenant: self.op.tenant.clone(), name: name.clone() }
    }

    /// Errors name the stream `name`.
    async fn commit(&self, shard: ShardId, op: ControlOp, name: StreamName) -> Result<()> {
        self.node
            .catalog
            .change_in(self.node.local.shards.route(shard), op, &self.stream(&name))
            .await
            .map(drop)
    }

    async fn status(&self) -> Result<HybridTime> {
        if matches!(self.op.step, Step::Status(StatusStep::Promote { .. })) {
            self.check_no_topic_counts().await?;
        }
        let what = format!("mirror {}", self.op.mirror);
        match self.node.catalog.meta(self.with_step(self.op.step.clone()), &what).await {
            Err(error) if error.code == Code::Fenced => Err(not_held(&self.op.mirror)),
            result => Ok(result?.0.applied.time),
        }
    }

    /// `duramenctl` 0.4.0 would promote group offsets from after the safe time.
    async fn check_no_topic_counts(&self) -> Result<()> {
        let mirrors = describe_mirrors(self.node, &self.op.tenant, None).await?.mirrors;
        match mirrors.get(&self.op.mirror).and_then(|status| status.cycles.counting().next()) {
            Some((topic, _)) => Err(Error::new(
                Code::InvalidArgument,
                format!("topic {topic} is behind, so this promotion needs duramenctl 0.5.0 or newer"),
            )),
            None => Ok(()),
        }
    }

    async fn claim(&self) -> Result<()> {
        let name =
            StreamName::parse(self.op.mirror.as_str()).expect("a mirror's name is a valid stream name");
        let shards = self.node.local.shards.data_shard_ids();
        try_join_all(shards.map(|shard| self.commit(shard, self.with_step(Step::Claim), name.clone())))
            .await
            .map(drop)
    }

    async fn topic(&self, name: &StreamName, mut step: TopicStep) -> Result<()> {
        let stream = self.stream(name);
        let directory = self.node.directory;
        reject_system_stream(&stream)?;
        let mut reservation = None;
        if let TopicStep::Define { existing, config, topic } = &mut step {
            let stored = directory
                .states()
                .latest_of(&stream)
                .await?
                .query(&stream, TopicOf)
                .map(|stored| stored.config);
            // The process tries this in every cycle, so it must not cost an entry.
            if existing.is_none()
                && stored.as_ref().is_some_and(|stored| stored.mirror() != Some(self.op.mirror.as_str()))
            {
                return Err(Error::new(
                    Code::StreamExists,
                    format!("Duramen has another stream named {name}"),
                ));
            }
            let added =
                topic.partitions.saturating_sub(stored.as_ref().map_or(0, |stored| stored.partitions));
            *config = settings::adopt(topic, &stored.unwrap_or_default())?;
            topic.settings.insert(TopicConfig::MIRROR.to_owned(), self.op.mirror.to_string());
            finish_deletion(directory, &stream).await?;
            reservation = self.node.access.quotas.reserve_streams(&stream.tenant, added).await?;
        }
        self.node.catalog.change(&stream, self.with_step(Step::Topic(name.clone(), step))).await?;
        reconcile(directory, &stream).await?;
        drop(reservation);
        Ok(())
    }

    async fn sync(&self, partitions: &[PartitionSync]) -> Result<()> {
        self.add_group_topics(partitions).await?;
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for partition in partitions {
            let shard = self.node.local.shards.id_of_stream(&self.stream(&partition.stream));
            by_shard.entry(shard).or_default().push(partition.clone());
        }
        let commits = by_shard.into_iter().map(|(shard, own)| {
            let first = own[0].stream.clone();
            self.commit(shard, self.with_step(Step::Sync(own)), first)
        });
        try_join_all(commits).await.map(drop)
    }

    /// A group lists a topic before it has an offset there, so that Kafka clients find all of its offsets.
    async fn add_group_topics(&self, partitions: &[PartitionSync]) -> Result<()> {
        let mut missing = BTreeSet::new();
        for partition in partitions {
            for (name, _) in
                partition.cursors.iter().filter(|(_, update)| matches!(update, CursorUpdate::Set(_)))
            {
                missing.insert((
                    GroupId { tenant: self.op.tenant.clone(), name: name.clone() },
                    partition.stream.topic(),
                ));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        for state in
            self.node.cluster.states().latest_of_all(Selection::Groups(self.op.tenant.clone())).await?
        {
            let state = state.get();
            missing.retain(|(id, topic)| {
                state.kafka().groups.get(id).is_none_or(|group| !group.topics.contains(topic))
            });
        }
        let commits = missing.into_iter().map(|(group, topic)| {
            let shard = self.node.local.shards.route_group(&group).id();
            self.commit(shard, KafkaOp::AddGroupTopic { group, topic: topic.clone() }.into(), topic)
        });
        try_join_all(commits).await.map(drop)
    }
}

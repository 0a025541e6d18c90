//! Reads the state of mirrors and of their topics, now or at a point in time.

use std::collections::BTreeMap;

use duramen_api::{MirrorList, Result, TopicFilter};
use duramen_shards::cluster::StateRef;
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Selection, ShardState, Stream};
use duramen_streams::topics::settings;
use duramen_types::kafka::CommittedOffset;
use duramen_types::mirror::{CursorCopy, PartitionCopy, TopicCopy};
use duramen_types::{HybridTime, StreamId, StreamName, TenantName};
use futures::future::try_join_all;

use super::Mirroring;

async fn state_of(
    node: Mirroring<'_>,
    shard: ShardRef,
    selection: Selection,
    as_of: Option<HybridTime>,
) -> Result<StateRef> {
    match as_of {
        Some(time) => node.reads.as_of.state_as_of(shard, selection, time).await.map(StateRef::Excerpt),
        None => node.cluster.states().latest(shard, selection).await,
    }
}

pub(crate) async fn describe_mirrors(
    node: Mirroring<'_>,
    tenant: &TenantName,
    as_of: Option<HybridTime>,
) -> Result<MirrorList> {
    node.catalog.check_tenant(tenant).await?;
    let state = state_of(node, node.local.shards.meta().into(), Selection::Header, as_of).await?;
    let state = state.get();
    let own = state.mirrors().statuses().iter().filter(|((owner, _), _)| owner == tenant);
    let mut list = MirrorList::default();
    list.mirrors = own.map(|((_, name), status)| (name.clone(), status.clone())).collect();
    list.time = as_of.unwrap_or_else(|| node.local.clock.cluster_time().max(node.local.latest_time()));
    list.history_start = node.local.history.start().filter(|start| *start < list.time).unwrap_or_default();
    Ok(list)
}

pub(crate) async fn describe_topics(
    node: Mirroring<'_>,
    tenant: &TenantName,
    filter: &TopicFilter,
    as_of: Option<HybridTime>,
) -> Result<BTreeMap<StreamName, TopicCopy>> {
    node.catalog.check_tenant(tenant).await?;
    let (selection, prefix) = match filter {
        TopicFilter::Named(name) => (Selection::Topic(tenant.clone(), name.clone()), name.as_str()),
        TopicFilter::MirroredBy(_) => (Selection::Tenant(tenant.clone()), ""),
    };
    let shards = node.local.shards.route_data_shards().into_iter();
    let states = try_join_all(shards.map(|shard| state_of(node, shard, selection.clone(), as_of))).await?;
    let mut topics = BTreeMap::new();
    let mut partitions = Vec::new();
    for state in states {
        let state = state.get();
        for (id, stream) in state.list(tenant, prefix, None) {
            let (name, index) = stream.name.as_partition().unwrap_or_else(|| (stream.name.clone(), 0));
            let topic = state.kafka().topics.of(id, stream);
            let is_selected = match filter {
                TopicFilter::Named(wanted) => name == *wanted,
                TopicFilter::MirroredBy(mirror) => topic.config.mirror() == Some(mirror.as_str()),
            };
            if !is_selected {
                continue;
            }
            partitions.push((name.clone(), topic.id, index, describe_partition(&state, id, stream)));
            if index == 0 {
                let mut topic = topic.into_owned();
                topic.config.settings = settings::explicit(&topic.config, &stream.config);
                topics.insert(name, TopicCopy { topic, partitions: BTreeMap::new() });
            }
        }
    }
    for (name, owner, index, partition) in partitions {
        // A stream of that name may be the leftover of an earlier topic.
        if let Some(copy) = topics
            .get_mut(&name)
            .filter(|copy| copy.topic.id == owner && index < copy.topic.config.partitions)
        {
            copy.partitions.insert(index, partition);
        }
    }
    Ok(topics)
}

fn describe_partition(state: &ShardState, id: StreamId, stream: &Stream) -> PartitionCopy {
    let cursors = stream.cursors.iter().map(|(name, cursor)| {
        let committed = CommittedOffset {
            offset: cursor.offset,
            metadata: state.kafka().metadata.get(id, name).to_owned(),
        };
        (name.clone(), CursorCopy { committed, is_mirrored: state.mirrors().owns_cursor(id, name) })
    });
    PartitionCopy {
        id,
        created: stream.created,
        offsets: stream.trimmed..stream.next,
        mark: state.mirrors().partition(id).map(|partition| partition.mark).unwrap_or_default(),
        cursors: cursors.collect(),
    }
}

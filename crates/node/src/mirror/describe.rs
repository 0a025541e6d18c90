//! Reads the state of mirrors and of their topics, now or at a point in time.

use std::collections::BTreeMap;

use duramen_api::{Code, MirrorList, Result, TopicFilter};
use duramen_shards::cluster::StateRef;
use duramen_shards::shard_map::ShardRef;
use duramen_state::{Selection, TopicCopies};
use duramen_streams::topics::settings;
use duramen_types::mirror::{MirrorName, TopicCopy};
use duramen_types::{FeatureLevel, HybridTime, StreamName, TenantName};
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
    list.has_topic_sync_points = state.level() >= FeatureLevel::TOPIC_SYNC_POINTS;
    list.time = as_of.unwrap_or_else(|| node.local.clock.cluster_time().max(node.local.latest_time()));
    list.history_start = node.local.history.start().filter(|start| *start < list.time).unwrap_or_default();
    Ok(list)
}

/// A single mirrored topic's past has the group offsets of its safe time, because that is what `duramenctl` 0.4.0 restores.
pub(crate) async fn describe_topics(
    node: Mirroring<'_>,
    tenant: &TenantName,
    filter: &TopicFilter,
    as_of: Option<HybridTime>,
) -> Result<BTreeMap<StreamName, TopicCopy>> {
    node.catalog.check_tenant(tenant).await?;
    let mut topics = stored_topics(node, tenant, filter, as_of).await?;
    if let (TopicFilter::Named(name), Some(time)) = (filter, as_of)
        && let Some(copy) = topics.get_mut(name)
        && let Some(mirror) = copy.topic.config.mirror().and_then(|mirror| mirror.parse::<MirrorName>().ok())
        && let Some(status) = describe_mirrors(node, tenant, as_of).await?.mirrors.get(&mirror)
        && let safe_time = status.cycles.safe_time_of(name, time)
        && safe_time < time
    {
        match stored_topics(node, tenant, filter, Some(safe_time)).await {
            Err(error) if error.code == Code::NotCovered && status.freeze_of(name).is_some() => {}
            earlier => copy.rewind_cursors(earlier?.get(name)),
        }
    }
    Ok(topics)
}

async fn stored_topics(
    node: Mirroring<'_>,
    tenant: &TenantName,
    filter: &TopicFilter,
    as_of: Option<HybridTime>,
) -> Result<BTreeMap<StreamName, TopicCopy>> {
    let (selection, prefix) = match filter {
        TopicFilter::Named(name) => (Selection::Topic(tenant.clone(), name.clone()), name.as_str()),
        TopicFilter::MirroredBy(_) => (Selection::Tenant(tenant.clone()), ""),
    };
    let shards = node.local.shards.route_data_shards().into_iter();
    let states = try_join_all(shards.map(|shard| state_of(node, shard, selection.clone(), as_of))).await?;
    let mut copies = TopicCopies::default();
    for state in states {
        copies.add(&state.get(), tenant, prefix, |name, topic| match filter {
            TopicFilter::Named(wanted) => name == wanted,
            TopicFilter::MirroredBy(mirror) => topic.mirror() == Some(mirror.as_str()),
        });
    }
    let mut topics = BTreeMap::new();
    for (name, (mut copy, stream)) in copies.finish() {
        copy.topic.config.settings = settings::explicit(&copy.topic.config, &stream);
        topics.insert(name, copy);
    }
    Ok(topics)
}

//! A backup begins with whatever Kafka has at that time, and so does a topic that is added to the filters. This stores those start
//! offsets as baselines. A topic that appears later gets none, so its losses count from offset 0.

use std::collections::BTreeMap;

use duramen_types::StreamName;
use duramen_types::mirror::{Baseline, StatusStep};
use futures::{StreamExt as _, stream};

use super::Session;
use super::discovery::View;
use crate::config::selects_topic;
use crate::kafka::offsets::{self, Bound};
use crate::{Error, Result};

const CONCURRENT_TOPICS: usize = 16;

/// Updates the view too. Returns the topics that must not be copied yet, because their start offsets are unknown.
pub(super) async fn store_baselines(
    session: &Session<'_>,
    view: &mut View,
    selected: &[StreamName],
) -> Result<BTreeMap<StreamName, Error>> {
    let mut failed = BTreeMap::new();
    let covered = view.status.covered_topics.clone();
    if covered == view.status.registration.topics {
        return Ok(failed);
    }
    let added = selected.iter().filter(|name| {
        !selects_topic(&covered, name.as_str())
            && !view.topics.contains_key(*name)
            && !view.status.baselines.contains_key(*name)
    });
    let store = async |name: &StreamName| (name.clone(), store_baseline(session, view, name).await);
    let results: Vec<_> = stream::iter(added).map(store).buffer_unordered(CONCURRENT_TOPICS).collect().await;
    for (name, result) in results {
        match result {
            Ok(baseline) => _ = view.status.baselines.insert(name, baseline),
            Err(error) => _ = failed.insert(name, error),
        }
    }
    if failed.is_empty() {
        session.mirror.note(StatusStep::Cover).await?;
    }
    Ok(failed)
}

async fn store_baseline(session: &Session<'_>, view: &View, name: &StreamName) -> Result<Baseline> {
    let partitions = view.metadata.partitions([name])?;
    let starts = offsets::list(session.kafka, &view.metadata, &partitions, Bound::Start).await?;
    let baseline = Baseline {
        source: view.metadata.topic(name)?.id.to_string(),
        offsets: starts.into_iter().map(|(partition, start)| (partition.index, start)).collect(),
    };
    session.mirror.note(StatusStep::SetBaseline(name.clone(), baseline.clone())).await?;
    Ok(baseline)
}

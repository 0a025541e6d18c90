//! The machine that maintains the archive. Its clock advances by days while the nodes are down.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use duramen_archive::{Depth, Store};
use duramen_restore_core::VerifyOptions;
use duramen_simulation::{SimClock, stream_ref};
use duramen_tiering::expiry::Options;
use duramen_tiering::maintenance::{
    EraseRequest, ErasureRequest, Trigger, check_erasure, maintain_and_erase,
};
use duramen_types::Clock as _;
use futures::TryStreamExt as _;

use super::TOPIC;
use super::site::Site;

const STEP: Duration = Duration::from_secs(2 * 24 * 3600);

pub struct Maintainer {
    clock: Arc<SimClock>,
    store: Store,
    pub dropped_batches: u64,
}

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()?
        .block_on(Box::pin(work))
}

impl Maintainer {
    pub fn new(site: &Site) -> Self {
        let clock = Arc::new(SimClock::default());
        clock.jump(STEP.as_micros() as i64);
        let random = site.cluster.operator_store().random().clone();
        let store = Store::new(site.cluster.objects.clone(), "".into(), clock.clone(), random);
        Self { clock, store: duramen_simulation::with_test_key(store), dropped_batches: 0 }
    }

    /// Runs every other day, with the site's horizon. Only the first run gets the `erase` request.
    pub fn run(&mut self, site: &Site, runs: u32, mut erase: Option<EraseRequest>) -> Result<()> {
        let options = Options { window: Some(STEP), floor: Some(site.horizon), delete: true, lost: &[] };
        for _ in 0..runs {
            self.clock.jump(STEP.as_micros() as i64);
            let report = block_on(async {
                Ok(maintain_and_erase(&self.store, &options, Trigger::EnableMerging, erase.take(), &|_| {})
                    .await?)
            })?;
            ensure!(report.problems().is_empty(), "at {}: {report}", self.clock.now());
            self.dropped_batches += report.merging.map_or(0, |merging| merging.dropped_batches);
        }
        Ok(())
    }

    pub fn verify(&self, site: &Site) -> Result<()> {
        block_on(async {
            let report = duramen_restore_core::verify(
                &self.store,
                &site.cluster.branch(),
                &VerifyOptions::new(Depth::Full),
            )
            .await?;
            ensure!(report.is_clean(), "{:?}", report.verdict.findings);
            Ok(())
        })
    }

    /// Whether the erasure check passes for the horizon. If it does, no object may contain `text`.
    pub fn is_erased(&self, site: &Site, text: &str) -> Result<bool> {
        block_on(async {
            let mut request = ErasureRequest::new(site.horizon);
            request.branch = Some(site.cluster.branch());
            // The keys go to random partitions, and the erased one gets a tombstone in each.
            let topic = stream_ref(TOPIC);
            request.ignored_partitioning.push((topic.tenant, topic.name));
            let report = check_erasure(&self.store, &request, &|_| {}).await?;
            site.cluster.log(&report);
            let objects: Vec<_> = self.store.list("", None).try_collect().await?;
            for key in objects
                .into_iter()
                .filter_map(|object| object.key)
                .filter(|key| key.is_segment() && report.findings.is_empty())
            {
                ensure!(
                    !String::from_utf8_lossy(&self.store.get(&key, u64::MAX).await?).contains(text),
                    "{key} is not erased"
                );
            }
            Ok(report.findings.is_empty())
        })
    }
}

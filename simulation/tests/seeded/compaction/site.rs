//! The cluster, the model of its topic, and the checks that compare them.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::Code;
use duramen_node::Node;
use duramen_simulation::cluster::{Cluster, End};
use duramen_types::{HybridTime, ReadView};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::model::{Moment, Partition, Records};
use super::{PARTITIONS, readers};

pub const NODES: usize = 3;
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

pub struct Site {
    pub cluster: Cluster,
    pub random: StdRng,
    pub present: Moment,
    /// The retained moments, oldest first.
    pub past: Vec<Moment>,
    pub horizon: HybridTime,
    /// How many reads have lacked an overwritten record.
    pub reads_with_gaps: u64,
}

impl Site {
    pub fn start(seed: u64) -> Result<Self> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::new(NODES, seed);
        // At the lower rates, most faults strike during a pass.
        let rate = bytesize::ByteSize::kib([8, 32, 1000][random.random_range(0..3)]);
        for machine in &mut cluster.machines {
            machine.config.compaction.rate = rate;
            machine.config.archive.maintenance = false;
            machine.config.log.auto_create_streams = false;
        }
        // Leader epochs count the seconds since the simulation's start time.
        cluster.wait(Duration::from_secs(5))?;
        let present =
            Moment { partitions: vec![Partition::default(); PARTITIONS as usize], ..Moment::default() };
        let mut site = Self {
            cluster,
            random,
            present,
            past: Vec::new(),
            horizon: HybridTime::ZERO,
            reads_with_gaps: 0,
        };
        site.start_nodes()?;
        Ok(site)
    }

    pub fn start_nodes(&mut self) -> Result<()> {
        self.cluster.start_all();
        self.cluster.until("the cluster is healthy", WAIT_TIMEOUT, |cluster| {
            Ok(cluster.now().as_millis() % 50 == 0 && cluster.is_healthy())
        })
    }

    pub fn kill(&mut self, at: usize) {
        self.cluster.end(at, if self.random.random() { End::Killed } else { End::PowerCut });
    }

    pub fn pause(&mut self, millis: Range<u64>) -> Result<()> {
        self.cluster.wait(Duration::from_millis(self.random.random_range(millis)))
    }

    /// Sends an idempotent request to random nodes until it succeeds. Missing or corrupt data ends the simulation at once.
    pub fn retry<T: Send + 'static>(
        &mut self,
        what: &str,
        request: &dyn Fn(Node) -> BoxFuture<'static, Result<T>>,
    ) -> Result<T> {
        let deadline = self.cluster.now() + WAIT_TIMEOUT;
        let is_final = |error: &anyhow::Error| {
            error.downcast_ref::<duramen_api::Error>().is_some_and(|error| {
                matches!(error.code, Code::Corruption | Code::Internal | Code::NotCovered)
            })
        };
        loop {
            let at = self.random.random_range(0..NODES);
            if self.cluster.machines[at].node().is_some() {
                match self.cluster.ask(at, what, request)? {
                    Err(error) if self.cluster.now() < deadline && !is_final(&error) => {}
                    result => return result.with_context(|| what.to_owned()),
                }
            }
            self.pause(1..30)?;
        }
    }

    /// Remembers the present.
    pub fn note_moment(&mut self) -> Result<()> {
        self.pause(2..4)?;
        self.past.push(Moment {
            time: self.cluster.true_time(),
            seen: Default::default(),
            ..self.present.clone()
        });
        self.pause(2..4)
    }

    pub fn read(&mut self, index: u32, view: ReadView, as_of: Option<HybridTime>) -> Result<Records> {
        let limit = self.random.random_range(if as_of.is_some() { 20..200 } else { 1..40 });
        let first = self.present.partitions[index as usize].trimmed;
        match self.random.random_range(0..3) {
            0 => self.retry("a search", &|node| readers::search(node, index, view, as_of, limit).boxed()),
            1 if view == ReadView::Compacted && as_of.is_none() => {
                self.retry("a fetch", &|node| readers::kafka(node, index, first, limit as usize * 20).boxed())
            }
            _ => self.retry("a read", &|node| readers::native(node, index, view, as_of, limit).boxed()),
        }
    }

    /// Checks both views of the present, or of a past moment.
    pub fn check(&mut self, past: Option<usize>) -> Result<()> {
        let moment = past.map_or(&self.present, |at| &self.past[at]).clone();
        let as_of = past.map(|_| moment.time);
        for (index, partition) in (0..).zip(&moment.partitions) {
            for (view, complete_after) in [
                (ReadView::Uncompacted, self.horizon.max(moment.restored)),
                (ReadView::Compacted, HybridTime::MAX),
            ] {
                let context = || format!("the {view} view of partition {index} as of {as_of:?}");
                let found = self.read(index, view, as_of).with_context(context)?;
                partition
                    .check(&found, complete_after, as_of.unwrap_or(self.cluster.true_time()))
                    .with_context(context)?;
                self.reads_with_gaps +=
                    u64::from(partition.trimmed + (found.len() as u64) < partition.tail());
                if let Some(at) = past.filter(|_| view == ReadView::Compacted) {
                    ensure!(
                        *self.past[at].seen.entry(index).or_insert_with(|| found.clone()) == found,
                        "{} has changed",
                        context()
                    );
                }
            }
        }
        Ok(())
    }

    pub fn flush(&mut self) -> Result<()> {
        self.retry("a snapshot", &|node| {
            async move {
                node.archive_flush().await?;
                Ok(node.snapshot().await.map(drop)?)
            }
            .boxed()
        })
    }
}

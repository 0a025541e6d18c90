//! A source with its nodes, its copy, and a model of what the copy has to restore.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::{AppendPayload, AppendRequest};
use duramen_archive::second_archive::{CopyState, StateLog};
use duramen_archive::{Branch, BranchView, ClosedTimes, Depth, Floor, Store};
use duramen_config::Config;
use duramen_node::Node;
use duramen_restore_core::copy_service::{CopyMonitor, CopyService, ServiceError};
use duramen_restore_core::{BranchOptions, Observer, Target, VerifyOptions};
use duramen_simulation::{FaultyStore, StoreFaults, World, stream_ref, with_test_key};
use duramen_tiering::expiry::Options;
use duramen_tiering::maintenance::{MaintenanceReport, Trigger, maintain};
use duramen_types::{BranchName, Clock as _, HybridTime, Offset, batch};
use duramen_wal::sim::SimDisk;
use object_store::memory::InMemory;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::sleep;

use crate::expiry::{DAY, Values, export, stop};

/// The stream `kept` is never trimmed or deleted, except by a forgery.
const STREAMS: [&str; 4] = ["kept", "a", "b", "c"];

/// The state of a branch from one time on: each stream's offsets and values.
#[derive(Debug, Clone, Default)]
pub struct Moment {
    pub time: HybridTime,
    pub streams: BTreeMap<String, Vec<(u64, String)>>,
}

/// A recovery point that the copy was seen to have.
#[derive(Debug, Clone, Copy)]
struct Arrival {
    seen: HybridTime,
    recovery_point: HybridTime,
}

pub struct Sites<'a> {
    pub world: &'a World,
    pub random: StdRng,
    pub source: Store,
    pub copy: Store,
    /// The service's connections to the two stores.
    pub links: [Arc<FaultyStore>; 2],
    pub config: Config,
    pub disks: BTreeMap<BranchName, SimDisk>,
    pub source_window: Duration,
    pub copy_window: Duration,
    pub moments: BTreeMap<BranchName, Vec<Moment>>,
    arrivals: BTreeMap<BranchName, Vec<Arrival>>,
}

pub fn main() -> BranchName {
    BranchName::default()
}

impl<'a> Sites<'a> {
    pub fn new(world: &'a World, seed: u64) -> Self {
        let (copy, link) = new_store(world, seed);
        let links = [Arc::new(FaultyStore::new(Arc::clone(&world.objects) as _, !seed)), link];
        let mut config = duramen_simulation::config();
        config.archive.segment_age = Duration::from_secs(3600);
        config.archive.maintenance = false;
        let mut random = StdRng::seed_from_u64(seed);
        Self {
            world,
            source: world.store(),
            copy,
            links,
            config,
            disks: [(main(), world.disk.clone())].into(),
            source_window: DAY * random.random_range(2..6),
            copy_window: DAY * random.random_range(2..9),
            moments: [(main(), Vec::new())].into(),
            arrivals: BTreeMap::new(),
            random,
        }
    }

    pub fn now(&self) -> HybridTime {
        self.world.clock.now()
    }

    pub fn set_faults(&mut self, is_faulty: bool) {
        let consistent = self.random.random_range(0..self.links.len());
        for (number, link) in self.links.iter().enumerate() {
            let mut faults = StoreFaults::clear();
            if is_faulty {
                faults = StoreFaults {
                    latency: Duration::from_millis(20),
                    ..StoreFaults::random(&mut self.random)
                };
            }
            // Like a move, the initial transfer stores an object as it arrives. A system test shows that its verification rejects a
            // corrupt one.
            if self.arrivals.is_empty() {
                faults.damaged_bodies = 0;
                // The verification lists the copy, and is the check on the source's listings.
                if number == consistent {
                    faults.stale_lists = 0;
                }
            }
            link.set(faults);
        }
    }

    /// Abandons the copy for an empty location.
    pub fn replace_copy(&mut self) {
        (self.copy, self.links[1]) = new_store(self.world, self.random.random());
        self.arrivals.clear();
    }

    /// Starts a new service process.
    pub fn service(&self) -> impl Future<Output = Result<CopyService, ServiceError>> + use<> {
        let source = self.source.wrapped(|_| Arc::clone(&self.links[0]) as _);
        let copy = self.copy.wrapped(|_| Arc::clone(&self.links[1]) as _);
        let monitor = CopyMonitor::new(self.now());
        async move { CopyService::open(&source, &copy, &monitor, &|_| {}).await }
    }

    /// Runs a service, which a supervisor restarts, and kills it after `time`.
    pub fn follow_for(&self, time: Duration) -> impl Future<Output = ()> {
        let supervised = async {
            loop {
                match self.service().await {
                    Ok(mut service) => return service.follow().await,
                    Err(_) => sleep(Duration::from_secs(1)).await,
                }
            }
        };
        async move { _ = tokio::time::timeout(time, Box::pin(supervised)).await }
    }

    pub async fn catch_up(&mut self) -> Result<CopyState> {
        self.set_faults(false);
        let state = self.service().await?.catch_up().await?;
        self.check_copy().await?;
        Ok(state)
    }

    /// Checks that the copy reaches the recovery point of every branch.
    pub async fn catch_up_completely(&mut self) -> Result<()> {
        let state = self.catch_up().await?;
        ensure!(state.is_complete(), "{:?}", state.problems());
        for name in self.moments.keys().filter(|name| !Branch::is_copy(name)) {
            let wanted = recovery_point(&self.source, name).await?;
            let found = [recovery_point(&self.copy, name).await?, state.branches[name].recovery_point];
            ensure!(found == [wanted; 2], "the recovery point of {name} is {found:?} instead of {wanted}");
        }
        Ok(())
    }

    pub async fn start(&self, branch: &BranchName, store: &Store) -> Result<Node> {
        let mut config = self.config.clone();
        config.archive.branch = Some(branch.clone());
        let mut environment = self.world.beside(self.disks[branch].clone());
        environment.store = Some(store.clone());
        Ok(Box::pin(Node::start_in(environment, &config)).await?)
    }

    /// Plans a run of a node that appends, trims and deletes at random. It returns the branch's new moments.
    pub fn node_run(&self, branch: &BranchName, seed: u64) -> impl Future<Output = Result<Vec<Moment>>> {
        let mut moment = self.moments[branch].last().cloned().unwrap_or_default();
        Box::pin(async move {
            let mut random = StdRng::seed_from_u64(seed);
            let node = self.start(branch, &self.source).await?;
            let mut moments = Vec::new();
            for _ in 0..random.random_range(2..=3) {
                for _ in 0..random.random_range(1..=4) {
                    operate(&node, &mut moment, &mut random).await?;
                    moments.push(moment.clone());
                }
                node.archive_flush().await?;
                if random.random_bool(0.7) {
                    node.snapshot().await?;
                }
                sleep(Duration::from_millis(random.random_range(0..3000))).await;
            }
            stop(node).await?;
            Ok(moments)
        })
    }

    pub async fn work(&mut self, branch: &BranchName) -> Result<()> {
        let seed = self.random.random();
        let moments = self.node_run(branch, seed).await?;
        self.moments.entry(branch.clone()).or_default().extend(moments);
        Ok(())
    }

    pub async fn fork(&mut self, parent: &BranchName, name: &str, target: Target) -> Result<BranchName> {
        let name = BranchName::parse(name)?;
        let options = BranchOptions::default();
        let report =
            Box::pin(duramen_restore_core::branch(&self.source, parent, Some(&name), &target, &options))
                .await?;
        self.note_fork(parent, &name, report.plan.time);
        Ok(name)
    }

    pub fn note_fork(&mut self, parent: &BranchName, name: &BranchName, time: HybridTime) {
        let inherited = self.moments[parent].iter().filter(|moment| moment.time <= time).cloned().collect();
        self.moments.insert(name.clone(), inherited);
        self.disks.insert(name.clone(), SimDisk::new(self.random.random()));
    }

    /// The earliest time of the branch that the source can still restore.
    pub async fn oldest_time(&self, branch: &BranchName) -> Result<HybridTime> {
        let floor = Floor::newest(&self.source).await?.context("there is no horizon")?;
        let kept = floor.kept(&Branch::open(&self.source, branch).await?).context("it has lapsed")?;
        Ok(kept.time.max(self.moments[branch].first().context("it has no moment")?.time))
    }

    pub async fn maintain_source(&self) -> Result<MaintenanceReport> {
        run_maintenance(&self.source, self.source_window).await.context("in the source's maintenance")
    }

    pub async fn maintain_copy(&mut self) -> Result<MaintenanceReport> {
        let report =
            run_maintenance(&self.copy, self.copy_window).await.context("in the copy's maintenance")?;
        self.check_copy().await?;
        Ok(report)
    }

    /// Checks the recovery point of each branch, the oldest state that the copy must still have, and a random one in between.
    pub async fn check_copy(&mut self) -> Result<()> {
        let is_seeded = StateLog::read(&self.copy).await.is_ok_and(|log| log.state.is_some());
        if !is_seeded {
            ensure!(self.arrivals.is_empty(), "the copy has lost its state");
            return Ok(());
        }
        let now = self.now();
        for name in Branch::list(&self.copy).await?.into_iter().filter(|name| !Branch::is_copy(name)) {
            let latest = recovery_point(&self.copy, &name).await?;
            let arrivals = self.arrivals.entry(name.clone()).or_default();
            let last = arrivals.last().map_or(HybridTime::ZERO, |last| last.recovery_point);
            ensure!(last <= latest, "the recovery point of {name} has moved back from {last} to {latest}");
            arrivals.push(Arrival { seen: now, recovery_point: latest });
            let window_begins = now.before(self.copy_window);
            let within = arrivals.iter().find(|arrival| arrival.seen >= window_begins);
            let oldest = within.map_or(latest, |arrival| arrival.recovery_point);
            let Some(moments) = self.moments.get(&name) else { continue };
            let between = Vec::from_iter(
                moments.iter().map(|moment| moment.time).filter(|time| (oldest..latest).contains(time)),
            );
            let mut times = vec![latest, oldest];
            times.extend(between.choose(&mut self.random));
            times.dedup();
            for time in times {
                self.check_restore(&name, time).await?;
            }
        }
        Ok(())
    }

    pub async fn check_restore(&self, branch: &BranchName, time: HybridTime) -> Result<()> {
        let Some(moment) = self.moments[branch].iter().rfind(|moment| moment.time <= time) else {
            return Ok(());
        };
        let values = |records: &Vec<(u64, String)>| records.iter().map(|(_, value)| value.clone()).collect();
        let wanted: Values =
            moment.streams.iter().map(|(name, records)| (name.clone(), values(records))).collect();
        let found = Box::pin(export(self.copy.clone(), branch.clone(), time, Observer::default())).await;
        ensure!(
            found.with_context(|| format!("{branch} at {time}"))? == wanted,
            "{branch} has other records at {time}"
        );
        Ok(())
    }

    pub async fn verify_copy(&mut self) -> Result<()> {
        self.check_copy().await?;
        for listed in duramen_restore_core::list(&self.copy).await?.branches {
            ensure!(listed.problems.is_empty(), "{listed:?}");
            let options = VerifyOptions::new(Depth::Full);
            let report = duramen_restore_core::verify(&self.copy, &listed.name, &options).await?;
            ensure!(report.is_clean(), "{}: {:?}", listed.name, report.verdict.findings);
        }
        Ok(())
    }

    pub async fn summary(&self) -> Result<String> {
        let days = self.now().since(self.moments[&main()][0].time).as_secs() / DAY.as_secs();
        let states = StateLog::read(&self.copy).await?.last;
        let objects = self.copy.usage().await?.objects;
        Ok(format!(
            "after {days} days, the copy has {} branches, {states} states and {objects} objects",
            self.arrivals.len()
        ))
    }
}

/// An empty location, and a second connection to it.
pub fn new_store(world: &World, seed: u64) -> (Store, Arc<FaultyStore>) {
    let objects = Arc::new(InMemory::new());
    let store =
        Store::new(Arc::clone(&objects) as _, "".into(), Arc::clone(&world.clock) as _, world.random.clone());
    (with_test_key(store), Arc::new(FaultyStore::new(objects, seed)))
}

pub async fn recovery_point(store: &Store, branch: &BranchName) -> Result<HybridTime> {
    Ok(ClosedTimes::of(&BranchView::open(store, branch).await?).await?.latest())
}

async fn run_maintenance(store: &Store, window: Duration) -> Result<MaintenanceReport> {
    let options = Options { window: Some(window), floor: None, delete: true, lost: &[] };
    let report = maintain(store, &options, Trigger::EnableMerging, &|_| {}).await?;
    ensure!(report.problems().is_empty(), "{:?}", report.problems());
    Ok(report)
}

async fn operate(node: &Node, moment: &mut Moment, random: &mut StdRng) -> Result<()> {
    let name = match moment.streams.is_empty() {
        true => STREAMS[0],
        false => *STREAMS.choose_weighted(random, |name| if *name == STREAMS[0] { 1 } else { 8 })?,
    };
    let stream = stream_ref(name);
    let records = moment.streams.entry(name.to_owned()).or_default();
    let trim_point = records.choose(random).map(|(offset, _)| offset + 1).filter(|_| name != STREAMS[0]);
    match (trim_point, random.random_range(0..10)) {
        (Some(_), 0..2) => {
            moment.time = node.delete_stream(&stream).await?;
            records.clear();
        }
        (Some(to), 2..5) => {
            moment.time = node.trim_stream(&stream, Offset::new(to)).await?.1;
            records.retain(|(offset, _)| *offset >= to);
        }
        _ => {
            // The values don't compress, so that their segments are thinned.
            let values =
                [(); 2].map(|()| (0..100).map(|_| random.random::<u32>().to_string()).collect::<String>());
            let batch = values
                .clone()
                .map(|value| batch::Record { value: Some(value.into()), ..batch::Record::default() });
            let appended = node
                .append_and_wait(AppendRequest::new(stream, AppendPayload::Records(batch.into())))
                .await?;
            moment.time = appended.time;
            records.extend((appended.first.get()..).zip(values));
        }
    }
    moment.streams.retain(|_, records| !records.is_empty());
    sleep(Duration::from_millis(2)).await;
    Ok(())
}

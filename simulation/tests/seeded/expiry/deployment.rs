//! An archive, the nodes of its branches, and a machine that runs expiry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::{AppendPayload, AppendRequest, Code};
use duramen_archive::{
    Blocking, BranchView, ClosedTimes, Depth, Floor, Identity, ObjectKey, Operation, Store,
};
use duramen_config::Config;
use duramen_node::Node;
use duramen_restore_core::{ExportFormat, HydrateOptions, Observer, Streams, Target, VerifyOptions};
use duramen_simulation::{FaultyStore, SimClock, World, observe, stream_ref};
use duramen_tiering::expiry::{self, Options, Report};
use duramen_tiering::maintenance::{Trigger, maintain};
use duramen_types::{BranchName, Clock, HybridTime, Index, NodeId, Offset, batch, shard_of};
use duramen_wal::sim::SimDisk;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::horizons::Horizons;
use super::model::{BranchHistory, DAY, Model, ModelState, RETENTION_WINDOW, Record, Values};

pub const DELETE: Options<'_> =
    Options { window: Some(RETENTION_WINDOW), floor: None, delete: true, lost: &[] };
const STREAMS: [&str; 4] = ["a", "b", "c", "d"];

pub struct Deployment<'a> {
    pub world: &'a World,
    pub store: Store,
    pub random: StdRng,
    pub model: Arc<Mutex<Model>>,
    pub disks: BTreeMap<BranchName, SimDisk>,
    pub config: Config,
    /// The expiry machine's connection to the store, and how far its clock is ahead.
    pub expiry_store: Arc<FaultyStore>,
    pub ahead: Duration,
    /// How the daily runs are started.
    pub options: Options<'static>,
    pub trigger: Trigger,
    pub horizons: Arc<Mutex<Horizons>>,
    /// Compressible records take too little of a segment for it to be thinned.
    pub is_compressible: bool,
}

#[derive(Debug)]
struct SkewedClock(Arc<SimClock>, Duration);

impl Clock for SkewedClock {
    fn now(&self) -> HybridTime {
        self.0.now().after(self.1)
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }
}

pub fn main() -> BranchName {
    BranchName::default()
}

impl<'a> Deployment<'a> {
    pub fn new(world: &'a World, seed: u64) -> Self {
        let model = Arc::new(Mutex::new(Model {
            lines: [(main(), BranchHistory::default())].into(),
            ..Model::default()
        }));
        let expiry_store = Arc::new(FaultyStore::new(Arc::clone(&world.objects) as _, seed));
        let watching = Arc::clone(&model);
        let clock = Arc::clone(&world.clock);
        let store = world.store();
        let horizons = Arc::new(Mutex::new(Horizons::new(store.clone())));
        let needs = Arc::clone(&horizons);
        expiry_store.watch(move |operation, path| {
            let mut model = watching.lock();
            model.writes += 1;
            if operation == Operation::Delete {
                match ObjectKey::parse(path.as_ref()).expect("it is the archive's") {
                    ObjectKey::Check { .. } => {}
                    key if needs.lock().is_replaced(&key).expect("a sweep deletes only replaced objects") => {
                        needs
                            .lock()
                            .check_batches(&model, clock.now())
                            .expect("their replacements have every needed batch");
                        model.swept += 1;
                    }
                    key => model.delete(&key, clock.now()),
                }
            }
        });
        let mut config = duramen_simulation::config();
        // Segments end only when the test flushes.
        config.archive.segment_age = Duration::from_secs(3600);
        config.archive.recovery_window = DAY * 1000;
        config.archive.maintenance = false;
        let random = StdRng::seed_from_u64(seed);
        let disks = [(main(), world.disk.clone())].into();
        Self {
            world,
            store,
            random,
            model,
            disks,
            config,
            expiry_store,
            ahead: Duration::ZERO,
            options: DELETE,
            trigger: Trigger::Job,
            horizons,
            is_compressible: true,
        }
    }

    pub fn now(&self) -> HybridTime {
        self.world.clock.now()
    }

    pub fn deleted(&self) -> u64 {
        self.model.lock().deleted
    }

    pub fn last(&self, branch: &BranchName) -> ModelState {
        self.model.lock().lines[branch].moments.last().cloned().unwrap_or_default()
    }

    pub async fn floor(&self) -> Result<Floor> {
        Floor::newest(&self.store).await?.context("there is no floor")
    }

    /// Returns the archive as the expiry machine sees it, but without the model's checks.
    pub fn store_ahead(&self) -> Store {
        let clock = Arc::new(SkewedClock(Arc::clone(&self.world.clock), self.ahead));
        duramen_simulation::with_test_key(Store::new(
            Arc::clone(&self.world.objects) as _,
            "".into(),
            clock,
            self.world.random.clone(),
        ))
    }

    /// Runs the daily maintenance. A problem in its report is an error too.
    pub fn expire<'o>(
        &self,
        options: Options<'o>,
    ) -> impl Future<Output = Result<Report, expiry::Error>> + use<'o> {
        let store = self.store_ahead().wrapped(|_| Arc::clone(&self.expiry_store) as _);
        let trigger = self.trigger;
        let unlocked = self.store.clone();
        let horizons = Arc::clone(&self.horizons);
        let model = Arc::clone(&self.model);
        async move {
            // The checks can't wait for the key of an encrypted archive.
            let _ = Identity::open(&unlocked).await;
            let report = maintain(&store, &options, trigger, &|_| {}).await?;
            horizons
                .lock()
                .check_batches(&model.lock(), unlocked.clock().now())
                .expect("thinning drops only dead batches");
            match report.problems().first() {
                Some(problem) => Err(expiry::Error::NotWhole(problem.clone())),
                None => Ok(report.expiry),
            }
        }
    }

    pub async fn start(&self, branch: &BranchName) -> Result<Node> {
        let mut config = self.config.clone();
        config.archive.branch = Some(branch.clone());
        let mut environment = self.world.beside(self.disks[branch].clone());
        if config.archive.maintenance {
            environment.store = Some(self.store.wrapped(|_| Arc::clone(&self.expiry_store) as _));
        }
        Ok(Box::pin(Node::start_in(environment, &config)).await?)
    }

    /// Appends, trims and deletes at random. `snapshots` is the probability of a snapshot after each flush.
    pub async fn work(&mut self, node: &Node, branch: &BranchName, snapshots: f64) -> Result<()> {
        let mut moment = self.last(branch);
        for _ in 0..self.random.random_range(1..=3) {
            for _ in 0..self.random.random_range(1..=4) {
                self.operate(node, branch, &mut moment).await?;
                let mut model = self.model.lock();
                let line = model.lines.get_mut(branch).context("its line")?;
                line.written = moment.time;
                line.moments.push(moment.clone());
            }
            node.archive_flush().await?;
            if self.random.random_bool(snapshots) {
                node.snapshot().await?;
            }
        }
        Ok(())
    }

    async fn operate(&mut self, node: &Node, branch: &BranchName, moment: &mut ModelState) -> Result<()> {
        let name = *STREAMS.choose_weighted(&mut self.random, |name| if *name == "d" { 1 } else { 4 })?;
        let stream = stream_ref(name);
        let records = moment.streams.entry(name.to_owned()).or_default();
        match (
            records.choose(&mut self.random).map(|record| record.offset + 1),
            self.random.random_range(0..10),
        ) {
            // Stream `d` is never deleted, so its records outlive the retention window by weeks.
            (Some(_), 0) if name != "d" => {
                moment.time = node.delete_stream(&stream).await?;
                records.clear();
            }
            (Some(to), dice @ 1..5) if name != "d" || dice == 1 => {
                moment.time = node.trim_stream(&stream, Offset::new(to)).await?.1;
                records.retain(|record| record.offset >= to);
            }
            _ => {
                // The values are large enough for the WAL to purge them.
                let values = [(); 2].map(|()| {
                    let numbers = if self.is_compressible { 1 } else { 200 };
                    format!(
                        "{:<2000}",
                        (0..numbers).map(|_| self.random.random::<u32>().to_string()).collect::<String>()
                    )
                });
                let batch = values
                    .clone()
                    .map(|value| batch::Record { value: Some(value.into()), ..batch::Record::default() });
                let shard = shard_of(&stream.tenant, &stream.name, 2);
                let appended = node
                    .append_and_wait(AppendRequest::new(stream, AppendPayload::Records(batch.into())))
                    .await?;
                let index = Index::new(node.status().await.shards[usize::from(shard.get())].applied - 1);
                moment.time = appended.time;
                let record =
                    |(offset, value)| Record { offset, value, location: (branch.clone(), shard, index) };
                records.extend((appended.first.get()..).zip(values).map(record));
            }
        }
        moment.streams.retain(|_, records| !records.is_empty());
        tokio::time::sleep(Duration::from_millis(2)).await;
        Ok(())
    }

    /// Starts a node on `main`, runs some operations, and stops it.
    pub async fn run_main_node(&mut self) -> Result<()> {
        let node = self.start(&main()).await?;
        self.work(&node, &main(), 0.8).await?;
        stop(node).await
    }

    /// Simulates days without faults, each with some operations and one expiry run.
    pub async fn days(&mut self, days: u32) -> Result<()> {
        for _ in 0..days {
            self.run_main_node().await?;
            self.expire(self.options).await?;
            tokio::time::sleep(DAY).await;
        }
        Ok(())
    }

    /// Creates a disk for `branch` and returns the options for hydrating onto it.
    pub fn hydrating(&mut self, branch: &BranchName) -> HydrateOptions {
        let disk = SimDisk::new(self.random.random());
        self.disks.insert(branch.clone(), disk.clone());
        let defaults = HydrateOptions::new(NodeId::new(1));
        HydrateOptions {
            branch: Some(branch.clone()),
            disk: Arc::new(disk),
            blocking: Blocking::Inline,
            ..defaults
        }
    }

    pub fn branched(&self, parent: &BranchName, time: HybridTime, branch: &BranchName) {
        let mut model = self.model.lock();
        let moments =
            model.lines[parent].moments.iter().filter(|moment| moment.time <= time).cloned().collect();
        let was_revived = model.lines[parent].was_revived;
        model.lines.insert(
            branch.clone(),
            BranchHistory { moments, written: self.now(), deleted: None, was_revived },
        );
    }

    /// Checks that the node has the model's latest state, and that it can read a random past state unless that state has expired.
    pub async fn check_node(&mut self, node: &Node, branch: &BranchName) -> Result<()> {
        let with_records =
            |values: Values| values.into_iter().filter(|(_, values)| !values.is_empty()).collect::<Values>();
        let found = observe::now(node).await?.into_iter().map(|(name, seen)| (name, seen.values)).collect();
        ensure!(with_records(found) == self.last(branch).values(), "the node of {branch} has other records");
        let moment =
            self.model.lock().lines[branch].moments.choose(&mut self.random).cloned().context("a moment")?;
        let recovery_window = self.config.archive.recovery_window;
        match observe::as_of(node, moment.time, STREAMS.map(String::from)).await {
            // A time before the recovery window gets the same code, although the cause is not expiry.
            Err(error)
                if earliest_readable(&error).is_some_and(|earliest| moment.time < earliest)
                    && moment.time >= self.now().before(recovery_window)
                    && moment.time < self.now().before(RETENTION_WINDOW) => {}
            found => ensure!(with_records(found?) == moment.values(), "{branch} as of {}", moment.time),
        }
        Ok(())
    }

    /// Checks on every branch that each state from the retention horizon on can be restored. The state just before it must be restorable or
    /// expired.
    pub async fn check_restores(&self) -> Result<()> {
        self.check_restores_from(&self.store.without_fallback()).await
    }

    pub async fn check_restores_from(&self, store: &Store) -> Result<()> {
        let floor = self.floor().await?;
        let lines = self.model.lock().lines.clone();
        for (name, line) in lines {
            let view = BranchView::open(store, &name).await?;
            let Some(kept) = floor.kept(view.branch()) else {
                ensure!(!line.is_promised(&name, self.now()), "{name} lapsed early");
                continue;
            };
            let latest = ClosedTimes::of(&view).await?.latest();
            ensure!(
                kept.time <= latest && (line.was_revived || kept.time <= self.now().before(RETENTION_WINDOW)),
                "{name} is kept from {} only",
                kept.time
            );
            let first = line.moments.iter().rposition(|moment| moment.time <= kept.time).unwrap_or_default();
            for (at, moment) in line.moments.iter().enumerate().skip(first.saturating_sub(1)) {
                let time = if at == first { moment.time.max(kept.time) } else { moment.time };
                let restored = async {
                    duramen_restore_core::plan(&view, &Target::Time(time)).await?;
                    export(store.clone(), name.clone(), time, Observer::default()).await
                };
                match restored.await.with_context(|| format!("{name} at {time}")) {
                    Err(error) if has_expired(&error) && (at < first || self.floor().await? != floor) => {}
                    found => ensure!(found? == moment.values(), "{name} at {time} has other records"),
                }
            }
        }
        Ok(())
    }

    pub async fn verify(&self) -> Result<()> {
        self.check_restores().await?;
        for listed in duramen_restore_core::list(&self.store).await?.branches {
            ensure!(listed.problems.is_empty(), "{listed:?}");
            for since in [true, false] {
                let options = VerifyOptions { since, ..VerifyOptions::new(Depth::Full) };
                let report = duramen_restore_core::verify(&self.store, &listed.name, &options).await?;
                ensure!(report.is_clean(), "{}: {:?}", listed.name, report.verdict.findings);
            }
        }
        Ok(())
    }
}

pub async fn stop(node: Node) -> Result<()> {
    Ok(node.shutdown(Duration::from_secs(20)).await?)
}

/// The earliest time that a node can still read, if `error` rejects an `as_of` read as too old.
fn earliest_readable(error: &anyhow::Error) -> Option<HybridTime> {
    error.downcast_ref::<duramen_api::Error>().filter(|error| error.code == Code::NotCovered)?.more().time
}

pub fn has_expired(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(duramen_restore_core::Error::Expired { .. }))
}

pub async fn export(
    store: Store,
    branch: BranchName,
    time: HybridTime,
    observer: Observer,
) -> Result<Values> {
    let mut lines = Vec::new();
    let mut values = Values::new();
    let target = Target::Time(time);
    duramen_restore_core::export(
        &store,
        &branch,
        &target,
        &Streams::All,
        ExportFormat::Jsonl,
        &mut lines,
        &observer,
    )
    .await?;
    for line in serde_json::Deserializer::from_slice(&lines).into_iter::<serde_json::Value>() {
        let line = line?;
        let text = |name| line[name].as_str().map(str::to_owned).context(name);
        values.entry(text("stream")?).or_default().push(text("value")?);
    }
    Ok(values)
}

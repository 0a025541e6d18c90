//! A simulated cluster with the records that it acknowledged, and the machine on which it is salvaged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use duramen_api::AppendRequest;
use duramen_archive::{Blocking, BranchView, ClosedTimes, Depth, Random, Store};
use duramen_config::Config;
use duramen_node::Node;
use duramen_restore_core::{
    Error, ExportFormat, HydrateOptions, SalvageError, SalvageOptions, SalvageReport, Streams, Target,
    VerifyOptions,
};
use duramen_simulation::cluster::{Cluster, End};
use duramen_simulation::{FaultyStore, SimClock, StoreFaults, local_append, observe, stream_ref};
use duramen_types::{Acknowledgement, BranchName, Clock, HybridTime, NodeId, shard_of};
use duramen_wal::datadir::{self, DataDir};
use duramen_wal::sim::SimDisk;
use duramen_wal::{Disk, durable};
use futures::TryStreamExt as _;
use object_store::memory::InMemory;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

pub const SECOND: Duration = Duration::from_secs(1);
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The values of one stream in shard 1 and of one in shard 2.
pub type Records = [Vec<String>; 2];

/// The name of a stream in `shard`.
fn stream(shard: u16) -> String {
    let is_in_shard =
        |name: &String| shard_of(&stream_ref(name).tenant, &stream_ref(name).name, 2).get() == shard;
    (0..).map(|number| format!("s{number}")).find(is_in_shard).expect("some name hashes to each shard")
}

pub struct Scenario {
    pub cluster: Cluster,
    pub acknowledged: Records,
    written: u64,
}

impl Scenario {
    pub fn start(machines: usize, configure: impl Fn(&mut Config)) -> Result<Self> {
        let mut cluster = Cluster::new(machines, 1);
        cluster.machines.iter_mut().for_each(|machine| configure(&mut machine.config));
        // Without an archive, a node bootstraps only if `cluster.join` is unset.
        if cluster.machines[0].config.archive.url.is_none() {
            cluster.machines[0].config.cluster.join = None;
        }
        Self::boot(cluster)
    }

    fn boot(mut cluster: Cluster) -> Result<Self> {
        cluster.start(0);
        cluster.until("the first node runs", WAIT_TIMEOUT, |cluster| {
            let failure = cluster.machines[0].failure();
            ensure!(failure.is_none(), "{failure:?}");
            Ok(cluster.machines[0].node().is_some())
        })?;
        if cluster.machines.len() > 1 {
            (1..cluster.machines.len()).for_each(|machine| cluster.start(machine));
            let has_all_voters = |node: &Node| node.cluster().nodes.iter().all(|node| node.voter);
            cluster.until("the cluster is healthy", WAIT_TIMEOUT, |cluster| {
                Ok(cluster.is_whole() && cluster.machines[0].look(has_all_voters) == Some(true))
            })?;
        }
        Ok(Self { cluster, acknowledged: Records::default(), written: 0 })
    }

    /// Kills every node, and starts them all again on other disks.
    pub fn restart_on(&mut self, disks: Vec<SimDisk>) -> Result<()> {
        let cluster = &mut self.cluster;
        (0..disks.len()).for_each(|machine| cluster.end(machine, End::Killed));
        cluster.invariants.forget_disks();
        for (machine, disk) in disks.into_iter().enumerate() {
            cluster.machines[machine].disk = disk;
            cluster.start(machine);
        }
        cluster.wait(10 * SECOND)
    }

    fn request(&mut self, shard: u16, acknowledgement: Acknowledgement) -> (String, AppendRequest) {
        self.written += 1;
        let value = format!("record {}", self.written);
        let request = local_append(&stream(shard), value.clone());
        (value, AppendRequest { acknowledgement: Some(acknowledgement), ..request })
    }

    fn append_with(&mut self, machine: usize, shard: u16, acknowledgement: Acknowledgement) -> Result<()> {
        let (value, request) = self.request(shard, acknowledgement);
        self.cluster.ask(
            machine,
            "an append",
            |node| async move { node.append_and_wait(request).await },
        )??;
        self.acknowledged[usize::from(shard) - 1].push(value);
        Ok(())
    }

    pub fn append(&mut self, machine: usize, shard: u16) -> Result<()> {
        self.append_with(machine, shard, Acknowledgement::Quorum)
    }

    pub fn append_archived(&mut self, machine: usize, shard: u16) -> Result<()> {
        self.append_with(machine, shard, Acknowledgement::Archived)
    }

    pub fn append_to_both(&mut self, machine: usize, count: usize) -> Result<()> {
        (0..count).try_for_each(|_| [1, 2].into_iter().try_for_each(|shard| self.append(machine, shard)))
    }

    /// Sends an append that is never acknowledged.
    pub fn append_without_waiting(&mut self, machine: usize, shard: u16) -> Result<()> {
        let (_, request) = self.request(shard, Acknowledgement::Quorum);
        let node = self.cluster.machines[machine].node().context("the node runs")?;
        self.cluster.machines[machine].spawn(async move { drop(node.append_and_wait(request).await) });
        Ok(())
    }

    /// Archives and closes every shard. Retries, because a leader may change meanwhile.
    pub fn flush(&mut self, machine: usize) -> Result<()> {
        let mut flush =
            || self.cluster.ask(machine, "a flush", |node| async move { node.archive_flush().await });
        for _ in 0..5 {
            if flush()?.is_ok() {
                return Ok(());
            }
        }
        Ok(flush()?.map(drop)?)
    }

    pub fn read(&mut self, machine: usize) -> Result<Records> {
        let log = self.cluster.ask(machine, "a read", |node| async move { observe::now(&node).await })??;
        Ok([1, 2].map(|shard| log.get(&stream(shard)).map(|seen| seen.values.clone()).unwrap_or_default()))
    }

    pub fn leader(&self, shard: usize) -> Result<usize> {
        leader(&self.cluster, shard).context("the shard has no leader")
    }

    pub fn wait_for_spread_leaders(&mut self) -> Result<()> {
        self.cluster.until("shards 1 and 2 have different leaders", WAIT_TIMEOUT, |cluster| {
            Ok(cluster.is_whole()
                && leader(cluster, 1).zip(leader(cluster, 2)).is_some_and(|(one, two)| one != two))
        })
    }

    pub fn set_store_down(&self, down: bool) {
        self.cluster
            .machines
            .iter()
            .for_each(|machine| machine.store.set(StoreFaults { down, ..StoreFaults::clear() }));
    }

    pub fn cut(&self, one: usize, other: usize) {
        let [one, other] = [one, other].map(|machine| &self.cluster.machines[machine].address);
        self.cluster.wires.cut(one, other);
        self.cluster.wires.cut(other, one);
    }

    pub fn isolate(&self, machine: usize) {
        (0..self.cluster.machines.len()).for_each(|other| self.cut(machine, other));
    }

    /// A machine with a copy of the archive and of the survivors' directories, as a power cut would leave them now.
    pub fn rescue(&mut self, survivors: &[usize]) -> Result<Rescue> {
        let config = self.cluster.machines[0].config.clone();
        let mut rescue = Rescue {
            disk: SimDisk::new(7),
            from: Vec::new(),
            to: config.node.data.clone(),
            config,
            objects: Arc::new(self.cluster.objects.fork()),
            elapsed: self.cluster.now() + SECOND,
            survivor_files: BTreeMap::new(),
            old_branch: BTreeMap::new(),
        };
        survivors.iter().try_for_each(|survivor| rescue.add_survivor(self, *survivor))?;
        rescue.remember_old_branch()?;
        Ok(rescue)
    }
}

fn leader(cluster: &Cluster, shard: usize) -> Option<usize> {
    cluster
        .machines
        .iter()
        .position(|machine| machine.look(|node| node.positions()[shard].leads) == Some(true))
}

/// The machine that the survivors' directories are brought to.
#[derive(Clone)]
pub struct Rescue {
    pub disk: SimDisk,
    pub from: Vec<PathBuf>,
    pub to: PathBuf,
    config: Config,
    objects: Arc<InMemory>,
    /// The simulated time since the old cluster started.
    elapsed: Duration,
    survivor_files: BTreeMap<PathBuf, Vec<u8>>,
    old_branch: BTreeMap<String, Bytes>,
}

impl Rescue {
    pub fn dir(survivor: usize) -> PathBuf {
        format!("/survivors/{survivor}").into()
    }

    pub fn add_survivor(&mut self, old: &Scenario, survivor: usize) -> Result<()> {
        let disk = old.cluster.machines[survivor].disk.fork(3);
        let dir = Self::dir(survivor);
        disk.power_cut();
        for file in disk.files() {
            let copy = dir.join(file.strip_prefix(&self.to)?);
            self.disk.create_dir(copy.parent().context("a file has a directory")?)?;
            durable::write_file(&self.disk, &copy, &disk.content(&file)?)?;
        }
        self.from.push(dir);
        self.remember_survivors()
    }

    pub fn share_store_with(&mut self, old: &Scenario) {
        self.objects = Arc::clone(&old.cluster.objects);
        self.elapsed = old.cluster.now();
    }

    pub fn fork(&self, seed: u64) -> Self {
        Self { disk: self.disk.fork(seed), objects: Arc::new(self.objects.fork()), ..self.clone() }
    }

    fn micros_elapsed(&self) -> i64 {
        i64::try_from(self.elapsed.as_micros()).expect("a simulation is short")
    }

    fn clock(&self) -> Arc<dyn Clock> {
        let clock = SimClock::default();
        clock.jump(self.micros_elapsed());
        Arc::new(clock)
    }

    pub fn store(&self) -> Store {
        duramen_simulation::with_test_key(Store::new(
            Arc::clone(&self.objects) as _,
            Default::default(),
            self.clock(),
            Random::from_system(),
        ))
    }

    pub fn shared_disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.of_process())
    }

    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime without I/O can be built").block_on(work)
    }

    fn options(&self) -> HydrateOptions {
        HydrateOptions {
            disk: self.shared_disk(),
            blocking: Blocking::Inline,
            ..HydrateOptions::new(NodeId::new(1))
        }
    }

    pub fn salvage(&self, change: impl FnOnce(&mut HydrateOptions)) -> Result<SalvageReport, SalvageError> {
        let mut options = SalvageOptions::new(self.options(), self.clock(), Random::from_system());
        change(&mut options.restore);
        let store = self.config.archive.url.is_some().then(|| self.store());
        self.run(duramen_restore_core::salvage(store.as_ref(), &self.from, &self.to, &options))
    }

    pub fn new_files(&self) -> Vec<PathBuf> {
        self.disk.files().into_iter().filter(|file| file.starts_with(&self.to)).collect()
    }

    pub fn is_activated(&self) -> bool {
        self.new_files().contains(&self.to.join("activated.json"))
    }

    /// Neither a node nor `hydrate` may use a directory that `salvage` has only begun.
    pub fn check_that_nothing_else_finishes_it(&self) -> Result<()> {
        let opened = DataDir::open(self.shared_disk(), &self.to);
        ensure!(matches!(opened, Err(datadir::Error::HalfRestored { .. })), "{opened:?}");
        let resumed = self.run(duramen_restore_core::resume(&self.store(), &self.to, &self.options()));
        ensure!(matches!(resumed, Err(Error::OtherRestore { .. })), "{resumed:?}");
        Ok(())
    }

    pub fn objects(&self, prefix: &str) -> Result<BTreeMap<String, Bytes>> {
        self.run(async {
            let mut objects = BTreeMap::new();
            for object in self.objects.list(Some(&prefix.into())).try_collect::<Vec<_>>().await? {
                objects.insert(
                    object.location.to_string(),
                    self.objects.get(&object.location).await?.bytes().await?,
                );
            }
            Ok(objects)
        })
    }

    fn survivor_files(&self) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
        let files = self.disk.files().into_iter().filter(|file| file.starts_with(Path::new("/survivors")));
        files.map(|file| Ok((file.clone(), self.disk.content(&file)?))).collect()
    }

    pub fn remember_survivors(&mut self) -> Result<()> {
        self.survivor_files = self.survivor_files()?;
        Ok(())
    }

    pub fn remember_old_branch(&mut self) -> Result<()> {
        self.old_branch = self.objects("main")?;
        Ok(())
    }

    pub fn check_inputs_unchanged(&self) -> Result<()> {
        ensure!(self.survivor_files()? == self.survivor_files, "a survivor's directory has changed");
        ensure!(self.objects("main")? == self.old_branch, "the old branch has changed");
        Ok(())
    }

    /// Starts a cluster whose first node runs on the salvaged directory, and whose other nodes start empty.
    pub fn start(&mut self, machines: usize) -> Result<Scenario> {
        let mut cluster = Cluster::new(machines, 2);
        cluster.objects = Arc::clone(&self.objects);
        for machine in &mut cluster.machines {
            machine.store = Arc::new(FaultyStore::new(Arc::clone(&self.objects) as _, 0));
            machine.config.archive.url.clone_from(&self.config.archive.url);
            machine.clock.jump(self.micros_elapsed());
        }
        cluster.machines[0].disk = self.disk.clone();
        // The invariants don't support a Raft log that starts at a restore position.
        cluster.spoiled = Some(0);
        Scenario::boot(cluster)
    }

    pub fn verify(&self, branch: &BranchName) -> Result<()> {
        let options = VerifyOptions { record: false, ..VerifyOptions::new(Depth::Full) };
        let report = self.run(duramen_restore_core::verify(&self.store(), branch, &options))?;
        ensure!(report.is_clean(), "{:?}", report.verdict);
        Ok(())
    }

    fn export(&self, branch: &BranchName, target: &Target) -> Result<String> {
        let mut out = Vec::new();
        self.run(duramen_restore_core::export(
            &self.store(),
            branch,
            target,
            &Streams::All,
            ExportFormat::Jsonl,
            &mut out,
            &Default::default(),
        ))?;
        Ok(String::from_utf8(out)?)
    }

    /// Checks that a new cluster serves exactly `expected`, accepts appends and archives everything, and that the inputs are unchanged.
    pub fn check_cluster(
        &mut self,
        report: &SalvageReport,
        expected: &Records,
        machines: usize,
    ) -> Result<()> {
        let file = duramen_wal::datadir::NodeFile::decode(
            &self.disk.content(&self.to.join("node.json"))?,
            &self.to,
        )?;
        ensure!(
            file.pin == duramen_types::FeatureLevel::NEWEST,
            "an older release would take the salvaged log for corrupt"
        );
        let mut new = self.start(machines)?;
        new.acknowledged = expected.clone();
        new.written = 1000;
        new.append_to_both(machines - 1, 1)?;
        for machine in 0..machines {
            let found = new.read(machine)?;
            ensure!(
                found == new.acknowledged,
                "node {machine} has {found:?}, and not {:?}",
                new.acknowledged
            );
        }
        if let Some(branch) = &report.branch {
            new.flush(0)?;
            self.elapsed += new.cluster.now() + WAIT_TIMEOUT;
            self.verify(branch)?;
            let archived = self.export(branch, &Target::Latest)?.lines().count();
            ensure!(
                archived == new.acknowledged.iter().map(Vec::len).sum::<usize>(),
                "{archived} records are archived"
            );
            self.check_closed_timestamp(report, branch)?;
        }
        self.check_inputs_unchanged()
    }

    /// Both branches must have the same records at the time where the new one starts, which the old one had closed.
    fn check_closed_timestamp(&self, report: &SalvageReport, branch: &BranchName) -> Result<()> {
        let main = BranchName::default();
        let plan = report.plan.as_ref().context("a branch has a plan")?;
        let closed =
            self.run(async { ClosedTimes::of(&BranchView::open(&self.store(), &main).await?).await })?;
        ensure!(plan.time <= closed.latest());
        if plan.consistent && plan.time > HybridTime::ZERO {
            let target = Target::Time(plan.time);
            ensure!(
                self.export(branch, &target)? == self.export(&main, &target)?,
                "a closed timestamp has changed"
            );
        }
        Ok(())
    }
}

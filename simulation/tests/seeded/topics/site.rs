//! Three nodes with their clients, and the faults that strike at any time: clock skew, stalls and power cuts.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_node::Node;
use duramen_simulation::cluster::{Cluster, End};
use duramen_types::Acknowledgement;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::clients::{Clients, Pace, Shared};
use super::contents::Contents;
use super::epoch_consumer::{self, EpochConsumer};
use super::group_member::{self, Member};
use super::ledger::{Ledger, Moment};
use super::native_consumer::{self, NativeConsumer};
use super::producer::{Producer, Protocol};

pub const NODES: usize = 3;
/// The limit for anything that the operator waits for.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// After that limit, a request gets this much more time without new faults. Each stall can block a connection for four seconds, so a run
/// of them can prevent any progress.
const CALM_PERIOD: Duration = Duration::from_secs(15);
/// The cluster tolerates clocks that differ by this much.
const MAX_SKEW_MICROS: i64 = 200_000;
const MILLIS_PER_STALL: u32 = 500;
const MILLIS_PER_POWER_CUT: u32 = 2500;

pub struct Site {
    pub cluster: Cluster,
    pub shards: u16,
    pub random: StdRng,
    pub ledger: Arc<Mutex<Ledger>>,
    pub clients: Clients,
    pub pace: Pace,
    pub has_skew: bool,
    has_power_cuts: bool,
    calm_until: Duration,
    member: Option<Shared<Member>>,
    /// The machine that has lost its power, and when it starts again.
    outage: Option<(usize, Duration)>,
    /// When the machine whose peer connections have stalled hears its peers again.
    stall_end: Option<Duration>,
    /// Whether each machine's process has announced its Kafka address.
    is_advertised: [bool; NODES],
}

impl Site {
    /// Each history has only some of the faults and consumers, so that one failure doesn't mask another.
    pub fn start(seed: u64) -> Result<Self> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::new(NODES, seed);
        let shards = if random.random_ratio(1, 4) { 3 } else { 2 };
        for machine in &mut cluster.machines {
            machine.config.cluster.shards = Some(shards);
            machine.config.log.auto_create_streams = false;
        }
        // Leader epochs count the seconds since the simulation's start time, so the first few would collide with the initial epoch.
        cluster.wait(Duration::from_secs(5))?;
        let has_skew = random.random();
        if has_skew {
            cluster
                .machines
                .iter()
                .for_each(|machine| machine.clock.jump(random.random_range(0..MAX_SKEW_MICROS)));
        }
        let mut site = Self {
            cluster,
            shards,
            has_skew,
            calm_until: Duration::ZERO,
            has_power_cuts: random.random_ratio(1, 3),
            random,
            ledger: Arc::default(),
            clients: Clients::default(),
            pace: Pace::Normal,
            member: None,
            outage: None,
            stall_end: None,
            is_advertised: [false; NODES],
        };
        site.start_nodes()?;
        site.add_clients();
        Ok(site)
    }

    fn add_clients(&mut self) {
        let mut ledger = self.ledger.lock();
        ledger.partitions = self.random.random_range(2..=4);
        self.clients.add(Producer::new(Protocol::Kafka));
        for level in [Acknowledgement::Quorum, Acknowledgement::Archived, Acknowledgement::Archived] {
            self.clients.add(Producer::new(Protocol::Native(level)));
        }
        if self.random.random_ratio(2, 3) {
            ledger.add_consumer(native_consumer::NAME);
            self.clients.add(NativeConsumer::default());
        }
        if self.random.random_ratio(2, 3) {
            ledger.add_consumer(group_member::NAME);
            self.member = Some(self.clients.add(Member::new(&mut self.random)));
        }
        if self.random.random_ratio(2, 3) {
            ledger.add_consumer(epoch_consumer::NAME);
            self.clients.add(EpochConsumer::default());
        }
    }

    /// Starts all nodes, and runs the clients without faults until the cluster is healthy.
    pub fn start_nodes(&mut self) -> Result<()> {
        self.outage = None;
        self.cluster.start_all();
        let deadline = self.cluster.now() + WAIT_TIMEOUT;
        while !self.cluster.is_healthy() {
            ensure!(self.cluster.now() < deadline, "the cluster is not healthy: {}", self.cluster.describe());
            (0..50).try_for_each(|_| self.turn_without_faults())?;
        }
        Ok(())
    }

    pub fn now(&self) -> Moment {
        self.ledger.lock().now()
    }

    pub fn partitions(&self) -> u32 {
        self.ledger.lock().partitions
    }

    fn turn(&mut self) -> Result<()> {
        if let Some((at, _)) = self.outage.take_if(|(_, end)| *end <= self.cluster.now()) {
            self.cluster.start(at);
        }
        if self.pace != Pace::CatchUp && self.cluster.now() >= self.calm_until {
            self.inject_faults();
        }
        self.turn_without_faults()
    }

    fn turn_without_faults(&mut self) -> Result<()> {
        if self.stall_end.take_if(|end| *end <= self.cluster.now()).is_some() {
            self.cluster.wires.heal();
        }
        for (machine, is_advertised) in self.cluster.machines.iter().zip(&mut self.is_advertised) {
            if !*is_advertised {
                machine.look(|node| node.advertise_kafka(node.peer_address(), None));
            }
            *is_advertised = machine.node().is_some();
        }
        self.clients.turn(&self.cluster, &self.ledger, self.pace, &mut self.random)?;
        self.cluster.turn()
    }

    fn inject_faults(&mut self) {
        let at = self.random.random_range(0..NODES);
        if self.has_skew && self.random.random_ratio(1, MILLIS_PER_STALL) {
            self.stall(at);
        }
        if self.has_power_cuts
            && self.random.random_ratio(1, MILLIS_PER_POWER_CUT)
            && self.cluster.is_healthy()
        {
            self.cluster.log(format_args!("  machine {at} loses its power"));
            self.cluster.end(at, End::PowerCut);
            let end = self.cluster.now() + Duration::from_millis(self.random.random_range(10..300));
            self.outage = Some((at, end));
        }
    }

    /// Stalls a process, or only its peer connections. In the second case, it serves clients without knowing its peers' latest time.
    fn stall(&mut self, at: usize) {
        let end = self.cluster.now() + Duration::from_millis(self.random.random_range(10..200));
        let Cluster { machines, wires, .. } = &mut self.cluster;
        if self.stall_end.is_some() || self.random.random_ratio(1, 3) {
            machines[at].freeze(end);
        } else {
            machines.iter().for_each(|peer| wires.cut(&peer.address, &machines[at].address));
            self.stall_end = Some(end);
        }
    }

    /// Runs for a random number of milliseconds.
    pub fn work(&mut self, millis: Range<u32>) -> Result<()> {
        (0..self.random.random_range(millis)).try_for_each(|_| self.turn())
    }

    pub fn at_pace<T>(&mut self, pace: Pace, action: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.pace, pace);
        let result = action(self);
        self.pace = before;
        result
    }

    fn wait_for<T>(&mut self, mut poll: impl FnMut() -> Option<T>) -> Result<T> {
        let deadline = self.cluster.now() + WAIT_TIMEOUT;
        loop {
            if let Some(found) = poll() {
                return Ok(found);
            }
            ensure!(self.cluster.now() < deadline, "a request got no response");
            self.turn()?;
        }
    }

    /// Sends an idempotent request to random nodes until it succeeds, while the clients keep running.
    pub fn retry<T, F>(&mut self, what: &str, request: impl Fn(Node) -> F) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let deadline = self.cluster.now() + WAIT_TIMEOUT;
        loop {
            let machine = &self.cluster.machines[self.random.random_range(0..NODES)];
            let (sender, mut receiver) = oneshot::channel();
            match machine.node().map(&request) {
                Some(request) => machine.spawn(async move { drop(sender.send(request.await)) }),
                None => drop(sender),
            }
            let response = self.wait_for(|| match receiver.try_recv() {
                Err(TryRecvError::Empty) => None,
                response => Some(response.context("the node is down").flatten()),
            });
            match response.with_context(|| what.to_owned())? {
                Err(_) if self.cluster.now() < deadline => self.work(20..80)?,
                Err(_) if self.cluster.now() < deadline + CALM_PERIOD => {
                    self.calm_until = deadline + CALM_PERIOD;
                    self.work(20..80)?;
                }
                result => return result.with_context(|| format!("{what} keeps failing")),
            }
        }
    }

    /// Changes the group's member between two of its requests.
    pub fn change_member(&mut self, change: fn(&mut Member)) -> Result<()> {
        let Some(member) = self.member.clone() else { return Ok(()) };
        self.wait_for(|| member.try_lock().ok().map(|mut member| change(&mut member)))
    }

    /// Checks that every consumer gets every one of these records, unless it was told that the record is trimmed.
    pub fn check_consumers(&mut self, contents: &Contents) -> Result<()> {
        let deadline = self.cluster.now() + WAIT_TIMEOUT / 3;
        loop {
            let missed = self.ledger.lock().missed(contents);
            if missed.is_empty() {
                return Ok(());
            }
            ensure!(
                self.cluster.now() < deadline,
                "consumers have skipped records: {missed:?}\n{:?}",
                self.clients
            );
            self.at_pace(Pace::CatchUp, |site| site.work(50..100))?;
        }
    }
}

//! A cluster with its clients, and the checks that must pass at the end of every history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::status::{WindowFate, WindowStatus};
use duramen_api::{Code, Error};
use duramen_archive::{BranchView, ClosedTimes, Depth, Random, Store};
use duramen_node::Node;
use duramen_restore_core::VerifyOptions;
use duramen_simulation::cluster::{Client, Cluster, Manner, Told};
use duramen_simulation::{Log, SimClock, observe, stream_ref};
use duramen_types::{HybridTime, shard_of};
use object_store::path::Path;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::kafka_clients::KafkaClients;
use super::stream_restores::Restorer;

const STREAMS: [&str; 2] = ["orders", "late-books"];
const CLIENTS: [Manner; 6] =
    [Manner::Plain, Manner::Idempotent, Manner::Idempotent, Manner::Local, Manner::Local, Manner::Local];
const THINK_TIME: u32 = 40;
/// After the last fault, each client must be able to append again within this time.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// After the last fault, every node must catch up within this time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

pub struct Harness {
    pub cluster: Cluster,
    pub random: StdRng,
    pub clients: Vec<Client>,
    pub restorer: Option<Restorer>,
    pub kafka: Option<KafkaClients>,
    /// The mean pause between a client's requests while it works, in milliseconds.
    pub think_time: u32,
}

impl Harness {
    /// Starts the machines at short random intervals, and waits until they have bootstrapped one cluster.
    pub fn bootstrap(mut cluster: Cluster, seed: u64) -> Result<Self> {
        let mut random = StdRng::seed_from_u64(seed);
        for machine in 0..cluster.machines.len() {
            cluster.start(machine);
            cluster.wait(Duration::from_millis(random.random_range(0..300)))?;
        }
        cluster.until("it is founded", RECOVERY_TIMEOUT, |cluster| Ok(cluster.is_whole()))?;
        cluster.invariants.majority = cluster.machines.len() / 2 + 1;
        let client = |number: usize| Client::new(number, STREAMS[number % 2], CLIENTS[number]);
        Ok(Self {
            cluster,
            random,
            clients: (0..CLIENTS.len()).map(client).collect(),
            restorer: None,
            kafka: None,
            think_time: THINK_TIME,
        })
    }

    /// Lets the clients append for `time`.
    pub fn work(&mut self, time: Duration) -> Result<()> {
        let end = self.cluster.now() + time;
        self.work_until("time passes", time, |cluster| cluster.now() >= end)
    }

    /// Lets the clients append until `holds`, for at most `longest`.
    pub fn work_until(
        &mut self,
        what: &str,
        longest: Duration,
        holds: impl Fn(&Cluster) -> bool,
    ) -> Result<()> {
        let Self { cluster, clients, random, think_time, restorer, kafka } = self;
        cluster.until(what, longest, |cluster| {
            let is_done = holds(cluster);
            if !is_done {
                turn(cluster, clients, random, *think_time, |_| true)?;
                restorer.iter_mut().for_each(|restorer| restorer.turn(cluster));
                kafka.iter_mut().try_for_each(|kafka| kafka.turn(cluster))?;
            }
            Ok(is_done)
        })
    }

    /// Runs until each client has had a new append acknowledged and no request is outstanding.
    pub fn append(&mut self) -> Result<()> {
        self.append_while(|_| {})
    }

    fn append_while(&mut self, meanwhile: impl Fn(&mut Cluster)) -> Result<()> {
        let Self { cluster, clients, random, .. } = self;
        clients.iter_mut().for_each(|client| client.appends = 0);
        // Require two acknowledgements, because the first may already have been in flight.
        let is_due = |client: &Client| !client.is_idle() || client.appends < 2;
        cluster.until("every client appends", APPEND_TIMEOUT, |cluster| {
            meanwhile(cluster);
            turn(cluster, clients, random, THINK_TIME, is_due)?;
            Ok(!clients.iter().any(is_due))
        })
    }

    /// Starts all nodes and checks each node's contents against the responses that the clients received.
    pub fn finish(mut self) -> Result<String> {
        let size = self.cluster.machines.len();
        self.append_while(Cluster::start_all)?;
        let Self { mut cluster, clients, restorer, kafka, .. } = self;
        cluster.until("it is whole again", RECOVERY_TIMEOUT, |cluster| {
            cluster.start_all();
            Ok(cluster.is_whole() && has_rescued(cluster) && !cluster.wires.is_missing_any())
        })?;
        // The last provisional appends are readable only once they are committed.
        cluster.wait(Duration::from_millis(100))?;
        let consumed = kafka.map_or(Ok(0), |mut kafka| kafka.check(&mut cluster))?;
        let restored = restorer.map_or(Ok(0), |mut restorer| restorer.check(&mut cluster))?;
        let mut displaced = [0; 2];
        for machine in 0..size {
            displaced = check(&mut cluster, machine, &clients).with_context(|| cluster.describe())?;
        }
        check_archive(&mut cluster, &clients)?;
        let mut ids = BTreeSet::new();
        for id in clients.iter().flat_map(Client::producer_ids) {
            ensure!(ids.insert(id), "producer id {id} was issued twice");
        }
        let count_outcomes = |what: fn(&Told) -> bool| {
            clients.iter().flat_map(|client| client.told.values()).filter(|outcome| what(outcome)).count()
        };
        Ok(format!(
            "{size} nodes, {} records, {} provisional ({} rescued, {} reported), {} rejected, {} unknown, \
             {restored} streams restored, {consumed} Kafka records, chain {:.8} after {:?}",
            count_outcomes(|outcome| matches!(outcome, Told::At(_))),
            count_outcomes(|outcome| matches!(outcome, Told::Provisional(..))),
            displaced[0],
            displaced[1],
            count_outcomes(|outcome| *outcome == Told::Refused),
            count_outcomes(|outcome| *outcome == Told::Nothing),
            cluster.invariants.chain().context("nothing was applied")?.to_string(),
            cluster.now()
        ))
    }
}

/// Returns the highest end offset of the stream that was acknowledged to any client.
fn tail_of(clients: &[Client], stream: &str) -> u64 {
    clients
        .iter()
        .filter(|client| client.stream == stream)
        .map(|client| client.tail)
        .max()
        .unwrap_or_default()
}

/// Lets each client process its response. Clients for which `asks` is true send a request with probability 1 / `think_time`.
fn turn(
    cluster: &Cluster,
    clients: &mut [Client],
    random: &mut StdRng,
    think_time: u32,
    asks: impl Fn(&Client) -> bool,
) -> Result<()> {
    for at in 0..clients.len() {
        clients[at].listen()?;
        // One client stands for all short-lived producers.
        let think_time = if clients[at].has_short_lived_producers() { THINK_TIME } else { think_time };
        if asks(&clients[at]) && random.random_ratio(1, think_time) {
            let machine = cluster.machines.choose(random).context("there are machines")?;
            let tail = tail_of(clients, &clients[at].stream);
            clients[at].ask(machine, tail, random);
        }
    }
    Ok(())
}

/// Opens the cluster's archive as an external tool would.
pub fn store(cluster: &Cluster) -> Store {
    duramen_simulation::with_test_key(Store::new(
        Arc::clone(&cluster.objects) as _,
        Path::default(),
        Arc::new(SimClock::default()),
        Random::from_seed(0),
    ))
}

/// Returns the closed timestamp, up to which the archive is complete for all shards. Fails if one refers to unarchived entries.
pub fn closed(cluster: &Cluster) -> Result<HybridTime> {
    let store = store(cluster);
    let branch = cluster.branch();
    let read = async { ClosedTimes::of(&BranchView::open(&store, &branch).await?).await };
    let times = tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(read)?;
    ensure!(times.beyond.is_empty(), "closed timestamps refer to unarchived entries: {:?}", times.beyond);
    Ok(times.latest())
}

/// Checks that the archive verifies as one history, that its closed timestamp soon covers every record, and that every node reports this.
fn check_archive(cluster: &mut Cluster, clients: &[Client]) -> Result<()> {
    let store = store(cluster);
    let options = VerifyOptions { record: false, ..VerifyOptions::new(Depth::Full) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let last = clients.iter().map(|client| client.time).max().unwrap_or_default();
    cluster.until("all shards are closed beyond the last record", RECOVERY_TIMEOUT, |cluster| {
        Ok(cluster.now().subsec_millis() == 0 && closed(cluster)? >= last)
    })?;
    let until = cluster.now() + RECOVERY_TIMEOUT;
    for machine in 0..cluster.machines.len() {
        loop {
            let status = cluster
                .ask(machine, "the archive's status", |node| async move { node.archive_status().await })??;
            if status.lag_entries == 0
                && status.closed_through >= Some(last.as_micros())
                && status.troubles.is_empty()
            {
                break;
            }
            ensure!(cluster.now() < until, "machine {machine}: {status:?}");
            cluster.wait(Duration::from_millis(500))?;
        }
    }
    let report = runtime.block_on(duramen_restore_core::verify(&store, &cluster.branch(), &options))?;
    ensure!(report.is_clean(), "the archive: {:?}", report.verdict);
    Ok(())
}

/// Whether every possibly lost provisional window belongs to a node that is no longer a member.
pub fn has_rescued(cluster: &Cluster) -> bool {
    let mut views = cluster.machines.iter().filter_map(|machine| machine.look(Node::cluster));
    views.all(|view| {
        view.possibly_lost.iter().all(|window| view.nodes.iter().all(|node| node.node != window.node))
    })
}

pub fn windows(cluster: &mut Cluster, machine: usize) -> Result<Vec<WindowStatus>> {
    Ok(cluster.ask(machine, "the windows", |node| async move { node.rescued().await })??)
}

/// Reads all streams from a node. Retries if the node has a corrupt file, whose records may be unavailable until they are archived.
fn read_log(cluster: &mut Cluster, machine: usize) -> Result<Log> {
    let until = cluster.now() + RECOVERY_TIMEOUT;
    loop {
        let log = cluster.ask(machine, "the log is read", |node| async move { observe::now(&node).await })?;
        let error = log.as_ref().err().and_then(|error| error.downcast_ref::<Error>());
        let is_unavailable = error.is_some_and(|error| error.code == Code::Unavailable);
        if !is_unavailable || !cluster.machines[machine].was_corrupted() || cluster.now() >= until {
            return log;
        }
        cluster.wait(Duration::from_millis(500))?;
    }
}

/// Checks that every acknowledged record is at its offset, rescued or reported, and that any other record had an unknown outcome. Returns
/// how many provisional records were rescued and how many were only reported.
fn check(cluster: &mut Cluster, machine: usize, clients: &[Client]) -> Result<[usize; 2]> {
    let windows = windows(cluster, machine)?;
    let log = read_log(cluster, machine)?;
    let shards = cluster.machines[machine].config.cluster.shards.context("they are set")?;
    let mut displaced = [0; 2];
    for stream in STREAMS {
        let shard = shard_of(&stream_ref(stream).tenant, &stream_ref(stream).name, shards).get();
        let [mut offsets, mut rescued_offsets] =
            [stream.to_owned(), format!("{stream}~rescued")].map(|name| {
                let mut offsets: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
                for (offset, value) in (0..).zip(log.get(&name).iter().flat_map(|seen| &seen.values)) {
                    offsets.entry(value).or_default().push(offset);
                }
                offsets
            });
        for (value, outcome) in
            clients.iter().filter(|client| client.stream == stream).flat_map(|client| &client.told)
        {
            let at = offsets.remove(value.as_str()).unwrap_or_default();
            let rescued = rescued_offsets.remove(value.as_str()).unwrap_or_default().len();
            let fits = match outcome {
                Told::At(offset) => at == [*offset],
                Told::Provisional(offset, ack) => {
                    let window =
                        windows.iter().find(|window| (window.shard, window.term) == (shard, ack.term.get()));
                    displaced[usize::from(rescued == 0)] += usize::from(at.is_empty());
                    match window.filter(|window| ack.time.as_micros() > window.time) {
                        Some(window) => at.is_empty() && (rescued == 1 || window.fate != WindowFate::Rescued),
                        None => at == [*offset],
                    }
                }
                Told::Refused => at.len() + rescued == 0,
                Told::Nothing => true,
            };
            ensure!(
                fits && at.len() + rescued <= 1,
                "{stream}: {value} is at {at:?}, rescued {rescued} times; told {outcome:?}; {windows:?}"
            );
        }
        ensure!(
            offsets.is_empty() && rescued_offsets.is_empty(),
            "{stream}: never appended, or rolled back: {offsets:?} {rescued_offsets:?}"
        );
    }
    Ok(displaced)
}

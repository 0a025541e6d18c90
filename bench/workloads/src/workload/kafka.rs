//! Kafka consumers that read from the archive, as they do after a restore.

use std::collections::VecDeque;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use duramen_client::NewTopic;
use duramen_types::batch::{BatchBuilder, Limits, Options, Record};
use duramen_types::{Clock as _, StreamName, SystemClock};

use super::archive::{node_on_branch, until_archived};
use super::{Bench, Workload};
use crate::archive::Archive;
use crate::ceiling::store::download_segments;
use crate::content::Records;
use crate::kafka::{Connection, Position};
use crate::latency::{From, Latencies};
use crate::node::{ManagedNode, Target};
use crate::relay::Relays;
use crate::report::{Measurement, Meter, Totals};
use crate::restore;

const MIB: f64 = 1_048_576.0;
const DEFAULT_LATENCY: Duration = Duration::from_millis(25);
pub(super) const TOPIC: &str = "history";
const LIVE_TOPIC: &str = "live";
/// Kafka's default batch size.
const BATCH_BYTES: usize = 16 << 10;
const BATCHES_PER_REQUEST: usize = 256;
/// The partition count of the workloads that don't vary it.
pub(super) const PARTITIONS: i32 = 96;
const LIVE_INTERVAL: Duration = Duration::from_millis(5);

/// A topic in an archive.
pub(super) struct History {
    pub(super) archive: Archive,
    partitions: i32,
    pub(super) records_per_partition: i64,
    /// The speed of a consumer before the records were only in the archive, in MiB/s.
    local_speed: f64,
}

/// A node with a Kafka port.
pub(super) struct Broker {
    node: ManagedNode,
    pub(super) target: Target,
    address: SocketAddr,
}

impl Broker {
    fn start(mut node: ManagedNode) -> Result<Self> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        node.set(format!("listen.kafka={address}"));
        node.start()?;
        Ok(Self { target: node.target()?, node, address })
    }

    async fn create(&self, topic: &str, partitions: i32) -> Result<()> {
        let mut new = NewTopic::default();
        new.partitions = Some(partitions.cast_unsigned());
        self.target.connect().await?.create_topic(&StreamName::parse(topic)?, &new).await?;
        Ok(())
    }

    /// Measures one consumer for each set of positions, which all read to the tail at the same time.
    fn consume(
        &self,
        bench: &Bench,
        name: &str,
        setting: String,
        groups: Vec<VecDeque<Position>>,
    ) -> Result<Measurement> {
        let read = |mut positions: VecDeque<Position>| {
            let mut connection = Connection::open(self.address, TOPIC)?;
            let mut records = 0;
            while !positions.is_empty() {
                records += connection.fetch(&mut positions, false)?;
            }
            anyhow::Ok(records)
        };
        let running = Meter::begin(Some(&self.target));
        let records = thread::scope(|scope| {
            let readers = Vec::from_iter(groups.into_iter().map(|group| scope.spawn(|| read(group))));
            readers
                .into_iter()
                .map(|reader| reader.join().expect("a consumer doesn't panic"))
                .sum::<Result<u64>>()
        })?;
        Ok(running.end(
            name,
            setting,
            Totals { records, bytes: records * bench.record_bytes as u64, latency: None },
        ))
    }
}

impl History {
    pub(super) async fn write(bench: &Bench, partitions: i32) -> Result<Self> {
        Self::write_and_inspect(bench, partitions, async |_, _| Ok(())).await
    }

    /// Runs `inspect` while the records are still local.
    pub(super) async fn write_and_inspect(
        bench: &Bench,
        partitions: i32,
        inspect: impl AsyncFnOnce(&Self, &Broker) -> Result<()>,
    ) -> Result<Self> {
        let bytes = bench.archive_bytes.min(1 << 30);
        bench.factory.ensure_free_space(2 * bytes)?;
        let archive = Archive::new(Some(bench.store_latency.unwrap_or(DEFAULT_LATENCY)))?;
        let mut node = bench.factory.prepare()?;
        node.set_archive(&archive);
        let mut broker = Broker::start(node)?;
        broker.create(TOPIC, partitions).await?;
        let records = (BATCH_BYTES / bench.record_bytes).max(1);
        let rounds = (bytes as usize / (records * bench.record_bytes) / partitions as usize).max(1);
        let mut contents = Records::new(bench.content, bench.record_bytes, 0);
        // This count is a prime, so that no partition gets the same batch again soon.
        let batches = (0..251).map(|_| encode(&mut contents, records)).collect::<Result<Vec<_>>>()?;
        let all = (0..rounds).flat_map(|_| 0..partitions).zip(batches.iter().map(|batch| &batch[..]).cycle());
        let mut producer = Connection::open(broker.address, TOPIC)?;
        Vec::from_iter(all).chunks(BATCHES_PER_REQUEST).try_for_each(|batches| producer.produce(batches))?;
        drop(producer);
        until_archived(&broker.target).await?;
        broker.target.post("/admin/snapshot")?;
        let mut history =
            Self { archive, partitions, records_per_partition: (rounds * records) as i64, local_speed: 0.0 };
        history.local_speed = history.read_speed(bench, &broker)?;
        inspect(&history, &broker).await?;
        broker.node.kill()?;
        Ok(history)
    }

    /// The speed of one consumer of the whole topic, in MiB/s.
    pub(super) fn read_speed(&self, bench: &Bench, broker: &Broker) -> Result<f64> {
        let positions = self.positions(0..self.partitions, 0.0);
        Ok(broker.consume(bench, "", String::new(), vec![positions])?.mib_per_second)
    }

    /// Starts a node on a new branch, which has no local records.
    pub(super) fn restore(&self, bench: &Bench, branch: &str) -> Result<Broker> {
        restore::branch(&self.archive, branch)?;
        let broker = Broker::start(node_on_branch(bench, &self.archive, branch)?)?;
        self.relay().take_received();
        Ok(broker)
    }

    pub(super) fn relay(&self) -> &Relays {
        self.archive.relay.as_ref().expect("the archive was created with a latency")
    }

    /// The positions of a consumer that has read this `share` of the partitions' records.
    fn positions(&self, partitions: impl Iterator<Item = i32>, share: f64) -> VecDeque<Position> {
        let offset = (self.records_per_partition as f64 * share) as i64;
        partitions.map(|partition| Position { partition, offset }).collect()
    }

    /// Measures consumers that start at these shares of the topic, and compares them with a plain download of what they need.
    async fn catch_up(&self, bench: &Bench, name: &str, starts: &[f64]) -> Result<Measurement> {
        let (stored, download_time) = download_segments(&self.archive).await?;
        let broker = self.restore(bench, &format!("groups-{}", starts.len()))?;
        let setting = format!(
            "{} partitions, {} consumers, {} MiB stored",
            self.partitions,
            starts.len(),
            stored >> 20
        );
        let groups = starts.iter().map(|share| self.positions(0..self.partitions, *share)).collect();
        let measured = broker.consume(bench, name, setting, groups)?;
        let topics: f64 = starts.iter().map(|share| 1.0 - share).sum();
        let store_speed = measured.bytes as f64 / MIB / topics / download_time.as_secs_f64();
        let speed = measured.mib_per_second;
        Ok(measured
            .with(
                "downloaded per needed byte",
                self.relay().take_received() as f64 / (topics * stored as f64),
            )
            .with("local mib/s", self.local_speed)
            .with("store mib/s", store_speed)
            .share("of the store, or of local reads", speed, Some(store_speed.min(self.local_speed))))
    }
}

fn encode(contents: &mut Records, records: usize) -> Result<bytes::Bytes> {
    let mut builder = BatchBuilder::new(Limits::default());
    for number in 0..records {
        // A table needs keys.
        builder.push_record(&Record { key: Some(number.to_string().into()), ..contents.next().clone() })?;
    }
    Ok(builder.finish(Options::default())?.into_bytes())
}

pub async fn catch_up(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let mut all = Vec::new();
    for partitions in [1, 12, PARTITIONS, 1000] {
        let history = History::write(bench, partitions).await?;
        all.push(history.catch_up(bench, &workload.name(), &[0.0]).await?);
        if partitions == PARTITIONS {
            all.push(history.catch_up(bench, &workload.name(), &[0.0, 0.25, 0.5]).await?);
        }
    }
    Ok(all)
}

/// What the cold consumers do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Crowd {
    Reading,
    Hanging,
    /// The consumers read from an unrelated node, which shows how much of the delay comes from sharing the machine.
    Elsewhere,
}

pub async fn crowd(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let history = History::write(bench, PARTITIONS).await?;
    let mut all: Vec<Measurement> = Vec::new();
    let cases = [
        (0, Crowd::Reading),
        (200, Crowd::Elsewhere),
        (200, Crowd::Reading),
        (1000, Crowd::Reading),
        (200, Crowd::Hanging),
    ];
    for (number, (consumers, crowd)) in cases.into_iter().enumerate() {
        let broker = history.restore(bench, &format!("crowd-{number}"))?;
        let other = (crowd == Crowd::Elsewhere).then(|| history.restore(bench, "other")).transpose()?;
        broker.create(LIVE_TOPIC, 1).await?;
        if crowd == Crowd::Hanging {
            history.relay().set_round_trip(Duration::from_secs(3600));
        }
        let idle = broker.target.memory().context("the node's memory is unknown")?.resident as f64 / MIB;
        let running = Meter::begin(Some(&broker.target));
        let totals = beside_crowd(bench, &history, &broker, other.as_ref().unwrap_or(&broker), consumers)?;
        let source = match crowd {
            Crowd::Reading => "the store",
            Crowd::Hanging => "a hanging store",
            Crowd::Elsewhere => "another node",
        };
        let measured =
            running.end(&workload.name(), format!("a live consumer beside {consumers} of {source}"), totals);
        let extra = measured.server.map_or(0.0, |server| server.peak_mib - idle);
        let p99 = |measured: &Measurement| measured.latency.map(|latency| latency.p99);
        let own = p99(&measured).unwrap_or_default();
        all.push(measured.with("extra memory mib", extra).share(
            "p99 of that without them",
            own,
            all.first().and_then(p99),
        ));
    }
    Ok(all)
}

/// The latency is that of a live consumer, and the records are those of the cold ones. Each of them reads four partitions from its own
/// position, over and over.
fn beside_crowd(
    bench: &Bench,
    history: &History,
    live: &Broker,
    cold: &Broker,
    consumers: i32,
) -> Result<Totals> {
    let records = AtomicU64::new(0);
    let has_ended = AtomicBool::new(false);
    let read = |number: i32, mut connection: Connection| {
        let partitions = (0..4).map(|step| (4 * number + step) % history.partitions);
        let mut positions = history.positions(partitions.clone(), f64::from(number) / f64::from(consumers));
        loop {
            match connection.fetch(&mut positions, false) {
                Ok(count) => records.fetch_add(count, Ordering::Relaxed),
                Err(_) if has_ended.load(Ordering::Relaxed) => return Ok(()),
                Err(error) => return Err(error),
            };
            if positions.is_empty() {
                positions = history.positions(partitions.clone(), 0.0);
            }
        }
    };
    let connections =
        (0..consumers).map(|_| Connection::open(cold.address, TOPIC)).collect::<Result<Vec<_>>>()?;
    let sockets = connections.iter().map(Connection::socket).collect::<Result<Vec<_>, _>>()?;
    let latencies = thread::scope(|scope| {
        let read = &read;
        let readers = Vec::from_iter(
            (0..).zip(connections).map(|(number, own)| scope.spawn(move || read(number, own))),
        );
        let latencies = live_latencies(bench, live.address);
        has_ended.store(true, Ordering::Relaxed);
        // The node may have closed a connection already, which its consumer reports.
        sockets.iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
        readers.into_iter().try_for_each(|reader| reader.join().expect("a consumer doesn't panic"))?;
        latencies
    })?;
    let records = records.into_inner();
    Ok(Totals {
        records,
        bytes: records * bench.record_bytes as u64,
        latency: Some(latencies.summary(From::Call)),
    })
}

/// The times from sending a record until a consumer has it.
fn live_latencies(bench: &Bench, address: SocketAddr) -> Result<Latencies> {
    let batch = encode(&mut Records::new(bench.content, bench.record_bytes, 0), 1)?;
    let mut producer = Connection::open(address, LIVE_TOPIC)?;
    let mut consumer = Connection::open(address, LIVE_TOPIC)?;
    let mut positions = VecDeque::from([Position { partition: 0, offset: 0 }]);
    let mut latencies = Latencies::new()?;
    let clock = SystemClock::new();
    while clock.monotonic() < bench.seconds {
        thread::sleep(LIVE_INTERVAL);
        let sent = clock.monotonic();
        producer.produce(&[(0, &batch)])?;
        ensure!(consumer.fetch(&mut positions, true)? == 1, "an acknowledged record was not fetched");
        latencies.record(clock.monotonic() - sent);
    }
    Ok(latencies)
}

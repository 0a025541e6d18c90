//! Clients that append to a topic with one partition in each shard, and the check of what they were told.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::placement::ClusterRecovery;
use duramen_api::{AppendPayload, AppendRequest, Code, ReadBatch, ReadFrom, ReadRequest, StreamRef};
use duramen_node::Node;
use duramen_simulation::cluster::{Client, Cluster, Manner, Told};
use duramen_simulation::stream_ref;
use duramen_types::batch::Record;
use duramen_types::{HybridTime, shard_of};
use futures::FutureExt as _;
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;

use super::site::Site;
use crate::compaction::decode;

pub const TOPIC: &str = "orders";
/// The average milliseconds between two requests.
const REQUEST_INTERVAL: u32 = 40;

#[derive(Default)]
pub struct Workload {
    active: Vec<Client>,
    /// The clients from before a recovery.
    retired: Vec<Client>,
    pub is_paused: bool,
    /// Provisional records may be gone.
    pub has_lost_disks: bool,
}

pub fn partition(index: u16) -> StreamRef {
    let topic = stream_ref(TOPIC);
    StreamRef { name: topic.name.partition(index.into()), ..topic }
}

impl Workload {
    pub fn new(shards: u16) -> Self {
        let mut workload = Self::default();
        workload.add_clients(shards);
        workload
    }

    fn add_clients(&mut self, shards: u16) {
        for index in 0..shards {
            for manner in [Manner::Idempotent, if index % 2 == 0 { Manner::Local } else { Manner::Plain }] {
                let number = self.active.len() + self.retired.len();
                self.active.push(Client::new(number, partition(index).name.as_str(), manner));
            }
        }
    }

    pub fn turn(&mut self, cluster: &Cluster, random: &mut StdRng) -> Result<()> {
        self.active.iter_mut().try_for_each(Client::listen)?;
        if !self.is_paused
            && random.random_ratio(1, REQUEST_INTERVAL)
            && let Some(client) = self.active.iter_mut().choose(random)
            && let Some(machine) = cluster.machines.iter().filter(|machine| machine.is_up()).choose(random)
        {
            client.ask(machine, client.tail, random);
        }
        Ok(())
    }

    /// Ends the current clients, because a recovery may make the responses to their open requests look wrong.
    pub fn retire_clients(&mut self) {
        self.retired.append(&mut self.active);
    }

    /// Forgets the acknowledgements that a recovery has given up, and starts new clients.
    pub fn resume_after(&mut self, recovery: &ClusterRecovery, shards: u16) {
        for client in &mut self.retired {
            let stream = stream_ref(&client.stream);
            let own = shard_of(&stream.tenant, &stream.name, shards).get();
            if let Some(shard) = recovery.shards.iter().find(|shard| shard.shard == own) {
                client.doubt_after(HybridTime::from_micros(shard.complete_through));
            }
        }
        self.add_clients(shards);
    }
}

pub fn append_request(stream: StreamRef, value: String) -> AppendRequest {
    AppendRequest::new(
        stream,
        AppendPayload::Records(vec![Record { value: Some(value.into()), ..Record::default() }]),
    )
}

pub fn read_request(stream: StreamRef, follow: bool) -> ReadRequest {
    ReadRequest {
        stream,
        from: ReadFrom::Earliest,
        max_records: None,
        max_bytes: None,
        follow,
        as_of: None,
        seen: HybridTime::ZERO,
    }
}

pub fn values_of(read: ReadBatch) -> Vec<String> {
    let records = decode(read.batch).expect("the batch is valid").into_values();
    records.map(|record| String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned()).collect()
}

pub async fn read_all(node: Node, stream: StreamRef) -> duramen_api::Result<Vec<String>> {
    let mut values = Vec::new();
    let mut session = match node.read(read_request(stream, false)).await {
        Err(error) if error.code == Code::UnknownStream => return Ok(values),
        session => session?,
    };
    while let Some(read) = session.next().await {
        values.extend(values_of(read?));
    }
    Ok(values)
}

/// Returns the number of records.
pub fn check(site: &mut Site) -> Result<usize> {
    site.workload.is_paused = true;
    site.run(Duration::from_millis(2500))?;
    check_recovery_point(site)?;
    let mut total = 0;
    for stream in (0..site.shape.shards).map(partition) {
        let mut values = site.retry("a read", &|node| read_all(node, stream.clone()).boxed())?;
        if let Some(name) = stream.name.rescued() {
            values.extend(site.retry("a read", &|node| read_all(node, stream_ref(name.as_str())).boxed())?);
        }
        let offsets = BTreeMap::from_iter(values.iter().zip(0..));
        ensure!(offsets.len() == values.len(), "{stream} has a record twice");
        let workload = &site.workload;
        let clients = workload
            .active
            .iter()
            .chain(&workload.retired)
            .filter(|client| client.stream == stream.name.as_str());
        for (value, told) in clients.flat_map(|client| &client.told) {
            let found = offsets.get(value);
            let is_right = match told {
                Told::At(offset) => found == Some(offset),
                Told::Provisional(..) => found.is_some() || workload.has_lost_disks,
                Told::Refused => found.is_none(),
                Told::Nothing => true,
            };
            ensure!(is_right, "{stream}: {value} is at {found:?}, but its client was told {told:?}");
        }
        total += values.len();
    }
    Ok(total)
}

/// A record becomes restorable although all other shards are idle.
fn check_recovery_point(site: &mut Site) -> Result<()> {
    let append = |node: Node| {
        async move { node.append_and_wait(append_request(stream_ref("last"), String::new())).await }.boxed()
    };
    let time = site.retry("the last append", &append)?.time;
    site.run(3 * site.cluster.machines[0].config.archive.segment_age)?;
    let status = site.retry("the status", &|node| async move { node.archive_status().await }.boxed())?;
    ensure!(status.shards.len() == usize::from(site.shape.shards) + 1, "the status omits a shard");
    ensure!(
        status.closed_through.context("no recovery point")? >= time.as_micros(),
        "{time} is not restorable: {status:?}"
    );
    Ok(())
}

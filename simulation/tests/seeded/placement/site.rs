//! A cluster whose machines come and go, and the checks of its placement.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::status::ClusterReport;
use duramen_config::Replicas;
use duramen_node::{Node, PlacementChange};
use duramen_simulation::cluster::{Cluster, End};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;

use super::spanning;
use super::workload::{TOPIC, Workload};

pub const REPLACE_AFTER: Duration = Duration::from_secs(6);
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub machines: usize,
    /// The first machines form the cluster.
    pub nodes: usize,
    pub shards: u16,
    pub replicas: Replicas,
    /// The machines take three zones in turn.
    pub has_zones: bool,
}

pub struct Site {
    pub cluster: Cluster,
    pub random: StdRng,
    pub shape: Shape,
    /// The machines whose nodes should be members.
    pub members: BTreeSet<usize>,
    pub workload: Workload,
    /// The clients of another suite.
    pub other_clients: Option<ClientTurn>,
    /// While it is set, no leader may report fewer voters than the factor, or too many in one zone.
    pub checks_voters: bool,
}

pub type ClientTurn = Box<dyn FnMut(&Cluster) -> Result<()>>;
pub type Request<'a, T> = &'a dyn Fn(Node) -> BoxFuture<'static, duramen_api::Result<T>>;

impl Site {
    pub fn start(seed: u64, shape: Shape) -> Result<Self> {
        let mut cluster = Cluster::new(shape.machines, seed);
        cluster.check_interval = shape.shards.into();
        for (at, machine) in cluster.machines.iter_mut().enumerate() {
            machine.config.cluster.shards = Some(shape.shards);
            machine.config.cluster.replicas = Some(shape.replicas);
            machine.config.cluster.replace_after = REPLACE_AFTER;
            machine.config.node.zone = shape.has_zones.then(|| format!("zone-{}", at % 3));
            machine.config.archive.maintenance = false;
        }
        let random = StdRng::seed_from_u64(seed);
        let members = (0..shape.nodes).collect();
        let mut site = Self {
            cluster,
            random,
            shape,
            members,
            workload: Workload::default(),
            other_clients: None,
            checks_voters: false,
        };
        site.settle()?;
        spanning::create_topic(&mut site, TOPIC)?;
        spanning::create_listed_streams(&mut site)?;
        site.retry("a flush", &|node| async move { node.archive_flush().await }.boxed())?;
        site.workload = Workload::new(shape.shards);
        site.run(Duration::from_millis(500))?;
        Ok(site)
    }

    /// Starts the members that are down, with three of them as seeds.
    pub fn start_members(&mut self) {
        if self.members.iter().all(|at| self.cluster.machines[*at].is_up()) {
            return;
        }
        let count =
            if self.shape.replicas == Replicas::All && self.cluster.now().is_zero() { usize::MAX } else { 3 };
        let mut by_age = Vec::from_iter(&self.members);
        by_age.sort_by_cached_key(|at| self.cluster.machines[**at].node_file().is_none());
        let seeds =
            Vec::from_iter(by_age.iter().take(count).map(|at| self.cluster.machines[**at].address.clone()));
        for &at in &self.members {
            self.cluster.machines[at].config.cluster.join = Some(seeds.join(","));
            self.cluster.start(at);
        }
    }

    pub fn number_of(&self, at: usize) -> Option<u64> {
        self.cluster.machines[at].look(Node::number)
    }

    pub fn any_running(&mut self) -> Result<usize> {
        let running =
            self.members.iter().copied().filter(|at| self.cluster.machines[*at].look(|_| ()).is_some());
        running.choose(&mut self.random).context("no node runs")
    }

    pub fn report(&mut self) -> Result<ClusterReport> {
        let at = self.any_running()?;
        self.cluster.machines[at].look(Node::cluster_report).context("the node has stopped")
    }

    /// Cuts the links between these machines and all others.
    pub fn isolate(&self, group: &[usize]) {
        let machines = &self.cluster.machines;
        for outside in (0..machines.len()).filter(|at| !group.contains(at)) {
            for &inside in group {
                self.cluster.wires.cut(&machines[inside].address, &machines[outside].address);
                self.cluster.wires.cut(&machines[outside].address, &machines[inside].address);
            }
        }
    }

    pub fn run(&mut self, time: Duration) -> Result<()> {
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            self.cluster.turn()?;
            self.workload.turn(&self.cluster, &mut self.random)?;
            self.other_clients.iter_mut().try_for_each(|turn| turn(&self.cluster))?;
            if self.checks_voters
                && self.cluster.now().subsec_millis().is_multiple_of(100)
                && let Ok(report) = self.report()
            {
                check_voters(&report)?;
            }
        }
        Ok(())
    }

    pub fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> Result<bool>) -> Result<()> {
        let deadline = self.cluster.now() + WAIT_TIMEOUT;
        while !holds(self)? {
            ensure!(self.cluster.now() < deadline, "still not: {what}\n{}", self.describe());
            self.run(Duration::from_millis(100))?;
        }
        Ok(())
    }

    fn describe(&self) -> String {
        let view = |node: &Node| {
            let report = node.cluster_report();
            format!(
                "node {}: {:?} {:?}",
                node.number(),
                report.problems,
                report.placement.map(|placement| placement.moves)
            )
        };
        Vec::from_iter(
            self.members.iter().map(|at| format!("{at}: {:?}", self.cluster.machines[*at].look(view))),
        )
        .join("\n")
    }

    /// Sends a request to one running node, while the clients continue.
    pub fn ask<T: Send + 'static>(
        &mut self,
        what: &str,
        request: Request<'_, T>,
    ) -> Result<duramen_api::Result<T>> {
        let at = self.any_running()?;
        let machine = &self.cluster.machines[at];
        let (sender, mut receiver) = futures::channel::oneshot::channel();
        machine.spawn(
            request(machine.node().context("the node has stopped")?).map(|result| drop(sender.send(result))),
        );
        let deadline = self.cluster.now() + WAIT_TIMEOUT;
        loop {
            match receiver.try_recv() {
                Ok(Some(result)) => return Ok(result),
                Ok(None) => ensure!(self.cluster.now() < deadline, "no response to {what}"),
                Err(_) => {
                    return Ok(Err(duramen_api::Error::new(
                        duramen_api::Code::UnknownOutcome,
                        "the node has stopped",
                    )));
                }
            }
            self.run(Duration::from_millis(1))?;
        }
    }

    pub fn retry<T: Send + 'static>(&mut self, what: &str, request: Request<'_, T>) -> Result<T> {
        let deadline = self.cluster.now() + WAIT_TIMEOUT;
        loop {
            match self.ask(what, request)? {
                Err(error) if error.code.is_retryable() && self.cluster.now() < deadline => {
                    self.cluster.log(error)
                }
                result => return result.with_context(|| format!("{what}\n{}", self.describe())),
            }
            self.run(Duration::from_millis(300))?;
        }
    }

    pub fn change(&mut self, change: PlacementChange) -> Result<()> {
        self.retry("a change", &|node| {
            async move { node.change_placement(change, false).await.map(drop) }.boxed()
        })
    }

    pub fn remove(&mut self, at: usize) -> Result<()> {
        let number = self.number_of(at).context("the node has stopped")?;
        self.members.remove(&at);
        self.retry("a removal", &|node| async move { node.remove_node(number).await.map(drop) }.boxed())?;
        self.cluster.end(at, End::Wiped);
        Ok(())
    }

    /// Starts all members, and waits until each finds the cluster healthy, and has given up the logs of its former shards.
    pub fn settle(&mut self) -> Result<()> {
        self.until("the cluster has settled", |site| {
            site.start_members();
            let numbers = BTreeSet::from_iter(site.members.iter().map(|at| site.number_of(*at)));
            Ok(site
                .members
                .iter()
                .all(|at| site.cluster.machines[*at].look(|node| is_settled(node, &numbers)) == Some(true)))
        })?;
        self.cluster.invariants.majority = 2;
        self.checks_voters = true;
        Ok(())
    }

    /// Checks the balance, the records and the recovery point, and that the planner stays idle meanwhile.
    pub fn check_end(&mut self) -> Result<usize> {
        self.until("no message is missing", |site| Ok(!site.cluster.wires.is_missing_any()))?;
        self.settle()?;
        let before = self.report()?;
        check_balance(&before)?;
        let records = super::workload::check(self)?;
        let after = self.report()?;
        ensure!(shards_by_node(&before) == shards_by_node(&after), "shards have moved without a reason");
        ensure!(
            self.workload.has_lost_disks || after.status.possibly_lost.is_empty(),
            "unrescued: {:?}",
            after.status.possibly_lost
        );
        Ok(records)
    }
}

fn is_settled(node: &Node, numbers: &BTreeSet<Option<u64>>) -> bool {
    let status = node.cluster();
    let mut replicas = node.positions().into_iter().zip(&status.shards);
    status.healthy
        && *numbers == status.nodes.iter().map(|member| Some(member.node)).collect()
        && replicas.all(|(own, shard)| {
            let is_dormant = own.first >= own.synced && own.archived >= own.first;
            is_dormant || shard.replicas.iter().any(|replica| replica.node == node.number())
        })
}

pub fn shards_by_node(report: &ClusterReport) -> Vec<Vec<u16>> {
    report.placement.iter().flat_map(|placement| &placement.nodes).map(|node| node.shards.clone()).collect()
}

fn zone_of(report: &ClusterReport, number: u64) -> Option<&String> {
    report.status.nodes.iter().find(|node| node.node == number)?.zone.as_ref()
}

fn check_voters(report: &ClusterReport) -> Result<()> {
    let Some(placement) = &report.placement else { return Ok(()) };
    // A node that is catching up replays old maps and memberships.
    if report
        .status
        .nodes
        .iter()
        .any(|node| node.silent_seconds.is_none() || node.silent_seconds == Some(0.0) && node.behind > 0)
    {
        return Ok(());
    }
    for shard in report.status.shards[1..].iter().filter(|shard| shard.leader.is_some()) {
        let voters = || shard.replicas.iter().filter(|replica| replica.voter);
        ensure!(voters().count() >= placement.replicas.into(), "too few voters: {shard:?}");
        let zones = Vec::from_iter(voters().filter_map(|voter| zone_of(report, voter.node)));
        let most = zones.iter().map(|zone| zones.iter().filter(|other| *other == zone).count()).max();
        ensure!(most <= Some(usize::from(placement.replicas / 2)), "one zone has a majority: {shard:?}");
    }
    Ok(())
}

/// Nodes of one zone can take each other's shards, so their numbers differ by at most one.
fn check_balance(report: &ClusterReport) -> Result<()> {
    let placement = report.placement.as_ref().context("there is no placement")?;
    for one in &placement.nodes {
        ensure!(!one.draining || one.shards.is_empty(), "{one:?} is not drained");
        let mut peers = placement
            .nodes
            .iter()
            .filter(|other| !other.draining && zone_of(report, other.node) == zone_of(report, one.node));
        ensure!(peers.all(|other| one.shards.len() <= other.shards.len() + 1), "unbalanced: {placement:?}");
    }
    Ok(())
}

//! One history: faults strike the running application, and it is then taken back in one of the ways that an operator has.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::RestoreRequest;
use duramen_api::status::Condition;
use duramen_config::Replicas;
use duramen_node::kafka::{Acks, TopicPartition};
use duramen_restore_core::Target;
use duramen_simulation::cluster::{End, RestoreMethod};
use duramen_simulation::stream_ref;
use duramen_types::{HybridTime, Offset, RestoreMode, ShardId};
use futures::FutureExt as _;

use super::application::{
    self, Acknowledged, INPUT, OUTPUT, OUTPUT_PARTITIONS, TIMEOUT_MS, TOTALS, WORKERS, batch_of,
};
use super::network::Network;
use super::views::{View, export, is_held, partition, read, retry};
use crate::placement::site::{Shape, Site};
use crate::placement::steps::{inject_fault, pause, try_drain};
use crate::topics::kafka::{connect, enter};

const SHARDS: u16 = 3;
const MAX_SKEW: Duration = Duration::from_millis(200);
const CHECKED_TIMES: usize = 8;
const COMPACTION: [(&str, &str); 2] = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "100")];

struct History {
    site: Site,
    network: Rc<Network>,
    acknowledged: Acknowledged,
    /// The earliest time at which every view must be right.
    start: HybridTime,
}

pub fn play(seed: u64) -> Result<String> {
    let mut history = History::start(seed)?;
    history.start_application();
    match history.network.pick(0..4) {
        0 => history.trim_and_untrim()?,
        1 => _ = try_drain(&mut history.site)?,
        _ => {}
    }
    inject_fault(&mut history.site)?;
    history.wait_for_progress()?;
    let (time, past) = history.check_past()?;
    match seed % 5 {
        0 => inject_fault(&mut history.site)?,
        1 => history.roll_back(time, &past)?,
        2 => history.restore(time, &past)?,
        kind => history.restore_unevenly(&past, kind == 3)?,
    }
    history.wait_for_progress()?;
    let end = history.stop_application()?;
    let cluster = &history.site.cluster;
    Ok(format!("{:?}, offsets {:?}, {:?}", cluster.now(), end.offsets, cluster.invariants.chain()))
}

impl History {
    fn start(seed: u64) -> Result<Self> {
        let (nodes, replicas) =
            if seed.is_multiple_of(2) { (3, Replicas::All) } else { (4, Replicas::Three) };
        let mut site =
            Site::start(seed, Shape { machines: nodes, nodes, shards: SHARDS, replicas, has_zones: false })?;
        site.workload = Default::default();
        site.checks_voters = false;
        for (topic, partitions) in [(INPUT, WORKERS.len() as u32), (OUTPUT, OUTPUT_PARTITIONS), (TOTALS, 1)] {
            retry(&mut site, "a creation", |node| async move {
                let settings = COMPACTION
                    .iter()
                    .filter(|_| topic == TOTALS)
                    .map(|(name, value)| (name.to_string(), value.to_string()));
                let settings = BTreeMap::from_iter(settings);
                Ok(enter(&node)
                    .await?
                    .create_topic(&stream_ref(topic), Some(partitions), settings, Default::default())
                    .await?)
            })?;
        }
        for index in 0..WORKERS.len() as i32 {
            retry(&mut site, "the input", |node| async move {
                let batches = vec![(TopicPartition { topic: INPUT, index }, batch_of("", &[""; 2000], None))];
                Ok(connect(&node).await?.client("").produce(Acks::All, batches).await?.await.remove(0)?)
            })?;
        }
        let network = Network::new(seed);
        site.cluster.machines.iter().for_each(|machine| {
            machine.clock.jump(network.pick(0..MAX_SKEW.as_micros() as u64).cast_signed())
        });
        let clients = Rc::clone(&network);
        site.other_clients = Some(Box::new(move |cluster| clients.turn(cluster)));
        Ok(Self {
            start: site.cluster.true_time().after(MAX_SKEW),
            site,
            network,
            acknowledged: Rc::default(),
        })
    }

    fn start_application(&self) {
        let mut clients = self.network.clients.borrow_mut();
        for worker in [0, 1, self.network.pick(0..2) as usize] {
            clients.push(
                application::work(Rc::clone(&self.network), worker, Rc::clone(&self.acknowledged))
                    .boxed_local(),
            );
        }
        clients.push(
            application::consume(
                Rc::clone(&self.network),
                self.network.pick(0..OUTPUT_PARTITIONS.into()) as i32,
            )
            .boxed_local(),
        );
    }

    fn progress(&self) -> Vec<u64> {
        self.acknowledged.iter().map(Cell::get).collect()
    }

    fn wait_for_progress(&mut self) -> Result<()> {
        let before = self.progress();
        let has_moved = |_: &mut Site| {
            Ok(self.acknowledged.iter().zip(&before).all(|(now, before)| now.get() > before + 2))
        };
        self.site.until("both workers commit", has_moved)
    }

    /// Kills the application. Its transactions must end by themselves, and its acknowledged commits must be complete.
    fn stop_application(&mut self) -> Result<View> {
        self.network.stop();
        self.site.until("the network works", |site| Ok(!site.cluster.wires.is_missing_any()))?;
        self.site.settle()?;
        let deadline = self.site.cluster.now() + Duration::from_millis(TIMEOUT_MS + 3000);
        self.site.run(MAX_SKEW)?;
        self.site.until("no transaction is open", |site| {
            let is_late = site.cluster.now() > deadline;
            let list = async |node| {
                Ok(enter(&node).await?.list_transactions(stream_ref(INPUT).tenant, String::new(), 10).await?)
            };
            let open = retry(site, "a list", list)?.transactions;
            let mut has_ended = open.is_empty();
            // A write that has arrived after its transaction's end is not listed.
            for stream in
                (0..OUTPUT_PARTITIONS).map(|index| partition(OUTPUT, index)).chain([stream_ref(TOTALS)])
            {
                has_ended = has_ended && !is_held(site, &stream)?;
            }
            ensure!(has_ended || !is_late, "transactions hang: {open:?}");
            Ok(has_ended)
        })?;
        let view = View::check(&mut self.site, None)?;
        let promised = self.progress();
        ensure!(
            view.offsets.iter().zip(&promised).all(|(kept, promised)| kept >= promised),
            "{promised:?} were acknowledged: {view:?}"
        );
        Ok(view)
    }

    /// Starts the application on a cluster that has gone back to `view`.
    fn resume(&self, view: &View) {
        self.acknowledged.iter().zip(&view.offsets).for_each(|(promised, offset)| promised.set(*offset));
        self.start_application();
    }

    fn pick_time(&self, times: Range<HybridTime>) -> HybridTime {
        HybridTime::from_micros(self.network.pick(times.start.as_micros()..times.end.as_micros()))
    }

    /// Checks times near those at which transactions wrote their last record, and returns the last of them.
    fn check_past(&mut self) -> Result<(HybridTime, View)> {
        let writes = read(&mut self.site, &partition(OUTPUT, OUTPUT_PARTITIONS - 1), None)?;
        self.site.run(2 * MAX_SKEW)?;
        retry(&mut self.site, "a flush", async |node| Ok(node.archive_flush().await?))?;
        let mut last = None;
        for _ in 0..CHECKED_TIMES {
            let written =
                writes.get(self.network.pick(0..writes.len() as u64 + 1) as usize).map(|(time, _)| *time);
            let written = written.unwrap_or_default().max(self.start);
            let time = self.pick_time(written..written.after(Duration::from_millis(60)));
            last = Some((time, View::check(&mut self.site, Some(time))?));
        }
        let (time, view) = last.context("no time was checked")?;
        let exported = export(&self.site, &Target::Time(time))?;
        ensure!(exported == view.outputs, "the export as of {time} has {exported:?}, unlike {view:?}");
        Ok((time, view))
    }

    fn begin_restore(&mut self, request: &RestoreRequest) -> Result<()> {
        let begin = |node: duramen_node::Node| {
            let request = request.clone();
            async move { Ok(node.restore_stream(&request).await.map(drop)?) }
        };
        retry(&mut self.site, "a stream restore", begin)
    }

    fn finish_restore(&mut self) -> Result<()> {
        let list =
            async |node: duramen_node::Node| Ok(node.stream_restores(&stream_ref(OUTPUT).tenant).await?);
        self.site.until("the restore has ended", |site| {
            let running = retry(site, "a list", list)?;
            running
                .iter()
                .filter_map(|restore| restore.error.as_ref())
                .for_each(|error| site.cluster.log(error));
            Ok(running.is_empty())
        })
    }

    /// The copy must inherit the aborted ranges, the pages and the open transactions.
    fn trim_and_untrim(&mut self) -> Result<()> {
        self.wait_for_progress()?;
        retry(&mut self.site, "a trim", async |node| {
            Ok(node.trim_stream(&stream_ref(OUTPUT), Offset::new(3)).await?)
        })?;
        let mut request = RestoreRequest::new(stream_ref(OUTPUT));
        request.mode = Some(RestoreMode::Untrim);
        self.begin_restore(&request)?;
        self.finish_restore()?;
        self.start = self.site.cluster.true_time().after(MAX_SKEW);
        Ok(())
    }

    /// The killed application leaves open transactions, and a fault strikes the rollback.
    fn roll_back(&mut self, time: HybridTime, past: &View) -> Result<()> {
        self.wait_for_progress()?;
        self.network.stop();
        let mut request =
            RestoreRequest::new(stream_ref(if self.network.pick(0..2) == 0 { OUTPUT } else { TOTALS }));
        request.mode = Some(RestoreMode::Replace);
        request.as_of = Some(time);
        request.linked = true;
        let begun = self.site.cluster.true_time();
        self.begin_restore(&request)?;
        inject_fault(&mut self.site)?;
        self.finish_restore()?;
        let ended = self.site.cluster.true_time();
        for _ in 0..CHECKED_TIMES {
            let time = self.pick_time(begun..ended);
            View::check(&mut self.site, Some(time))?;
        }
        self.expect(past)
    }

    fn expect(&mut self, past: &View) -> Result<()> {
        let found = View::check(&mut self.site, None)?;
        ensure!(found == *past, "expected {past:?}, but found {found:?}");
        self.resume(past);
        Ok(())
    }

    fn restore(&mut self, time: HybridTime, past: &View) -> Result<()> {
        self.network.stop();
        let method =
            if self.network.pick(0..2) == 0 { RestoreMethod::Branch } else { RestoreMethod::Hydrate(0) };
        self.site.cluster.restore(&Target::Time(time), method)?;
        wait_until_ready(&mut self.site)?;
        self.expect(past)
    }

    /// One shard's archive lags when the disks are lost. A salvage also has the disk of a node that was cut off.
    fn restore_unevenly(&mut self, archived: &View, is_salvage: bool) -> Result<()> {
        let site = &mut self.site;
        let lagging = ShardId::new(1 + self.network.pick(0..SHARDS.into()) as u16);
        site.cluster.machines.iter().for_each(|machine| machine.store.reject_writes_of(Some(lagging)));
        pause(site, 1500)?;
        site.isolate(&[0][..usize::from(is_salvage)]);
        pause(site, 2500)?;
        self.network.stop();
        (0..site.shape.machines).for_each(|at| site.cluster.end(at, End::PowerCut));
        site.cluster.machines.iter().for_each(|machine| machine.store.reject_writes_of(None));
        site.cluster.wires.heal();
        let exported = export(site, &Target::LatestPerShard)?;
        if is_salvage {
            site.cluster.salvage(0)?;
        } else {
            site.cluster.restore(&Target::LatestPerShard, RestoreMethod::Hydrate(0))?;
        }
        wait_until_ready(site)?;
        let found = View::check(site, None)?;
        ensure!(is_salvage || found.outputs == exported, "the export has {exported:?}, unlike {found:?}");
        ensure!(
            archived.outputs.iter().all(|output| found.outputs.contains(output)),
            "{found:?} lacks a part of {archived:?}"
        );
        self.resume(&found);
        Ok(())
    }
}

/// A restored node is ready once the transactions that were open have ended.
fn wait_until_ready(site: &mut Site) -> Result<()> {
    site.settle()?;
    for at in site.members.clone() {
        site.until("a restored node is ready", |site| {
            let health = site.cluster.ask(at, "its health", async |node| node.health().await)?;
            Ok(health.condition != Condition::Unhealthy)
        })?;
    }
    Ok(())
}

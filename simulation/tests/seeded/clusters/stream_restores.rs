//! Clients that append to a stream, trim it, delete it and restore it, all at the same time.
//!
//! No client waits for a response. At the end, each restore in the stream's history is compared with `as_of` reads.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use duramen_api::{
    AppendPayload, AppendRequest, Appended, Code, Error, RestoreRequest, StreamEvent, StreamRestore,
};
use duramen_node::Node;
use duramen_simulation::cluster::{Cluster, End, Machine};
use duramen_simulation::observe::stream_as_of;
use duramen_simulation::{Seen, stream_ref};
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, HybridTime, RestoreMode, RestoreState, StreamEventKind, shard_of};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::cases::{Case, SECOND, WAIT_TIMEOUT, isolate, three_nodes};
use super::harness::Harness;

pub const ALL: [Case; 3] = [
    ("an undelete survives a kill and a new leader at each step", || {
        fail_at_each_step(RestoreMode::Undelete)
    }),
    ("a rollback survives a kill and a new leader at each step", || fail_at_each_step(RestoreMode::Replace)),
    ("a returning leader reads the past before it archives again", read_past_on_each_new_leader),
];

pub const STREAM: &str = "ledger";
/// The names for copies, which are not all in the shard of [`STREAM`].
const COPIES: [&str; 3] = ["copy-1", "copy-2", "copy-3"];
/// The mean pause between two requests, in milliseconds.
const THINK_TIME: u32 = 60;

/// What the clients were told.
#[derive(Debug, Clone, Default)]
struct Responses {
    /// The committed appends, each with the value of its first record.
    appends: Vec<(String, Appended)>,
    restores: Vec<StreamRestore>,
    internal_errors: Vec<Error>,
    /// The cluster was restored with a separate position for each shard, so a copy may have lost its source.
    is_torn: bool,
}

#[derive(Debug)]
pub struct Restorer {
    random: StdRng,
    responses: Arc<Mutex<Responses>>,
    written: u64,
}

impl Restorer {
    pub fn new(seed: u64) -> Self {
        Self { random: StdRng::seed_from_u64(seed.rotate_left(32)), responses: Arc::default(), written: 0 }
    }

    /// Sends a random request now and then.
    pub fn turn(&mut self, cluster: &Cluster) {
        if !self.random.random_ratio(1, THINK_TIME) {
            return;
        }
        let machine = &cluster.machines[self.random.random_range(0..cluster.machines.len())];
        let recent: Vec<_> =
            self.responses.lock().appends.iter().rev().take(8).map(|(_, appended)| *appended).collect();
        let Some(earlier) = recent.choose(&mut self.random).copied() else {
            return self.append(machine, Acknowledgement::Quorum);
        };
        let stream = stream_ref(STREAM);
        let offset = earlier.first.next();
        let mut request = RestoreRequest::new(stream.clone());
        request.rate = [0, 1000, 5000].choose(&mut self.random).copied();
        match self.random.random_range(0..32) {
            0..4 => self.send(machine, |node, _| async move {
                node.commit_cursor(&stream, &"consumer".parse().expect("it is valid"), offset).await.map(drop)
            }),
            4..6 => {
                self.send(machine, |node, _| async move { node.trim_stream(&stream, offset).await.map(drop) })
            }
            6 => self.send(machine, |node, _| async move {
                node.cancel_stream_restore(&stream, None).await.map(drop)
            }),
            7 => self.send(machine, |node, responses| async move {
                node.delete_stream(&stream).await?;
                restore(node, responses, request).await
            }),
            kind @ 8..13 => {
                match kind {
                    8 | 9 => request.mode = Some(RestoreMode::Untrim),
                    10 | 11 => {
                        (request.mode, request.as_of) = (Some(RestoreMode::Replace), Some(earlier.time))
                    }
                    _ => {
                        (request.new_name, request.as_of) = (
                            COPIES.choose(&mut self.random).map(|name| stream_ref(name).name),
                            Some(earlier.time),
                        )
                    }
                }
                self.send(machine, |node, responses| restore(node, responses, request));
            }
            13..22 => self.append(machine, Acknowledgement::Local),
            _ => self.append(machine, Acknowledgement::Quorum),
        }
    }

    fn append(&mut self, machine: &Machine, level: Acknowledgement) {
        self.written += 1;
        let value = format!("entry {}", self.written);
        let records = [value.clone(), format!("{value}, continued")]
            .map(|value| Record { value: Some(value.into()), ..Record::default() });
        let request = AppendRequest::new(stream_ref(STREAM), AppendPayload::Records(records.into()));
        self.send(machine, |node, responses| async move {
            let appended =
                node.append_and_wait(AppendRequest { acknowledgement: Some(level), ..request }).await?;
            responses.lock().appends.extend((!appended.provisional).then_some((value, appended)));
            Ok(())
        });
    }

    fn send<F>(&self, machine: &Machine, request: impl FnOnce(Node, Arc<Mutex<Responses>>) -> F)
    where
        F: Future<Output = duramen_api::Result<()>> + Send + 'static,
    {
        let Some(node) = machine.node() else { return };
        let request = request(node, self.responses.clone());
        let responses = self.responses.clone();
        machine.spawn(async move {
            let error = request.await.err();
            responses.lock().internal_errors.extend(error.filter(|error| error.code == Code::Internal));
        });
    }

    /// Forgets what a restore of the whole cluster has removed. `cut` is the restored time of the shard of [`STREAM`].
    pub fn roll_back(&self, cut: HybridTime, is_consistent: bool) {
        let mut responses = self.responses.lock();
        responses.appends.retain(|(_, appended)| appended.time <= cut);
        responses.restores.retain(|restore| restore.started <= Some(cut));
        responses.is_torn |= !is_consistent;
    }

    /// Waits until all restores have ended, and checks them on one node. Returns how many have finished.
    pub fn check(&mut self, cluster: &mut Cluster) -> Result<usize> {
        let at = self.random.random_range(0..cluster.machines.len());
        let until = cluster.now() + 3 * WAIT_TIMEOUT;
        loop {
            let responses = self.responses.lock().clone();
            let checked = cluster.ask(at, "the restores are checked", |node| check(node, responses))?;
            let code = checked
                .as_ref()
                .err()
                .and_then(|error| error.downcast_ref::<Error>())
                .map(|error| error.code);
            // A wrong clock may have left the log's time some seconds ahead.
            if !code.is_some_and(|code| code.is_retryable() || code == Code::FutureTime)
                || cluster.now() >= until
            {
                return checked;
            }
            cluster.wait(SECOND / 2)?;
        }
    }
}

async fn restore(
    node: Node,
    responses: Arc<Mutex<Responses>>,
    request: RestoreRequest,
) -> duramen_api::Result<()> {
    let plan = node.restore_stream(&request).await?;
    responses.lock().restores.push(plan.restore);
    Ok(())
}

async fn check(node: Node, responses: Responses) -> Result<usize> {
    ensure!(responses.internal_errors.is_empty(), "{:?}", responses.internal_errors);
    if let Some(running) = node.stream_restores(&stream_ref(STREAM).tenant).await?.pop() {
        if responses.is_torn && (running.mode, running.state) == (RestoreMode::Copy, RestoreState::Stalled) {
            node.cancel_stream_restore(&running.stream, None).await?;
        }
        return Err(Error::new(Code::Unavailable, format!("a restore is still running: {running:?}")).into());
    }
    let mut finished = 0;
    for name in COPIES.into_iter().filter(|_| !responses.is_torn).chain([STREAM]) {
        let history = node.stream_history(&stream_ref(name), None, usize::MAX).await?;
        for begun in responses.restores.iter().filter(|begun| begun.stream.name.as_str() == name) {
            ensure!(
                history.events.iter().any(|event| event.restore.is_some() && Some(event.id) == begun.id),
                "never ended: {begun:?}"
            );
        }
        for event in history.events.iter().filter(|event| event.kind == StreamEventKind::Restored) {
            check_restore(&node, event, &history.events).await.with_context(|| format!("{event:?}"))?;
            finished += 1;
        }
        if name == STREAM {
            let appends =
                responses.appends.iter().filter(|(_, appended)| Some(appended.time) > history.complete_since);
            check_appends(&node, &history.events, appends.collect()).await?;
        }
    }
    Ok(finished)
}

async fn check_restore(node: &Node, event: &StreamEvent, history: &[StreamEvent]) -> Result<()> {
    let name = event.stream.as_str();
    let restore = event.restore.as_ref().context("it has no restore")?;
    let mut expected = stream_as_of(node, STREAM, restore.as_of).await?.context("its source is missing")?;
    let restored = stream_as_of(node, name, event.time).await?.context("its result is missing")?;
    if let Some(live) = stream_as_of(node, name, event.just_before).await? {
        let begun =
            node.describe_stream_as_of(&restore.stream, restore.started.context("it has no start")?).await?;
        ensure!(begun.next.get() == live.next, "records were appended during the restore");
        if restore.mode == RestoreMode::Untrim {
            // Records that a rollback has discarded since the restored time are not expected back.
            let is_between = |other: &&StreamEvent| restore.as_of < other.time && other.time < event.time;
            for other in
                history.iter().filter(is_between).filter(|other| other.kind == StreamEventKind::Restored)
            {
                expected
                    .values
                    .truncate(usize::try_from(other.offsets.end.get().saturating_sub(expected.first))?);
            }
            ensure!(
                restored.values.starts_with(&expected.values) && restored.values.ends_with(&live.values),
                "{restored:?} is not the union of {expected:?} and {live:?}"
            );
            expected.next = live.next;
            expected.values = restored.values.clone();
        }
        let lowered =
            live.cursors.iter().map(|(name, offset)| (name.clone(), expected.next.min(*offset))).collect();
        let is_source = begun.id == node.describe_stream_as_of(&restore.stream, restore.as_of).await?.id;
        // The cursors of any other stream may be kept only if it had the same records, or consumers would skip some.
        let has_same_records = (live.first.max(expected.first)..expected.next)
            .all(|offset| value_at(&live, offset) == value_at(&expected, offset));
        if is_source || (has_same_records && restored.cursors == lowered) {
            expected.cursors = lowered;
        }
    }
    ensure!(
        restored == expected && restored.first + restored.values.len() as u64 == restored.next,
        "{restored:?} instead of {expected:?}"
    );
    Ok(())
}

/// Checks that no append was committed during a restore, and that each one was at its offset until the stream's next event.
async fn check_appends(node: &Node, events: &[StreamEvent], appends: Vec<&(String, Appended)>) -> Result<()> {
    let mut states = BTreeMap::new();
    let last = appends.iter().map(|(_, appended)| appended.time).max().unwrap_or_default();
    for (value, appended) in appends {
        let next = events.iter().rev().find(|event| event.time > appended.time);
        let restore = next.and_then(|event| event.restore.as_ref());
        ensure!(
            restore.is_none_or(|restore| Some(appended.time) < restore.started),
            "{value} was acknowledged during {restore:?}"
        );
        let time = next.map_or(last, |event| event.just_before.max(appended.time));
        let state = match states.entry(time) {
            Entry::Occupied(state) => state.into_mut(),
            Entry::Vacant(slot) => {
                slot.insert(stream_as_of(node, STREAM, time).await?.context("the stream is missing")?)
            }
        };
        ensure!(
            value_at(state, appended.first.get()) == Some(value),
            "{value} of {appended:?} is not in {state:?}"
        );
    }
    Ok(())
}

fn value_at(stream: &Seen, offset: u64) -> Option<&String> {
    stream.values.get(usize::try_from(offset.checked_sub(stream.first)?).ok()?)
}

/// Fails the leader after each entry of a restore that it has synced, and after each one that it has applied.
fn fail_at_each_step(mode: RestoreMode) -> Result<Harness> {
    let mut harness = three_nodes()?;
    let mut restorer = Restorer::new(1);
    let stream = stream_ref(STREAM);
    let cluster = &mut harness.cluster;
    let shard = usize::from(shard_of(&stream.tenant, &stream.name, 2).get());
    let position = |cluster: &Cluster, at: usize| Some(cluster.machines[at].positions()?[shard]);
    let progress =
        |cluster: &Cluster, at| position(cluster, at).map(|position| (position.synced, position.applied));
    for _ in 0..2 {
        restorer.append(&cluster.machines[0], Acknowledgement::Quorum);
        cluster.wait(SECOND / 10)?;
    }
    let committed = cluster.ask(0, "a cursor", |node| async move {
        anyhow::Ok(
            node.commit_cursor(&stream_ref(STREAM), &"consumer".parse()?, duramen_types::Offset::new(3))
                .await?
                .committed,
        )
    })??;
    let mut request = RestoreRequest::new(stream);
    request.mode = Some(mode);
    request.as_of = Some(committed);
    // The restore has four entries: its beginning, two batches and the swap.
    let rounds: Vec<_> = (1..=8).flat_map(|step| [(step, true), (step, false)]).collect();
    for &(step, is_killed) in &rounds {
        let leader = (0..3)
            .find(|at| position(cluster, *at).is_some_and(|position| position.leads))
            .context("no leader")?;
        if mode == RestoreMode::Undelete {
            cluster.ask(leader, "a deletion", |node| async move {
                node.delete_stream(&stream_ref(STREAM)).await
            })??;
        } else {
            restorer.append(&cluster.machines[leader], Acknowledgement::Local);
        }
        cluster.ask(leader, "a flush", |node| async move { node.archive_flush().await })??;
        cluster.wait(SECOND / 10)?;
        let acknowledged = restorer.responses.lock().restores.len();
        restorer.send(&cluster.machines[leader], |node, responses| restore(node, responses, request.clone()));
        for _ in 0..step {
            let before = progress(cluster, leader);
            let until = cluster.now() + SECOND / 10;
            cluster.until("a step", WAIT_TIMEOUT, |cluster| {
                Ok(progress(cluster, leader) != before || cluster.now() >= until)
            })?;
        }
        if is_killed {
            cluster.end(leader, End::PowerCut)
        } else {
            isolate(cluster, leader)
        }
        cluster.wait(SECOND)?;
        cluster.wires.heal();
        cluster.start(leader);
        cluster.until("it is whole", WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole()))?;
        let is_restored = |cluster: &mut Cluster| {
            let tail = cluster.ask(leader, "the tail", |node| async move {
                node.describe_stream(&stream_ref(STREAM)).await
            })?;
            anyhow::Ok(tail.is_ok_and(|info| info.next.get() == 4))
        };
        if !is_restored(cluster)? {
            // An entry that notes an upload may precede the restore's beginning, and takes two steps as well.
            let is_acknowledged = restorer.responses.lock().restores.len() > acknowledged;
            ensure!(
                step <= 3 && !is_acknowledged,
                "the restore was lost at step {step}, after it was committed"
            );
            restorer
                .send(&cluster.machines[leader], |node, responses| restore(node, responses, request.clone()));
            let deadline = cluster.now() + WAIT_TIMEOUT;
            while !is_restored(cluster)? {
                ensure!(cluster.now() < deadline, "the repeated restore of step {step} has not finished");
                cluster.wait(SECOND / 10)?;
            }
        }
    }
    let finished = restorer.check(cluster)?;
    ensure!(finished == rounds.len(), "{finished} restores have finished");
    Ok(harness)
}

/// The state that a leader has archived is outdated when it leads again, and the entries after that state may be purged by then.
fn read_past_on_each_new_leader() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let mut restorer = Restorer::new(1);
    let stream = stream_ref(STREAM);
    let shard = usize::from(shard_of(&stream.tenant, &stream.name, 2).get());
    let position = |cluster: &Cluster, at: usize| Some(cluster.machines[at].positions()?[shard]);
    let leads = |cluster: &Cluster, at| position(cluster, at).is_some_and(|position| position.leads);
    for round in 1..=3 {
        let cluster = &harness.cluster;
        let old = (0..3).find(|at| leads(cluster, *at)).context("no leader")?;
        let before = position(cluster, old).context("it is down")?.synced;
        restorer.append(&cluster.machines[old], Acknowledgement::Quorum);
        harness.work_until("the append is purged everywhere", WAIT_TIMEOUT, |cluster| {
            (0..3).all(|at| position(cluster, at).is_some_and(|position| position.first > before))
        })?;
        harness.append()?;
        let cluster = &mut harness.cluster;
        cluster.wait(2 * SECOND)?;
        let time = cluster.true_time();
        isolate(cluster, old);
        let successor = |cluster: &Cluster| (0..3).find(|at| *at != old && leads(cluster, *at));
        cluster.until("there is a new leader", WAIT_TIMEOUT, |cluster| Ok(successor(cluster).is_some()))?;
        let new = successor(cluster).context("no leader")?;
        let past = cluster.ask(new, "the past", |node| async move {
            node.describe_stream_as_of(&stream_ref(STREAM), time).await
        })??;
        assert_eq!(past.next.get(), 2 * round);
        cluster.wires.heal();
        cluster
            .until("it is whole", WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole() && !leads(cluster, old)))?;
    }
    Ok(harness)
}

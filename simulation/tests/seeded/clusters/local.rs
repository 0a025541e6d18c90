//! Provisional acknowledgements, which are sent before the commit, and the outcome of their records. See docs/concepts/guarantees.md.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::status::WindowFate;
use duramen_api::{AppendPayload, AppendRequest, Appended, Code, Error};
use duramen_failpoint::Tuning;
use duramen_node::Node;
use duramen_restore_core::{BranchOptions, Target, branch};
use duramen_simulation::cluster::{Cluster, Corruption, DISK_LATENCY, End, FileKind, Invariants, Machine};
use duramen_simulation::{observe, stream_ref};
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, BranchName, FencingToken, Offset};
use rand::Rng as _;

use super::cases::{
    Case, SECOND, WAIT_TIMEOUT, bootstrap, cluster_without_rebalancing, first_indexes, isolate, shards_led,
    stop, three_nodes,
};
use super::corrupt_disks::find_in_wal;
use super::harness::{Harness, has_rescued, store, windows};
use crate::support::setting;

pub const ALL: [Case; 18] = [
    ("only plain `local` appends are acknowledged provisionally", only_plain_batches),
    ("the provisional window is bounded by size and age", window_is_bounded),
    ("without a lease, appends fail after two seconds", majority_unreachable),
    ("records truncated by a new leader are rescued", leader_cut_off),
    ("records displaced by a leader's snapshot are rescued", leader_needs_snapshot),
    ("a rescue survives a power cut at each step", leader_loses_power),
    ("records on a lost disk are reported until given up", leader_loses_disk),
    ("removing a down node with unrescued records is rejected", removal_with_unrescued_records),
    ("removing a dead leader before the election is rejected", leaves_before_the_election),
    ("a rescue into a deleted stream is counted", stream_deleted),
    ("a leader that stops or leaves has no possibly lost records", leader_stops),
    ("a leader whose disk stalls hands over", disk_stalls),
    ("a frozen or wiped follower doesn't block appends", follower_fails),
    ("provisional records are rescued after all nodes lose power", all_lose_power),
    ("only archived records survive the loss of all disks", all_lose_disks),
    ("records are accounted for across forced leader changes", forced_changes),
    ("provisional records in a truncated WAL tail stay reported", provisional_tail_cut),
    ("a corrupt displaced entry is reported, and the rest rescued", displaced_entry_corrupt),
];

const STREAM: &str = "readings";
const DISPLACED: [&str; 3] = ["one", "two", "three"];

fn request(value: &str, level: Acknowledgement) -> AppendRequest {
    let record = Record { value: Some(value.to_owned().into()), ..Record::default() };
    let request = AppendRequest::new(stream_ref(STREAM), AppendPayload::Records(vec![record]));
    AppendRequest { acknowledgement: Some(level), ..request }
}

fn local(value: &str) -> AppendRequest {
    request(value, Acknowledgement::Local)
}

fn append(cluster: &mut Cluster, at: usize, request: AppendRequest) -> Result<Result<Appended, Error>> {
    cluster.ask(at, "an append", |node| async move { node.append_and_wait(request).await })
}

/// Whether the first node immediately acknowledges the append provisionally.
fn is_provisional(cluster: &mut Cluster, request: AppendRequest) -> Result<bool> {
    let ack = cluster.ask(0, "an append", |node| async move {
        tokio::time::timeout(SECOND / 50, node.append_and_wait(request)).await
    })?;
    Ok(matches!(ack, Ok(Ok(Appended { provisional: true, .. }))))
}

/// Appends one record at each acknowledgement level. All of them are replicated.
fn prepared(mut harness: Harness) -> Result<Harness> {
    for level in [Acknowledgement::Local, Acknowledgement::Archived, Acknowledgement::Quorum] {
        append(&mut harness.cluster, 0, request("kept", level))??;
    }
    Ok(harness)
}

fn acknowledged_by_isolated_leader() -> Result<(Harness, Appended)> {
    acknowledge_in_isolation(prepared(three_nodes()?)?)
}

/// Isolates the first node and has it acknowledge records that no other node has.
fn acknowledge_in_isolation(mut harness: Harness) -> Result<(Harness, Appended)> {
    isolate(&harness.cluster, 0);
    let mut acks = Vec::new();
    for (value, offset) in DISPLACED.into_iter().zip(3..) {
        let ack = append(&mut harness.cluster, 0, local(value))??;
        ensure!(ack.provisional && ack.first.get() == offset, "{ack:?}");
        acks.push(ack);
    }
    expect_records(&mut harness.cluster, 0, 3, &[])?;
    Ok((harness, acks[0]))
}

/// Checks that the stream has `kept` records and that its rescue stream has exactly `rescued`.
fn expect_records(cluster: &mut Cluster, at: usize, kept: usize, rescued: &[&str]) -> Result<()> {
    let log = cluster.ask(at, "the log is read", |node| async move { observe::now(&node).await })??;
    let values = |name: &str| log.get(name).map(|seen| seen.values.clone()).unwrap_or_default();
    let stream = values(STREAM);
    let rescue_stream = values("readings~rescued");
    ensure!(
        stream == vec!["kept"; kept] && rescue_stream == rescued,
        "{stream:?}, and rescued {rescue_stream:?}"
    );
    Ok(())
}

/// Checks that the second node reports the provisional window of `ack` with the outcome `fate`.
fn expect_reported(cluster: &mut Cluster, ack: &Appended, fate: WindowFate) -> Result<()> {
    let all = windows(cluster, 1)?;
    let mut of_it =
        all.iter().filter(|window| window.term == ack.term.get() && window.time < ack.time.as_micros());
    ensure!(
        of_it.any(|window| (window.node, window.fate, window.most_bytes) == (1, fate, 16 << 20)),
        "{all:?}"
    );
    Ok(())
}

fn heal_and_rescue(cluster: &mut Cluster) -> Result<()> {
    cluster.wires.heal();
    (0..3).for_each(|at| cluster.start(at));
    cluster.until("it has rescued", WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole() && has_rescued(cluster)))
}

fn expect_rescued(mut harness: Harness) -> Result<Harness> {
    heal_and_rescue(&mut harness.cluster)?;
    expect_records(&mut harness.cluster, 2, 3, &DISPLACED)?;
    let all = windows(&mut harness.cluster, 2)?;
    let streams: Vec<_> =
        all.iter().flat_map(|window| &window.streams).map(|one| (one.stream.as_str(), one.records)).collect();
    ensure!(streams == [("readings~rescued", 3)], "{all:?}");
    if has_cut_its_tail(&harness.cluster.machines[0]) {
        ensure!(all.iter().all(|window| window.fate == WindowFate::GivenUp), "{all:?}");
    } else {
        ensure!(all.len() == 1 && all[0].fate == WindowFate::Rescued, "{all:?}");
    }
    Ok(harness)
}

/// Whether a power cut has torn a write. The node then can't rule out that the write had provisional records.
fn has_cut_its_tail(machine: &Machine) -> bool {
    let files = machine.disk.files();
    files.iter().any(|file| file.ends_with("wal/suspect") || file.ends_with("wal/incomplete-terms.json"))
}

fn only_plain_batches() -> Result<Harness> {
    let mut harness = prepared(three_nodes()?)?;
    let cluster = &mut harness.cluster;
    // Make the leader's disk faster than the followers' disks.
    (1..3).for_each(|at| cluster.machines[at].set_disk_latency(SECOND / 20));
    ensure!(append(cluster, 1, local("through a follower"))??.provisional);
    ensure!(
        !append(cluster, 0, AppendRequest { acknowledgement: None, ..local("by default") })??.provisional
    );
    ensure!(!is_provisional(
        cluster,
        AppendRequest { match_offset: Some(Offset::ZERO), ..local("refused") }
    )?);
    let behind = append(cluster, 0, local("behind a condition"))??;
    // A shard call waits for the previous one, so the condition is already committed.
    ensure!(behind.provisional == Tuning::RemoteShards.is_on() && behind.first.get() == 5, "{behind:?}");
    ensure!(is_provisional(cluster, local("plain"))?);
    let node = cluster.machines[0].node().context("it runs")?;
    let token = FencingToken::parse("mine")?;
    cluster.machines[0]
        .spawn(async move { drop(node.set_fencing_token(&stream_ref(STREAM), None, Some(token)).await) });
    cluster.wait(SECOND / 200)?;
    for when in ["behind the token", "with the token committed"] {
        ensure!(append(cluster, 0, local(when))?.is_err_and(|error| error.code == Code::Fenced), "{when}");
    }
    (1..3).for_each(|at| cluster.machines[at].set_disk_latency(DISK_LATENCY));
    Ok(harness)
}

fn window_is_bounded() -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    for machine in &mut cluster.machines {
        machine.config.cluster.window_bytes = bytesize::ByteSize::kib(10);
        machine.config.cluster.lease = 20 * SECOND;
    }
    let mut harness = prepared(bootstrap(cluster)?)?;
    let cluster = &mut harness.cluster;
    for (value, pause) in [(".".repeat(4 << 10), Duration::ZERO), (".".to_owned(), SECOND * 6 / 10)] {
        let until = cluster.now() + 2 * SECOND;
        (1..3).for_each(|at| cluster.machines[at].freeze(until));
        for expected in [true, true, false] {
            ensure!(
                is_provisional(cluster, local(&value))? == expected,
                "{} bytes: not {expected}",
                value.len()
            );
            cluster.wait(pause)?;
        }
        cluster.wait(3 * SECOND)?;
    }
    Ok(harness)
}

fn majority_unreachable() -> Result<Harness> {
    let mut harness = prepared(three_nodes()?)?;
    let cluster = &mut harness.cluster;
    (1..3).for_each(|at| cluster.end(at, End::PowerCut));
    ensure!(is_provisional(cluster, local("kept"))?);
    for (request, code) in [
        (request("kept", Acknowledgement::Quorum), Code::UnknownOutcome),
        (local("refused"), Code::Unavailable),
    ] {
        let asked = cluster.now();
        let ack = append(cluster, 0, request)?;
        let took = cluster.now().saturating_sub(asked);
        ensure!(
            ack.as_ref().is_err_and(|error| error.code == code) && took.as_secs() == 2,
            "{ack:?} after {took:?}"
        );
    }
    cluster.start(1);
    cluster.wait(4 * SECOND)?;
    expect_records(cluster, 1, 5, &[])?;
    Ok(harness)
}

fn leader_cut_off() -> Result<Harness> {
    let (mut harness, ack) = acknowledged_by_isolated_leader()?;
    expect_reported(&mut harness.cluster, &ack, WindowFate::PossiblyLost)?;
    expect_rescued(harness)
}

fn leader_needs_snapshot() -> Result<Harness> {
    let (mut harness, _) = acknowledged_by_isolated_leader()?;
    let had = harness.cluster.machines[0].positions().context("it runs")?;
    harness.cluster.end(0, End::Killed);
    // Each shard in turn may wait 10 s for the entries in flight to the isolated node, and two rounds of purges may be needed.
    let until = harness.cluster.now() + WAIT_TIMEOUT + 2 * 10 * SECOND * u32::try_from(had.len())?;
    for at in 1..3 {
        while first_indexes(&mut harness.cluster, at)?
            .iter()
            .zip(&had)
            .skip(1)
            .any(|(first, had)| *first <= had.synced.get())
        {
            ensure!(harness.cluster.now() < until, "nothing is purged");
            harness.work(SECOND)?;
        }
    }
    expect_rescued(harness)
}

fn leader_loses_power() -> Result<Harness> {
    let mut step = 0;
    loop {
        let (mut harness, ack) = acknowledged_by_isolated_leader()?;
        let cluster = &mut harness.cluster;
        cluster.end(0, End::PowerCut);
        expect_reported(cluster, &ack, WindowFate::PossiblyLost)?;
        cluster.start(0);
        cluster.until("it runs", WAIT_TIMEOUT, |cluster| Ok(cluster.machines[0].node().is_some()))?;
        cluster.wires.heal();
        let disk = cluster.machines[0].disk.clone();
        disk.fail_power_at(disk.operations() + step);
        let is_done = |cluster: &Cluster| cluster.is_whole() && has_rescued(cluster);
        cluster.until("the power fails", WAIT_TIMEOUT, |cluster| {
            Ok(!cluster.machines[0].is_up() || is_done(cluster))
        })?;
        disk.fail_power_at(u64::MAX);
        if cluster.machines[0].is_up() {
            ensure!(step > 8, "the rescue took only {step} steps");
            return expect_rescued(harness);
        }
        expect_rescued(harness).with_context(|| format!("step {step}"))?;
        step += 1;
    }
}

fn leader_loses_disk() -> Result<Harness> {
    let (mut harness, ack) = acknowledged_by_isolated_leader()?;
    let cluster = &mut harness.cluster;
    cluster.end(0, End::Wiped);
    (1..3).for_each(|at| cluster.end(at, End::PowerCut));
    heal_and_rescue(cluster)?;
    expect_records(cluster, 0, 3, &[])?;
    expect_reported(cluster, &ack, WindowFate::PossiblyLost)?;
    cluster.ask(0, "giving up", |node| async move { node.give_up_on(1).await })??;
    expect_reported(cluster, &ack, WindowFate::GivenUp)?;
    Ok(harness)
}

fn removal_with_unrescued_records() -> Result<Harness> {
    let (mut harness, ack) = acknowledged_by_isolated_leader()?;
    let cluster = &mut harness.cluster;
    cluster.end(0, End::Killed);
    cluster.wait(3 * SECOND)?;
    expect_reported(cluster, &ack, WindowFate::PossiblyLost)?;
    let left = cluster.ask(1, "leaving", |node| async move { node.remove_node(1).await })?;
    ensure!(left.as_ref().is_err_and(|error| error.message.contains("--give-up 1")), "{left:?}");
    expect_rescued(harness)
}

fn leaves_before_the_election() -> Result<Harness> {
    let mut harness = Harness::bootstrap(Cluster::new(3, 1), 1)?;
    harness.append()?;
    let leads = |cluster: &Cluster, at: usize, shard: usize| {
        cluster.machines[at].look(|node| node.positions()[shard].leads) == Some(true)
    };
    // The clients have opened a window in each data shard.
    harness.work(3 * SECOND)?;
    let cluster = &mut harness.cluster;
    let first = (0..3).find(|at| leads(cluster, *at, 0)).context("shard 0 has a leader")?;
    let dying = (0..3).find(|at| *at != first && (1..3).any(|shard| leads(cluster, *at, shard)));
    let dying = dying.context("leaders are spread")?;
    let number = cluster.machines[dying].look(Node::number).context("it runs")?;
    cluster.end(dying, End::Killed);
    let left = cluster.ask(first, "leaving", |node| async move { node.remove_node(number).await })?;
    ensure!(left.as_ref().is_err_and(|error| error.message.contains("--give-up")), "{left:?}");
    Ok(harness)
}

fn stream_deleted() -> Result<Harness> {
    let (mut harness, _) = acknowledged_by_isolated_leader()?;
    let cluster = &mut harness.cluster;
    cluster.ask(1, "deleting", |node| async move { node.delete_stream(&stream_ref(STREAM)).await })??;
    heal_and_rescue(cluster)?;
    let all = windows(cluster, 1)?;
    ensure!(all.iter().map(|window| window.records_of_deleted_streams).eq([3]), "{all:?}");
    let mut undelete = duramen_api::RestoreRequest::new(stream_ref(STREAM));
    undelete.dry_run = true;
    let plan = cluster.ask(1, "planning", |node| async move { node.restore_stream(&undelete).await })??;
    ensure!(plan.warnings.iter().any(|warning| warning.contains("3 displaced")), "{plan:?}");
    Ok(harness)
}

fn leader_stops() -> Result<Harness> {
    let mut leaving = prepared(three_nodes()?)?.cluster;
    leaving.ask(1, "leaving", |node| async move { node.remove_node(1).await })??;
    leaving.end(0, End::Wiped);
    ensure!(windows(&mut leaving, 1)?.is_empty());
    let mut harness = prepared(three_nodes()?)?;
    let cluster = &mut harness.cluster;
    (1..3).for_each(|at| cluster.machines[at].set_disk_latency(SECOND / 100));
    ensure!(is_provisional(cluster, local("kept"))?);
    stop(cluster, 0)?;
    ensure!(windows(cluster, 1)?.is_empty());
    expect_records(cluster, 1, 4, &[])?;
    Ok(harness)
}

fn disk_stalls() -> Result<Harness> {
    let mut harness = prepared(three_nodes()?)?;
    let cluster = &mut harness.cluster;
    cluster.machines[0].set_disk_latency(6 * SECOND);
    cluster.wait(SECOND / 100)?;
    ensure!(!is_provisional(cluster, local("kept"))?, "acknowledged before the fsync");
    cluster.until("others lead", SECOND * 7 / 10, |cluster| {
        Ok(shards_led(cluster, 1) + shards_led(cluster, 2) == 3)
    })?;
    expect_records(cluster, 1, 4, &[])?;
    cluster.machines[0].set_disk_latency(DISK_LATENCY);
    cluster.wait(6 * SECOND)?;
    Ok(harness)
}

fn follower_fails() -> Result<Harness> {
    let mut harness = prepared(three_nodes()?)?;
    let cluster = &mut harness.cluster;
    cluster.machines[1].set_disk_latency(SECOND / 100);
    cluster.machines[2].freeze(Duration::MAX);
    for _ in 0..10 {
        ensure!(is_provisional(cluster, local("kept"))?);
        cluster.wait(SECOND / 2)?;
    }
    let status = cluster.machines[0].look(duramen_node::Node::cluster).context("it runs")?;
    let mut replicas = status.shards.iter().flat_map(|shard| &shard.replicas);
    ensure!(
        replicas.any(|one| one.behind >= 10 && one.behind_bytes > 0 && one.behind_seconds > 0.4),
        "{status:?}"
    );
    cluster.end(2, End::Wiped);
    heal_and_rescue(cluster)?;
    expect_records(cluster, 2, 13, &[])?;
    Ok(harness)
}

fn all_lose_power() -> Result<Harness> {
    let (mut harness, _) = acknowledged_by_isolated_leader()?;
    (0..3).for_each(|at| harness.cluster.end(at, End::PowerCut));
    (1..3).for_each(|at| harness.cluster.start(at));
    harness.cluster.wait(2 * SECOND)?;
    expect_rescued(harness)
}

fn all_lose_disks() -> Result<Harness> {
    let mut cluster = acknowledged_by_isolated_leader()?.0.cluster;
    (0..3).for_each(|at| cluster.end(at, End::Wiped));
    let name = BranchName::parse("restored")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let store = store(&cluster);
    let parent = BranchName::default();
    let options = BranchOptions::default();
    runtime.block_on(branch(&store, &parent, Some(&name), &Target::LatestPerShard, &options))?;
    cluster.invariants = Invariants::default();
    for machine in &mut cluster.machines {
        machine.config.archive.branch = Some(name.clone());
    }
    heal_and_rescue(&mut cluster)?;
    // Only the `archived` record and the one before it survive.
    expect_records(&mut cluster, 1, 2, &[])?;
    let all = windows(&mut cluster, 1)?;
    ensure!(!all.is_empty() && all.iter().all(|window| window.fate == WindowFate::GivenUp), "{all:?}");
    three_nodes()
}

/// Forces `DURAMEN_SIM_CHANGES` leader changes. Every tenth leader loses its disk.
fn forced_changes() -> Result<Harness> {
    let mut harness = three_nodes()?;
    for change in 0..setting("DURAMEN_SIM_CHANGES").unwrap_or(10_usize) {
        harness.work(SECOND / 2)?;
        let leads = |at: &usize| {
            harness.cluster.machines[*at].positions().is_some_and(|all| all[1 + change % 2].leads)
        };
        let leader = (0..3).find(leads).context("somebody leads")?;
        isolate(&harness.cluster, leader);
        let alone = Duration::from_millis(harness.random.random_range(0..120));
        harness.work(alone)?;
        match change % 10 {
            0..3 => harness.cluster.end(leader, End::Killed),
            3..6 => harness.cluster.end(leader, End::PowerCut),
            6 => harness.cluster.end(leader, End::Wiped),
            _ => {}
        }
        harness.work(SECOND)?;
        heal_and_rescue(&mut harness.cluster)?;
    }
    Ok(harness)
}

/// The last provisional record is gone. The others are rescued, and the report never says that all of them are.
fn stays_reported(mut harness: Harness, ack: &Appended) -> Result<Harness> {
    for _ in 0..2 {
        heal_and_rescue(&mut harness.cluster)?;
        harness.cluster.wait(3 * SECOND)?;
        expect_records(&mut harness.cluster, 2, 3, &DISPLACED[..2])?;
        expect_reported(&mut harness.cluster, ack, WindowFate::GivenUp)?;
        harness.cluster.end(0, End::Killed);
    }
    Ok(harness)
}

fn provisional_tail_cut() -> Result<Harness> {
    let mut harness = prepared(three_nodes()?)?;
    // The records must not begin a segment: its first frame is known to be fsynced, so cutting that would count as corruption.
    let newest = |harness: &Harness| harness.cluster.machines[0].files(FileKind::NewestSegment);
    let before = newest(&harness);
    while newest(&harness) == before {
        harness.append()?;
    }
    let (mut harness, ack) = acknowledge_in_isolation(harness)?;
    harness.cluster.end(0, End::Killed);
    let machine = &mut harness.cluster.machines[0];
    let (file, length) = find_in_wal(machine, DISPLACED[2])?;
    machine.corrupt(&file, &Corruption::Truncate { length })?;
    duramen_wal::durable::remove_file(&machine.disk, &machine.files(FileKind::SyncMark)[0])?;
    harness.cluster.wait(2 * SECOND)?;
    stays_reported(harness, &ack)
}

fn displaced_entry_corrupt() -> Result<Harness> {
    let (mut harness, ack) = acknowledged_by_isolated_leader()?;
    harness.cluster.wait(2 * SECOND)?;
    let machine = &harness.cluster.machines[0];
    let (file, byte) = find_in_wal(machine, DISPLACED[2])?;
    machine.disk.flip_bit(&file, byte, 0)?;
    heal_and_rescue(&mut harness.cluster)?;
    // A clean stop seals the segment, so the next start doesn't read the corrupt frame.
    stop(&mut harness.cluster, 0)?;
    stays_reported(harness, &ack)
}

//! Scripted corruption: truncated WAL tails, unreadable entries, and members that rejoin.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use duramen_api::{AppendPayload, AppendRequest, Code, Error};
use duramen_node::Node;
use duramen_simulation::cluster::{Cluster, Corruption, DISK_LATENCY, End, FileKind, Invariants, Machine};
use duramen_simulation::{StoreFaults, observe, stream_ref};
use duramen_types::batch::Record;
use duramen_wal::{Disk as _, durable};

use super::cases::{
    Case, SECOND, WAIT_TIMEOUT, bootstrap, cluster_without_rebalancing, expect_exit_and_wipe, has_rejoined,
    node_errors, shards_led, start_and_write, stop, three_nodes, wait_for_rejoin,
};
use super::harness::Harness;
use super::operator;

pub const ALL: [Case; 19] = [
    ("a corrupt last frame loses no quorum write", corrupt_last_frame),
    ("a suspect node elects no leader while its witness is down", suspect_waits_for_witness),
    ("accepting tail loss resumes, and the witness keeps its files", tail_loss_accepted),
    ("a suspect node votes only for a log that reaches the bound", suspect_respects_bound),
    ("a torn write while a node is down needs no operator", torn_write_with_node_down),
    ("a commit without the suspect node clears it", cleared_by_commit),
    ("torn writes on all nodes need no operator", all_torn),
    ("corrupt archived entries on two nodes cause no outage", corrupt_archived_entries),
    ("a leader with a corrupt unarchived entry hands over", corrupt_unarchived_entry),
    ("a corrupt member waits while .lost is in use", lost_folder_in_use),
    ("a corrupt member that was removed does not rejoin", removed_member_stays_out),
    ("a member whose node.json is missing or corrupt rejoins", node_json_corrupt),
    ("two corrupt members keep their files", corrupt_majority),
    ("tail loss is not accepted if the archive has the tail", archive_has_the_tail),
    ("an ignored node keeps records not known to be committed", ignored_node_returns),
    ("a member with a wrong shard count accepts no append", wrong_shard_count),
    ("a member whose first, unarchived entry is corrupt rejoins", first_entry_corrupt),
    ("an entry that only a learner has blocks no election", learner_is_ahead),
    ("a leader replicates past a corrupt entry that the follower has", follower_has_the_corrupt_entry),
];

const STREAM: &str = "ledger";
/// A value that occurs once in a WAL.
const NEEDLE: &str = "the acknowledged record";

fn append(cluster: &mut Cluster, at: usize, value: &str) -> Result<()> {
    let record = Record { value: Some(value.to_owned().into()), ..Record::default() };
    let request = AppendRequest::new(stream_ref(STREAM), AppendPayload::Records(vec![record]));
    cluster.ask(at, "an append", |node| async move { node.append_and_wait(request).await })??;
    Ok(())
}

fn has_needle(cluster: &mut Cluster, at: usize) -> Result<bool> {
    let log = cluster.ask(at, "a read", |node| async move { observe::now(&node).await })??;
    Ok(log.get(STREAM).is_some_and(|seen| seen.values.iter().any(|value| value == NEEDLE)))
}

/// Returns the WAL segment that holds `value`, and the value's offset in the file.
pub fn find_in_wal(machine: &Machine, value: &str) -> Result<(PathBuf, u64)> {
    let mut files = [FileKind::SealedSegment, FileKind::NewestSegment]
        .map(|kind| machine.files(kind))
        .concat()
        .into_iter();
    let position = |file: &PathBuf| {
        machine.disk.content(file).ok()?.windows(value.len()).position(|bytes| bytes == value.as_bytes())
    };
    files.find_map(|file| position(&file).map(|at| (file, at as u64))).context("no segment has the record")
}

fn flip_needle(machine: &Machine) -> Result<()> {
    let (file, byte) = find_in_wal(machine, NEEDLE)?;
    Ok(machine.disk.flip_bit(&file, byte, 0)?)
}

fn contents(machine: &Machine) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let files = machine.disk.files().into_iter().filter(|file| !file.ends_with("LOCK"));
    files.map(|file| Ok((file.clone(), machine.disk.content(&file)?))).collect()
}

/// Simulates a power cut in the middle of a write that was never acknowledged.
fn tear_next_frame(machine: &Machine) -> Result<()> {
    let file = machine.files(FileKind::NewestSegment).pop().context("it has a WAL")?;
    let end = machine.frames(&file)?.last().map_or(4096, |frame| frame.body.end.next_multiple_of(4096));
    let frames = machine.frames(&file)?.len() as u64;
    let first =
        u64::from_le_bytes(*machine.disk.content(&file)?[48..].first_chunk().context("it has a header")?);
    let segment = machine.disk.open(&file)?;
    segment.write_all_at(
        &[b"DFRM\0\0\0\0".as_slice(), &(first + frames).to_le_bytes(), &[0xff; 64]].concat(),
        end,
    )?;
    Ok(segment.sync_data()?)
}

/// Three nodes whose WAL keeps everything, in segments that are archived only on request.
fn keeping_everything(segment_kib: u64) -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    for machine in &mut cluster.machines {
        machine.config.local_retention.bytes = bytesize::ByteSize::gib(1);
        machine.config.wal.checkpoint_bytes = bytesize::ByteSize::gib(1);
        machine.config.wal.segment_size = bytesize::ByteSize::kib(segment_kib);
    }
    bootstrap(cluster)
}

/// How far [`NEEDLE`] gets before the nodes crash.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Reached {
    Acknowledgement,
    /// The second node's WAL records that the entry is committed.
    CommitRecord,
    Archive,
}

/// Only the first two nodes have [`NEEDLE`], and all three are down.
fn acknowledged_by_two(reached: Reached) -> Result<Harness> {
    let mut harness = keeping_everything(1024)?;
    let cluster = &mut harness.cluster;
    append(cluster, 0, "first")?;
    cluster.ask(0, "a flush", |node| async move { node.archive_flush().await })??;
    cluster.wait(SECOND / 2)?;
    stop(cluster, 2)?;
    append(cluster, 0, NEEDLE)?;
    if reached >= Reached::CommitRecord {
        (0..2).try_for_each(|_| append(cluster, 0, "later"))?;
    }
    if reached == Reached::Archive {
        cluster.ask(0, "a flush", |node| async move { node.archive_flush().await })??;
    }
    (0..2).for_each(|at| cluster.end(at, End::Killed));
    Ok(harness)
}

/// The first node loses [`NEEDLE`] together with the sync mark, as after a power cut, and starts with the third node.
fn suspect_and_stale(reached: Reached) -> Result<Harness> {
    let mut harness = acknowledged_by_two(reached)?;
    let machine = &mut harness.cluster.machines[0];
    let (file, length) = find_in_wal(machine, NEEDLE)?;
    machine.corrupt(&file, &Corruption::Truncate { length })?;
    durable::remove_file(&machine.disk, &machine.files(FileKind::SyncMark)[0])?;
    [0, 2].into_iter().for_each(|at| harness.cluster.start(at));
    harness.cluster.wait(5 * SECOND)?;
    ensure!(harness.cluster.machines[0].node().is_some(), "the suspect node is not up");
    ensure!(
        shards_led(&harness.cluster, 0) + shards_led(&harness.cluster, 2) == 0,
        "{}",
        harness.cluster.describe()
    );
    Ok(harness)
}

fn keeps_needle_after_recovery(mut harness: Harness) -> Result<Harness> {
    let cluster = &mut harness.cluster;
    (0..3).for_each(|at| cluster.start(at));
    cluster.until("it is whole", WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole()))?;
    for at in 0..3 {
        ensure!(has_needle(cluster, at)?, "machine {at} lacks the record");
    }
    Ok(harness)
}

fn corrupt_last_frame() -> Result<Harness> {
    let mut harness = acknowledged_by_two(Reached::CommitRecord)?;
    let cluster = &mut harness.cluster;
    flip_needle(&cluster.machines[0])?;
    let before = contents(&cluster.machines[0])?;
    [0, 2].into_iter().for_each(|at| cluster.start(at));
    cluster.wait(40 * SECOND)?;
    ensure!(
        shards_led(cluster, 2) == 0 && node_errors(cluster, 2).contains("corrupt"),
        "{}",
        cluster.describe()
    );
    ensure!(contents(&cluster.machines[0])? == before, "the corrupt node changed its files without a proof");
    let harness = keeps_needle_after_recovery(harness)?;
    ensure!(
        has_rejoined(&harness.cluster.machines[0]) && warning_codes(&harness.cluster, 1) == ["corruption"]
    );
    Ok(harness)
}

fn suspect_waits_for_witness() -> Result<Harness> {
    let harness = suspect_and_stale(Reached::CommitRecord)?;
    ensure!(node_errors(&harness.cluster, 2).contains("WAL tail"), "{}", harness.cluster.describe());
    keeps_needle_after_recovery(harness)
}

/// The witness responds to the probes and dies again before it can lead.
fn suspect_respects_bound() -> Result<Harness> {
    let mut harness = suspect_and_stale(Reached::CommitRecord)?;
    let cluster = &mut harness.cluster;
    // Without its `peers.json`, the witness doesn't expose the loss. Without the third node, it wins no election at once.
    let witness = &cluster.machines[1];
    durable::remove_file(&witness.disk, &witness.config.node.data.join("peers.json"))?;
    cluster.wires.cut(&witness.address, &cluster.machines[2].address);
    cluster.start(1);
    cluster
        .until("it has a bound", WAIT_TIMEOUT, |cluster| Ok(node_errors(cluster, 0).contains("caught up")))?;
    cluster.end(1, End::Killed);
    cluster.wires.heal();
    cluster.wait(5 * SECOND)?;
    ensure!(has_needle(cluster, 2).is_err(), "the shard has a leader without the record");
    keeps_needle_after_recovery(harness)
}

fn tail_loss_accepted() -> Result<Harness> {
    let mut harness = suspect_and_stale(Reached::CommitRecord)?;
    let cluster = &mut harness.cluster;
    let accept = |node: Node| async move { node.accept_tail_loss().await };
    let elsewhere = cluster.ask(2, "the override", accept)?;
    ensure!(elsewhere.is_err_and(|error| error.code == Code::InvalidArgument));
    cluster.end(2, End::Killed);
    ensure!(cluster.ask(0, "the override", accept)?.is_err_and(|error| error.code == Code::Unavailable));
    cluster.start(2);
    cluster.wait(2 * SECOND)?;
    // The operator replaces a committed entry on purpose.
    cluster.invariants = Invariants::default();
    ensure!(cluster.ask(0, "the override", accept)??.ignored_nodes.len() == 1);
    append(cluster, 0, "after the loss")?;
    ensure!(!has_needle(cluster, 2)?);
    expect_exit_and_wipe(cluster, 1, "salvage --copy")?;
    Ok(harness)
}

fn ignored_node_returns() -> Result<Harness> {
    let mut harness = suspect_and_stale(Reached::Acknowledgement)?;
    let cluster = &mut harness.cluster;
    cluster.invariants = Invariants::default();
    cluster.ask(0, "the override", |node| async move { node.accept_tail_loss().await })??;
    append(cluster, 0, "after the loss")?;
    // The third node alone must remember the exclusion.
    [0, 2].into_iter().for_each(|at| cluster.end(at, End::PowerCut));
    cluster.start(2);
    expect_exit_and_wipe(cluster, 1, "salvage --copy")?;
    // The power cut may have come before the first node removed its suspect flag. The operator then repeats the override.
    cluster.start(0);
    cluster.wait(2 * SECOND)?;
    if node_errors(cluster, 0).contains("WAL tail") {
        cluster.ask(0, "the override", |node| async move { node.accept_tail_loss().await })??;
    }
    Ok(harness)
}

fn archive_has_the_tail() -> Result<Harness> {
    let mut harness = suspect_and_stale(Reached::Archive)?;
    let accepted =
        harness.cluster.ask(0, "the override", |node| async move { node.accept_tail_loss().await })?;
    ensure!(accepted.as_ref().is_err_and(|error| error.code == Code::InvalidArgument), "{accepted:?}");
    keeps_needle_after_recovery(harness)
}

fn torn_write_with_node_down() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.cluster.end(2, End::Killed);
    harness.work(8 * SECOND)?;
    harness.cluster.end(0, End::PowerCut);
    tear_next_frame(&harness.cluster.machines[0])?;
    harness.cluster.start(0);
    harness.append()?;
    Ok(harness)
}

fn cleared_by_commit() -> Result<Harness> {
    let mut harness = bootstrap(cluster_without_rebalancing(5))?;
    let cluster = &mut harness.cluster;
    [3, 4].into_iter().for_each(|at| cluster.end(at, End::PowerCut));
    tear_next_frame(&cluster.machines[3])?;
    cluster.start(3);
    cluster.until("it is suspect", SECOND, |cluster| Ok(node_errors(cluster, 0).contains("WAL tail")))?;
    cluster.until("it is cleared", 5 * SECOND, |cluster| Ok(node_errors(cluster, 0).is_empty()))?;
    // Now the majority needs its vote.
    cluster.end(0, End::Killed);
    harness.append()?;
    Ok(harness)
}

fn all_torn() -> Result<Harness> {
    let mut harness = three_nodes()?;
    harness.work(SECOND)?;
    for at in 0..3 {
        harness.cluster.end(at, End::PowerCut);
        tear_next_frame(&harness.cluster.machines[at])?;
    }
    (0..3).for_each(|at| harness.cluster.start(at));
    harness.append()?;
    ensure!(!harness.cluster.machines.iter().any(has_rejoined));
    Ok(harness)
}

fn learner_is_ahead() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    cluster.end(2, End::Wiped);
    cluster.start(2);
    cluster.wait(2 * SECOND)?;
    // The next entries reach neither the leader's disk nor the other voter.
    cluster.machines[0].set_disk_latency(10 * SECOND);
    cluster.wires.cut(&cluster.machines[0].address, &cluster.machines[1].address);
    let leader = cluster.machines[0].node().context("it runs")?;
    cluster.machines[0].spawn(async move { drop(leader.allocate_producer().await) });
    cluster.wait(SECOND / 20)?;
    (0..2).for_each(|at| cluster.end(at, End::PowerCut));
    cluster.machines[0].set_disk_latency(DISK_LATENCY);
    cluster.wires.heal();
    tear_next_frame(&cluster.machines[1])?;
    ensure!(operator::release_stuck_nodes(&mut harness)? > 0);
    harness.cluster.ask(0, "a change", |node| async move { node.allocate_producer().await })??;
    Ok(harness)
}

fn first_entry_corrupt() -> Result<Harness> {
    let mut cluster = cluster_without_rebalancing(3);
    cluster.machines.iter_mut().for_each(|machine| machine.config.archive.segment_age = 20 * SECOND);
    let mut harness = bootstrap(cluster)?;
    harness.work(SECOND / 4)?;
    let cluster = &mut harness.cluster;
    cluster
        .machines
        .iter()
        .for_each(|machine| machine.store.set(StoreFaults { down: true, ..StoreFaults::clear() }));
    stop(cluster, 1)?;
    let disk = &cluster.machines[1].disk;
    let mut copies = Vec::new();
    duramen_wal::salvage(
        disk,
        &cluster.machines[1].config.node.data.join("wal"),
        &mut |file, offset, record| {
            if matches!(record, duramen_wal::Record::Entry { shard, id, .. } if (shard.get(), id.index.get()) == (0, 0))
            {
                copies.push((file.to_owned(), offset));
            }
            Ok(())
        },
    )?;
    ensure!(!copies.is_empty(), "the entry is purged");
    copies.iter().try_for_each(|(file, offset)| disk.flip_bit(file, offset + 28, 0))?;
    cluster.machines.iter().for_each(|machine| machine.store.set(StoreFaults::clear()));
    wait_for_rejoin(cluster, 1)?;
    Ok(harness)
}

fn warning_codes(cluster: &Cluster, at: usize) -> Vec<&'static str> {
    let report = cluster.machines[at].look(Node::cluster_report);
    report.into_iter().flat_map(|report| report.warnings).map(|warning| warning.code).collect()
}

fn corrupt_archived_entries() -> Result<Harness> {
    let mut harness = keeping_everything(48)?;
    stop(&mut harness.cluster, 2)?;
    append(&mut harness.cluster, 0, NEEDLE)?;
    harness.work(3 * SECOND)?;
    for at in 0..2 {
        harness.cluster.end(at, End::Killed);
        flip_needle(&harness.cluster.machines[at])?;
    }
    let harness = keeps_needle_after_recovery(harness)?;
    ensure!(!harness.cluster.machines.iter().any(has_rejoined));
    ensure!(
        warning_codes(&harness.cluster, 2) == ["corruption"; 2],
        "{:?}",
        warning_codes(&harness.cluster, 2)
    );
    Ok(harness)
}

fn corrupt_unarchived_entry() -> Result<Harness> {
    let mut harness = keeping_everything(48)?;
    let set_store = |cluster: &Cluster, settings: StoreFaults| {
        cluster.machines.iter().for_each(|machine| machine.store.set(settings))
    };
    set_store(&harness.cluster, StoreFaults { down: true, ..StoreFaults::clear() });
    append(&mut harness.cluster, 0, NEEDLE)?;
    harness.work(2 * SECOND)?;
    let cluster = &mut harness.cluster;
    flip_needle(&cluster.machines[0])?;
    let read = has_needle(cluster, 0);
    let code = read.as_ref().err().and_then(|error| error.downcast_ref::<Error>()).map(|error| error.code);
    ensure!(code == Some(Code::Unavailable), "{read:?}");
    cluster.until("it hands over", 5 * SECOND, |cluster| {
        Ok(shards_led(cluster, 0) == 0 && node_errors(cluster, 1).contains("corrupt"))
    })?;
    set_store(cluster, StoreFaults::clear());
    keeps_needle_after_recovery(harness)
}

/// The second node has the only intact copy. Its tail is torn, so it can't lead before it has the first node's later entries.
fn follower_has_the_corrupt_entry() -> Result<Harness> {
    let mut harness = keeping_everything(1024)?;
    let cluster = &mut harness.cluster;
    append(cluster, 0, "first")?;
    stop(cluster, 2)?;
    cluster
        .machines
        .iter()
        .for_each(|machine| machine.store.set(StoreFaults { down: true, ..StoreFaults::clear() }));
    append(cluster, 0, NEEDLE)?;
    cluster.end(1, End::PowerCut);
    tear_next_frame(&cluster.machines[1])?;
    ensure!(append(cluster, 0, "uncommitted").is_err(), "a minority acknowledged a record");
    stop(cluster, 0)?;
    flip_needle(&cluster.machines[0])?;
    cluster.machines.iter().for_each(|machine| machine.store.set(StoreFaults::clear()));
    let harness = keeps_needle_after_recovery(harness)?;
    ensure!(!harness.cluster.machines.iter().any(has_rejoined));
    Ok(harness)
}

fn corrupt_first_frame(cluster: &mut Cluster, at: usize) -> Result<()> {
    cluster.end(at, End::Killed);
    let file = cluster.machines[at].files(FileKind::NewestSegment).pop().context("it has a WAL")?;
    Ok(cluster.machines[at].disk.flip_bit(&file, 20, 0)?)
}

fn lost_folder_in_use() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    corrupt_first_frame(cluster, 1)?;
    let disk = cluster.machines[1].disk.clone();
    let lost = cluster.machines[1].config.node.data.join(".lost");
    disk.create_dir(&lost)?;
    durable::write_file(&disk, &lost.join("earlier"), b"files")?;
    cluster.start(1);
    cluster.wait(5 * SECOND)?;
    ensure!(
        !has_rejoined(&cluster.machines[1]) && node_errors(cluster, 0).contains(".lost"),
        "{}",
        cluster.describe()
    );
    durable::remove_file(&disk, &lost.join("earlier"))?;
    wait_for_rejoin(cluster, 1)?;
    Ok(harness)
}

fn removed_member_stays_out() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    let number = cluster.machines[2].look(Node::number).context("it runs")?;
    corrupt_first_frame(cluster, 2)?;
    cluster.ask(0, "its removal", |node| async move { node.remove_node(number).await })??;
    cluster.start(2);
    cluster.wait(10 * SECOND)?;
    ensure!(!has_rejoined(&cluster.machines[2]) && cluster.machines[2].node().is_none());
    cluster.end(2, End::Wiped);
    Ok(harness)
}

/// Kills the node, and replaces `old` in its `node.json`.
fn edit_node_json(cluster: &mut Cluster, at: usize, old: &str, new: &str) -> Result<()> {
    cluster.end(at, End::Killed);
    let disk = &cluster.machines[at].disk;
    let file = cluster.machines[at].config.node.data.join("node.json");
    let text = String::from_utf8(disk.content(&file)?)?;
    ensure!(text.contains(old), "{text}");
    Ok(durable::write_file(disk, &file, text.replace(old, new).as_bytes())?)
}

fn rejoins_without_node_json(cluster: &mut Cluster, at: usize) -> Result<()> {
    let number = cluster.machines[at].look(Node::number);
    cluster.end(at, End::Killed);
    durable::remove_file(
        &cluster.machines[at].disk,
        &cluster.machines[at].config.node.data.join("node.json"),
    )?;
    cluster.start(at);
    cluster.until("it rejoins", WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole()))?;
    ensure!(cluster.machines[at].look(Node::number) != number);
    Ok(())
}

fn node_json_corrupt() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    // Each is one flipped bit.
    for (at, old, new) in [(0, "\"format_version\": 3", "\"format_version\": 1"), (1, "{", "z")] {
        edit_node_json(cluster, at, old, new)?;
        wait_for_rejoin(cluster, at)?;
    }
    rejoins_without_node_json(cluster, 2)?;
    Ok(harness)
}

fn wrong_shard_count() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    edit_node_json(cluster, 1, "\"shards\": 2", "\"shards\": 3")?;
    // The setting and the archive would show the mistake too.
    let shards = cluster.machines[1].config.cluster.shards.take();
    cluster.machines[1].store.set(StoreFaults { down: true, ..StoreFaults::clear() });
    cluster.spoiled = Some(1);
    let change = start_and_write(cluster, 1, 3 * SECOND)?;
    ensure!(change.as_ref().is_err_and(|error| error.code == Code::Unavailable), "{change:?}");
    cluster.machines[1].config.cluster.shards = shards;
    cluster.machines[1].store.set(StoreFaults::clear());
    rejoins_without_node_json(cluster, 1)?;
    cluster.spoiled = None;
    Ok(harness)
}

fn corrupt_majority() -> Result<Harness> {
    let mut harness = three_nodes()?;
    let cluster = &mut harness.cluster;
    let mut before = Vec::new();
    for at in 0..2 {
        corrupt_first_frame(cluster, at)?;
        before.push(contents(&cluster.machines[at])?);
        cluster.start(at);
    }
    cluster.wait(10 * SECOND)?;
    ensure!(node_errors(cluster, 2).contains("salvage"), "{}", cluster.describe());
    ensure!([contents(&cluster.machines[0])?, contents(&cluster.machines[1])?] == *before);
    // An operator repairs one of them, and it notices without a restart.
    let file = cluster.machines[0].files(FileKind::NewestSegment).pop().context("it has a WAL")?;
    cluster.machines[0].disk.flip_bit(&file, 20, 0)?;
    cluster.until("one rejoins", 2 * WAIT_TIMEOUT, |cluster| Ok(cluster.is_whole()))?;
    ensure!(!has_rejoined(&cluster.machines[0]) && has_rejoined(&cluster.machines[1]));
    Ok(harness)
}

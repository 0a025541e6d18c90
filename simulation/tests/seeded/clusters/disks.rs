//! Corruption on a minority of the disks: while the node runs, after a crash, and while other nodes are down.
//!
//! One fault is omitted because no node can detect it: frames that vanish without a trace within a second of a power cut. After a power
//! cut, only a frame's records are corrupted, and its header stays intact.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use duramen_node::Node;
use duramen_simulation::cluster::{Cluster, Corruption, DISK_LATENCY, End, FileKind, Machine};
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::harness::Harness;
use super::operator;

/// After a voter has been unreachable for this long, the others sync their mark before every acknowledgement.
const EXACT_MARK_AFTER: Duration = Duration::from_secs(7);

/// Whether the sync mark tells the node how long its WAL was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncMarkState {
    Current,
    MayBeStale,
}

/// Corrupts a file of the machine `at`, whose node is running. Returns the name of the fault.
pub fn corrupt(harness: &mut Harness, at: usize) -> Result<&'static str> {
    operator::delete_lost_files(&harness.cluster.machines[at]);
    match harness.random.random_range(0..10) {
        0..3 => {
            // The power may fail at any moment.
            corrupt_any_file(
                &mut harness.cluster.machines[at],
                SyncMarkState::MayBeStale,
                &mut harness.random,
            )?;
            Ok("had a file corrupted while it ran")
        }
        3..6 => {
            let mark = crash(&mut harness.cluster, at, &mut harness.random);
            corrupt_any_file(&mut harness.cluster.machines[at], mark, &mut harness.random)?;
            harness.cluster.start(at);
            Ok("crashed and had a file corrupted")
        }
        6 => {
            harness.cluster.machines[at].stop();
            harness.work(Duration::from_millis(500))?;
            if harness.cluster.machines[at].is_up() {
                return Ok("was told to stop");
            }
            // It may have lost its power instead of stopping.
            corrupt_any_file(
                &mut harness.cluster.machines[at],
                SyncMarkState::MayBeStale,
                &mut harness.random,
            )?;
            harness.cluster.start(at);
            Ok("stopped and had a file corrupted")
        }
        _ => corrupt_tail_while_others_lag(harness, at),
    }
}

/// A bare majority acknowledges records and crashes. Its one corrupted node returns first, with the nodes that lag.
fn corrupt_tail_while_others_lag(harness: &mut Harness, at: usize) -> Result<&'static str> {
    let size = harness.cluster.machines.len();
    let mut others: Vec<usize> = (0..size).filter(|other| *other != at).collect();
    others.shuffle(&mut harness.random);
    let (lagging, intact) = others.split_at(size / 2);
    lagging.iter().for_each(|other| harness.cluster.end(*other, End::Killed));
    intact.iter().for_each(|other| harness.cluster.start(*other));
    let is_long = harness.random.random_ratio(1, 8);
    if is_long {
        // A frozen node or a slow disk would delay the switch to an exact mark.
        harness.cluster.machines[at].set_disk_latency(DISK_LATENCY);
        let thawed = harness.cluster.machines[at].frozen_until().saturating_sub(harness.cluster.now());
        harness.work(thawed + EXACT_MARK_AFTER)?;
    }
    let lag = Duration::from_millis(harness.random.random_range(300..2000));
    harness.work(lag)?;
    work_until_next_entry(harness, at)?;
    let Some(uptime) = harness.cluster.machines[at].look(Node::uptime) else {
        return Ok("was down with a minority");
    };
    // It may have rejoined in the meantime.
    operator::delete_lost_files(&harness.cluster.machines[at]);
    let mark = match crash(&mut harness.cluster, at, &mut harness.random) {
        _ if is_long && uptime > EXACT_MARK_AFTER => SyncMarkState::Current,
        mark => mark,
    };
    intact.iter().for_each(|other| harness.cluster.end(*other, End::Killed));
    corrupt_tail(&mut harness.cluster.machines[at], mark, &mut harness.random)?;
    lagging.iter().chain([&at]).for_each(|other| harness.cluster.start(*other));
    let alone = Duration::from_millis(harness.random.random_range(1000..3000));
    harness.work(alone)?;
    intact.iter().for_each(|other| harness.cluster.start(*other));
    Ok("had its WAL tail corrupted while a minority lagged")
}

/// Continues until just after the node has synced another entry, so that its last frame is likely to hold a record.
fn work_until_next_entry(harness: &mut Harness, at: usize) -> Result<()> {
    let synced = |cluster: &Cluster| -> u64 {
        cluster.machines[at].positions().iter().flatten().map(|position| position.synced.get()).sum()
    };
    let before = synced(&harness.cluster);
    let longest = Duration::from_millis(500);
    let end = harness.cluster.now() + longest;
    harness.work_until("an entry is synced", longest, |cluster| {
        synced(cluster) != before || cluster.now() >= end
    })?;
    let delay = Duration::from_millis(harness.random.random_range(0..6));
    harness.work(delay)
}

fn crash(cluster: &mut Cluster, at: usize, random: &mut StdRng) -> SyncMarkState {
    if random.random() {
        cluster.end(at, End::PowerCut);
        return SyncMarkState::MayBeStale;
    }
    cluster.end(at, End::Killed);
    // The operating system outlives the process, so a later power cut doesn't take the mark back.
    cluster.machines[at].disk.write_back();
    SyncMarkState::Current
}

/// Does nothing if the machine has no file of the kind that is drawn.
fn corrupt_any_file(machine: &mut Machine, mark: SyncMarkState, random: &mut StdRng) -> Result<()> {
    let kind = match random.random_range(0..12) {
        0..5 => return corrupt_tail(machine, mark, random),
        5..8 => FileKind::SealedSegment,
        8 => FileKind::Index,
        9..11 => FileKind::Checkpoint,
        _ => FileKind::SyncMark,
    };
    let Some(file) = machine.files(kind).choose(random).cloned() else { return Ok(()) };
    let length = machine.disk.content(&file)?.len() as u64;
    // Most of a segment is padding, so aim at a frame more often than not.
    let frames = if kind == FileKind::SealedSegment { machine.frames(&file)? } else { Vec::new() };
    let frame = frames.choose(random).filter(|_| random.random_ratio(3, 4));
    let bytes = frame.map_or(0..length, |frame| frame.start..frame.body.end);
    if bytes.is_empty() {
        return Ok(());
    }
    let end = bytes.end;
    inflict(machine, &file, draw(bytes, end, random))
}

/// Corrupts one of the last frames of the newest segment, most often the very last.
fn corrupt_tail(machine: &mut Machine, mark: SyncMarkState, random: &mut StdRng) -> Result<()> {
    let Some(file) = machine.files(FileKind::NewestSegment).pop() else { return Ok(()) };
    let mut frames = machine.frames(&file)?;
    let Some(end) = frames.last().map(|last| last.body.end) else { return Ok(()) };
    frames.retain(|frame| !frame.body.is_empty());
    let depth = if random.random() { 0 } else { random.random_range(0..frames.len().max(1)) };
    let Some(frame) = frames.iter().nth_back(depth) else { return Ok(()) };
    let bytes = match (mark, random.random_range(0..3)) {
        (SyncMarkState::Current, 0) => frame.start..frame.start + 1,
        (SyncMarkState::Current, 1) => frame.start..frame.body.end,
        _ => frame.body.clone(),
    };
    let mut corruption = draw(bytes, end, random);
    if let (SyncMarkState::MayBeStale, Corruption::Zero(zeros)) = (mark, &mut corruption) {
        // A record may end in zeros. Starting among them would leave this frame valid, and erase the later ones without a trace.
        let content = machine.disk.content(&file)?;
        let through_body = &content[..usize::try_from(frame.body.end)?];
        let last_nonzero = through_body.iter().rposition(|byte| *byte != 0).unwrap_or_default();
        zeros.start = zeros.start.min(last_nonzero as u64);
    }
    inflict(machine, &file, corruption)
}

/// Corruption that starts within `bytes`. Zeros reach to `end`.
fn draw(bytes: Range<u64>, end: u64, random: &mut StdRng) -> Corruption {
    let byte = random.random_range(bytes);
    match random.random_range(0..4) {
        0 => Corruption::Truncate { length: byte },
        1 => Corruption::Zero(byte..end),
        _ => Corruption::FlipBit { byte, bit: random.random_range(0..8) },
    }
}

fn inflict(machine: &mut Machine, file: &Path, corruption: Corruption) -> Result<()> {
    eprintln!("    {}: {corruption:?} in {}", machine.address, file.display());
    machine.corrupt(file, &corruption)
}

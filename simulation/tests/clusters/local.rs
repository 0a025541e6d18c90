//! Provisional acknowledgements, which are sent before the commit, and the outcome of their records. docs/GUARANTEES.md names these cases.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_api::status::WindowFate;
use duramen_api::{AppendPayload, AppendRequest, Appended, Code, Error};
use duramen_node::Node;
use duramen_restore::{BranchOptions, Target, branch};
use duramen_simulation::cluster::{Cluster, Corruption, DISK_LATENCY, End, FileKind, Invariants};
use duramen_simulation::{observe, stream_ref};
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, BranchName, FencingToken, Offset};
use rand::Rng as _;

use crate::cases::{Case, PATIENCE, SECOND, cut_off, firsts, found, led, stop, three, unspread};
use crate::corrupt_disks::find_in_wal;
use crate::game::{Game, has_rescued, store, windows};
use crate::support::setting;

pub const ALL: [Case; 18] = [
    ("only plain batches that say `local` are answered ahead", only_plain_batches),
    ("the window has a size and an age", window_is_bounded),
    ("without a lease appends are held for two seconds", majority_away),
    ("what a new leader truncates is rescued", leader_cut_off),
    ("what a state from the leader displaces is rescued", leader_away_for_long),
    ("a power cut at each step of a rescue", leader_loses_power),
    ("what a lost disk had is reported until it is given up", leader_loses_disk),
    ("a node that is down with records to rescue is not taken off", owing_node_leaves),
    ("nor in the moment before its shard has another leader", leaves_before_the_election),
    ("a rescue into a deleted stream is counted", stream_deleted),
    ("a leader that stops or leaves has nothing to report", leader_stops),
    ("a leader whose disk stalls hands over", disk_stalls),
    ("a follower that stands still or loses its disk holds up nobody", follower_fails),
    ("all nodes lose their power", all_lose_power),
    ("all nodes lose their disks", all_lose_disks),
    ("leaders are changed by force", forced_changes),
    ("provisional records in a cut WAL tail stay reported", provisional_tail_cut),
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
fn is_ahead(cluster: &mut Cluster, request: AppendRequest) -> Result<bool> {
    let answer = cluster.ask(0, "an append", |node| async move {
        tokio::time::timeout(SECOND / 50, node.append_and_wait(request)).await
    })?;
    Ok(matches!(answer, Ok(Ok(Appended { provisional: true, .. }))))
}

/// Appends one record at each acknowledgement level. All of them are replicated.
fn prepared(mut game: Game) -> Result<Game> {
    for level in [Acknowledgement::Local, Acknowledgement::Archived, Acknowledgement::Quorum] {
        append(&mut game.cluster, 0, request("kept", level))??;
    }
    Ok(game)
}

/// Isolates the first node and has it acknowledge records that no other node has.
fn answered_alone() -> Result<(Game, Appended)> {
    let mut game = prepared(three()?)?;
    cut_off(&game.cluster, 0);
    let mut answers = Vec::new();
    for (value, offset) in DISPLACED.into_iter().zip(3..) {
        let answer = append(&mut game.cluster, 0, local(value))??;
        ensure!(answer.provisional && answer.first.get() == offset, "{answer:?}");
        answers.push(answer);
    }
    holds(&mut game.cluster, 0, 3, &[])?;
    Ok((game, answers[0]))
}

/// Checks that the stream has `kept` records and that its rescue stream has exactly `rescued`.
fn holds(cluster: &mut Cluster, at: usize, kept: usize, rescued: &[&str]) -> Result<()> {
    let log = cluster.ask(at, "the log is read", |node| async move { observe::now(&node).await })??;
    let values = |name: &str| log.get(name).map(|seen| seen.values.clone()).unwrap_or_default();
    let (stream, beside) = (values(STREAM), values("readings~rescued"));
    ensure!(stream == vec!["kept"; kept] && beside == rescued, "{stream:?}, and rescued {beside:?}");
    Ok(())
}

/// Checks that the second node reports the provisional window of `answer` with the outcome `fate`.
fn is_reported(cluster: &mut Cluster, answer: &Appended, fate: WindowFate) -> Result<()> {
    let all = windows(cluster, 1)?;
    let mut of_it =
        all.iter().filter(|window| window.term == answer.term.get() && window.time < answer.time.as_micros());
    ensure!(
        of_it.any(|window| (window.node, window.fate, window.most_bytes) == (1, fate, 16 << 20)),
        "{all:?}"
    );
    Ok(())
}

fn comes_back(cluster: &mut Cluster) -> Result<()> {
    cluster.wires.heal();
    (0..3).for_each(|at| cluster.start(at));
    cluster.until("it has rescued", PATIENCE, |cluster| Ok(cluster.is_whole() && has_rescued(cluster)))
}

fn is_rescued(mut game: Game) -> Result<Game> {
    comes_back(&mut game.cluster)?;
    holds(&mut game.cluster, 2, 3, &DISPLACED)?;
    let all = windows(&mut game.cluster, 2)?;
    let streams: Vec<_> =
        all.iter().flat_map(|window| &window.streams).map(|one| (one.stream.as_str(), one.records)).collect();
    ensure!(all.len() == 1 && streams == [("readings~rescued", 3)], "{all:?}");
    Ok(game)
}

fn only_plain_batches() -> Result<Game> {
    let mut game = prepared(three()?)?;
    let cluster = &mut game.cluster;
    // Make the leader's disk faster than the followers' disks.
    (1..3).for_each(|at| cluster.machines[at].set_disk_latency(SECOND / 20));
    ensure!(append(cluster, 1, local("through a follower"))??.provisional);
    ensure!(
        !append(cluster, 0, AppendRequest { acknowledgement: None, ..local("by default") })??.provisional
    );
    ensure!(!is_ahead(cluster, AppendRequest { match_offset: Some(Offset::ZERO), ..local("refused") })?);
    let behind = append(cluster, 0, local("behind a condition"))??;
    ensure!(!behind.provisional && behind.first.get() == 5, "{behind:?}");
    ensure!(is_ahead(cluster, local("plain"))?);
    let (node, token) = (cluster.machines[0].node().context("it runs")?, FencingToken::parse("mine")?);
    cluster.machines[0]
        .spawn(async move { drop(node.set_fencing_token(&stream_ref(STREAM), None, Some(token)).await) });
    cluster.wait(SECOND / 200)?;
    for when in ["behind the token", "with the token committed"] {
        ensure!(append(cluster, 0, local(when))?.is_err_and(|error| error.code == Code::Fenced), "{when}");
    }
    (1..3).for_each(|at| cluster.machines[at].set_disk_latency(DISK_LATENCY));
    Ok(game)
}

fn window_is_bounded() -> Result<Game> {
    let mut cluster = unspread(3);
    for machine in &mut cluster.machines {
        machine.config.cluster.window_bytes = bytesize::ByteSize::kib(10);
        machine.config.cluster.lease = 20 * SECOND;
    }
    let mut game = prepared(found(cluster)?)?;
    let cluster = &mut game.cluster;
    for (value, pause) in [(".".repeat(4 << 10), Duration::ZERO), (".".to_owned(), SECOND * 6 / 10)] {
        let until = cluster.now() + 2 * SECOND;
        (1..3).for_each(|at| cluster.machines[at].freeze(until));
        for expected in [true, true, false] {
            ensure!(is_ahead(cluster, local(&value))? == expected, "{} bytes: not {expected}", value.len());
            cluster.wait(pause)?;
        }
        cluster.wait(3 * SECOND)?;
    }
    Ok(game)
}

fn majority_away() -> Result<Game> {
    let mut game = prepared(three()?)?;
    let cluster = &mut game.cluster;
    (1..3).for_each(|at| cluster.end(at, End::PowerCut));
    ensure!(is_ahead(cluster, local("kept"))?);
    for (request, code) in [
        (request("kept", Acknowledgement::Quorum), Code::UnknownOutcome),
        (local("refused"), Code::Unavailable),
    ] {
        let (asked, answer) = (cluster.now(), append(cluster, 0, request)?);
        let took = cluster.now().saturating_sub(asked);
        ensure!(
            answer.as_ref().is_err_and(|error| error.code == code) && took.as_secs() == 2,
            "{answer:?} after {took:?}"
        );
    }
    cluster.start(1);
    cluster.wait(4 * SECOND)?;
    holds(cluster, 1, 5, &[])?;
    Ok(game)
}

fn leader_cut_off() -> Result<Game> {
    let (mut game, answer) = answered_alone()?;
    is_reported(&mut game.cluster, &answer, WindowFate::PossiblyLost)?;
    is_rescued(game)
}

fn leader_away_for_long() -> Result<Game> {
    let (mut game, _) = answered_alone()?;
    let had = game.cluster.machines[0].positions().context("it runs")?;
    game.cluster.end(0, End::Killed);
    let until = game.cluster.now() + PATIENCE;
    for at in 1..3 {
        while firsts(&mut game.cluster, at)?
            .iter()
            .zip(&had)
            .skip(1)
            .any(|(first, had)| *first <= had.synced.get())
        {
            ensure!(game.cluster.now() < until, "nothing is purged");
            game.work(SECOND)?;
        }
    }
    is_rescued(game)
}

fn leader_loses_power() -> Result<Game> {
    let mut step = 0;
    loop {
        let (mut game, answer) = answered_alone()?;
        let cluster = &mut game.cluster;
        cluster.end(0, End::PowerCut);
        is_reported(cluster, &answer, WindowFate::PossiblyLost)?;
        cluster.start(0);
        cluster.until("it runs", PATIENCE, |cluster| Ok(cluster.machines[0].node().is_some()))?;
        cluster.wires.heal();
        let disk = cluster.machines[0].disk.clone();
        disk.fail_power_at(disk.operations() + step);
        let is_done = |cluster: &Cluster| cluster.is_whole() && has_rescued(cluster);
        cluster.until("the power fails", PATIENCE, |cluster| {
            Ok(!cluster.machines[0].is_up() || is_done(cluster))
        })?;
        disk.fail_power_at(u64::MAX);
        if cluster.machines[0].is_up() {
            ensure!(step > 8, "the rescue took only {step} steps");
            return is_rescued(game);
        }
        is_rescued(game).with_context(|| format!("step {step}"))?;
        step += 1;
    }
}

fn leader_loses_disk() -> Result<Game> {
    let (mut game, answer) = answered_alone()?;
    let cluster = &mut game.cluster;
    cluster.end(0, End::Wiped);
    (1..3).for_each(|at| cluster.end(at, End::PowerCut));
    comes_back(cluster)?;
    holds(cluster, 0, 3, &[])?;
    is_reported(cluster, &answer, WindowFate::PossiblyLost)?;
    cluster.ask(0, "giving up", |node| async move { node.give_up_on(1).await })??;
    is_reported(cluster, &answer, WindowFate::GivenUp)?;
    Ok(game)
}

fn owing_node_leaves() -> Result<Game> {
    let (mut game, answer) = answered_alone()?;
    let cluster = &mut game.cluster;
    cluster.end(0, End::Killed);
    cluster.wait(3 * SECOND)?;
    is_reported(cluster, &answer, WindowFate::PossiblyLost)?;
    let left = cluster.ask(1, "leaving", |node| async move { node.remove_node(1).await })?;
    ensure!(left.as_ref().is_err_and(|error| error.message.contains("--give-up 1")), "{left:?}");
    is_rescued(game)
}

fn leaves_before_the_election() -> Result<Game> {
    let mut game = Game::found(Cluster::new(3, 1), 1)?;
    game.append()?;
    let leads = |cluster: &Cluster, at: usize, shard: usize| {
        cluster.machines[at].look(|node| node.positions()[shard].leads) == Some(true)
    };
    // The clients have opened a window in each data shard.
    game.work(3 * SECOND)?;
    let cluster = &mut game.cluster;
    let first = (0..3).find(|at| leads(cluster, *at, 0)).context("shard 0 has a leader")?;
    let dying = (0..3).find(|at| *at != first && (1..3).any(|shard| leads(cluster, *at, shard)));
    let dying = dying.context("leaders are spread")?;
    let number = cluster.machines[dying].look(Node::number).context("it runs")?;
    cluster.end(dying, End::Killed);
    let left = cluster.ask(first, "leaving", |node| async move { node.remove_node(number).await })?;
    ensure!(left.as_ref().is_err_and(|error| error.message.contains("--give-up")), "{left:?}");
    Ok(game)
}

fn stream_deleted() -> Result<Game> {
    let (mut game, _) = answered_alone()?;
    let cluster = &mut game.cluster;
    cluster.ask(1, "deleting", |node| async move { node.delete_stream(&stream_ref(STREAM)).await })??;
    comes_back(cluster)?;
    let all = windows(cluster, 1)?;
    ensure!(all.iter().map(|window| window.records_of_deleted_streams).eq([3]), "{all:?}");
    Ok(game)
}

fn leader_stops() -> Result<Game> {
    let mut leaving = prepared(three()?)?.cluster;
    leaving.ask(1, "leaving", |node| async move { node.remove_node(1).await })??;
    leaving.end(0, End::Wiped);
    ensure!(windows(&mut leaving, 1)?.is_empty());
    let mut game = prepared(three()?)?;
    let cluster = &mut game.cluster;
    (1..3).for_each(|at| cluster.machines[at].set_disk_latency(SECOND / 100));
    ensure!(is_ahead(cluster, local("kept"))?);
    stop(cluster, 0)?;
    ensure!(windows(cluster, 1)?.is_empty());
    holds(cluster, 1, 4, &[])?;
    Ok(game)
}

fn disk_stalls() -> Result<Game> {
    let mut game = prepared(three()?)?;
    let cluster = &mut game.cluster;
    cluster.machines[0].set_disk_latency(6 * SECOND);
    cluster.wait(SECOND / 100)?;
    ensure!(!is_ahead(cluster, local("kept"))?, "answered before the sync");
    cluster.until("others lead", SECOND * 7 / 10, |cluster| Ok(led(cluster, 1) + led(cluster, 2) == 3))?;
    holds(cluster, 1, 4, &[])?;
    cluster.machines[0].set_disk_latency(DISK_LATENCY);
    cluster.wait(6 * SECOND)?;
    Ok(game)
}

fn follower_fails() -> Result<Game> {
    let mut game = prepared(three()?)?;
    let cluster = &mut game.cluster;
    cluster.machines[1].set_disk_latency(SECOND / 100);
    cluster.machines[2].freeze(Duration::MAX);
    for _ in 0..10 {
        ensure!(is_ahead(cluster, local("kept"))?);
        cluster.wait(SECOND / 2)?;
    }
    let status = cluster.machines[0].look(duramen_node::Node::cluster).context("it runs")?;
    let mut replicas = status.shards.iter().flat_map(|shard| &shard.replicas);
    ensure!(
        replicas.any(|one| one.behind >= 10 && one.behind_bytes > 0 && one.behind_seconds > 0.4),
        "{status:?}"
    );
    cluster.end(2, End::Wiped);
    comes_back(cluster)?;
    holds(cluster, 2, 13, &[])?;
    Ok(game)
}

fn all_lose_power() -> Result<Game> {
    let (mut game, _) = answered_alone()?;
    (0..3).for_each(|at| game.cluster.end(at, End::PowerCut));
    (1..3).for_each(|at| game.cluster.start(at));
    game.cluster.wait(2 * SECOND)?;
    is_rescued(game)
}

fn all_lose_disks() -> Result<Game> {
    let mut cluster = answered_alone()?.0.cluster;
    (0..3).for_each(|at| cluster.end(at, End::Wiped));
    let name = BranchName::parse("restored")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let (store, parent, options) = (store(&cluster), BranchName::default(), BranchOptions::default());
    runtime.block_on(branch(&store, &parent, Some(&name), &Target::LatestPerShard, &options))?;
    cluster.invariants = Invariants::default();
    for machine in &mut cluster.machines {
        machine.config.archive.branch = Some(name.clone());
    }
    comes_back(&mut cluster)?;
    // Only the `archived` record and the one before it survive.
    holds(&mut cluster, 1, 2, &[])?;
    let all = windows(&mut cluster, 1)?;
    ensure!(!all.is_empty() && all.iter().all(|window| window.fate == WindowFate::GivenUp), "{all:?}");
    three()
}

/// Forces `DURAMEN_SIM_CHANGES` leader changes. Every tenth leader loses its disk.
fn forced_changes() -> Result<Game> {
    let mut game = three()?;
    for change in 0..setting("DURAMEN_SIM_CHANGES").unwrap_or(10_usize) {
        game.work(SECOND / 2)?;
        let leads =
            |at: &usize| game.cluster.machines[*at].positions().is_some_and(|all| all[1 + change % 2].leads);
        let leader = (0..3).find(leads).context("somebody leads")?;
        cut_off(&game.cluster, leader);
        let alone = Duration::from_millis(game.random.random_range(0..120));
        game.work(alone)?;
        match change % 10 {
            0..3 => game.cluster.end(leader, End::Killed),
            3..6 => game.cluster.end(leader, End::PowerCut),
            6 => game.cluster.end(leader, End::Wiped),
            _ => {}
        }
        game.work(SECOND)?;
        comes_back(&mut game.cluster)?;
    }
    Ok(game)
}

/// The last provisional record is gone. The others are rescued, and the report never says that all of them are.
fn stays_reported(mut game: Game, answer: &Appended) -> Result<Game> {
    for _ in 0..2 {
        comes_back(&mut game.cluster)?;
        game.cluster.wait(3 * SECOND)?;
        holds(&mut game.cluster, 2, 3, &DISPLACED[..2])?;
        is_reported(&mut game.cluster, answer, WindowFate::GivenUp)?;
        game.cluster.end(0, End::Killed);
    }
    Ok(game)
}

fn provisional_tail_cut() -> Result<Game> {
    let (mut game, answer) = answered_alone()?;
    game.cluster.end(0, End::Killed);
    let machine = &mut game.cluster.machines[0];
    let (file, length) = find_in_wal(machine, DISPLACED[2])?;
    machine.corrupt(&file, &Corruption::Truncate { length })?;
    duramen_wal::durable::remove_file(&machine.disk, &machine.files(FileKind::SyncMark)[0])?;
    game.cluster.wait(2 * SECOND)?;
    stays_reported(game, &answer)
}

fn displaced_entry_corrupt() -> Result<Game> {
    let (mut game, answer) = answered_alone()?;
    game.cluster.wait(2 * SECOND)?;
    let machine = &game.cluster.machines[0];
    let (file, byte) = find_in_wal(machine, DISPLACED[2])?;
    machine.disk.flip_bit(&file, byte, 0)?;
    comes_back(&mut game.cluster)?;
    // A clean stop seals the segment, so the next start doesn't read the corrupt frame.
    stop(&mut game.cluster, 0)?;
    stays_reported(game, &answer)
}

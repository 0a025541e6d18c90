//! One random history: a few incidents, each with the restore that the manual prescribes for it.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use duramen_api::{RestoreRequest, StreamRestore};
use duramen_simulation::stream_ref;
use duramen_types::RestoreMode;
use rand::Rng as _;

use super::clients::Pace;
use super::contents::{Contents, TOPIC};
use super::operator::{self, RestorePoint, request};
use super::processor::{self, Processor};
use super::site::Site;
use super::{disk_loss, keep_new, support};

type Incident = (&'static str, fn(&mut Site) -> Result<()>);

const INCIDENTS: &[Incident] = &[
    ("undelete", undelete),
    ("undelete-earlier", undelete_earlier),
    ("recreate", start_over),
    ("replace", replace_recreated),
    ("keep-new", keep_new::undelete),
    ("untrim", untrim),
    ("rollback", roll_back),
    ("copy", copy),
    ("disk-loss", disk_loss::at_rest),
    ("disk-loss-in-change", disk_loss::during_change),
    ("torn-rollback", disk_loss::torn_rollback),
    ("torn-growth", disk_loss::torn_growth),
];
const INCIDENTS_PER_HISTORY: usize = 2;
const COPY: &str = "orders-copy";

pub fn play(seed: u64) -> Result<String> {
    let chosen: Option<String> = support::setting("DURAMEN_SIM_INCIDENTS");
    let incidents = chosen.as_deref().map_or_else(|| Ok(INCIDENTS.to_vec()), select)?;
    let site = &mut Site::start(seed)?;
    if site.has_skew {
        operator::create(site, processor::JOBS, 2)?;
        site.retry("writing the input", |node| async move {
            processor::append(&node, 0, processor::INPUTS).await
        })?;
        site.clients.add(Processor::new(&mut site.random));
    }
    if chosen.is_none() && site.random.random_ratio(1, 10) {
        disk_loss::during_creation(site)?;
    } else {
        operator::create(site, TOPIC, site.partitions())?;
    }
    let mut contents = check_whole(site).context("after the creation")?;
    let mut names = Vec::new();
    while names.len() < INCIDENTS_PER_HISTORY {
        // Consecutive seeds start with different incidents, so that a small sample covers them all.
        let number = if names.is_empty() { seed } else { site.random.random() };
        let (name, incident) = incidents[(number % incidents.len() as u64) as usize];
        site.cluster.log(name);
        names.push(name);
        incident(site).with_context(|| format!("in the last of {names:?}"))?;
        contents = check_whole(site).with_context(|| format!("after {names:?}"))?;
        // Otherwise a consumer may sleep through several restores.
        if names.len() == INCIDENTS_PER_HISTORY || site.random.random() {
            site.check_consumers(&contents).with_context(|| format!("after {names:?}"))?;
        }
    }
    let chain = site.cluster.invariants.chain().context("nothing was applied")?.to_string();
    Ok(format!(
        "{names:?}, {} records, chain {chain:.8} after {:?}",
        contents.values().count(),
        site.cluster.now()
    ))
}

fn select(names: &str) -> Result<Vec<Incident>> {
    let known: Vec<_> = INCIDENTS.iter().map(|(name, _)| name).collect();
    let find = |name| {
        let incident = INCIDENTS.iter().find(|(known, _)| *known == name);
        incident
            .copied()
            .with_context(|| format!("DURAMEN_SIM_INCIDENTS has {name:?}: choose from {known:?}"))
    };
    names.split(',').map(find).collect()
}

/// Waits until the topic has accepted new records, and checks that it has all that it should.
fn check_whole(site: &mut Site) -> Result<Contents> {
    let start = site.now();
    site.at_pace(Pace::Burst, |site| site.work(0..60))?;
    site.work(100..400)?;
    let ledger = site.ledger.clone();
    site.retry("producing", |_| {
        let first = ledger.lock().acknowledged_since(start).pop_first();
        async move { first.context("no record is acknowledged") }
    })?;
    let read_at = site.now();
    let contents = operator::read(site, TOPIC, None)?;
    site.ledger.lock().check_whole(&contents, read_at)?;
    Ok(contents)
}

/// Creates a restore point, and then lets records, bookmarks and sometimes the partition count move on.
fn point_in_the_past(site: &mut Site) -> Result<RestorePoint> {
    operator::move_bookmarks(site)?;
    site.work(0..200)?;
    let point = operator::restore_point(site)?;
    if site.random.random_ratio(1, 4) {
        operator::add_partition(site)?;
    }
    site.work(100..600)?;
    operator::move_bookmarks(site)?;
    Ok(point)
}

/// Checks that a restore has brought back `expected` and none of `unwanted`, and that its status counts all partitions.
fn check_restored(
    status: &StreamRestore,
    restored: &Contents,
    expected: &Contents,
    unwanted: &BTreeSet<u64>,
) -> Result<()> {
    restored.check_continues(expected)?;
    let count = expected.values().count() as u64;
    ensure!(
        status.offsets.end.since(status.offsets.start) == count,
        "{count} records are restored: {status:?}"
    );
    let survivor = restored.values().find(|(value, _)| unwanted.contains(value));
    ensure!(survivor.is_none(), "a record from after the restored time is there: {survivor:?}");
    Ok(())
}

fn check_reports_discarded(status: &StreamRestore, discarded: &BTreeSet<u64>) -> Result<()> {
    let reported = status.discarded.end.since(status.discarded.start);
    ensure!(reported >= discarded.len() as u64, "{} records are discarded: {status:?}", discarded.len());
    Ok(())
}

fn undelete(site: &mut Site) -> Result<()> {
    operator::move_bookmarks(site)?;
    let before = operator::read(site, TOPIC, None)?;
    operator::delete(site, TOPIC)?;
    site.work(0..300)?;
    operator::restore(site, request(RestoreMode::Undelete, None))?;
    operator::read(site, TOPIC, None)?.check_continues(&before)
}

fn undelete_earlier(site: &mut Site) -> Result<()> {
    let point = point_in_the_past(site)?;
    let expected = operator::read(site, TOPIC, Some(point.time))?;
    operator::delete(site, TOPIC)?;
    go_back(site, request(RestoreMode::Undelete, Some(point.time)), point, &expected)
}

fn roll_back(site: &mut Site) -> Result<()> {
    let point = point_in_the_past(site)?;
    let mut expected = operator::read(site, TOPIC, Some(point.time))?;
    let mut rollback = request(RestoreMode::Replace, Some(point.time));
    rollback.restore_cursors = site.random.random();
    if !rollback.restore_cursors {
        expected.0.iter_mut().for_each(|partition| partition.bookmark = Some(partition.tail));
    }
    go_back(site, rollback, point, &expected)
}

/// Runs a restore that discards the records after `point`.
fn go_back(site: &mut Site, request: RestoreRequest, point: RestorePoint, expected: &Contents) -> Result<()> {
    let unwanted = site.ledger.lock().acknowledged_since(point.created);
    let status = operator::restore(site, request)?;
    site.ledger.lock().keep_only(|promise| promise.precedes(point.requested));
    if status.mode == RestoreMode::Replace {
        check_reports_discarded(&status, &unwanted)?;
    }
    check_restored(&status, &operator::read(site, TOPIC, None)?, expected, &unwanted)
}

fn copy(site: &mut Site) -> Result<()> {
    let point = point_in_the_past(site)?;
    let expected = operator::read(site, TOPIC, Some(point.time))?;
    let unwanted = site.ledger.lock().acknowledged_since(point.created);
    let mut request = request(RestoreMode::Copy, Some(point.time));
    request.new_name = Some(stream_ref(COPY).name);
    let status = operator::restore(site, request)?;
    let copied = operator::read(site, COPY, None)?;
    site.ledger.lock().check_whole(&copied, point.requested)?;
    check_restored(&status, &copied, &expected, &unwanted)?;
    operator::delete(site, COPY)
}

fn untrim(site: &mut Site) -> Result<()> {
    let point = point_in_the_past(site)?;
    operator::trim(site)?;
    site.work(0..400)?;
    operator::restore(site, request(RestoreMode::Untrim, Some(point.time))).map(drop)
}

/// Deletes the topic on purpose, and creates it again.
fn start_over(site: &mut Site) -> Result<()> {
    operator::delete(site, TOPIC)?;
    operator::create(site, TOPIC, site.partitions())?;
    site.ledger.lock().keep_only(|_| false);
    Ok(())
}

fn replace_recreated(site: &mut Site) -> Result<()> {
    operator::move_bookmarks(site)?;
    let before = operator::read(site, TOPIC, None)?;
    operator::delete(site, TOPIC)?;
    site.work(0..100)?;
    let deleted = site.now();
    operator::recreate(site)?;
    let discarded = operator::read(site, TOPIC, None)?.values().map(|(value, _)| value).collect();
    let time = operator::just_before_deletion(site)?;
    let status = operator::restore(site, request(RestoreMode::Replace, Some(time)))?;
    site.ledger.lock().keep_only(|promise| promise.precedes(deleted));
    check_reports_discarded(&status, &discarded)?;
    operator::read(site, TOPIC, None)?.check_continues(&before)
}

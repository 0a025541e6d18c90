//! `salvage` on the directories of simulated clusters. Each test starts a new cluster on the result and reads its records.

mod scenario;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use duramen_node::Node;
use duramen_restore_core::{Error, HydrateOptions, SalvageError, SalvageReport};
use duramen_simulation::cluster::{Corruption, End, FileKind};
use duramen_types::{BranchName, NodeId};
use duramen_wal::Record;

use self::scenario::{Rescue, SECOND, Scenario};
use crate::stack::on_large_stack;

fn beyond_archive(report: &SalvageReport) -> u64 {
    report.shards.iter().map(|shard| shard.records_beyond_archive).sum()
}

fn left_out(report: &SalvageReport) -> u64 {
    report.shards.iter().map(|shard| shard.records_left_out).sum()
}

/// Three nodes with 6 archived and 6 unarchived records, three of each in shards 1 and 2.
fn half_archived() -> Result<Scenario> {
    let mut old = Scenario::start(3, |_| {})?;
    old.append_to_both(0, 3)?;
    old.flush(0)?;
    old.set_store_down(true);
    old.append_to_both(0, 3)?;
    old.cluster.wait(SECOND)?;
    Ok(old)
}

#[test]
fn one_survivor_keeps_every_unarchived_record() -> Result<()> {
    on_large_stack(|| {
        let mut old = half_archived()?;
        let mut rescue = old.rescue(&[1])?;
        let objects = rescue.objects("")?;
        let planned = rescue.salvage(|options| options.dry_run = true)?;
        ensure!(
            rescue.objects("")? == objects && rescue.new_files().is_empty(),
            "the dry run wrote something"
        );

        let report = rescue.salvage(|_| {})?;
        ensure!(report.shards == planned.shards && report.branch == planned.branch);
        ensure!(
            (beyond_archive(&report), left_out(&report), report.is_complete()) == (6, 0, true),
            "{report:?}"
        );
        rescue.check_cluster(&report, &old.acknowledged, 3)?;
        let meant = rescue.run(duramen_restore_core::meant(&rescue.store(), &BranchName::default()))?;
        ensure!(
            Some(meant.branch) == report.branch && meant.open.is_empty(),
            "the next restore follows the new branch"
        );
        Ok(())
    })
}

#[test]
fn stale_leader_loses_only_its_uncommitted_tail() -> Result<()> {
    on_large_stack(|| {
        let mut old = Scenario::start(3, |config| config.cluster.spread_leaders = false)?;
        old.append_to_both(0, 2)?;
        old.flush(0)?;
        let stale = old.leader(1)?;
        ensure!(old.leader(2)? == stale);
        old.isolate(stale);
        old.append_without_waiting(stale, 1)?;
        old.append_without_waiting(stale, 2)?;
        old.cluster.wait(3 * SECOND)?;
        // Shard 1 is overwritten in the archive. Shard 2 is only closed, so the stale entry lies beyond the archive.
        let other = (stale + 1) % 3;
        old.append(other, 1)?;
        old.flush(other)?;
        let archived = old.acknowledged.clone();
        old.set_store_down(true);
        old.append_to_both(other, 1)?;
        old.cluster.wait(SECOND)?;

        let mut alone = old.rescue(&[stale])?;
        let report = alone.salvage(|_| {})?;
        ensure!(
            (beyond_archive(&report), left_out(&report), report.is_complete()) == (0, 2, true),
            "{report:?}"
        );
        alone.check_cluster(&report, &archived, 1)?;

        let copy = old.rescue(&[stale])?.salvage(|options| options.copy = true)?;
        ensure!((beyond_archive(&copy), left_out(&copy)) == (2, 0), "a copy keeps the tail: {copy:?}");

        let mut both = old.rescue(&[stale, other])?;
        let report = both.salvage(|_| {})?;
        ensure!((beyond_archive(&report), left_out(&report)) == (2, 2), "{report:?}");
        both.check_cluster(&report, &old.acknowledged, 1)
    })
}

#[test]
fn each_shard_comes_from_the_survivor_that_is_ahead() -> Result<()> {
    on_large_stack(|| {
        let mut old = Scenario::start(3, |_| {})?;
        old.append_to_both(0, 2)?;
        old.flush(0)?;
        old.wait_for_spread_leaders()?;
        let first = old.leader(1)?;
        let second = old.leader(2)?;
        old.set_store_down(true);
        old.cut(first, second);
        old.append(first, 1)?;
        old.append(second, 2)?;

        let mut rescue = old.rescue(&[first, second])?;
        let report = rescue.salvage(|_| {})?;
        let sources: Vec<_> = report.shards[1..].iter().map(|shard| shard.source.clone()).collect();
        ensure!(sources == [Some(Rescue::dir(first)), Some(Rescue::dir(second))], "{report:?}");
        rescue.check_cluster(&report, &old.acknowledged, 3)
    })
}

#[test]
fn survivor_behind_the_archive_keeps_what_latest_leaves_out() -> Result<()> {
    on_large_stack(|| {
        let mut old = Scenario::start(3, |_| {})?;
        old.append_to_both(0, 1)?;
        old.cluster.end(2, End::PowerCut);
        old.cluster.wait(3 * SECOND)?;
        old.append_to_both(0, 2)?;
        old.flush(0)?;
        // Archived on one shard, and not yet closed on the others.
        old.append_archived(0, 1)?;

        let mut rescue = old.rescue(&[2])?;
        let report = rescue.salvage(|_| {})?;
        ensure!(report.shards[1..].iter().all(|shard| shard.source.is_none()), "{report:?}");
        let planned = &report.plan.as_ref().context("there is an archive")?.shards[1];
        ensure!(
            planned.cut.end < planned.archived,
            "`--latest` alone would have had everything: {planned:?}"
        );
        rescue.check_cluster(&report, &old.acknowledged, 3)
    })
}

#[test]
fn membership_change_in_the_tail_brings_back_no_voter() -> Result<()> {
    on_large_stack(|| {
        let mut old = half_archived()?;
        let leaving = old.cluster.machines[2].look(Node::number).context("it runs")?;
        old.cluster.ask(0, "a node leaves", move |node| async move { node.remove_node(leaving).await })??;
        old.cluster.end(2, End::Killed);
        old.cluster.wait(3 * SECOND)?;
        old.append_to_both(0, 1)?;

        let mut rescue = old.rescue(&[0, 1])?;
        let report = rescue.salvage(|_| {})?;
        rescue.check_cluster(&report, &old.acknowledged, 3)
    })
}

#[test]
fn live_majority_continues_on_the_old_branch() -> Result<()> {
    on_large_stack(|| {
        let mut old = half_archived()?;
        let salvaged = old.acknowledged.clone();
        old.cluster.end(2, End::Killed);
        let mut rescue = old.rescue(&[2])?;
        rescue.share_store_with(&old);
        let report = rescue.salvage(|_| {})?;

        old.set_store_down(false);
        old.cluster.wait(3 * SECOND)?;
        old.append_to_both(0, 2)?;
        old.flush(0)?;
        ensure!(old.read(0)? == old.acknowledged);
        rescue.verify(&BranchName::default())?;

        rescue.remember_old_branch()?;
        rescue.check_cluster(&report, &salvaged, 3)?;
        let meant = rescue.run(duramen_restore_core::meant(&rescue.store(), &BranchName::default()))?;
        ensure!(meant.open.len() == 2, "the next restore must ask which history is meant: {meant:?}");
        Ok(())
    })
}

#[test]
fn cluster_that_never_archived_a_record_is_salvaged() -> Result<()> {
    on_large_stack(|| {
        let mut old = Scenario::start(3, |config| config.archive.segment_age = 3600 * SECOND)?;
        old.append_to_both(0, 2)?;
        let mut rescue = old.rescue(&[0, 1])?;
        let report = rescue.salvage(|_| {})?;
        ensure!(beyond_archive(&report) == 4, "{report:?}");
        ensure!(report.branch.as_ref().is_some_and(|name| !name.as_str().contains("1970")), "{report:?}");
        rescue.check_cluster(&report, &old.acknowledged, 3)
    })
}

/// A single node, because simulated nodes that join a cluster always have a store. The system tests salvage three nodes.
fn without_archive() -> Result<Scenario> {
    let mut old = Scenario::start(1, |config| config.archive.url = None)?;
    old.append_to_both(0, 20)?;
    old.cluster.wait(SECOND)?;
    Ok(old)
}

#[test]
fn cluster_without_an_archive_is_copied_from_index_zero() -> Result<()> {
    on_large_stack(|| {
        let mut old = without_archive()?;
        let mut rescue = old.rescue(&[0])?;
        let report = rescue.salvage(|_| {})?;
        ensure!(report.branch.is_none() && beyond_archive(&report) == 40, "{report:?}");
        rescue.check_cluster(&report, &old.acknowledged, 1)
    })
}

/// Cuts the power at each disk operation of a salvage. A rerun must finish it.
fn crash_at_every_step(mut old: Scenario) -> Result<()> {
    let pristine = old.rescue(&[0])?;
    let operations = {
        let complete = pristine.fork(0);
        let before = complete.disk.operations();
        complete.salvage(|_| {})?;
        complete.disk.operations() - before
    };
    let mut resumed = 0;
    for operation in 0..operations {
        let mut rescue = pristine.fork(operation);
        rescue.disk.fail_power_at(rescue.disk.operations() + operation);
        let interrupted = rescue.salvage(|_| {});
        ensure!(rescue.disk.is_off(), "operation {operation} was not reached");
        rescue.disk.power_cut();
        if rescue.new_files().iter().any(|file| file.ends_with("restore.json")) && !rescue.is_activated() {
            rescue.check_that_nothing_else_finishes_it()?;
        }
        let report = match rescue.salvage(|_| {}) {
            Err(SalvageError::AlreadySalvaged { .. }) => interrupted.ok(),
            rerun => Some(rerun.with_context(|| format!("the rerun after operation {operation}"))?),
        };
        resumed += u64::from(report.is_some_and(|report| report.resumed));
        rescue.disk.power_cut();
        let branches = rescue.objects("branches")?.len();
        ensure!(branches <= 2, "operation {operation} left {branches} branches");
        let found = rescue.start(1)?.read(0).with_context(|| format!("after operation {operation}"))?;
        ensure!(found == old.acknowledged, "after operation {operation}: {found:?}");
        rescue.check_inputs_unchanged()?;
    }
    ensure!(resumed > operations / 2, "only {resumed} of {operations} reruns resumed");
    Ok(())
}

#[test]
fn power_cut_at_every_step_with_an_archive() -> Result<()> {
    if duramen_testing::needs_full_tier() {
        return Ok(());
    }
    on_large_stack(|| crash_at_every_step(half_archived()?))
}

#[test]
fn power_cut_at_every_step_without_an_archive() -> Result<()> {
    on_large_stack(|| crash_at_every_step(without_archive()?))
}

#[test]
fn rerun_with_other_survivors_is_rejected() -> Result<()> {
    on_large_stack(|| {
        let mut rescue = half_archived()?.rescue(&[0, 1])?;
        rescue.disk.fail_power_at(rescue.disk.operations() + 30);
        ensure!(rescue.salvage(|_| {}).is_err());
        rescue.disk.power_cut();
        rescue.from.pop();
        let result = rescue.salvage(|_| {});
        ensure!(matches!(result, Err(SalvageError::OtherSalvage { .. })), "{result:?}");
        Ok(())
    })
}

/// Flips a bit in the payload of the `nth` newest append of shard 1, in each copy that a survivor's WAL has of it.
fn corrupt_append(rescue: &mut Rescue, survivor: usize, nth: usize) -> Result<()> {
    let mut appends: BTreeMap<_, Vec<_>> = BTreeMap::new();
    duramen_wal::salvage(
        &rescue.disk,
        &Rescue::dir(survivor).join("wal"),
        &mut |file: &Path, offset, record| {
            if let Record::Entry { shard, id, payload } = record
                && shard.get() == 1
                && duramen_types::Entry::decode(payload).is_ok_and(|entry| !entry.body().batches().is_empty())
            {
                appends.entry(id.index).or_default().push((file.to_owned(), offset));
            }
            Ok(())
        },
    )?;
    for (file, offset) in appends.values().nth_back(nth).context("there are enough appends")? {
        rescue.disk.flip_bit(file, offset + 40, 3)?;
    }
    rescue.remember_survivors()
}

#[test]
fn corrupt_survivor_is_read_to_its_gap_unless_another_fills_it() -> Result<()> {
    on_large_stack(|| {
        let mut old = half_archived()?;
        let mut alone = old.rescue(&[1])?;
        corrupt_append(&mut alone, 1, 1)?;
        let report = alone.salvage(|_| {})?;
        ensure!(!report.is_complete() && !report.survivors[0].damage.is_empty(), "{report:?}");
        ensure!((beyond_archive(&report), left_out(&report)) == (4, 1), "{report:?}");
        let mut before_gap = old.acknowledged.clone();
        before_gap[0].truncate(4);
        alone.check_cluster(&report, &before_gap, 1)?;

        let mut both = old.rescue(&[1, 2])?;
        corrupt_append(&mut both, 1, 1)?;
        corrupt_append(&mut both, 2, 2)?;
        for dir in &both.from {
            let mut one = both.fork(0);
            one.from = vec![dir.clone()];
            let report = one.salvage(|options| options.dry_run = true)?;
            ensure!(!report.is_complete(), "each survivor needs the other: {report:?}");
        }
        let report = both.salvage(|_| {})?;
        ensure!(report.is_complete(), "{report:?}");
        both.check_cluster(&report, &old.acknowledged, 1)
    })
}

#[test]
fn survivors_with_a_corrupt_node_json_are_salvaged() -> Result<()> {
    on_large_stack(|| {
        let mut old = half_archived()?;
        let file = Rescue::dir(1).join("node.json");
        for (survivors, is_missing) in [(&[1][..], false), (&[1], true), (&[1, 2], false)] {
            let mut rescue = old.rescue(survivors)?;
            if is_missing {
                duramen_wal::durable::remove_file(&rescue.disk, &file)?;
            } else {
                rescue.disk.flip_bit(&file, 0, 0)?;
            }
            rescue.remember_survivors()?;
            let report = rescue.salvage(|_| {})?;
            ensure!(report.is_complete() && report.survivors[0].damage.len() == 1, "{report:?}");
            rescue.check_cluster(&report, &old.acknowledged, 1)?;
        }
        Ok(())
    })
}

#[test]
fn wrong_shard_count_in_node_json_is_rejected() -> Result<()> {
    on_large_stack(|| {
        for mut old in [half_archived()?, without_archive()?] {
            for count in [1, 3] {
                let rescue = old.rescue(&[0])?;
                let file = Rescue::dir(0).join("node.json");
                let text = String::from_utf8(rescue.disk.content(&file)?)?;
                let text = text.replace("\"shards\": 2", &format!("\"shards\": {count}"));
                duramen_wal::durable::write_file(&rescue.disk, &file, text.as_bytes())?;
                let result = rescue.salvage(|_| {});
                ensure!(matches!(result, Err(SalvageError::ShardCount { found: 2, .. })), "{result:?}");
            }
        }
        Ok(())
    })
}

#[test]
fn truncated_wal_is_reported_as_corruption() -> Result<()> {
    on_large_stack(|| {
        let mut old = half_archived()?;
        // The WAL may have just begun a new segment.
        let is_too_short = |machine: &duramen_simulation::cluster::Machine| {
            let newest = machine.files(FileKind::NewestSegment).pop();
            newest.is_none_or(|newest| machine.frames(&newest).map_or(true, |frames| frames.len() < 2))
        };
        while is_too_short(&old.cluster.machines[1]) {
            old.append_to_both(0, 1)?;
            old.cluster.wait(SECOND)?;
        }
        let machine = &mut old.cluster.machines[1];
        machine.disk.write_back();
        let newest = machine.files(FileKind::NewestSegment).pop().context("it has a WAL")?;
        // The very last frame may not be fsynced yet.
        let length = machine.frames(&newest)?.iter().nth_back(1).context("it has two frames")?.start;
        machine.corrupt(&newest, &Corruption::Truncate { length })?;
        let report = old.rescue(&[1])?.salvage(|options| options.dry_run = true)?;
        ensure!(report.survivors[0].damage.len() == 1, "{report:?}");
        Ok(())
    })
}

#[test]
fn contradicted_commits_stop_salvage_and_are_kept_in_a_copy() -> Result<()> {
    on_large_stack(|| {
        // All disks are rolled back, so the cluster commits a second history. One directory still has the first.
        let mut old = Scenario::start(3, |_| {})?;
        old.append_to_both(0, 2)?;
        old.flush(0)?;
        old.set_store_down(true);
        old.cluster.wait(SECOND)?;
        let disks: Vec<_> = old.cluster.machines.iter().map(|machine| machine.disk.fork(0)).collect();
        let shared = old.acknowledged.clone();
        old.append_to_both(0, 2)?;
        old.cluster.wait(SECOND)?;
        let first_history = old.acknowledged.clone();
        let mut rescue = old.rescue(&[1])?;
        old.restart_on(disks)?;
        old.acknowledged = shared;
        old.append_to_both(0, 3)?;
        old.cluster.wait(SECOND)?;

        let mut with_peer = rescue.fork(1);
        with_peer.add_survivor(&old, 2)?;
        let result = with_peer.salvage(|_| {});
        ensure!(matches!(result, Err(SalvageError::Conflict { other: Some(_), .. })), "{result:?}");

        old.set_store_down(false);
        old.flush(0)?;
        rescue.share_store_with(&old);
        rescue.remember_old_branch()?;
        match rescue.salvage(|_| {}) {
            Err(SalvageError::Conflict { other: None, .. }) => ensure!(rescue.new_files().is_empty()),
            other => bail!("the archive contradicts the survivor, but: {other:?}"),
        }
        let report = rescue.salvage(|options| options.copy = true)?;
        ensure!(report.branch.as_ref().is_some_and(duramen_archive::Branch::is_copy), "{report:?}");
        ensure!(report.shards[1].diverges_at.is_some() && beyond_archive(&report) == 4, "{report:?}");
        rescue.check_cluster(&report, &first_history, 1)
    })
}

#[test]
fn hydrate_leaves_a_finished_salvage_alone() -> Result<()> {
    on_large_stack(|| {
        let rescue = half_archived()?.rescue(&[1])?;
        rescue.salvage(|_| {})?;
        let options = HydrateOptions { disk: rescue.shared_disk(), ..HydrateOptions::new(NodeId::new(1)) };
        let result = rescue.run(duramen_restore_core::resume(&rescue.store(), &rescue.to, &options));
        ensure!(matches!(result, Err(Error::NotEmpty { .. })), "{result:?}");
        Ok(())
    })
}

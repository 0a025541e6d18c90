//! "Recover a lost bucket", "Continue without a copy of the bucket" and "Start a node without its archive".

use anyhow::{Result, ensure};
use duramen_tests::{Deadline, Tool, copy_directory, free_addresses};
use duramen_types::{Clock as _, SystemClock};

use super::{EXPORT, Machine, ON_REQUEST, READ, commands};
use crate::archive::expiry::expire_through;
use crate::cluster::Cluster;

pub(super) const REPLICATE: &str = "cp -a archive replica";
pub(super) const COPY_BACK: &str = "find archive -type f -delete; cp -a replica/. archive";

pub(super) fn procedure() -> Result<String> {
    commands("disaster-recovery.md", "Recover a lost bucket")
}

#[test]
fn complete_replica_needs_no_upload() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    machine.run(&format!("{REPLICATE}; {COPY_BACK}"))?;
    machine.run(&procedure()?)?;
    ensure!(machine.count(EXPORT)? == 10);
    machine.run("diff -r archive/main/shard-0001 replica/main/shard-0001").map(drop)
}

#[test]
fn node_uploads_what_a_lagging_replica_lacks() -> Result<()> {
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    machine.run(REPLICATE)?;
    machine.append()?;
    machine.append()?;
    machine.run(COPY_BACK)?;
    machine.run(&procedure()?)?;
    ensure!(machine.count(EXPORT)? == 30);
    machine.append()?;
    machine.run("duramen-restore verify --full")?;
    ensure!(machine.count(EXPORT)? == 40);
    Ok(())
}

#[test]
fn flush_claims_the_branch_again_if_the_replica_lacks_its_owner() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    machine.run(&format!("{REPLICATE}; rm replica/main/owner.json; {COPY_BACK}"))?;
    machine.run(&procedure()?)?;
    machine.run("test -e archive/main/owner.json")?;
    let (status, output) = machine.node_on("main").start_expecting_failure()?;
    ensure!(!status.success(), "{output}");
    Ok(())
}

#[test]
fn flush_fails_if_a_new_node_has_claimed_the_lost_owner() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    // A new node claims the branch only while the bucket lacks its history too.
    machine.run("mv archive/main hidden")?;
    machine.node_on("main").start()?.kill_9()?;
    machine.run("cp archive/main/owner.json hidden; rm -r archive/main; mv hidden archive/main")?;
    let output = machine.fail(&procedure()?, "flush", 1)?;
    ensure!(output.contains("main/owner.json"), "{output}");
    machine.run(&format!("rm archive/main/owner.json\n{}\nsystemctl restart duramen", procedure()?)).map(drop)
}

#[test]
fn list_shows_that_the_replica_lacks_a_kept_branch_or_its_protection() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    let keep = |name: &str| machine.run(&format!("duramen-restore branch {name} --latest --keep"));
    let lists_kept_branch = || Ok::<_, anyhow::Error>(machine.run(&procedure()?)?.contains("  kept  "));
    machine.run(REPLICATE)?;
    keep("year-end")?;
    ensure!(lists_kept_branch()?);
    machine.run("rm archive/year-end/owner.json")?;
    ensure!(!lists_kept_branch()?);
    machine.run(COPY_BACK)?;
    ensure!(!machine.run(&procedure()?)?.contains("year-end"));
    keep("year-end-2")?;
    ensure!(lists_kept_branch()?);
    Ok(())
}

#[test]
fn health_fails_until_a_lost_retention_window_is_set_again() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(ON_REQUEST)?;
    let set_window = |window: &str| {
        machine.run(&format!(
            "duramen-archiver expire --window {window} --delete --yes; duramenctl archive flush"
        ))
    };
    machine.append()?;
    set_window("40d")?;
    machine.run(REPLICATE)?;
    set_window("365d")?;
    machine.run(COPY_BACK)?;
    machine.fail(&procedure()?, "health", 1)?;
    set_window("365d")?;
    machine.run(&procedure()?).map(drop)
}

/// The settings of a node that keeps no archived WAL segment.
pub(super) const PURGING: &str = "DURAMEN_ARCHIVE__SEGMENT_AGE=1s\nDURAMEN_LOCAL_RETENTION__BYTES=0B\n\
    DURAMEN_WAL__SEGMENT_SIZE=1MiB\nDURAMEN_LOG__RECORD_LIMIT=64KiB\nDURAMEN_LOG__BATCH_LIMIT=128KiB";

/// Fills and archives more than one WAL segment of a [`PURGING`] node.
const FILL_SEGMENT: &str = "head -c 2000000 /dev/urandom | base64 -w 50000 | duramenctl append bulk --batch-records 1; duramenctl archive flush";

/// Appends to another stream until a [`PURGING`] node has deleted its first WAL segment.
pub(super) fn purge_wal(machine: &Machine) -> Result<()> {
    let first = machine.run("ls /var/lib/duramen/wal | sed -n 1p")?;
    machine.run(FILL_SEGMENT)?;
    let is_purged = format!("test ! -e /var/lib/duramen/wal/{}", first.trim());
    Deadline::after_secs(60).wait(|| machine.run(&is_purged)).map(drop)
}

/// A node that has purged the records of `orders` from its WAL, with a replica from before that.
pub(super) fn with_purged_records() -> Result<Machine> {
    let machine = Machine::start(PURGING)?;
    machine.append()?;
    machine.run(REPLICATE)?;
    purge_wal(&machine)?;
    Ok(machine)
}

#[test]
fn flush_fails_if_neither_the_second_archive_nor_the_wal_has_the_lost_records() -> Result<()> {
    // The two archives would have different key ids.
    if duramen_tests::needs_full_tier() || !duramen_tests::test_key_variables().is_empty() {
        return Ok(());
    }
    let machine = Machine::start(PURGING)?;
    machine.append()?;
    machine.run("duramen-archiver copy --follow --once --to ./west")?;
    purge_wal(&machine)?;
    machine.run(
        "duramen-archiver copy --detach --yes --archive ./west
         systemctl stop duramen; rm -r archive; mv west archive; systemctl start duramen",
    )?;
    let check = super::blocks("second-archive.md", "Replace a lost bucket", "sh")?.pop().unwrap_or_default();
    let output = machine.fail(&check, "archive flush", 1)?;
    ensure!(output.contains("read --from") && output.contains("cluster --latest"), "{output}");
    Ok(())
}

#[test]
fn flush_and_health_fail_if_the_wal_lacks_the_lost_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = with_purged_records()?;
    machine.run("mv archive complete; cp -a replica copied; mv copied archive")?;

    let output = machine.fail(&procedure()?, "archive flush", 1)?;
    ensure!(output.contains("Bucket lost"), "{output}");
    ensure!(machine.try_run("duramenctl health")?.code != 0);

    machine.run("cp -a complete/. archive")?;
    machine.run(&procedure()?).map(drop)
}

#[test]
fn node_is_healthy_although_a_purge_has_failed_during_the_loss() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(&PURGING.replace("AGE=1s", "AGE=4s"))?;
    machine.append()?;
    machine.run(REPLICATE)?;
    let purge_has_failed = || {
        let status = machine.try_run("duramenctl archive status")?;
        ensure!(status.output.contains("local retention of shard"), "{status:?}");
        Ok(())
    };
    // On a busy machine, the purge may come before the loss.
    Deadline::after_secs(120).wait(|| {
        machine
            .run(&format!("{FILL_SEGMENT}; cp -a replica copied; mv archive complete; mv copied archive"))?;
        let failed = Deadline::after_secs(15).wait(purge_has_failed);
        machine.run("cp -a complete/. archive; rm -r complete")?;
        failed
    })?;
    machine.run(&procedure()?).map(drop)
}

#[test]
fn export_without_the_archive_fails_at_purged_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = with_purged_records()?;
    machine.run("systemctl stop duramen; rm -r archive")?;
    let [unused] = free_addresses()?;
    let start = commands("disaster-recovery.md", "Start a node without its archive")?
        .replace("127.0.0.1:9&", &format!("{unused}&anonymous=true&"));
    machine.fail(&start, "read orders", 1).map(drop)
}

/// Loses the bucket permanently, and starts the new node. Returns the commands that copy `orders` to it.
fn prepare_copying(machine: &Machine) -> Result<String> {
    machine.run("mv archive lost")?;
    machine.start_second(
        "duramen serve --data new --archive ./new-archive --listen 127.0.0.1:7800 --admin-listen 127.0.0.1:7802",
    )?;
    commands("disaster-recovery.md", "Continue without a copy of the bucket")
}

#[test]
fn new_node_gets_archived_and_unarchived_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    machine.run("seq 5 | duramenctl append orders")?;
    machine.run(&prepare_copying(&machine)?)?;
    ensure!(machine.count(&format!("{READ} --endpoint 127.0.0.1:7800"))? == 15);
    Ok(())
}

#[test]
fn copying_to_a_new_node_fails_at_purged_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = with_purged_records()?;
    let outcome = machine.try_run(&prepare_copying(&machine)?)?;
    ensure!(outcome.code != 0 && outcome.last_command.contains("read orders"), "{outcome:?}");
    Ok(())
}

#[test]
fn verification_fails_if_the_replica_lacks_a_segment() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    machine.run(&format!("{REPLICATE}; rm replica/main/shard-0001/segments/*; {COPY_BACK}"))?;
    machine.fail(&procedure()?, "verify", 3).map(drop)
}

#[test]
fn marker_that_returns_does_not_delete_an_undeleted_branch() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    machine.run("duramen-restore branch year-end --latest; duramen-restore branch delete year-end")?;
    machine.run(&format!("{REPLICATE}; duramen-restore branch undelete year-end"))?;
    machine.run("cp -a archive/. replica; duramenctl stream delete orders; duramenctl archive flush")?;
    machine.run("cp -a replica/year-end archive; test -e archive/year-end/deleted.json")?;
    machine.run(&procedure()?)?;
    expire_through(&machine.archive(), SystemClock::new().now())?;
    ensure!(machine.count(&format!("{EXPORT} --branch year-end"))? == 10);

    let deleted = || -> Result<bool> {
        let list: serde_json::Value =
            serde_json::from_str(&machine.run("duramen-restore list --json 2> errors")?)?;
        Ok(list["deleted"][0]["branch"] == "year-end")
    };
    ensure!(!deleted()?);
    machine.run("duramen-restore branch undelete year-end; test ! -e archive/year-end/deleted.json")?;
    machine.run("cp -a replica/year-end archive; duramen-restore branch delete year-end")?;
    ensure!(deleted()?, "a new deletion counts");
    Ok(())
}

#[test]
fn cluster_uploads_again_and_its_followers_continue() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut cluster = Cluster::with(|settings| settings.set("archive.segment_age", "1h"))?;
    let directory = cluster.nodes[0].data().with_file_name("archive");
    let replica = directory.with_file_name("replica");
    let restore = Tool::restore(&directory.display().to_string())?;
    let append = |cluster: &Cluster, at: usize| {
        Tool::ctl(&cluster.nodes[at])?.line("append orders").input("a\nb\n").succeed()?;
        Tool::ctl(&cluster.nodes[at])?.line("archive flush").succeed()
    };
    append(&cluster, 0)?;
    copy_directory(&directory, &replica)?;
    let before = super::now();
    for _ in 0..3 {
        append(&cluster, 0)?;
    }
    // Reading the past makes every node load the manifests that will be lost.
    for node in &cluster.nodes {
        Tool::ctl(node)?.line("read orders --as-of").args([&before]).succeed()?;
    }
    std::fs::remove_dir_all(&directory)?;
    std::fs::rename(&replica, &directory)?;

    let leader = cluster.leader()?;
    let follower = (leader + 1) % 3;
    Tool::ctl(&cluster.nodes[follower])?.line("archive flush").succeed()?;
    restore.clone().line("verify --full").succeed()?;
    ensure!(restore.clone().line("export orders --latest").succeed()?.lines().count() == 8);

    cluster.nodes[leader].terminate()?;
    append(&cluster, follower)?;
    restore.clone().line("verify --full").succeed()?;
    ensure!(restore.line("export orders --latest").succeed()?.lines().count() == 10);
    Ok(())
}

//! A restore makes a table stale, and a rebuild repairs it.

use anyhow::{Result, ensure};
use duramen_tests::{Deadline, Process, Signal, Tool};

use super::Fixture;

/// Starts a follower that has applied `a=1 b=2`, and creates the restore point `good`.
fn following() -> Result<(Fixture, Process)> {
    let table = Fixture::new()?;
    table.append("users", "a=1 b=2")?;
    table.run("restore-point create good")?;
    let follower = table.follow()?;
    table.wait_for_view("a=1 b=2")?;
    Ok((table, follower))
}

/// Replaces the node with one on the same address that is restored to `good`.
fn restore_cluster(table: &mut Fixture) -> Result<()> {
    table.run("archive flush")?;
    table.node.kill_9()?;
    let archive = format!("file://{}", table.directory.path().join("archive").display());
    Tool::restore(&archive)?.line("branch restored --target-name good").succeed()?;
    std::fs::remove_dir_all(table.node.data())?;
    table.node = table.settings.clone().argument("--branch=restored").start()?;
    Ok(())
}

fn expect_stale_then_rebuild(table: &Fixture, mut follower: Process, reason: &str, rows: &str) -> Result<()> {
    ensure!(follower.wait(Deadline::after_secs(60))?.code() == Some(1), "{}", follower.output());
    ensure!(follower.output().contains("duramenctl table rebuild"), "{}", follower.output());
    assert_eq!(table.view()?, "");
    for command in
        ["get FILE a", "scan FILE --offline", "status FILE", "follow FILE", "snapshot FILE FILE.copy"]
    {
        table.fail(&format!("table {command}"), 1, "stale_table")?;
    }
    assert_eq!(table.json("table status FILE --offline")?["stale_reason"], reason);
    table.run("table rebuild FILE")?;
    assert_eq!(table.view()?, rows);
    Ok(())
}

#[test]
fn stream_rollback_under_a_follower_is_detected() -> Result<()> {
    let (table, follower) = following()?;
    table.append("users", "a=wrong")?;
    table.wait_for_view("a=wrong b=2")?;
    table.run("stream restore users --restore-point good --replace --yes")?;
    expect_stale_then_rebuild(&table, follower, "replaced", "a=1 b=2")
}

#[test]
fn stream_deletion_under_a_follower_is_detected() -> Result<()> {
    let (table, follower) = following()?;
    table.run("stream delete users")?;
    table.wait_for_view("")?;
    table.fail("table rebuild FILE", 1, "unknown_stream")?;
    table.run("stream restore users")?;
    expect_stale_then_rebuild(&table, follower, "deleted", "a=1 b=2")
}

#[test]
fn cluster_restore_is_detected_whatever_the_new_tail() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    for appended in ["", " c=3", " c=3 d=4"] {
        let (mut table, mut follower) = following()?;
        table.append("users", "a=wrong")?;
        table.wait_for_view("a=wrong b=2")?;
        for copy in ["get", "status", "rebuild"] {
            table.run(&format!("table snapshot FILE FILE.{copy}"))?;
        }
        // The follower must not see the restored stream before it has grown again.
        follower.signal(Signal::Stop)?;
        restore_cluster(&mut table)?;
        appended.split_whitespace().try_for_each(|record| table.append("users", record))?;
        follower.signal(Signal::Continue)?;
        expect_stale_then_rebuild(&table, follower, "rolled_back", &format!("a=1 b=2{appended}"))?;

        table.fail("table get FILE.get a", 1, "stale_table")?;
        table.fail("table status FILE.status", 1, "stale_table")?;
        table.run("table rebuild FILE.rebuild")?;
        assert_eq!(table.run("table get FILE.rebuild a")?, "1\n");
    }
    Ok(())
}

#[test]
fn cluster_restore_that_undoes_only_a_trim_is_detected() -> Result<()> {
    let (mut table, follower) = following()?;
    table.run("stream trim users 1")?;
    assert_eq!(table.run("table scan FILE")?, "b\t2\n");
    restore_cluster(&mut table)?;
    expect_stale_then_rebuild(&table, follower, "untrimmed", "a=1 b=2")
}

#[test]
fn cluster_restore_that_keeps_every_row_needs_no_rebuild() -> Result<()> {
    let (mut table, _follower) = following()?;
    restore_cluster(&mut table)?;
    table.append("users", "c=3")?;
    table.wait_for_view("a=1 b=2 c=3")
}

#[test]
fn table_of_the_past_is_rebuilt_from_a_restored_cluster() -> Result<()> {
    let (mut table, _) = following()?;
    table.append("users", "a=wrong")?;
    table.run("table follow FILE.past --stream users --as-of now")?;
    restore_cluster(&mut table)?;
    assert_eq!(table.run("table get FILE.past a")?, "wrong\n");
    ensure!(table.ctl("table rebuild FILE.past")?.spawn()?.wait(Deadline::after_secs(30))?.success());
    assert_eq!(table.run("table get FILE.past a")?, "1\n");
    Ok(())
}

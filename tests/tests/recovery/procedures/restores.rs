//! The procedures that go back in time: imports, branches, restore points, stream restores and drills.

use anyhow::{Result, bail, ensure};
use duramen_types::{Clock as _, SystemClock};

use super::lost_bucket::with_purged_records;
use super::{LOSE_LAST_MANIFEST, LOSE_LAST_SEGMENT, Machine, ON_REQUEST, blocks, commands, inline, now};
use crate::archive::expiry::expire_through;

const PAGE: &str = "restore.md";
const SECOND_NODE: &str = "Restore to 15 minutes ago";

/// A machine whose `BEFORE` is a time at which `orders` had 20 records. The stream was then deleted.
fn after_a_mistake() -> Result<Machine> {
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    machine.append()?;
    machine.run(&format!(
        "echo BEFORE={} >> /etc/duramen/duramen.env; duramenctl stream delete orders",
        now()
    ))?;
    Ok(machine)
}

#[test]
fn import_matches_its_file_unless_the_stream_was_recreated() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = after_a_mistake()?;
    let import = commands(PAGE, "Import the old records")?;
    let read = inline(PAGE, "Import the old records", "duramenctl read orders --json")?;
    machine.run(&import)?;
    ensure!(machine.count(&read)? == 20 && machine.count("cat orders.jsonl")? == 20);
    machine
        .run(&format!("duramenctl stream delete orders; echo new | duramenctl append orders\n{import}"))?;
    ensure!(machine.count(&read)? != machine.count("cat orders.jsonl")?);
    Ok(())
}

#[test]
fn import_and_undelete_show_that_the_archive_lacks_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = with_purged_records()?;
    let before = now();
    machine.run("duramenctl stream delete orders; duramenctl archive snapshot; systemctl stop duramen")?;
    // The replica's segments have the records, but the first one may have only the entries before them.
    machine.run(
        "(cd replica; ls main/shard-0001/segments/*) | (cd archive; xargs rm); systemctl start duramen",
    )?;
    let outcome =
        machine.try_run(&format!("BEFORE={before}\n{}", commands(PAGE, "Import the old records")?))?;
    ensure!(outcome.code != 0 && outcome.last_command.contains("--as-of"), "{outcome:?}");

    // An instant restore reads no record, so only the read shows the loss.
    machine.run("duramenctl stream restore orders --yes")?;
    let read = machine.try_run(super::READ)?;
    ensure!(read.code != 0 && read.output.contains("segments/"), "{read:?}");
    Ok(())
}

/// The commands that start the second node, and those that read from it.
fn second_node() -> Result<[String; 2]> {
    let Ok(both) = blocks(PAGE, SECOND_NODE, "bash")?.try_into() else { bail!("other blocks") };
    Ok(both)
}

#[test]
fn second_node_reads_the_records_of_the_target_time() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = after_a_mistake()?;
    let [serve, read] = second_node()?;
    machine.run(&commands(PAGE, SECOND_NODE)?)?;
    machine.start_second(&serve)?;
    let output = machine.run(&read)?;
    ensure!(output.lines().filter(|line| line.contains("Z\t")).count() == 20, "{output}");
    Ok(())
}

#[test]
fn branching_stops_if_the_archive_lacks_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = after_a_mistake()?;
    let procedure = commands(PAGE, SECOND_NODE)?;
    machine.run("duramenctl archive flush; systemctl stop duramen; cp -a archive complete")?;
    let without_node = procedure.replace("duramenctl archive flush\n", "");
    for loss in [
        "rm archive/main/shard-0001/segments/00000000000000000000-*",
        &format!("{LOSE_LAST_MANIFEST}; {LOSE_LAST_MANIFEST}"),
    ] {
        machine.run(loss)?;
        let outcome = machine.try_run(&without_node)?;
        ensure!(
            matches!(outcome.code, 3 | 4) && outcome.last_command.contains("plan"),
            "{loss}: {outcome:?}"
        );
        machine.run("cp -a complete/. archive")?;
    }
    Ok(())
}

#[test]
fn restore_point_is_not_restored_from_a_guessed_branch() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let procedure = blocks(PAGE, "Restore points", "bash")?.concat();
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    machine.run(&procedure)?;
    ensure!(machine.count(&format!("{} --branch undo-the-deploy", super::EXPORT))? == 10);

    let _staging = machine.start_staging()?;
    machine.fail(&procedure.replace("the-deploy", "another"), "branch undo", 2).map(drop)
}

#[test]
fn expired_target_is_planned_only_while_its_segments_exist() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = after_a_mistake()?;
    let plan =
        commands("RUNBOOK.md", "Restore target has expired")?.replace("--latest ", "--target-time $BEFORE ");
    for _ in 0..3 {
        machine.run("echo 1 | duramenctl append other --ack archived; duramenctl archive snapshot")?;
    }
    machine.run("duramenctl archive flush")?;

    machine.run(&plan)?;
    ensure!(expire_through(&machine.archive(), SystemClock::new().now())? > 0);
    let outcome = machine.try_run(&plan)?;
    ensure!(matches!(outcome.code, 3 | 4), "{outcome:?}");
    Ok(())
}

#[test]
fn drills_fail_if_the_archive_lacks_records() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = Machine::start(ON_REQUEST)?;
    machine.append()?;
    machine.append()?;
    let drill = commands("RUNBOOK.md", "Drill failed")?;
    machine.run(&format!("cp -a archive complete; {LOSE_LAST_SEGMENT}"))?;
    machine.fail(&commands("drills.md", "Run a recovery drill")?, "hydrate", 3)?;
    machine.fail(&drill, "drill", 3)?;
    machine.run(&format!("cp -a complete/. archive\n{drill}duramenctl health")).map(drop)
}

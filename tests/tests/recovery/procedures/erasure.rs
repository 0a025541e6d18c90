//! The commands of the page on erasure, and the confirmations that they ask for.

use anyhow::{Result, ensure};
use duramen_tests::Deadline;
use serde_json::Value;

use super::{Machine, commands, inline, now};
use crate::archive::merging::Maintainer;

const PAGE: &str = "erasure.md";
const ERASING: &str = "DURAMEN_LOCAL_RETENTION__AGE=1s\nDURAMEN_ARCHIVE__SEGMENT_AGE=1s";
const FIND_VALUE: &str = "grep -rl PLANTED archive /var/lib/duramen";

/// The commands of a section, with a yes to their confirmation.
fn confirmed(heading: &str) -> Result<String> {
    Ok(format!("{} --yes", commands(PAGE, heading)?.trim_end()))
}

/// A machine with erasure, whose stream `customers` has an archived value.
fn set_up() -> Result<Machine> {
    let machine = Machine::start(ERASING)?;
    machine.run("duramenctl stream create customers --compression none")?;
    machine.run("echo PLANTED | duramenctl append customers; duramenctl archive flush")?;
    machine.fail(&commands(PAGE, "Set it up")?, "expire", 2)?;
    machine.run(&confirmed("Set it up")?)?;
    Ok(machine)
}

fn delete_and_erase(machine: &mut Machine) -> Result<()> {
    machine.run("duramenctl stream delete customers")?;
    machine.time = now();
    machine.run(&confirmed("Erase sooner")?).map(drop)
}

fn run_next_day(machine: &Machine) -> Result<()> {
    let key = duramen_tests::test_key_variables().into_iter().next().map(|(_, key)| key);
    Maintainer::of_directory(&machine.path("archive"), key)?.run().map(drop)
}

/// The causes that the page's first check reports, with further options.
fn causes(machine: &Machine, options: &str) -> Result<Vec<String>> {
    causes_of(machine, &commands(PAGE, "Check it")?.replace("--check", &format!("--check {options}")))
}

/// The causes that the first of these checks reports.
fn causes_of(machine: &Machine, checks: &str) -> Result<Vec<String>> {
    let check = checks.lines().next().unwrap_or_default();
    let output = machine.fail(&format!("{check} --json 2> errors"), "--check", 1)?;
    let report: Value = serde_json::from_str(&output)?;
    let findings = report["findings"].as_array().into_iter().flatten();
    Ok(findings.filter_map(|finding| finding["cause"].as_str()).map(str::to_owned).collect())
}

#[test]
fn checks_pass_only_once_the_value_is_gone() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut machine = set_up()?;
    machine.time = now();
    machine.run("duramenctl archive flush")?;
    ensure!(causes(&machine, "")? == ["not_deleted"]);
    delete_and_erase(&mut machine)?;
    ensure!(causes(&machine, "")? == ["awaiting_deletion"]);

    run_next_day(&machine)?;
    Deadline::after_secs(120).wait(|| machine.run(&commands(PAGE, "Check it")?))?;
    machine.fail(FIND_VALUE, "grep", 1)?;
    machine.fail(&commands(PAGE, "Check it")?.replace("default/", "other/"), "--check", 2)?;
    let status = machine.run("duramenctl archive snapshot > /dev/null; duramenctl archive status --json")?;
    let status = &serde_json::from_str::<Value>(&status)?["maintenance"];
    ensure!(
        status["erases"] == true && status["window_seconds"] == 30 * 86_400 && status["horizon"].is_u64()
    );
    Ok(())
}

#[test]
fn check_never_guesses_between_two_live_branches() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut machine = set_up()?;
    let staging = machine.start_staging()?;
    delete_and_erase(&mut machine)?;
    run_next_day(&machine)?;
    ensure!(staging.append("tests", "ack=archived", "2")?.0 == 200);
    duramen_tests::Tool::ctl(&staging)?.line("archive flush").succeed()?;

    machine.run(FIND_VALUE)?;
    let output = machine.fail(&commands(PAGE, "Check it")?, "--check", 2)?;
    ensure!(output.contains("--branch main or --branch staging"), "{output}");
    ensure!(causes(&machine, "--branch main")?.contains(&"branch".to_owned()));
    ensure!(causes(&machine, "--branch staging")?.contains(&"not_deleted".to_owned()));
    Ok(())
}

#[test]
fn check_fails_after_a_recovery_has_undone_the_deletion() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut machine = set_up()?;
    machine.run("duramenctl restore-point create earlier; duramenctl stream delete customers")?;
    machine.time = now();
    machine.run(
        "systemctl stop duramen; rm -r /var/lib/duramen
         duramen-restore hydrate --to /var/lib/duramen --target-name earlier
         systemctl start duramen",
    )?;
    machine.append()?;
    machine.run("duramen-restore branch delete main --confirm main")?;
    let found = causes(&machine, "")?;
    ensure!(found.contains(&"undone".to_owned()) && found.contains(&"not_deleted".to_owned()), "{found:?}");
    Ok(())
}

#[test]
fn value_in_another_partition_needs_its_own_tombstone() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut machine = Machine::start(ERASING)?;
    machine.run(&confirmed("Set it up")?)?;
    let step = |start: &str| -> Result<String> {
        Ok(inline(PAGE, "Check it", start)?.replace("TOPIC", "customers").replace("KEY", "ada"))
    };
    let tombstone = |partition: u8| anyhow::Ok(step("echo")?.replace(":N,", &format!(":{partition},")));
    let other_record = |partition: u8| {
        format!("echo other | duramenctl append {}", ["customers", "customers~1"][usize::from(partition)])
    };
    let search = step("duramenctl search")?;
    let check = commands(PAGE, "Check it")?.replace("--stream default/customers", "");
    let ignore =
        inline(PAGE, "Check it", "--ignore-partitioning")?.replace("TENANT/TOPIC", "default/customers");
    machine.run(&format!(
        r#"duramenctl stream create customers --partitions 2 --compact --compression none --setting max.compaction.lag.ms=1
           echo '{{"key":"ada","value":"PLANTED"}}' | duramenctl append customers --import
           {}; {}"#,
        tombstone(1)?,
        other_record(1)
    ))?;
    machine.time = now();
    machine.run("duramenctl archive flush")?;
    ensure!(causes_of(&machine, &check)?.contains(&"partitioning".to_owned()));
    ensure!(machine.run(&search)?.contains("PLANTED"));

    // The tombstone is in the partition's newest batch.
    machine.run(&tombstone(0)?)?;
    machine.time = now();
    machine.run("duramenctl archive flush")?;
    let check = check.replace("--check", &format!("--check {ignore}"));
    ensure!(causes_of(&machine, &check)?.contains(&"tombstones".to_owned()));

    machine.run(&other_record(0))?;
    Deadline::after_secs(60).wait(|| {
        let found = machine.run(&search)?;
        ensure!(!found.contains("PLANTED"), "{found}");
        Ok(())
    })?;
    machine.time = now();
    machine.run(&confirmed("Erase sooner")?)?;
    run_next_day(&machine)?;
    Deadline::after_secs(120).wait(|| machine.run(&check))?;
    machine.fail(FIND_VALUE, "grep", 1).map(drop)
}

#[test]
fn confirmation_names_what_other_streams_lose() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut machine = set_up()?;
    machine.run(
        r#"duramenctl stream create accounts --compact --setting max.compaction.lag.ms=1
           duramenctl cursor commit accounts billing 0
           for key in ada ada eve; do
             echo "{\"key\":\"$key\",\"value\":\"open\",\"timestamp\":1}" | duramenctl append accounts --import
           done
           duramenctl cursor commit accounts audit 3
           duramenctl restore-point create quarter
           duramenctl stream delete customers"#,
    )?;
    Deadline::after_secs(60).wait(|| {
        ensure!(machine.count("duramenctl read accounts --compacted --json")? == 2);
        Ok(())
    })?;
    machine.time = now();
    let question = machine.fail(&commands(PAGE, "Erase sooner")?, "erase", 2)?;
    for name in ["billing of default/accounts", "quarter", "default/customers"] {
        ensure!(question.contains(name), "{name} is not in {question}");
    }
    ensure!(!question.contains("audit of"), "{question}");
    Ok(())
}

#[test]
fn changing_the_window_of_a_hosted_archive_names_its_effects() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let machine = set_up()?;
    let output = machine.run("duramen-archiver expire --window 60d --delete")?;
    ensure!(output.contains("warning: this run ends the hosted runs"), "{output}");
    machine.run("duramen-archiver expire --window 60d --hosted --delete")?;
    let output = machine.fail("duramen-archiver expire --window 7d --hosted --delete", "expire", 2)?;
    ensure!(output.contains("--floor"), "{output}");
    Ok(())
}

#[test]
fn second_archive_is_erased_after_its_source() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut machine = set_up()?;
    let catch_up = "duramen-archiver copy --follow --once --report west --to ./west ${DURAMEN_ARCHIVE__KEY:+--to-key $DURAMEN_ARCHIVE__KEY}";
    machine.run(catch_up)?;
    delete_and_erase(&mut machine)?;
    let in_copy = |commands: String| commands.replace("s3://bucket/prefix", "./west");
    let erase = in_copy(confirmed("Erase sooner")?);
    let check = in_copy(commands(PAGE, "Check it")?.lines().next().unwrap_or_default().to_owned());
    ensure!(machine.fail(&erase, "erase", 2)?.contains("erase there first"));
    ensure!(machine.try_run(&commands(PAGE, "Check it")?)?.output.contains("the second archive west"));
    ensure!(machine.try_run(&check)?.code == 1);

    machine.run(catch_up)?;
    ensure!(causes_of(&machine, &check)?.contains(&"retention_window".to_owned()));
    machine.run(&erase)?;
    let key = duramen_tests::test_key_variables().into_iter().next().map(|(_, key)| key);
    Maintainer::of_directory(&machine.path("west"), key)?.run()?;
    machine.run(&format!(
        "{check}\ntest -z \"$(grep -rl PLANTED west)\"\nduramen-restore verify --full --archive ./west"
    ))?;
    machine.append()?;
    machine.run(catch_up).map(drop)
}

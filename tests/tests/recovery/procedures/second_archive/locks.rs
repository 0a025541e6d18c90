//! "Maintain the copy" and "Object Lock", on a bucket with compliance locks.

use anyhow::{Context as _, Result, ensure};
use duramen_tests::Deadline;
use serde_json::Value;

use super::super::{EXPORT, commands, now};
use super::{PAGE, Site, start_with};

fn lock_for(days: u32) -> String {
    format!(
        "aws s3api put-object-lock-configuration --bucket west \
         --object-lock-configuration 'ObjectLockEnabled=Enabled,Rule={{DefaultRetention={{Mode=COMPLIANCE,Days={days}}}}}'"
    )
}

fn locked_until(site: &Site, key: &str) -> Result<String> {
    let query = "--query Retention.RetainUntilDate --output text";
    site.run(&format!("aws s3api get-object-retention --bucket west --key log/{key} {query}"))
}

/// Returns the number of extended objects, and that of all objects.
fn extend(site: &Site, options: &str) -> Result<(u64, u64)> {
    let output = site.run(&format!("duramen-archiver expire --extend-locks --json {options}"))?;
    let report: Value = serde_json::from_str(output.lines().last().context("it prints a report")?)?;
    let count = |name: &str| report["locks"][name].as_u64().with_context(|| output.clone());
    Ok((count("extended")?, count("objects")?))
}

#[test]
fn locks_are_extended_and_the_recipe_recovers_overwritten_objects() -> Result<()> {
    let Some(rclone) = duramen_tests::tool("rclone")? else { return Ok(()) };
    let create = "aws s3api create-bucket --bucket west --object-lock-enabled-for-bucket";
    let governance = lock_for(1).replace("COMPLIANCE", "GOVERNANCE");
    let Some((east, mut west)) = start_with(&format!("{create}; {governance}"))? else { return Ok(()) };
    std::os::unix::fs::symlink(rclone, west.machine.path("bin/rclone"))?;
    east.machine.fail("duramen-archiver expire --extend-locks --delete", "expire", 1)?;

    // A longer period stands in for the passing of time. The older objects keep their governance mode.
    let manifest = "main/shard-0001/manifest/00000000000000000000";
    let first_lock = locked_until(&west, manifest)?;
    west.run(&lock_for(30))?;
    let (due, objects) = extend(&west, "")?;
    ensure!(due == objects && objects > 5 && locked_until(&west, manifest)? == first_lock);
    ensure!(west.run(&commands(PAGE, "Maintain the copy")?)?.contains("had a governance lock"));
    let in_four_weeks = west.run("date -u -d '+28 days' +%F")?;
    for key in [manifest, "pending.json", "branches/main.json"] {
        ensure!(first_lock < in_four_weeks && in_four_weeks < locked_until(&west, key)?, "{key}");
    }
    ensure!(extend(&west, "--delete")?.0 == 0);
    ensure!(west.run("duramen-archiver expire --delete")?.contains("add --extend-locks"));
    // Nobody can shorten those locks, and the run doesn't try.
    west.run(&lock_for(2))?;
    extend(&west, "--delete")?;
    ensure!(in_four_weeks < locked_until(&west, manifest)?);

    east.machine.append()?;
    west.wait_for_records(20)?;
    west.run("systemctl disable --now duramen-copy@west")?;
    let next_second = || {
        let second = || format!("{:.19}Z", now());
        let first = second();
        Deadline::after_secs(10)
            .wait(|| Some(second()).filter(|time| *time > first).context("the same second"))
    };
    let before = next_second()?;
    next_second()?;
    let weekly = "duramen-restore verify --full --since";
    west.run(weekly)?;
    west.run("aws s3 rm --recursive s3://west/log/main/shard-0001/segments/")?;
    west.machine.fail(weekly, "verify", 3)?;

    // The intact version must stay locked, and the job's other steps may fail.
    let intact = west.run(&format!(
        "aws s3api head-object --bucket west --key log/{manifest} --query VersionId --output text"
    ))?;
    west.run(&format!("echo garbage | aws s3 cp - s3://west/log/{manifest}; {}", lock_for(60)))?;
    let report = west.machine.try_run(&commands(PAGE, "Maintain the copy")?)?.output;
    let in_eight_weeks = west.run("date -u -d '+56 days' +%F")?;
    let until = locked_until(&west, &format!("{manifest} --version-id {}", intact.trim()))?;
    ensure!(in_eight_weeks < until, "the intact version is locked until {until}");
    ensure!(report.contains(&format!("1 older version, such as one of {manifest}")), "{report}");
    west.run("echo garbage | aws s3 cp - s3://west/log/_floors/00000000000000000099")?;
    ensure!(west.machine.try_run(EXPORT)?.code != 0);

    let recipe = format!(
        "export RCLONE_CONFIG=/dev/null RCLONE_CONFIG_WEST_TYPE=s3 RCLONE_CONFIG_WEST_PROVIDER=Minio RCLONE_CONFIG_WEST_ENV_AUTH=true \
         RCLONE_CONFIG_WEST_ENDPOINT=$AWS_ENDPOINT_URL\n{}",
        commands(PAGE, "Object Lock")?
    );
    west.machine.time = next_second()?;
    let too_late = west.machine.try_run(&recipe.replace("log-recovered", "too-late"))?;
    ensure!(too_late.code != 0 && too_late.last_command.contains("verify"), "{too_late:?}");
    west.machine.time = before;
    west.run(&recipe)?;
    ensure!(west.machine.count(&format!("{EXPORT} --archive s3://west/log-recovered"))? == 20);
    Ok(())
}

#[test]
fn object_without_a_lock_gets_one_and_an_overwritten_identity_stops_nothing() -> Result<()> {
    let create = "aws s3api create-bucket --bucket west --object-lock-enabled-for-bucket";
    let Some((_east, west)) = start_with(&format!("{create}; {}", lock_for(30)))? else { return Ok(()) };
    west.run("systemctl disable --now duramen-copy@west")?;
    extend(&west, "--delete")?;
    let unlocked = "main/shard-0001/snapshots/00000000000000009999";
    west.run(&format!(
        "aws s3api put-object-lock-configuration --bucket west --object-lock-configuration ObjectLockEnabled=Enabled
         echo | aws s3 cp - s3://west/log/{unlocked}; {}",
        lock_for(30)
    ))?;
    west.machine.try_run("duramen-archiver expire --extend-locks --delete")?;
    ensure!(west.run("date -u -d '+28 days' +%F")? < locked_until(&west, unlocked)?);
    let (due, objects) = extend(&west, "--all-locks")?;
    ensure!(due == objects && extend(&west, "")?.0 == 0);

    west.run(&format!("echo garbage | aws s3 cp - s3://west/log/pending.json; {}", lock_for(60)))?;
    ensure!(west.machine.try_run("duramen-archiver expire --extend-locks --delete")?.code != 0);
    ensure!(west.run("date -u -d '+56 days' +%F")? < locked_until(&west, "branches/main.json")?);
    Ok(())
}

#[test]
fn every_page_of_a_long_listing_is_extended() -> Result<()> {
    let create = "aws s3api create-bucket --bucket west --object-lock-enabled-for-bucket";
    let Some((_east, west)) = start_with(&format!("{create}; {}", lock_for(1)))? else { return Ok(()) };
    west.run("systemctl disable --now duramen-copy@west")?;
    let (_, before) = extend(&west, "")?;
    west.run(&format!(
        "mkdir many; seq -f 'many/%020g' 1000 2099 | xargs touch; aws s3 cp --quiet --recursive many s3://west/log/main/shard-0001/snapshots/; {}",
        lock_for(30)
    ))?;
    ensure!(extend(&west, "")? == (before + 1100, before + 1100));
    extend(&west, "--delete")?;
    let in_four_weeks = west.run("date -u -d '+28 days' +%F")?;
    ensure!(in_four_weeks < locked_until(&west, "pending.json")?);
    Ok(())
}

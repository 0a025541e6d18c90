//! The procedures of `second-archive.md`, between two MinIO servers with different credentials, and with a key for each archive.

mod locks;

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{Deadline, S3Server, free_addresses, workspace};
use serde_json::Value;

use super::{EXPORT, Machine, ON_REQUEST, READ, blocks, commands, inline, now};

const PAGE: &str = "second-archive.md";
const SWITCH_OVER: &str = "Switch over without loss";
const LOST_BUCKET: &str = "Replace a lost bucket";
/// Hides the records of `orders` in a site's archive. `BRING_BACK` undoes that.
const LOSE_RECORDS: &str = "aws s3 mv --recursive $DURAMEN_ARCHIVE/main/shard-0001/segments/ lost/";
const BRING_BACK: &str = "aws s3 mv --recursive lost/ $DURAMEN_ARCHIVE/main/shard-0001/segments/";
const LIST: &str = "duramen-restore list";

/// An account with a bucket of the same name, and a machine whose settings name that bucket.
struct Site {
    name: &'static str,
    machine: Machine,
    server: S3Server,
}

impl Site {
    /// Returns `None` if a tool is missing.
    fn new(name: &'static str) -> Result<Option<Self>> {
        let Some(aws) = duramen_tests::tool("aws")? else { return Ok(None) };
        let Some(server) = S3Server::minio_of(name)? else { return Ok(None) };
        let machine = Machine::install()?;
        std::os::unix::fs::symlink(aws, machine.path("bin/aws"))?;
        std::fs::rename(machine.path("bin/systemctl"), machine.path("bin/node-systemctl"))?;
        let systemctl = workspace().join("tests/tests/recovery/procedures/second_archive/systemctl");
        std::os::unix::fs::symlink(systemctl, machine.path("bin/systemctl"))?;
        machine.run(&format!(
            "touch restore.env /etc/duramen/expiry.env; duramen-archiver key generate {name}.key"
        ))?;
        let site = Self { name, machine, server };
        site.use_archive_of(&site, "log")?;
        Ok(Some(site))
    }

    fn use_archive_of(&self, owner: &Self, prefix: &str) -> Result<()> {
        let [listen] = free_addresses()?;
        let Self { name, machine, server } = owner;
        self.machine.configure(&format!(
            "{ON_REQUEST}\nDURAMEN_ARCHIVE=s3://{name}/{prefix}\nDURAMEN_ARCHIVE__KEY=file:{}\nDURAMEN_ARCHIVE__SINGLE_KEY=true\n\
             AWS_ENDPOINT_URL={}\nAWS_ACCESS_KEY_ID={name}\nAWS_SECRET_ACCESS_KEY={name}-secret\nAWS_REGION=us-east-1\n\
             AWS_CONFIG_FILE=/dev/null\nAWS_SHARED_CREDENTIALS_FILE=/dev/null\nCOPY_LISTEN={listen}\nCOPY_UNIT={}",
            machine.path(&format!("{name}.key")).display(),
            server.endpoint(),
            workspace().join("deploy/systemd/duramen-copy@.service").display()
        ))
    }

    fn run(&self, commands: &str) -> Result<String> {
        self.machine.run(commands)
    }

    /// Gives this site the profile and the key of `source`, and starts the service with `set_up`.
    fn follow(&self, source: &Self, set_up: &str) -> Result<()> {
        let Self { name, machine, server } = source;
        let profile = format!(
            "[profile {name}]\nendpoint_url = {}\naws_access_key_id = {name}\naws_secret_access_key = {name}-secret\n",
            server.endpoint()
        );
        std::fs::write(self.machine.path("aws.conf"), profile)?;
        let key = format!("{name}.key");
        std::fs::copy(machine.path(&key), self.machine.path(&key))?;
        // This user only exists if the package is installed.
        self.run(&set_up.replace("-o duramen-copy ", ""))?;
        let check = inline(PAGE, "Set it up", "curl")?.replace("127.0.0.1:7704", "$COPY_LISTEN");
        Deadline::after_secs(120).wait(|| self.run(&check)).map(drop)
    }

    fn wait_for_records(&self, count: usize) -> Result<()> {
        Deadline::after_secs(120).wait(|| {
            ensure!(self.machine.count(EXPORT)? == count);
            Ok(())
        })
    }

    /// Starts the node as a supervisor would, and then runs `commands`, which restore the cluster.
    fn restore(&self, commands: &str, current_branch: &str) -> Result<String> {
        self.run(
            "(for _ in $(seq 100); do systemctl start duramen && break; sleep 1; done) > waiting 2>&1 &",
        )?;
        self.run(&commands.replace(
            "duramen-restore cluster",
            &format!("duramen-restore cluster --wait 3m --confirm {current_branch}"),
        ))
    }

    /// Checks that a cluster restore fails while the archive lacks records, and leaves the copy attached.
    fn expect_rejection_without_records(&self, commands: &str, current_branch: &str) -> Result<()> {
        self.run(LOSE_RECORDS)?;
        let confirmed = commands.replace(
            "duramen-restore cluster",
            &format!("duramen-restore cluster --confirm {current_branch}"),
        );
        self.machine.fail(&confirmed, "duramen-restore cluster", 3)?;
        self.run(BRING_BACK)?;
        ensure!(self.run(LIST)?.contains("copy of"));
        Ok(())
    }

    fn fail_over(&self, current_branch: &str) -> Result<String> {
        self.restore(&commands(PAGE, "Fail over")?, current_branch)
    }
}

/// Starts a node with ten archived records at the first site, and its copy at the second. `prepare` runs at the second site first.
fn start_with(prepare: &str) -> Result<Option<(Site, Site)>> {
    if duramen_tests::needs_full_tier() {
        return Ok(None);
    }
    let (Some(east), Some(west)) = (Site::new("east")?, Site::new("west")?) else { return Ok(None) };
    east.server.make_bucket("east")?;
    east.run("systemctl start duramen")?;
    east.machine.append()?;
    west.run(prepare)?;
    west.follow(&east, &commands(PAGE, "Set it up")?)?;
    Ok(Some((east, west)))
}

fn start() -> Result<Option<(Site, Site)>> {
    start_with("aws s3 mb s3://west")
}

#[test]
fn second_site_takes_over_after_the_first_site_and_its_key_are_lost() -> Result<()> {
    let create_folder = "aws s3 mb s3://west; aws s3api put-object --bucket west --key log/";
    let Some((east, west)) = start_with(create_folder)? else { return Ok(()) };
    east.machine.append()?;
    west.wait_for_records(20)?;
    Deadline::after_secs(60).wait(|| {
        east.run("systemctl restart duramen")?;
        let status = east.run("duramenctl archive status")?;
        ensure!(status.contains("second archive") && status.contains("west: "), "{status}");
        // The metrics are sampled after the node has read the report.
        Deadline::after_secs(20).wait(|| {
            east.run(
                "curl -s $DURAMEN_ADMIN/metrics | grep -Fx 'duramen_second_archive_failing{copy=\"west\"} 0'",
            )
        })
    })?;

    drop(east);
    west.run("rm east.key /etc/duramen/copies/east.key")?;
    Deadline::after_secs(120).wait(|| {
        ensure!(west.run(LIST)?.contains("copy of s3://east/log, unreachable since"));
        Ok(())
    })?;
    west.machine.fail("curl --fail http://$COPY_LISTEN/health", "curl", 22)?;
    let diagnosis =
        blocks("RUNBOOK.md", "Second archive", "bash")?.concat().replace("127.0.0.1:7704", "$COPY_LISTEN");
    let found = west.run(&format!("journalctl() {{ cat journal; }}\n{diagnosis}"))?;
    ensure!(found.matches("the source has been unreachable since").count() >= 2, "{found}");

    // An empty node waits, and neither serves nor claims the copied branch.
    west.run("systemctl start duramen > waiting 2>&1 &")?;
    Deadline::after_secs(60).wait(|| west.run("grep 'waiting for a failover' journal"))?;
    ensure!(west.machine.try_run("duramenctl health")?.code == 2);
    west.expect_rejection_without_records(&commands(PAGE, "Fail over")?, "main")?;
    let plan = west.fail_over("main")?;
    ensure!(plan.contains("all branches were complete") && plan.contains("detaches     this copy"), "{plan}");
    ensure!(west.machine.count(READ)? == 20);
    west.machine.append()?;
    west.run("duramen-restore verify --full")?;
    ensure!(!west.run(LIST)?.contains("copy of"));
    Deadline::after_secs(120).wait(|| west.run("grep -x 0 copy.exit")).map(drop)
}

#[test]
fn records_that_missed_the_copy_are_imported_whatever_their_timestamps() -> Result<()> {
    let Some((east, west)) = start()? else { return Ok(()) };
    east.run("seq 3 | duramenctl append payments; seq 3 | duramenctl append trimmed")?;
    east.machine.append()?;
    west.wait_for_records(20)?;
    west.run("systemctl disable --now duramen-copy@west")?;
    east.run(r#"echo '{"value":"late","timestamp":1000}' | duramenctl append orders --import"#)?;
    east.run("echo 4 | duramenctl append payments; echo 4 | duramenctl append trimmed; echo 4 | duramenctl append new")?;
    east.run("duramenctl stream trim trimmed 4; systemctl stop duramen")?;
    let plan = west.fail_over("main")?;
    let restored = plan
        .lines()
        .find_map(|line| line.strip_prefix("restores     main at "))
        .context("the plan has a time")?;
    let procedure = format!(
        "export AWS_CONFIG_FILE=aws.conf FIRST='s3://east/log?profile=east&key=file:east.key' RESTORED={restored}\n{}",
        commands(PAGE, "Get the records that missed the copy")?
    );
    east.run(LOSE_RECORDS)?;
    west.machine.fail(&procedure, "export", 3)?;
    east.run(BRING_BACK)?;
    west.run(&procedure)?;
    ensure!(west.machine.count(READ)? == 21 && west.run(READ)?.contains("late"));

    // Each stream gets only its own records, and none if the comparison would miss some.
    for (stream, code, records) in [("payments", 0, 4), ("trimmed", 1, 3), ("new", 5, 0)] {
        let ran = west.machine.try_run(&procedure.replace("orders", stream))?;
        let found = west.machine.try_run(&format!("duramenctl read {stream} 2>/dev/null"))?.output;
        ensure!((ran.code, found.lines().count()) == (code, records), "{stream}: {ran:?} {found}");
    }
    Ok(())
}

#[test]
fn copy_without_its_own_objects_is_unhealthy_and_becomes_an_ordinary_archive() -> Result<()> {
    let Some((east, west)) = start()? else { return Ok(()) };
    west.run("duramen-archiver key export recovery.json; aws s3 mv s3://west/log/pending.json .")?;
    // An unreachable source makes the next pass a full one.
    drop(east);
    Deadline::after_secs(120)
        .wait(|| west.run("curl -s http://$COPY_LISTEN/health | grep 'has lost pending.json'"))?;
    west.run("systemctl disable --now duramen-copy@west")?;
    west.run("aws s3 cp pending.json s3://west/log/; aws s3 rm --recursive s3://west/log/_copy/")?;
    ensure!(west.machine.try_run(EXPORT)?.code != 0);
    let reference = duramen_tests::text("docs/reference/command-results.md");
    let (_, section) =
        reference.split_once("### Lost objects of the copy service").context("it has the section")?;
    let procedure =
        section.split("```").nth(1).and_then(|block| block.strip_prefix("sh")).context("it has commands")?;
    west.run(LOSE_RECORDS)?;
    west.machine.fail(procedure, "verify", 3)?;
    west.run(BRING_BACK)?;
    west.run(procedure)?;
    ensure!(west.machine.count(EXPORT)? == 10);
    Ok(())
}

#[test]
fn switchover_and_failback_lose_nothing() -> Result<()> {
    let Some((east, west)) = start()? else { return Ok(()) };
    let [stop, catch_up] =
        <[String; 2]>::try_from(blocks(PAGE, SWITCH_OVER, "sh")?).ok().context("two blocks")?;
    west.run("systemctl disable --now duramen-copy@west")?;
    // A forgotten client keeps a node busy.
    east.run("touch busy; (while [ -e busy ]; do echo 1 | duramenctl append other; duramenctl archive flush; sleep 2; done) > /dev/null 2>&1 &")?;
    let early = west.machine.try_run(&catch_up)?;
    east.run("rm busy")?;
    ensure!(early.code == 1 && early.output.contains("still being written"), "{early:?}");
    east.run(&format!("seq 10 | duramenctl append orders\n{stop}"))?;

    // The copy lacks the last records for as long as the source is down.
    east.server.kill()?;
    ensure!(west.machine.try_run(&catch_up)?.code == 1);
    east.server.start_again()?;
    west.run(&inline(PAGE, SWITCH_OVER, "duramen-restore verify")?)?;
    west.run(&format!("export DURAMEN_ARCHIVE__KEY_ID={}\n{catch_up}", "5a".repeat(16)))?;
    west.fail_over("main")?;
    ensure!(west.machine.count(READ)? == 20);
    ensure!(west.machine.try_run(&catch_up)?.output.contains("the copy is detached"));

    east.use_archive_of(&east, "back")?;
    let reversed = commands(PAGE, "Set it up")?
        .replace("s3://east/log?profile=east", "s3://west/log?profile=west")
        .replace("KEY=file:/etc/duramen/copies/east.key", "KEY=file:/etc/duramen/copies/west.key")
        .replace(
            "--to s3://west/log --to-key file:/etc/duramen/copies/west.key",
            "--to s3://east/back --to-key file:/etc/duramen/copies/east.key",
        );
    east.follow(&west, &reversed)?;
    west.run(&format!("seq 10 | duramenctl append orders\n{stop}"))?;
    east.run(&format!(
        "id=$({} | grep -oP 'key id \\K\\w+'); echo DURAMEN_ARCHIVE__KEY_ID=$id >> /etc/duramen/duramen.env",
        catch_up.trim()
    ))?;
    east.fail_over("main-restore-001")?;
    ensure!(east.machine.count(READ)? == 30);
    east.machine.append()?;
    east.run("duramen-restore verify --full; test -d /var/lib/duramen/.old-main").map(drop)
}

#[test]
fn time_before_an_intrusion_survives_forgeries_and_the_destruction_of_the_source() -> Result<()> {
    let Some((east, west)) = start()? else { return Ok(()) };
    let before = now();
    east.run(
        "duramenctl stream delete orders; duramenctl archive flush
         duramen-restore cluster --latest --confirm main
         echo forged | duramenctl append ransom; duramenctl archive flush",
    )?;
    let catch_up = blocks(PAGE, SWITCH_OVER, "sh")?.pop().context("it has blocks")?.replace("--final", "");
    west.run(&catch_up)?;
    east.run(
        "systemctl stop duramen
         duramen-archiver expire --window 1min --delete --yes
         echo garbage | aws s3 cp - s3://east/log/main/shard-0001/manifest/00000000000000000000
         aws s3 rm --recursive s3://east/log/main/shard-0001/segments/",
    )?;
    west.machine.try_run(&catch_up)?;
    east.run("aws s3 rm --recursive s3://east/log/")?;
    let stalled = west.machine.try_run(&catch_up)?;
    ensure!(stalled.code == 1 && stalled.output.contains("source_contradicts"), "{stalled:?}");
    west.run("duramen-archiver expire --merge --delete --yes")?;

    let procedure = commands(PAGE, "Recover from a compromised account")?;
    west.expect_rejection_without_records(&format!("BEFORE={before}\n{procedure}"), "main-restore-001")?;
    let plan = west.restore(&format!("BEFORE={before}\n{procedure}"), "main-restore-001")?;
    ensure!(plan.contains("STALLED"), "{plan}");
    ensure!(west.machine.count(READ)? == 10);
    ensure!(!west.run("duramenctl stream list")?.contains("ransom"));
    west.run("duramen-restore verify --full").map(drop)
}

#[test]
fn running_node_continues_in_the_copy_and_uploads_what_it_lacks() -> Result<()> {
    let Some((east, west)) = start()? else { return Ok(()) };
    let [detach, check] =
        <[String; 2]>::try_from(blocks(PAGE, LOST_BUCKET, "sh")?).ok().context("two blocks")?;
    west.run("systemctl disable --now duramen-copy@west")?;
    east.machine.append()?;
    east.server.kill()?;
    east.run("seq 10 | duramenctl append orders")?;

    // A node can't write the copy while that is attached.
    east.use_archive_of(&west, "log")?;
    let key_id = west.run("duramen-archiver key list --json | grep -oP '\"key_id\": ?\"\\K\\w+'")?;
    east.run(&format!("kill -9 $(cat duramen.pid); rm duramen.pid; echo DURAMEN_ARCHIVE__KEY_ID={} >> /etc/duramen/duramen.env", key_id.trim()))?;
    Deadline::after_secs(60).wait(|| east.run("! duramenctl health"))?;
    let rejected = east.machine.try_run("systemctl start duramen")?;
    ensure!(rejected.code == 1 && rejected.output.contains("copy_attached"), "{rejected:?}");
    west.machine.fail(&detach, "--detach", 2)?;

    let settings = west.run(&detach.replace("--detach", "--detach --yes"))?;
    ensure!(settings.contains(&format!("DURAMEN_ARCHIVE__KEY_ID={key_id}")), "{settings}");
    ensure!(west.machine.count(EXPORT)? == 10);
    east.run("systemctl restart duramen")?;
    east.run(&check)?;
    ensure!(west.machine.count(EXPORT)? == 30);
    let listing: Value = serde_json::from_str(&west.run(&format!("{LIST} --json"))?)?;
    ensure!(
        listing["copy"].is_null() && listing["branches"].as_array().map(Vec::len) == Some(1),
        "{listing}"
    );
    Ok(())
}

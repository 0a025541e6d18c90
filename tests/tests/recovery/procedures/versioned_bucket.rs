//! The `aws` commands of "Recover a lost bucket" and "Close the gaps of a copy", on MinIO with versioning.

use std::fmt::Write as _;
use std::sync::Arc;

use anyhow::{Result, ensure};
use duramen_tests::{Bucket, Deadline, S3Server};

use super::lost_bucket::procedure;
use super::{EXPORT, Machine, ON_REQUEST, blocks, gaps, inline, now};

const PAGE: &str = "disaster-recovery.md";
const HEADING: &str = "Recover a lost bucket";
/// The start of the incident in the page's example.
const DOCUMENTED_INCIDENT: &str = "2027-01-04T12:00:00";

struct Site {
    machine: Machine,
    bucket: Bucket,
    replica: Bucket,
}

impl Site {
    /// Starts a node with ten archived records. Returns `None` if a tool is missing.
    fn start() -> Result<Option<Self>> {
        let Some(aws) = duramen_tests::tool("aws")? else { return Ok(None) };
        let Some(server) = S3Server::minio()?.map(Arc::new) else { return Ok(None) };
        let bucket = server.bucket()?;
        bucket.enable_versioning()?;
        let machine = Machine::install()?;
        std::os::unix::fs::symlink(aws, machine.path("bin/aws"))?;
        let mut settings = format!(
            "{ON_REQUEST}\nDURAMEN_ARCHIVE='{}'\nAWS_ENDPOINT_URL={}\nAWS_DEFAULT_REGION=us-east-1\n\
             AWS_CONFIG_FILE=/dev/null\nAWS_SHARED_CREDENTIALS_FILE=/dev/null\n",
            bucket.archive_url("log"),
            server.endpoint()
        );
        for (name, value) in bucket.environment() {
            writeln!(settings, "{name}='{value}'")?;
        }
        machine.configure(&settings)?;
        machine.run("systemctl start duramen")?;
        machine.append()?;
        Ok(Some(Self { machine, bucket, replica: server.bucket()? }))
    }

    fn fill_in(&self, commands: &str) -> String {
        commands
            .replace("BUCKET", self.bucket.name())
            .replace("REPLICA", self.replica.name())
            .replace("PREFIX", "log")
    }

    fn run(&self, commands: &str) -> Result<String> {
        self.machine.run(&self.fill_in(commands))
    }
}

#[test]
fn only_the_delete_markers_of_the_incident_are_removed() -> Result<()> {
    let Some(site) = Site::start()? else { return Ok(()) };
    let undelete = blocks(PAGE, HEADING, "bash")?.concat();
    let this_second = || now()[..DOCUMENTED_INCIDENT.len()].to_owned();
    // A listing without any marker must not lead to a request.
    let without_markers = undelete.replace("PREFIX/", "PREFIX/main/");
    site.run(&without_markers.replace("aws s3api delete-object", "false"))?;

    site.run("echo 1 | aws s3 cp - s3://BUCKET/PREFIX/expired; aws s3 rm s3://BUCKET/PREFIX/expired")?;
    let before = this_second();
    let incident = Deadline::after_secs(10).wait(|| {
        let second = this_second();
        ensure!(second > before);
        Ok(second)
    })?;
    site.run("aws s3 rm --recursive s3://BUCKET/PREFIX/main/shard-0001/")?;
    site.run(&undelete.replace(DOCUMENTED_INCIDENT, &incident))?;
    ensure!(site.machine.count(EXPORT)? == 10);
    site.run(&procedure()?)?;
    site.machine.fail(&site.fill_in("aws s3 ls s3://BUCKET/PREFIX/expired"), "aws s3 ls", 1).map(drop)
}

#[test]
fn replica_with_a_gap_is_copied_back_and_completed() -> Result<()> {
    let Some(site) = Site::start()? else { return Ok(()) };
    site.machine.append()?;
    site.machine.append()?;
    site.run(
        "aws s3 sync s3://BUCKET/PREFIX s3://REPLICA/PREFIX --exclude main/shard-0001/manifest/00000000000000000001
         aws s3 rm --recursive s3://BUCKET/PREFIX",
    )?;
    site.run(&inline(PAGE, HEADING, "aws s3 sync")?)?;
    site.machine.fail(&procedure()?, "verify", 3)?;
    gaps::recover(&site.machine, &site.fill_in(&blocks(PAGE, "Close the gaps of a copy", "bash")?.concat()))?;
    ensure!(site.machine.count(EXPORT)? == 30);
    Ok(())
}

//! Checks what each of the archive's IAM policies allows and denies, on a MinIO that enforces them.
//!
//! MinIO doesn't support the `s3:if-none-match` condition, so the tests check that the policy has it and then remove it.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use duramen_archive::{Hold, Random, Store};
use duramen_tests::{Bucket, Deadline, NodeSettings, ServerKind, programs, python, run};
use duramen_types::{BranchName, SystemClock};
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use serde_json::Value;

use super::{Terraform, only, workspace};

/// Temporary credentials that are limited by a policy.
pub(super) struct Session(pub(super) Vec<(String, String)>);

impl Session {
    /// Returns `None` if there is no Python to request the credentials with.
    pub(super) fn of(bucket: &Bucket, policy: &Value) -> Result<Option<Self>> {
        let Some(python) = python()? else { return Ok(None) };
        let mut child = Command::new(python)
            .arg(workspace().join("tests/minio/session"))
            .arg(bucket.server().endpoint())
            .envs(bucket.environment())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        child.stdin.take().context("a pipe was asked for")?.write_all(policy.to_string().as_bytes())?;
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "no session for {policy:#}");
        let text = String::from_utf8(output.stdout)?;
        let made =
            text.lines().filter_map(|line| line.split_once('=')).map(|(n, v)| (n.to_owned(), v.to_owned()));
        // The bucket's variables come first, so that the region is kept and the keys are overridden.
        Ok(Some(Self(bucket.environment().into_iter().chain(made).collect())))
    }

    fn value(&self, name: &str) -> &str {
        self.0.iter().rev().find(|(given, _)| given == name).map_or("", |(_, value)| value)
    }

    fn store(&self, bucket: &Bucket) -> Result<AmazonS3> {
        let _ = duramen_tls::crypto_provider().install_default();
        Ok(AmazonS3Builder::new()
            .with_endpoint(bucket.server().endpoint())
            .with_allow_http(true)
            .with_virtual_hosted_style_request(false)
            .with_region("us-east-1")
            .with_bucket_name(bucket.name())
            .with_access_key_id(self.value("AWS_ACCESS_KEY_ID"))
            .with_secret_access_key(self.value("AWS_SECRET_ACCESS_KEY"))
            .with_token(self.value("AWS_SESSION_TOKEN"))
            .build()?)
    }

    fn restore(&self, bucket: &Bucket, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&programs()?.duramen_restore);
        command.args(arguments).args(["--archive", &bucket.archive_url("duramen")]);
        run(command.envs(self.0.iter().cloned()))
    }
}

/// Returns the policy without the condition that MinIO doesn't support.
fn for_minio(resources: &[Value], name: &str) -> Result<Value> {
    let text = only(resources, "aws_iam_policy", name)?["policy"].as_str().context("a policy is text")?;
    without_create_only(name, serde_json::from_str(text)?)
}

pub(super) fn without_create_only(name: &str, mut policy: Value) -> Result<Value> {
    for statement in policy["Statement"].as_array_mut().context("a policy has statements")? {
        if statement["Action"] == "s3:PutObject" && statement["Effect"] == "Allow" {
            ensure!(
                statement["Condition"] == serde_json::json!({ "Null": { "s3:if-none-match": "false" } }),
                "{name} may replace objects: {statement:#}"
            );
            statement.as_object_mut().context("a statement is an object")?.remove("Condition");
        }
    }
    Ok(policy)
}

fn expect_denied<T>(what: &str, result: Result<T>) -> Result<()> {
    match result {
        Ok(_) => bail!("{what} is allowed"),
        Err(error) => {
            let text = format!("{error:#}").to_lowercase();
            ensure!(
                text.contains("denied") || text.contains("permission") || text.contains("forbidden"),
                "{what}: {text}"
            );
            Ok(())
        }
    }
}

/// Each expected row is the name of an attachment, its role and its archive policy.
#[test]
fn each_role_has_its_own_policy_and_none_may_delete() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    for (example, expected) in [
        ("single-vm", &[("archive", "node", "node")] as &[_]),
        (
            "ecs",
            &[
                ("task", "task", "node"),
                ("verify", "verify", "verify"),
                ("cluster_restore", "cluster_restore", "cluster_restore"),
            ],
        ),
    ] {
        let resources = terraform.apply(example, "acme-duramen")?;
        for (attachment, role, policy) in expected {
            let attached = only(&resources, "aws_iam_role_policy_attachment", attachment)?;
            ensure!(
                attached["policy_arn"] == only(&resources, "aws_iam_policy", policy)?["arn"],
                "{attached:#}"
            );
            ensure!(attached["role"] == only(&resources, "aws_iam_role", role)?["name"], "{attached:#}");
        }
        // No role may delete unless someone deliberately attaches the expiry policy.
        let expiry = &only(&resources, "aws_iam_policy", "expiry")?["arn"];
        let given = resources.iter().filter(|resource| resource["type"] == "aws_iam_role_policy_attachment");
        let given = given.filter(|resource| &resource["values"]["policy_arn"] == expiry).count();
        ensure!(given == 0, "{example} grants the permission to delete");
    }
    Ok(())
}

#[test]
fn window_days_adds_a_scheduled_expiry_task() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    std::fs::write(terraform.example("ecs").join("terraform.tfvars"), "window_days = 45\nmerge = true")?;
    let resources = terraform.apply("ecs", "acme-duramen")?;
    let of = |kind| only(&resources, kind, "expiry");
    let role = of("aws_iam_role")?;
    let attached = of("aws_iam_role_policy_attachment")?;
    let task = of("aws_ecs_task_definition")?;
    ensure!(attached["policy_arn"] == of("aws_iam_policy")?["arn"] && attached["role"] == role["name"]);
    ensure!(task["task_role_arn"] == role["arn"]);
    ensure!(
        of("aws_scheduler_schedule")?["target"][0]["ecs_parameters"][0]["task_definition_arn"] == task["arn"]
    );
    ensure!(
        task["container_definitions"]
            .as_str()
            .is_some_and(|text| text.contains(r#"["expire","--window","45d","--merge","--delete","--yes"]"#))
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn boot_policy_allows_reading_only_the_package() -> Result<()> {
    let Some(terraform) = Terraform::find_even_if_unchanged()? else { return Ok(()) };
    let bucket = Bucket::create()?;
    if bucket.server().kind() == ServerKind::InProcess {
        println!("passed over: only a MinIO enforces policies");
        return Ok(());
    }
    let package = format!(
        "-var=package={{ bucket = \"{}\", key = \"builds/duramen.tar.gz\", sha256 = \"{}\" }}",
        bucket.name(),
        "a".repeat(64)
    );
    terraform.apply_with("single-vm", "acme-duramen", &[&package])?;
    let resources = terraform.resources("single-vm")?;
    let text = only(&resources, "aws_iam_role_policy", "boot")?["policy"].as_str().context("it is text")?;
    let mut policy: Value = serde_json::from_str(text)?;
    // Keep only the statements that MinIO supports.
    let statements = policy["Statement"].as_array_mut().context("a policy has statements")?;
    statements
        .retain(|statement| statement["Action"].as_str().is_some_and(|action| action.starts_with("s3:")));
    ensure!(statements.len() == 1, "{text}");
    let Some(machine) = Session::of(&bucket, &policy)? else { return Ok(()) };
    let mine = Path::from("builds/duramen.tar.gz");
    let theirs = Path::from("builds/other.tar.gz");
    for key in [&mine, &theirs] {
        bucket.store().put(key, "x".into()).await?;
    }
    let store = machine.store(&bucket)?;
    store.get(&mine).await?;
    expect_denied("another object", store.get(&theirs).await.map_err(Into::into))?;
    expect_denied("replacing the package", store.put(&mine, "y".into()).await.map_err(Into::into))?;
    let listed: Result<Vec<_>, _> = store.list(None).try_collect().await;
    expect_denied("a list of packages", listed.map_err(Into::into))
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_policies_allow_only_each_roles_operations() -> Result<()> {
    let Some(terraform) = Terraform::find_even_if_unchanged()? else { return Ok(()) };
    let bucket = Bucket::create()?;
    if bucket.server().kind() == ServerKind::InProcess {
        println!("passed over: only a MinIO enforces policies");
        return Ok(());
    }
    let resources = terraform.apply("archive-only", bucket.name())?;
    let session = |name| Session::of(&bucket, &for_minio(&resources, name)?);
    let (Some(node), Some(reader), Some(expiry), Some(verifier)) =
        (session("node")?, session("restore")?, session("expiry")?, session("verify")?)
    else {
        return Ok(());
    };

    // With only its own policy, a node starts, archives, reads back and restarts, and reports that it may not delete.
    let directory = tempfile::tempdir()?;
    let mut settings = NodeSettings::in_directory(directory.path())
        .archive_in(&bucket, "duramen")
        .set("archive.segment_age", "1s")
        .set("log.append_timeout", "2m");
    for (name, value) in &node.0 {
        settings = settings.variable(name, value);
    }
    let mut running = settings.start()?;
    let records = format!("{}/v1/tenants/default/streams/s/records", running.client_url());
    let agent = ureq::Agent::config_builder().timeout_global(Some(std::time::Duration::from_secs(180)));
    let agent = agent.build().new_agent();
    agent.post(format!("{records}?ack=archived")).send("a record")?;
    let check = agent.post(format!("{}/admin/archive/check", running.admin_url())).send_empty()?;
    let check = check.into_body().read_to_string()?;
    ensure!(!check.contains("failed") && check.contains("noted"), "{check}");
    agent.post(format!("{}/admin/archive/flush", running.admin_url())).send_empty()?;
    ensure!(running.terminate()?.success(), "the node did not stop cleanly");
    running.start_again()?;
    ensure!(running.terminate()?.success(), "the node did not stop cleanly");
    let identity = Path::from("duramen/archive.json");
    let mine = node.store(&bucket)?;
    expect_denied("the node's delete", mine.delete(&identity).await.map_err(Into::into))?;
    let elsewhere = Path::from("elsewhere/object");
    expect_denied("writing beside the archive", mine.put(&elsewhere, "x".into()).await.map_err(Into::into))?;
    for key in [
        "_floors/1",
        "main/shard-0001/expired/1",
        "main/shard-0001/merged/1",
        "moved.json",
        "pending.json",
        "_aborts/1",
        "_copy/1",
        "_locks/1",
        "branches/main-restore-001.json",
    ] {
        let path = Path::from(format!("duramen/{key}"));
        expect_denied(key, mine.put(&path, "x".into()).await.map_err(Into::into))?;
    }

    // A reader can run every read-only command, but can't create a branch.
    for arguments in [
        &["list"] as &[_],
        &["plan", "--latest"],
        &["export", "--all", "--latest"],
        &["verify", "--full", "--dry-run"],
        &["show", "archive.json"],
    ] {
        reader.restore(&bucket, arguments)?;
    }
    expect_denied("a reader's branch", reader.restore(&bucket, &["branch", "mine", "--latest"]))?;
    expect_denied("a reader's delete", reader.store(&bucket)?.delete(&identity).await.map_err(Into::into))?;

    // A verifier reads everything and stores its report. The next run resumes from that report.
    verifier.restore(&bucket, &["verify", "--full", "--since"])?;
    let of_verdicts = Path::from("duramen/verdicts");
    let verdicts: Vec<_> = bucket.store().list(Some(&of_verdicts)).try_collect().await?;
    ensure!(verdicts.len() == 1, "{verdicts:?}");
    verifier.restore(&bucket, &["verify", "--full", "--since"])?;
    expect_denied("a verifier's branch", verifier.restore(&bucket, &["branch", "mine", "--latest"]))?;
    let store = verifier.store(&bucket)?;
    expect_denied("a verifier's delete", store.delete(&verdicts[0].location).await.map_err(Into::into))?;

    // Once expiry is in use, readers place holds.
    let expire = duramen_tests::Tool::archiver(&bucket.archive_url("duramen"))?
        .bucket(&bucket)
        .line("expire --window 30d --delete --yes");
    let as_role =
        |role: &Session| role.0.iter().fold(expire.clone(), |tool, (name, value)| tool.variable(name, value));
    as_role(&reader).fail(1, &["permission denied"])?;
    as_role(&expiry).succeed()?;
    reader.restore(&bucket, &["export", "--all", "--latest"])?;
    verifier.restore(&bucket, &["verify"])?;
    let holds = bucket.store().list(Some(&Path::from("duramen/holds"))).try_collect::<Vec<_>>().await?;
    ensure!(holds.len() == 4, "two belong to the denied branches: {holds:?}");

    let scratch = tempfile::tempdir()?;
    let drill = ["drill", "--keep-free", "0", "--scratch", &scratch.path().to_string_lossy()];
    verifier.restore(&bucket, &drill)?;
    // On EC2, drills have the node's role.
    for role in [&verifier, &node] {
        role.restore(&bucket, &[&drill[..], &["--sample", "1MiB"]].concat())?;
    }
    let of_samples = Path::from("duramen/verdicts/samples/main");
    let samples: Vec<_> = bucket.store().list(Some(&of_samples)).try_collect().await?;
    ensure!(samples.len() == 2, "{samples:?}");

    // A node places and renews holds for stream restores, but only the expiry role deletes a branch.
    let clock = Arc::new(SystemClock::new());
    let archive = Store::new(Arc::new(node.store(&bucket)?), "duramen".into(), clock, Random::from_system());
    let hour = std::time::Duration::from_secs(3600);
    Hold::place(&archive, &BranchName::default(), "a stream restore", hour)
        .await?
        .renew(&archive, hour)
        .await?;
    node.restore(&bucket, &["branch", "create", "side", "--latest"])?;
    for command in ["delete", "undelete"] {
        expect_denied(command, node.restore(&bucket, &["branch", command, "side"]))?;
        expiry.restore(&bucket, &["branch", command, "side"])?;
    }

    // Only its own role can restore the cluster, and it can create no other branch.
    let restorer = session("cluster_restore")?.context("the other roles have sessions")?;
    let restore = ["cluster", "--latest", "--confirm", "main", "--wait", "0s"];
    for (role, session) in
        [("node", &node), ("expiry", &expiry), ("reader", &reader), ("verifier", &verifier)]
    {
        expect_denied(role, session.restore(&bucket, &restore))?;
    }
    expect_denied(
        "another cluster",
        restorer.restore(&bucket, &["cluster", "--latest", "--branch", "side", "--confirm", "side"]),
    )?;
    expect_denied("a restorer's branch", restorer.restore(&bucket, &["branch", "mine", "--latest"]))?;
    ensure!(
        restorer
            .restore(&bucket, &restore)
            .is_err_and(|error| format!("{error:#}").contains("the restore continues"))
    );
    running.start_again()?;
    Deadline::after_secs(60).wait(|| {
        ensure!(running.admin_page("/status")?["branch"] == "main-restore-001");
        restorer.restore(&bucket, &["show", "main-restore-001/founded.json"])
    })?;
    ensure!(running.terminate()?.success(), "the node did not stop cleanly");

    // The expiry role can delete, but only inside the archive.
    let theirs = expiry.store(&bucket)?;
    let probe = Path::from("duramen/checks/00000000-0000-4000-8000-000000000000");
    mine.put(&probe, "x".into()).await?;
    theirs.delete(&probe).await?;
    bucket.store().put(&elsewhere, "x".into()).await?;
    expect_denied("a delete beside the archive", theirs.delete(&elsewhere).await.map_err(Into::into))?;
    let listed: Result<Vec<_>, _> = theirs.list(Some(&Path::from("elsewhere"))).try_collect().await;
    expect_denied("a list beside the archive", listed.map_err(Into::into))
}

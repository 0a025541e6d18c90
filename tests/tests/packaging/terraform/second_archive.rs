//! The example with two accounts. MinIO enforces its policies on the commands of its tasks.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use duramen_tests::{Deadline, NodeSettings, S3Server, Tool, free_addresses};
use serde_json::{Value, json};

use super::policies::{Session, without_create_only};
use super::{Terraform, indexed, one, only};

/// The policy of the resource whose `field` has this value.
fn policy(resources: &[Value], kind: &str, field: &str, value: &str) -> Result<Value> {
    let found = resources.iter().filter(|found| found["type"] == kind && found["values"][field] == value);
    Ok(serde_json::from_str(one(found, value)?["values"]["policy"].as_str().context("a policy is text")?)?)
}

/// Keeps the statements that MinIO supports, without their principals.
fn for_minio(mut policy: Value, prefix_of_sid: &str) -> Result<Value> {
    let statements = policy["Statement"].as_array_mut().context("a policy has statements")?;
    statements.retain(|statement| {
        statement["Action"].to_string().contains("s3:")
            && statement["Sid"].as_str().is_some_and(|sid| sid.starts_with(prefix_of_sid))
    });
    for statement in statements {
        statement.as_object_mut().context("a statement is an object")?.remove("Principal");
    }
    without_create_only(prefix_of_sid, policy)
}

fn command_of(task: &Value) -> Result<Vec<String>> {
    let containers: Value =
        serde_json::from_str(task["container_definitions"].as_str().context("it is text")?)?;
    Ok(serde_json::from_value(containers[0]["command"].clone())?)
}

#[test]
fn tasks_work_with_their_own_policies_and_the_service_cannot_detach() -> Result<()> {
    let Some(terraform) = Terraform::find_even_if_unchanged()? else { return Ok(()) };
    let Some(server) = S3Server::minio()?.map(Arc::new) else { return Ok(()) };
    let source = server.bucket()?;
    // The example allows only short names.
    server.make_bucket("acme")?;
    server.make_bucket("acme-copy")?;
    let resources = terraform.apply("two-accounts", "acme")?;
    let role = &only(&resources, "aws_iam_role", "service")?["arn"];
    let grant = only(&resources, "aws_kms_grant", "other_account")?;
    ensure!(&grant["grantee_principal"] == role && grant["operations"] == json!(["Decrypt"]), "{grant}");
    let of_source = policy(&resources, "aws_s3_bucket_policy", "bucket", "acme")?;
    ensure!(of_source.to_string().matches(&role.to_string()).count() == 3, "{of_source}");
    let lock = only(&resources, "aws_s3_bucket_object_lock_configuration", "archive")?;
    ensure!(lock["bucket"] == "acme-copy" && lock["rule"][0]["default_retention"][0]["days"] == 30, "{lock}");

    let directory = tempfile::tempdir()?;
    let url = |bucket: &str| format!("s3://{bucket}/duramen?endpoint={}", server.endpoint());
    let node = NodeSettings::in_directory(directory.path())
        .archive_in(&source, "")
        .set("archive.url", &url("acme"))
        .start()?;
    Tool::ctl(&node)?.line("append orders").input("1\n").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    let with_policy = |tool: Tool, policy: Value| -> Result<Tool> {
        let session = Session::of(&source, &policy)?.context("Terraform's tests have Python")?;
        let tool = session.0.iter().fold(tool, |tool, (name, value)| tool.variable(name, value));
        Ok(tool.variable("AWS_ENDPOINT_URL", server.endpoint()))
    };
    let of_service = for_minio(policy(&resources, "aws_iam_role_policy", "name", "copy")?, "")?;
    let of_role = |name: &str| {
        for_minio(policy(&resources, "aws_iam_policy", "name", &format!("acme-copy-{name}"))?, "")
    };

    // There is no KMS here, so both archives are plain.
    let [listen] = free_addresses()?;
    let mut command = command_of(only(&resources, "aws_ecs_task_definition", "service")?)?;
    ensure!(command.iter().filter(|word| word.contains("key=aws-kms:arn:")).count() == 2, "{command:?}");
    command.retain(|word| !word.contains("key="));
    let words =
        command.join(" ").replace("0.0.0.0:7704", &listen.to_string()).replace("eu-central-1", "us-east-1");
    let archiver = Tool::at(&duramen_tests::programs()?.duramen_archiver);
    let mut service = with_policy(archiver.clone(), of_service.clone())?.line(&words).spawn()?;
    let reader = with_policy(Tool::restore(&url("acme"))?, for_minio(of_source, "Readers")?)?;
    service.wait_until(Deadline::after_secs(60), || {
        ureq::get(format!("http://{listen}/health")).call()?;
        reader.clone().line("show verdicts/copies/duramen-copy/00000000000000000001.json").succeed()
    })?;

    let job = |name| command_of(indexed(&resources, "aws_ecs_task_definition", "job", name)?);
    let copy = Tool::restore(&url("acme-copy"))?;
    for name in ["verify", "verify-all", "sample-drill"] {
        let words = job(name)?
            .join(" ")
            .replace("/var/lib/duramen", &format!("{} --keep-free 0", directory.path().display()));
        with_policy(copy.clone(), of_role("verify")?)?.line(&words).succeed()?;
    }
    // This bucket has no lock, which the job can tell only if it may ask.
    let expiry = with_policy(Tool::archiver(&url("acme-copy"))?, of_role("expiry")?)?;
    expiry.args(job("expire")?).fail(1, &["no default retention period"])?;
    let detach = Tool::archiver(&url("acme-copy"))?.line("copy --detach --yes");
    with_policy(detach.clone(), of_service)?.fail(1, &["denied"])?;
    with_policy(detach, of_role("cluster-restore")?)?.succeed().map(drop)
}

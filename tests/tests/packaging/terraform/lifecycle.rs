//! Builds and removes every example with the commands in its README, and upgrades the examples of the last release.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use duramen_tests::{run, skip, workspace};

use super::runner::{Terraform, declares, example_names};

/// Release 0.2.0.
const RELEASE: &str = "2d78640ba7e6c835a7e438db3d1ef3507755add3";

/// The variables that enable TLS and expiry.
const OPTIONS: [(&str, &str); 2] = [
    (
        "access_secret_arn",
        "\"arn:aws:secretsmanager:eu-central-1:123456789012:secret:duramen-access-AbCdEf\"",
    ),
    ("window_days", "30"),
];

/// The check that failed, attached to an error as its context.
#[derive(Debug, PartialEq)]
enum Check {
    Apply,
    EmptyPlan,
    Destroy,
    DataKept,
}

impl std::fmt::Display for Check {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "the check {self:?} failed")
    }
}

/// One example in a mock account.
struct Deployment<'a> {
    terraform: Terraform,
    example: &'a str,
}

impl<'a> Deployment<'a> {
    /// Sets those `options` that the example has. Returns `None` like [`Terraform::find`].
    fn new(example: &'a str, options: &[(&str, &str)]) -> Result<Option<Self>> {
        let Some(terraform) = Terraform::find()? else { return Ok(None) };
        let options = options.iter().filter(|(name, _)| declares(example, name));
        let lines: Vec<_> = options.map(|(name, value)| format!("{name} = {value}")).collect();
        std::fs::write(terraform.example(example).join("options.auto.tfvars"), lines.join("\n"))?;
        Ok(Some(Self { terraform, example }))
    }

    /// Applies the example of the last release, and then switches to today's files.
    fn released(example: &'a str, options: &[(&str, &str)]) -> Result<Option<Self>> {
        if run(Command::new("git").current_dir(workspace()).args(["cat-file", "-e", RELEASE])).is_err() {
            skip("this checkout lacks the last release (git fetch --unshallow gets it)");
            return Ok(None);
        }
        let Some(deployment) = Self::new(example, options)? else { return Ok(None) };
        deployment.terraform.check_out(RELEASE)?;
        deployment.terraform.apply_with(example, "acme-duramen", &[])?;
        deployment.terraform.check_out_working_tree()?;
        Ok(Some(deployment))
    }

    fn shell(&self, commands: &str) -> Result<String> {
        self.terraform.shell(self.example, commands)
    }

    /// Runs the first plain code block under a heading of the README.
    fn follow_readme(&self, heading: &str) -> Result<String> {
        let readme = std::fs::read_to_string(self.terraform.example(self.example).join("README.md"))?;
        let section = readme.split("\n## ").find(|section| section.lines().next() == Some(heading));
        let commands = section.and_then(|section| section.split("\n```\n").nth(1));
        let commands = commands.with_context(|| format!("the README has no commands under {heading}"))?;
        // The READMEs leave out the package's checksum.
        self.shell(&commands.replace('…', &"a".repeat(64)))
    }

    /// Returns the volumes and buckets in the state, each as its type, index and ID.
    fn storage(&self) -> Result<BTreeSet<[String; 3]>> {
        let resources = self.terraform.resources(self.example)?;
        let storage: BTreeSet<_> = resources
            .iter()
            .filter(|resource| resource["type"] == "aws_ebs_volume" || resource["type"] == "aws_s3_bucket")
            .map(|resource| [&resource["type"], &resource["index"], &resource["values"]["id"]])
            .map(|fields| fields.map(|field| field.as_str().unwrap_or_default().to_owned()))
            .collect();
        ensure!(!storage.is_empty(), "there is no volume or bucket");
        Ok(storage)
    }

    fn build_and_remove(&self) -> Result<()> {
        self.build().context(Check::Apply)?;
        self.shell("terraform plan -detailed-exitcode").context(Check::EmptyPlan)?;
        let storage = self.storage()?;
        self.remove().context(Check::Destroy)?;
        storage.iter().try_for_each(|[kind, _, id]| self.expect_in_account(kind, id)).context(Check::DataKept)
    }

    fn build(&self) -> Result<()> {
        let output = self.follow_readme("Build")?;
        ensure!(output.contains("Apply complete!") && !output.contains("Warning:"), "{output}");
        Ok(())
    }

    fn remove(&self) -> Result<()> {
        if self.storage()?.iter().any(|[kind, ..]| kind == "aws_ebs_volume") {
            let error = self
                .shell("terraform destroy -refresh=false")
                .err()
                .context("the volumes are unprotected")?;
            ensure!(format!("{error:#}").contains("prevent_destroy"), "{error:#}");
        }
        self.follow_readme("Remove")?;
        let left = self.shell("terraform state list")?;
        ensure!(left.trim().is_empty(), "these resources are left: {left}");
        Ok(())
    }

    /// Checks that a volume exists, or that a bucket exists and is versioned.
    fn expect_in_account(&self, kind: &str, id: &str) -> Result<()> {
        let (query, expected) = match kind {
            "aws_ebs_volume" => ("ec2 describe-volumes --query 'Volumes[].State' --volume-ids", "available"),
            _ => ("s3api get-bucket-versioning --query Status --bucket", "Enabled"),
        };
        let status = self.shell(&format!("aws --output text {query} {id}"))?;
        ensure!(status.trim() == expected, "{id}: {status}");
        Ok(())
    }

    /// Applies the current files to the existing state, with unchanged variables.
    fn upgrade(&self) -> Result<()> {
        let before = self.storage()?;
        let output = self.terraform.apply_with(self.example, "acme-duramen", &[]).context(Check::Apply)?;
        self.expect_same_storage(&before, &output).context(Check::DataKept)?;
        self.terraform.plan(self.example, &["-detailed-exitcode"]).context(Check::EmptyPlan).map(drop)
    }

    fn expect_same_storage(&self, before: &BTreeSet<[String; 3]>, apply_output: &str) -> Result<()> {
        let after = self.storage()?;
        ensure!(*before == after, "{before:?} became {after:?}");
        // A replaced bucket keeps its ID. The bucket's settings, such as versioning, are resources with that ID too.
        for [.., id] in before {
            ensure!(
                !apply_output.contains(&format!("Destroying... [id={id}]")),
                "{id} was destroyed: {apply_output}"
            );
        }
        Ok(())
    }
}

fn build_and_remove_examples(options: &[(&str, &str)]) -> Result<()> {
    for example in example_names()? {
        let Some(deployment) = Deployment::new(&example, options)? else { return Ok(()) };
        deployment.build_and_remove().with_context(|| example.clone())?;
    }
    Ok(())
}

fn upgrade_examples(options: &[(&str, &str)]) -> Result<()> {
    for example in ["ecs", "single-vm", "three-vms"] {
        let Some(deployment) = Deployment::released(example, options)? else { return Ok(()) };
        deployment.upgrade().context(example)?;
    }
    Ok(())
}

#[test]
fn examples_with_tls_apply_converge_and_destroy() -> Result<()> {
    // Encryption is not in `OPTIONS`, because an upgrade can't switch it on.
    build_and_remove_examples(&[&OPTIONS[..], &[("encrypt", "true")]].concat())
}

#[test]
#[ignore = "slow: run by `just deployments`"]
fn examples_without_tls_apply_converge_and_destroy() -> Result<()> {
    build_and_remove_examples(&[])
}

#[test]
fn upgrade_without_tls_keeps_volumes_and_buckets() -> Result<()> {
    upgrade_examples(&[])
}

#[test]
#[ignore = "slow: run by `just deployments`"]
fn upgrade_with_tls_keeps_volumes_and_buckets() -> Result<()> {
    upgrade_examples(&OPTIONS)
}

fn expect_failure(outcome: Result<()>, check: &Check, cause: &str) -> Result<()> {
    let error = outcome.err().with_context(|| format!("the check {check:?} missed {cause}"))?;
    let matches = error.downcast_ref() == Some(check) && format!("{error:#}").contains(cause);
    ensure!(matches, "expected the check {check:?} to report {cause}: {error:#}");
    Ok(())
}

#[test]
#[ignore = "slow: run by `just deployments`"]
fn checks_fail_on_a_broken_module_or_readme() -> Result<()> {
    let module = "modules/archive/main.tf";
    let readme = "examples/archive-only/README.md";
    for (example, file, from, to, check, cause) in [
        // Only the API can reject this, because the provider's schema takes any JSON as a policy.
        ("archive-only", module, "\"Allow\"", "\"Permit\"", Check::Apply, "MalformedPolicyDocument"),
        ("archive-only", module, "= var.tags", "= { run = uuid() }", Check::EmptyPlan, "updated in-place"),
        ("archive-only", readme, "terraform state rm module.archive\n", "", Check::DataKept, "NoSuchBucket"),
        ("single-vm", "modules/vm/main.tf", "prevent_destroy = true", "", Check::Destroy, "unprotected"),
        (
            "ecs",
            "examples/ecs/README.md",
            "Value=false",
            "Value=true",
            Check::Destroy,
            "OperationNotPermitted",
        ),
    ] {
        let Some(deployment) = Deployment::new(example, &[])? else { return Ok(()) };
        deployment.terraform.edit(file, from, to)?;
        expect_failure(deployment.build_and_remove(), &check, cause)?;
    }
    Ok(())
}

/// Renaming a resource without a `moved` block destroys it, even if it had `prevent_destroy`.
#[test]
#[ignore = "slow: run by `just deployments`"]
fn upgrade_check_fails_on_a_renamed_resource() -> Result<()> {
    for (example, kind, name, cause) in [
        ("single-vm", "aws_ebs_volume", "data", "became"),
        ("archive-only", "aws_s3_bucket_versioning", "archive", "was destroyed"),
    ] {
        let Some(deployment) = Deployment::released(example, &[])? else { return Ok(()) };
        deployment
            .shell(&format!(r#"sed -i -E 's/({kind}(\.|" ")){name}/\1renamed/g' ../../modules/*/*.tf"#))?;
        expect_failure(deployment.upgrade(), &Check::DataKept, cause)?;
    }
    Ok(())
}

/// The other tests attach to a running provider, for which Terraform skips the version constraints.
#[test]
fn examples_accept_the_tested_provider_version() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    for example in example_names()? {
        let output = terraform.shell(&example, "env -u TF_REATTACH_PROVIDERS terraform init")?;
        ensure!(output.contains("Installed hashicorp/aws"), "{example}: {output}");
    }
    Ok(())
}

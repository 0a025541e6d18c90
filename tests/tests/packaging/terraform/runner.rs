//! Runs Terraform in a sandbox, on a temporary copy of the Terraform files.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use anyhow::{Context, Result, anyhow, ensure};
use duramen_tests::{run, workspace};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::sandbox::Sandbox;

const STATE_FILE: &str = "terraform.tfstate";

/// The state file that an apply wrote, or its error message.
type Outcome = Arc<OnceLock<Result<String, String>>>;

/// The outcomes of [`Terraform::apply`], by their inputs.
static OUTCOMES: Mutex<BTreeMap<String, Outcome>> = Mutex::new(BTreeMap::new());

/// Returns the names of all examples.
pub(super) fn example_names() -> Result<Vec<String>> {
    let listed = run(Command::new("ls").arg(workspace().join("terraform/examples")))?;
    ensure!(!listed.is_empty(), "there are no examples");
    Ok(listed.lines().map(str::to_owned).collect())
}

/// Whether an example has a variable.
pub(super) fn declares(example: &str, variable: &str) -> bool {
    let file = workspace().join(format!("terraform/examples/{example}/variables.tf"));
    std::fs::read_to_string(file).is_ok_and(|text| text.contains(&format!("variable \"{variable}\"")))
}

/// Returns values for an example's variables. The subnets are listed in `tests/terraform/mock_aws.py`.
fn variables(example: &str, bucket: &str) -> Vec<(&'static str, String)> {
    let subnet = |number| format!("subnet-0123456789abcdef{number}");
    let package = json!({ "bucket": "acme", "key": "duramen.tar.gz", "sha256": "a".repeat(64) });
    let mut variables = vec![
        ("bucket_name", bucket.to_owned()),
        ("subnet_id", subnet(0)),
        ("subnet_ids", json!([1, 2, 3].map(subnet)).to_string()),
        ("client_cidrs", json!(["10.0.0.0/8"]).to_string()),
        ("operator_cidrs", json!(["10.1.0.0/16"]).to_string()),
        ("package", package.to_string()),
        ("image", "registry.example/duramen:0.5.0".to_owned()),
    ];
    variables.retain(|(name, _)| declares(example, name));
    variables
}

/// A temporary copy of the Terraform files, and a mock AWS account.
///
/// The examples use the same resource names, so the account holds one example at a time. Moving on to another one empties it.
pub(super) struct Terraform {
    copy: TempDir,
    sandbox: OnceCell<Sandbox>,
    /// The directory whose resources are in the account.
    deployed: RefCell<Option<PathBuf>>,
}

impl Terraform {
    /// Prints a notice and returns `None` if the sandbox is unavailable.
    pub(super) fn find() -> Result<Option<Self>> {
        // CI sets this while `tests/deployments/passed` has the hash of these tests' inputs.
        if std::env::var_os("DURAMEN_TERRAFORM_UNCHANGED").is_some() {
            duramen_testing::record_skip("the Terraform files are unchanged since these tests passed");
            return Ok(None);
        }
        Self::find_even_if_unchanged()
    }

    /// Like [`Self::find`], for tests that also depend on the binaries.
    pub(super) fn find_even_if_unchanged() -> Result<Option<Self>> {
        if !Sandbox::is_available()? {
            return Ok(None);
        }
        let copy = tempfile::Builder::new().prefix("duramen-terraform-").tempdir()?;
        let terraform = Self { copy, sandbox: OnceCell::new(), deployed: RefCell::new(None) };
        terraform.check_out_working_tree()?;
        Ok(Some(terraform))
    }

    /// Replaces the files with those of the working tree, without the state and variables of any real deployment there.
    pub(super) fn check_out_working_tree(&self) -> Result<()> {
        self.replace_files("tar -c --exclude='.terraform*' --exclude='*.tfstate*' --exclude='*.tfvars*'")
    }

    /// Replaces the files with those of a commit.
    pub(super) fn check_out(&self, commit: &str) -> Result<()> {
        self.replace_files(&format!("git archive {commit}"))
    }

    /// Replaces all files, except state and variables, with the tar archive that `archiver` prints.
    fn replace_files(&self, archiver: &str) -> Result<()> {
        let script = format!(
            r#"find "$0" ! -type d ! -name '*.tfstate' ! -name '*.tfvars' -delete
            {archiver} terraform deploy | tar -x --no-same-owner -C "$0""#
        );
        let mut command = Command::new("bash");
        command.current_dir(workspace()).args(["-eo", "pipefail", "-c", &script]).arg(self.copy.path());
        run(&mut command).map(drop)
    }

    /// Returns the copy of a path below `terraform/`.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.copy.path().join("terraform").join(path)
    }

    pub(super) fn example(&self, name: &str) -> PathBuf {
        self.path("examples").join(name)
    }

    /// Replaces text in a file below `terraform/`. Fails if the file doesn't contain it.
    pub(super) fn edit(&self, file: &str, from: &str, to: &str) -> Result<()> {
        let text = std::fs::read_to_string(self.path(file))?;
        ensure!(text.contains(from), "{file} doesn't contain {from}");
        Ok(std::fs::write(self.path(file), text.replace(from, to))?)
    }

    /// Adds `arguments` to the example's `node` module, and removes its `settings`.
    pub(super) fn set_node_arguments(&self, example: &str, arguments: &str) -> Result<()> {
        let file = self.example(example).join("main.tf");
        let text = std::fs::read_to_string(&file)?;
        let lines: Vec<_> = text.lines().filter(|line| !line.starts_with("  settings ")).collect();
        let module = lines.iter().position(|line| *line == "module \"node\" {").context("it has a node")?;
        let (before, after) = lines.split_at(module + 2);
        ensure!(before.last().is_some_and(|line| line.starts_with("  source = ")), "{text}");
        Ok(std::fs::write(&file, format!("{}\n{arguments}\n{}\n", before.join("\n"), after.join("\n")))?)
    }

    pub(super) fn run(&self, example: &str, arguments: &[&str]) -> Result<String> {
        self.run_in(&format!("examples/{example}"), arguments)
    }

    /// Runs Terraform in a subdirectory of `terraform/`.
    pub(super) fn run_in(&self, folder: &str, arguments: &[&str]) -> Result<String> {
        let directory = self.path(folder);
        if matches!(arguments, ["plan" | "apply" | "destroy", ..]) {
            self.claim_account(&directory)?;
        }
        run(self.command("terraform", &directory)?.args(arguments))
    }

    /// Runs shell commands in the example's directory, and approves every Terraform prompt.
    pub(super) fn shell(&self, example: &str, commands: &str) -> Result<String> {
        let directory = self.example(example);
        self.claim_account(&directory)?;
        let approvals = ["TF_CLI_ARGS_apply", "TF_CLI_ARGS_destroy"].map(|name| (name, "-auto-approve"));
        run(self.command("bash", &directory)?.args(["-euc", commands]).envs(approvals))
    }

    /// Runs `terraform plan` with the default [`variables`] and `options`, and returns its output.
    pub(super) fn plan(&self, example: &str, options: &[&str]) -> Result<String> {
        self.run_with_variables(example, "acme-duramen", &["plan"], options)
    }

    /// Runs `terraform apply` with the default [`variables`] and `options`, and returns its output.
    pub(super) fn apply_with(&self, example: &str, bucket: &str, options: &[&str]) -> Result<String> {
        self.run_with_variables(example, bucket, &["apply", "-auto-approve"], options)
    }

    /// Applies the example and returns its resources, which stay in the account for later commands.
    pub(super) fn deploy(&self, example: &str, bucket: &str) -> Result<Vec<Value>> {
        self.apply_with(example, bucket, &[])?;
        self.resources(example)
    }

    /// Returns the resources that the example creates in an empty account.
    ///
    /// Tests with identical files share one apply, so only the state file remains. To change the resources afterwards, use
    /// [`deploy`](Self::deploy) instead.
    pub(super) fn apply(&self, example: &str, bucket: &str) -> Result<Vec<Value>> {
        let inputs = format!("{example} {bucket} {}", self.checksum(example)?);
        let outcome =
            OUTCOMES.lock().unwrap_or_else(PoisonError::into_inner).entry(inputs).or_default().clone();
        let file = self.example(example).join(STATE_FILE);
        let apply = || -> Result<String> {
            self.deployed.take();
            if file.exists() {
                std::fs::remove_file(&file)?;
            }
            self.apply_with(example, bucket, &[])?;
            Ok(std::fs::read_to_string(&file)?)
        };
        let state = outcome.get_or_init(|| apply().map_err(|error| format!("{error:#}")));
        self.deployed.take();
        std::fs::write(&file, state.as_ref().map_err(|error| anyhow!("{error}"))?)?;
        self.resources(example)
    }

    /// Returns the resources in the example's state, each with its `mode`, `type`, `name`, `index` and `values`.
    ///
    /// This reads the state file, because `terraform show` takes seconds to load the provider's schema.
    pub(super) fn resources(&self, example: &str) -> Result<Vec<Value>> {
        let state: Value = serde_json::from_slice(&std::fs::read(self.example(example).join(STATE_FILE))?)?;
        let mut resources = Vec::new();
        for resource in state["resources"].as_array().into_iter().flatten() {
            for instance in resource["instances"].as_array().into_iter().flatten() {
                resources.push(json!({
                    "mode": resource["mode"],
                    "type": resource["type"],
                    "name": resource["name"],
                    "index": instance["index_key"],
                    "values": instance["attributes"],
                }));
            }
        }
        ensure!(!resources.is_empty(), "{example} has no resources");
        Ok(resources)
    }

    /// Returns a checksum of the files that an apply of the example can read.
    fn checksum(&self, example: &str) -> Result<String> {
        let script = r#"find deploy terraform/modules "terraform/examples/$0" -type f \
            ! -path '*/.terraform*' ! -name '*.tfstate*' -exec sha256sum {} + | sort | sha256sum"#;
        run(Command::new("bash")
            .current_dir(self.copy.path())
            .args(["-o", "pipefail", "-c", script, example]))
    }

    fn run_with_variables(
        &self,
        example: &str,
        bucket: &str,
        command: &[&str],
        options: &[&str],
    ) -> Result<String> {
        self.run(example, &["init"])?;
        let variables: Vec<_> =
            variables(example, bucket).iter().map(|(name, value)| format!("-var={name}={value}")).collect();
        let variables: Vec<_> = variables.iter().map(String::as_str).collect();
        self.run(example, &[command, &variables, options].concat())
    }

    /// Empties the account, unless it holds the resources of `directory`.
    fn claim_account(&self, directory: &Path) -> Result<()> {
        if self.deployed.borrow().as_deref() != Some(directory) {
            // Terraform would create everything again, and a check that nothing is replaced would always pass.
            ensure!(
                !directory.join(STATE_FILE).exists(),
                "the resources of {} are not in the account: use `deploy`, and one example at a time",
                directory.display()
            );
            self.sandbox()?.reset()?;
            self.deployed.replace(Some(directory.to_owned()));
        }
        Ok(())
    }

    fn command(&self, program: &str, directory: &Path) -> Result<Command> {
        let mut command = self.sandbox()?.command(program);
        // The rolling restart of an ECS cluster needs real tasks.
        command.current_dir(directory).env("TF_VAR_rolling_restart", "false");
        Ok(command)
    }

    fn sandbox(&self) -> Result<&Sandbox> {
        if let Some(sandbox) = self.sandbox.get() {
            return Ok(sandbox);
        }
        let sandbox = Sandbox::acquire()?;
        Ok(self.sandbox.get_or_init(|| sandbox))
    }
}

impl Drop for Terraform {
    fn drop(&mut self) {
        if let Some(sandbox) = self.sandbox.take() {
            sandbox.release();
        }
    }
}

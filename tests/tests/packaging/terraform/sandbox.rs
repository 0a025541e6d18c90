//! A mock AWS account and the real AWS provider in a network namespace, started with `tests/terraform/sandbox`.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use duramen_tests::{run, skip, tool, workspace};

/// Sandboxes that no test is using. They are reused because one takes seconds to start, and they end with this process.
static IDLE: Mutex<Vec<Sandbox>> = Mutex::new(Vec::new());

/// Prints the environment as one line, and keeps the sandbox alive until standard input is closed.
const KEEP_ALIVE: &str =
    "import json, os, sys; print(json.dumps(dict(os.environ)), flush=True); sys.stdin.read()";

pub(super) struct Sandbox {
    process: Child,
    environment: BTreeMap<String, String>,
}

impl Sandbox {
    /// Prints a notice and returns `false` if this machine lacks the tools or the permission for a sandbox.
    pub(super) fn is_available() -> Result<bool> {
        for needed in ["terraform-provider-aws", "unshare", "ip", "curl"] {
            if tool(needed)?.is_none() {
                return Ok(false);
            }
        }
        if let Err(error) = run(Command::new("unshare").args(["--map-root-user", "--net", "true"])) {
            skip(format_args!("a network namespace can't be created: {error}"));
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns a sandbox for the caller alone. Its account may have resources until it is [reset](Self::reset).
    pub(super) fn acquire() -> Result<Self> {
        let idle = IDLE.lock().unwrap_or_else(PoisonError::into_inner).pop();
        idle.map_or_else(|| Self::start(&[]), Ok)
    }

    /// Makes the sandbox available to other tests.
    pub(super) fn release(self) {
        IDLE.lock().unwrap_or_else(PoisonError::into_inner).push(self);
    }

    fn start(caller_environment: &[(&str, &str)]) -> Result<Self> {
        let mut process = Command::new(workspace().join("tests/terraform/sandbox"))
            .args(["python3", "-c", KEEP_ALIVE])
            .envs(caller_environment.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut line = String::new();
        BufReader::new(process.stdout.take().context("stdout is piped")?).read_line(&mut line)?;
        ensure!(!line.is_empty(), "the sandbox did not start: {}", process.wait()?);
        Ok(Self { process, environment: serde_json::from_str(&line)? })
    }

    /// Deletes everything in the account except its subnets.
    pub(super) fn reset(&self) -> Result<()> {
        run(self.command("sh").args(["-c", "curl -fsS -X POST $AWS_ENDPOINT_URL/reset"])).map(drop)
    }

    /// Returns a command that runs `program` in the sandbox.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.env_clear().envs(&self.environment).arg(format!("--target={}", self.process.id()));
        command.args(["--user", "--net", "--preserve-credentials", program]);
        command
    }
}

#[test]
fn sandbox_has_only_loopback_and_drops_credentials() -> Result<()> {
    if !Sandbox::is_available()? {
        return Ok(());
    }
    let names =
        ["AWS_SECRET_ACCESS_KEY", "AWS_PROFILE", "AWS_ENDPOINT_URL_EC2", "TF_VAR_name", "https_proxy"];
    let sandbox = Sandbox::start(&names.map(|name| (name, "from-the-caller")))?;
    let environment = run(&mut sandbox.command("env"))?;
    let leaked: Vec<_> = environment.lines().filter(|line| line.contains("from-the-caller")).collect();
    ensure!(leaked.is_empty(), "{leaked:?}");

    let links = run(sandbox.command("ip").args(["-brief", "link", "show", "up"]))?;
    ensure!(links.lines().count() == 1 && links.starts_with("lo "), "{links}");
    // Terraform's requests are sent by the provider, which is a separate process.
    let providers: serde_json::Value = serde_json::from_str(&sandbox.environment["TF_REATTACH_PROVIDERS"])?;
    let provider = format!("/proc/{}/ns/net", providers["registry.terraform.io/hashicorp/aws"]["Pid"]);
    let namespace = |link: &str| run(sandbox.command("readlink").arg(link));
    ensure!(namespace(&provider)? == namespace("/proc/self/ns/net")?, "the provider is outside the sandbox");
    sandbox.release();
    Ok(())
}

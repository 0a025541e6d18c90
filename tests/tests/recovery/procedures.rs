//! Plays the manual's procedures for the archive word for word: as they are written, and from bad starts in which they must not report
//! success. `docs/runbook.rs` runs the whole runbook in order.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

mod aborted_moves;
mod erasure;
mod exports;
mod gaps;
mod going_back;
mod kept_points;
mod lost_bucket;
mod lost_disk;
mod lost_keys;
mod possibly_lost;
mod restores;
mod salvage;
mod second_archive;
mod stream_restores;
mod tokens;
mod upkeep;
mod versioned_bucket;

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{NodeProcess, NodeSettings, Tool, free_addresses, programs, text, workspace};
use duramen_types::{Clock as _, SystemClock};

/// The time in the pages' examples.
const DOCUMENTED_TIME: &str = "2027-01-04T12:00:00Z";

/// A node that archives only on request, so that it writes nothing while a test replaces its objects.
const ON_REQUEST: &str = "DURAMEN_ARCHIVE__SEGMENT_AGE=1h";
const EXPORT: &str = "duramen-restore export orders --latest";
const READ: &str = "duramenctl read orders --json";
const LOSE_LAST_SEGMENT: &str = r#"rm "$(ls archive/main/shard-0001/segments/* | tail -n 1)""#;
const LOSE_LAST_MANIFEST: &str = r#"rm "$(ls archive/main/shard-0001/manifest/* | tail -n 1)""#;

/// A section of a page in `docs/operations`.
fn section(page: &str, heading: &str) -> Result<String> {
    let content = text(&format!("docs/operations/{page}"));
    let (_, rest) = content
        .split_once(&format!("\n## {heading}\n"))
        .with_context(|| format!("{page} has no section {heading:?}"))?;
    Ok(rest.split_once("\n## ").map_or(rest, |(section, _)| section).to_owned())
}

/// The first command within the prose of a section that begins with `start`.
fn inline(page: &str, heading: &str, start: &str) -> Result<String> {
    let section = section(page, heading)?;
    let found = section.split('`').find(|code| code.starts_with(start));
    Ok(found.with_context(|| format!("{heading:?} of {page} has no `{start}`"))?.to_owned())
}

/// The blocks in one language of a section, including those within lists.
fn blocks(page: &str, heading: &str, language: &str) -> Result<Vec<String>> {
    let section = section(page, heading)?;
    let fenced = section.split("```").skip(1).step_by(2);
    let blocks = Vec::from_iter(
        fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).map(str::to_owned),
    );
    ensure!(!blocks.is_empty(), "{heading:?} of {page} has no commands");
    Ok(blocks)
}

fn commands(page: &str, heading: &str) -> Result<String> {
    Ok(blocks(page, heading, "sh")?.concat())
}

fn now() -> String {
    duramen_client::when::format(SystemClock::new().now())
}

/// A machine with the package's files under a test directory. Its node has one data shard, and archives to the directory `archive`.
struct Machine {
    root: tempfile::TempDir,
    clients: String,
    admin: String,
    /// The replacements of the client and admin addresses that the pages give to a second node.
    second: [String; 2],
    /// The replacement of [`DOCUMENTED_TIME`].
    time: String,
}

/// The result of a script, which stops at the first command that fails.
#[derive(Debug)]
struct Outcome {
    code: i32,
    /// Standard output and standard error.
    output: String,
    last_command: String,
}

impl Machine {
    /// Starts the node. `settings` are lines of `duramen.env`.
    fn start(settings: &str) -> Result<Self> {
        let machine = Self::install()?;
        machine.configure(&format!("DURAMEN_ARCHIVE={}\n{settings}", machine.archive()))?;
        machine.run("systemctl start duramen")?;
        Ok(machine)
    }

    /// A machine without a node of its own, whose tools use a cluster member and its archive.
    fn beside(member: &NodeProcess, admin: &str) -> Result<Self> {
        let mut machine = Self::install()?;
        member.client_url().trim_start_matches("http://").clone_into(&mut machine.clients);
        admin.trim_start_matches("http://").clone_into(&mut machine.admin);
        std::os::unix::fs::symlink(member.data().with_file_name("archive"), machine.path("archive"))?;
        machine.configure(&format!("DURAMEN_ARCHIVE={}", machine.archive()))?;
        Ok(machine)
    }

    fn install() -> Result<Self> {
        let [clients, admin, second @ ..] = free_addresses::<4>()?.map(|address| address.to_string());
        let machine =
            Self { root: tempfile::tempdir()?, clients, admin, second, time: DOCUMENTED_TIME.to_owned() };
        for directory in ["bin", "etc/duramen", "var/lib", "var/tmp"] {
            std::fs::create_dir_all(machine.path(directory))?;
        }
        std::fs::copy(workspace().join("tests/tests/docs/runbook/systemctl"), machine.path("bin/systemctl"))?;
        let config = format!(
            "[node]\ndata = {:?}\n[cluster]\nshards = 1\n[listen]\nclients = {:?}\nadmin = {:?}\n\
             [archive]\nsnapshot_schedule = \"0 0 0 29 2 *\"\n",
            machine.path("var/lib/duramen").display().to_string(),
            machine.clients,
            machine.admin
        );
        std::fs::write(machine.path("etc/duramen/duramen.toml"), config)?;
        machine.configure("")?;
        Ok(machine)
    }

    fn configure(&self, settings: &str) -> Result<()> {
        Ok(std::fs::write(self.path("etc/duramen/duramen.env"), format!("{settings}\n"))?)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn archive(&self) -> String {
        format!("file://{}", self.path("archive").display())
    }

    /// Runs commands in a shell that has loaded `duramen.env`, with this machine's paths in place of the documented ones.
    fn try_run(&self, commands: &str) -> Result<Outcome> {
        let script = format!("set -a; . /etc/duramen/duramen.env; set +a\n{commands}")
            .replace("/var/lib/duramen", &self.path("var/lib/duramen").display().to_string())
            .replace("/etc/duramen", &self.path("etc/duramen").display().to_string())
            .replace("/var/tmp", &self.path("var/tmp").display().to_string())
            .replace("127.0.0.1:7800", &self.second[0])
            .replace("127.0.0.1:7802", &self.second[1])
            .replace("s3://bucket/prefix", &self.archive())
            .replace(DOCUMENTED_TIME, &self.time)
            // This user only exists if the package is installed.
            .replace("chown -R duramen: ", "chown -R \"$(id -un):\" ");
        let script =
            format!("set -eu -o pipefail\ntrap 'echo \"$BASH_COMMAND\" > last-command' EXIT\n{script}");
        let built = programs()?.duramen.parent().context("a program is in a directory")?.to_owned();
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let path = [self.path("bin"), built].into_iter().chain(std::env::split_paths(&inherited));
        let mut bash = Command::new("bash");
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("DURAMEN_") || name.starts_with("AWS_")) {
                bash.env_remove(name);
            }
        }
        // A node that the script starts would keep a pipe open.
        let file = std::fs::File::create(self.path("output"))?;
        let status = bash
            .args(["-c", &script])
            .envs(duramen_tests::test_key_variables())
            .current_dir(self.root.path())
            .env("PATH", std::env::join_paths(path)?)
            .env("RUNBOOK_ROOT", self.root.path())
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("XDG_CONFIG_HOME", "/dev/null")
            .env("DURAMEN_ENDPOINT", format!("http://{}", self.clients))
            .env("DURAMEN_ADMIN", format!("http://{}", self.admin))
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .status()?;
        Ok(Outcome {
            code: status.code().unwrap_or(-1),
            output: std::fs::read_to_string(self.path("output"))?,
            last_command: std::fs::read_to_string(self.path("last-command"))?,
        })
    }

    fn run(&self, commands: &str) -> Result<String> {
        let outcome = self.try_run(commands)?;
        let journal = std::fs::read_to_string(self.path("journal")).unwrap_or_default();
        ensure!(outcome.code == 0, "{outcome:?}\n---- the node's log ----\n{journal}");
        Ok(outcome.output)
    }

    /// Checks that the commands stop with this exit code, at the one that contains `command`. Returns their output.
    fn fail(&self, commands: &str, command: &str, code: i32) -> Result<String> {
        let outcome = self.try_run(commands)?;
        ensure!(outcome.code == code && outcome.last_command.contains(command), "{outcome:?}");
        Ok(outcome.output)
    }

    /// Archives ten more records of `orders`.
    fn append(&self) -> Result<()> {
        self.run("seq 10 | duramenctl append orders --ack archived; duramenctl archive flush").map(drop)
    }

    /// The number of lines that a command prints to standard output.
    fn count(&self, command: &str) -> Result<usize> {
        Ok(self.run(&format!("{command} 2> errors | wc -l"))?.trim().parse()?)
    }

    /// Runs a page's `duramen serve` command for a second node in the background, and waits until that node is ready.
    fn start_second(&self, command: &str) -> Result<()> {
        self.run(&format!(
            "{} >> journal 2>&1 & echo $! > second.pid\nduramenctl health --admin 127.0.0.1:7802 --degraded-ok --wait 60s",
            command.trim_end()
        ))
        .map(drop)
    }

    /// Starts another node with an empty directory on a branch of the archive.
    fn node_on(&self, branch: &str) -> NodeSettings {
        NodeSettings::in_directory(&self.path(&format!("node-on-{branch}")))
            .archive_in_directory(&self.path("archive"))
            .set("archive.branch", branch)
    }

    /// Forks the branch `staging`, and returns its node, which has written last.
    fn start_staging(&self) -> Result<NodeProcess> {
        self.run("duramen-restore branch staging --latest")?;
        let staging = self.node_on("staging").start()?;
        Tool::ctl(&staging)?.line("append tests --ack archived").input("1\n").succeed()?;
        Tool::ctl(&staging)?.line("archive flush").succeed()?;
        Ok(staging)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        for file in ["duramen.pid", "second.pid"] {
            let Ok(pid) = std::fs::read_to_string(self.path(file)) else { continue };
            let _ = Command::new("kill").args(["-9", pid.trim()]).stderr(Stdio::null()).status();
        }
    }
}

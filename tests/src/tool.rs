//! Runs a command-line binary.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::{Bucket, NodeProcess, Process, programs};

/// A binary with its arguments; [`Tool::run`] runs it.
#[derive(Debug, Clone)]
pub struct Tool {
    program: PathBuf,
    arguments: Vec<OsString>,
    environment: Vec<(String, String)>,
    input: Vec<u8>,
}

/// The exit code and output of a finished command.
#[derive(Debug, Clone)]
pub struct Ran {
    /// The exit code, or -1 if a signal killed the process.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Tool {
    /// Uses the binary at the given path.
    pub fn at(program: &Path) -> Self {
        Self {
            program: program.to_owned(),
            arguments: Vec::new(),
            environment: Vec::new(),
            input: Vec::new(),
        }
    }

    /// `duramen`.
    pub fn node() -> Result<Self> {
        Ok(Self::at(&programs()?.duramen))
    }

    /// `duramenctl`, with the addresses and the bootstrap token of `node`.
    pub fn ctl(node: &NodeProcess) -> Result<Self> {
        let tool = Self::at(&programs()?.duramenctl).variable("DURAMEN_TOKEN", &node.first_token());
        Ok(tool.variable("DURAMEN_ENDPOINT", &node.client_url()).variable("DURAMEN_ADMIN", &node.admin_url()))
    }

    /// `duramen-restore` on the archive at `url`.
    pub fn restore(url: &str) -> Result<Self> {
        Ok(Self::at(&programs()?.duramen_restore).variable("DURAMEN_ARCHIVE", url))
    }

    /// `duramen-archiver` on the archive at `url`.
    pub fn archiver(url: &str) -> Result<Self> {
        Ok(Self::at(&programs()?.duramen_archiver).variable("DURAMEN_ARCHIVE", url))
    }

    /// Adds arguments.
    #[must_use]
    pub fn args<T: Into<OsString>>(mut self, arguments: impl IntoIterator<Item = T>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Adds the words of a command line that needs no quoting.
    #[must_use]
    pub fn line(self, words: &str) -> Self {
        self.args(words.split_whitespace())
    }

    /// Sets an environment variable. Variables that begin with `DURAMEN_` or `AWS_` are never inherited.
    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Passes the credentials for `bucket` in the environment.
    #[must_use]
    pub fn bucket(self, bucket: &Bucket) -> Self {
        bucket.environment().iter().fold(self, |tool, (name, value)| tool.variable(name, value))
    }

    /// Sets the standard input, which is empty by default.
    #[must_use]
    pub fn input(mut self, input: impl AsRef<[u8]>) -> Self {
        self.input = input.as_ref().to_vec();
        self
    }

    /// Starts the command in the background, without input.
    pub fn spawn(&self) -> Result<Process> {
        Process::start(&format!("{:?}", self.arguments), &mut self.command())
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("DURAMEN_") || name.starts_with("AWS_")) {
                command.env_remove(name);
            }
        }
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        if !self.program.ends_with("duramen") {
            command.envs(crate::test_key_variables());
        }
        command
            .args(&self.arguments)
            // Hide the developer's saved `duramenctl` contexts.
            .env("XDG_CONFIG_HOME", "/dev/null")
            .envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Runs the command to completion.
    pub fn run(&self) -> Result<Ran> {
        let mut child = self
            .command()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("{} does not start", self.program.display()))?;
        let mut stdin = child.stdin.take().context("it has an input")?;
        let input = self.input.clone();
        // Write from a separate thread, because the child may fill its output pipe before it has read all input. A write error is ignored,
        // because the child may exit without reading everything.
        let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
        let output = child.wait_with_output()?;
        writer.join().map_err(|_| anyhow::anyhow!("the writer of its input panicked"))?;
        Ok(Ran {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Runs the command and returns its standard output. A non-zero exit code is an error.
    pub fn succeed(&self) -> Result<String> {
        let ran = self.run()?;
        ensure!(ran.code == 0, "{:?} ended with {}:\n{}{}", self.arguments, ran.code, ran.stdout, ran.stderr);
        Ok(ran.stdout)
    }

    /// Runs the command, checks that it exits with `code` and prints each of `parts` to standard error, and returns standard error.
    pub fn fail(&self, code: i32, parts: &[&str]) -> Result<String> {
        let ran = self.run()?;
        let stderr = &ran.stderr;
        ensure!(
            ran.code == code,
            "{:?} ended with {}, not {code}:\n{}{stderr}",
            self.arguments,
            ran.code,
            ran.stdout
        );
        for part in parts {
            ensure!(stderr.contains(part), "{:?} does not say {part:?}:\n{stderr}", self.arguments);
        }
        Ok(ran.stderr)
    }
}

//! Runs a program that prints a key. No error quotes what it has printed.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures::FutureExt as _;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

use super::InvalidKeySource;
use super::key_file::{InvalidKeyFile, KeyFile, parse_secret};
use crate::AccessProblem;

const TIMEOUT: Duration = Duration::from_secs(30);
/// How long output is still read after the program has exited.
const OUTPUT_LINGER: Duration = Duration::from_secs(1);
const MAX_OUTPUT_BYTES: usize = 16 << 10;
/// `EX_TEMPFAIL` of sysexits.h.
const TEMPORARY_FAILURE: i32 = 75;

#[derive(Debug)]
pub(super) struct KeyCommand {
    pub(super) text: String,
    /// The program, and then its arguments.
    words: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("could not be run: {0}; check the program's path and permissions, and a script's first line")]
    Io(#[from] io::Error),
    #[error("did not finish within {TIMEOUT:?}; it must not wait for input")]
    Timeout,
    #[error(
        "failed with {0}; its output is never logged, so run it as the same user to see why, and note that ~ and $ are not expanded"
    )]
    Failed(ExitStatus),
    #[error("printed more than {MAX_OUTPUT_BYTES} bytes, which is too much for a key")]
    TooLong,
    #[error("did not print a valid key: {0}")]
    NotAKey(#[from] InvalidKeyFile),
}

impl Error {
    pub(super) fn problem(&self) -> AccessProblem {
        match self {
            Self::Io(_) => AccessProblem::KeyMissing,
            Self::Failed(status) if status.code().is_some_and(|code| code != TEMPORARY_FAILURE) => {
                AccessProblem::KeyDenied
            }
            Self::Timeout | Self::Failed(_) => AccessProblem::KmsUnavailable,
            Self::TooLong | Self::NotAKey(_) => AccessProblem::KeyWrong,
        }
    }
}

impl KeyCommand {
    /// Quotes and backslashes work as in a shell, but nothing is expanded.
    pub(super) fn parse(text: &str) -> Result<Self, InvalidKeySource> {
        let words = shlex::split(text).filter(|words| !words.is_empty()).ok_or(InvalidKeySource::Command)?;
        if words.iter().any(|word| ["|", "<", ">", "&&", "||", ";"].contains(&word.as_str())) {
            return Err(InvalidKeySource::Shell);
        }
        if matches!(&words[..], [key] | [_, key] if is_pasted_key(key)) {
            return Err(InvalidKeySource::Pasted);
        }
        Ok(Self { text: text.to_owned(), words })
    }

    pub(super) async fn run(&self) -> Result<KeyFile, Error> {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut group = ProcessGroup(command.process_group(0).spawn()?);
        tokio::time::timeout(TIMEOUT, group.read_key()).await.unwrap_or(Err(Error::Timeout))
    }
}

/// Whether `word` looks like a key itself. Base64 counts only with padding, because a path or a name can look like base64 without it.
fn is_pasted_key(word: &str) -> bool {
    parse_secret(word).is_some() && (word.ends_with('=') || word.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Dropping it kills an unfinished program, together with the programs that a script has started.
struct ProcessGroup(Child);

impl ProcessGroup {
    async fn read_key(&mut self) -> Result<KeyFile, Error> {
        let mut output = Vec::new();
        let stdout = self.0.stdout.take().expect("standard output is piped");
        let mut stdout = stdout.take(MAX_OUTPUT_BYTES as u64 + 1);
        // An agent that the program has started may keep the pipe open.
        tokio::select! {
            biased;
            read = stdout.read_to_end(&mut output) => read.map(drop)?,
            () = self.0.wait().then(|_| tokio::time::sleep(OUTPUT_LINGER)) => {}
        }
        if output.len() > MAX_OUTPUT_BYTES {
            return Err(Error::TooLong);
        }
        let status = self.0.wait().await?;
        if status.success() { Ok(KeyFile::decode(output)?) } else { Err(Error::Failed(status)) }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // A child has an id only until it is reaped, so no other process can have it.
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn child_that_keeps_the_pipe_open_is_not_awaited() {
        // The child ends when its writes fail.
        let command = KeyCommand::parse("sh -c 'printf %064d 7; while echo; do sleep 1; done &'").unwrap();
        assert_eq!(*command.run().await.unwrap().encode(), format!("{:064}\n", 7));
    }

    #[tokio::test]
    async fn timeout_kills_the_children_of_a_script() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let command =
            KeyCommand::parse(&format!("bash -c 'sleep 120 >/dev/tcp/127.0.0.1/{port}; true'")).unwrap();
        let run = tokio::spawn(async move { command.run().await });
        let (mut child, _) = listener.accept().await.unwrap();
        tokio::time::pause();
        assert_eq!(run.await.unwrap().unwrap_err().problem(), AccessProblem::KmsUnavailable);
        tokio::time::resume();
        assert_eq!(tokio::time::timeout(TIMEOUT, child.read(&mut [0])).await.unwrap().unwrap(), 0);
    }
}

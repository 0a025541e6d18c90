//! The table file of a command: opening it, and explaining its errors.

use std::path::Path;
use std::{fmt, io};

use duramen_table::{Error, Follower, Table};
use duramen_text::shell::quoted;

use super::progress::{self, Verbosity};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::{CLIENT_TIMEOUT, connect, output};

#[derive(Debug, Clone, Copy)]
pub struct TableFile<'a> {
    pub path: &'a Path,
    pub to: &'a Connection,
}

impl TableFile<'_> {
    /// Opens the file, unless the command selects another tenant than the table's.
    pub fn open(self) -> Result<Table, CommandError> {
        let table = self.explain(Table::open(self.path))?;
        let stored = &table.source().tenant;
        match &self.to.tenant {
            Some(tenant) if tenant != stored => Err(CommandError::usage(
                format!("{self} belongs to the tenant {stored}, but the command selects {tenant}"),
                format!("pass --tenant {stored}"),
            )),
            _ => Ok(table),
        }
    }

    pub async fn follower(self, verbosity: Verbosity) -> Result<Follower, CommandError> {
        let follower = self.explain(Follower::open(&connect(self.to).await?, self.path).await)?;
        Ok(self.configure(follower, verbosity))
    }

    pub fn configure(self, follower: Follower, verbosity: Verbosity) -> Follower {
        // The client's own retries can take the other half of the timeout.
        let retry_for = self.to.timeout.unwrap_or(CLIENT_TIMEOUT) / 2;
        follower.retry_for(retry_for).on_event(progress::listener(verbosity, self.to.as_json))
    }

    /// Adds the file's name, an error code and advice to an error.
    pub fn explain<T>(self, result: Result<T, Error>) -> Result<T, CommandError> {
        result.map_err(|error| {
            if let Error::Client(error) = error {
                let advice = "check the name and any --as-of with `duramenctl stream history NAME`; \
                    `stream restore` brings a deleted stream back";
                return CommandError::from(error)
                    .with_advice_for(duramen_client::ErrorCode::UnknownStream, advice);
            }
            let what = format!("{self}: {}", output::visible(&error.to_string()));
            match self.code_and_advice(&error) {
                ("usage", advice) => CommandError::usage(what, advice),
                (code, advice) => {
                    CommandError::failed(code, what, advice).with_retryable(error.is_retryable())
                }
            }
        })
    }

    fn code_and_advice(self, error: &Error) -> (&'static str, String) {
        let command = |verb: &str, options: &str| {
            format!(
                "`duramenctl table {verb} {}{options}{}`",
                quoted(&self.to_string()),
                self.to.repeated_flags
            )
        };
        let (code, advice): (_, &str) = match error {
            Error::Stale(_) => (
                "stale_table",
                // The connection's flags are not repeated, because they may be the mistake.
                &format!(
                    "check --endpoint or the context; only if this is the table's own cluster, run `duramenctl table rebuild {}` against it",
                    quoted(&self.to_string())
                ),
            ),
            Error::Incomplete => (
                "incomplete_table",
                &format!("wait for its follower, or run {}", command("follow", " --once")),
            ),
            Error::Ambiguous(_) => (
                "ambiguous_key",
                "delete the outdated row with a tombstone: pipe {\"key\":KEY} to `duramenctl append TOPIC~N --import` (omit ~0)",
            ),
            Error::OtherSource(_) => (
                "usage",
                &format!("choose another file, or continue this one with {}", command("follow", "")),
            ),
            Error::OtherSchema => (
                "usage",
                &format!("omit --schema, or change it with {}", command("rebuild", " --schema FILE")),
            ),
            Error::NotFound => (
                "usage",
                &format!("check the path, or create the table with {}", command("follow", " --stream NAME")),
            ),
            Error::NotATable => ("usage", "check the path; the file was not changed"),
            Error::Superseded => ("table_file", "wait for the other rebuild"),
            Error::NewerFormat(_) => ("table_file", "upgrade duramenctl"),
            Error::Corrupt(_) => (
                "table_file",
                &format!(
                    "delete the file with its -wal and -shm files, and build it again with {}",
                    command("follow", " --stream NAME")
                ),
            ),
            Error::Replaced => ("table_file", "run the command again"),
            Error::DiskFull => ("table_file", "free some space, and run the command again"),
            Error::Locked => {
                ("table_file", "end the open transactions of SQL clients, or read with --offline")
            }
            Error::ReadOnly => {
                ("table_file", "make both writable, or read the file or a snapshot with --offline")
            }
            Error::Io(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                ("usage", "choose a new file name")
            }
            _ => ("table_file", "check the path, its permissions and the free space"),
        };
        (code, advice.to_owned())
    }
}

impl fmt::Display for TableFile<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&output::escaped(&self.path.to_string_lossy()))
    }
}

//! `duramenctl table` against real nodes.

mod commands;
mod faults;
mod readers;
mod restores;
mod service;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use duramen_tests::{Deadline, NodeProcess, NodeSettings, Process, Tool, free_addresses};
use rusqlite::{Connection, OpenFlags};
use serde_json::{Value, json};

/// A node on a fixed address, and a table file for its stream `users`.
struct Fixture {
    node: NodeProcess,
    settings: NodeSettings,
    file: PathBuf,
    directory: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Result<Self> {
        Self::with(|settings| settings)
    }

    fn with(change: impl Fn(NodeSettings) -> NodeSettings) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let [address] = free_addresses()?;
        let settings = change(NodeSettings::in_directory(&directory.path().join("node")))
            .archive_in_directory(&directory.path().join("archive"))
            .set("listen.clients", &address.to_string());
        Ok(Self {
            node: settings.clone().start()?,
            settings,
            file: directory.path().join("users.db"),
            directory,
        })
    }

    /// Builds a `duramenctl` command, in which `FILE` stands for the table file.
    fn ctl(&self, line: &str) -> Result<Tool> {
        let file = self.file.to_string_lossy();
        Ok(Tool::ctl(&self.node)?.args(line.split(' ').map(|word| word.replace("FILE", &file))))
    }

    fn run(&self, line: &str) -> Result<String> {
        self.ctl(line)?.succeed()
    }

    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ctl(line)?.line("--json").run()?.stdout)?)
    }

    fn fail(&self, line: &str, exit: i32, code: &str) -> Result<String> {
        self.ctl(line)?.line("--json").fail(exit, &[&format!(r#""code":"{code}""#)])
    }

    /// Appends records that are written as `key=value`, or as `key` for a deletion.
    fn append(&self, stream: &str, records: &str) -> Result<()> {
        let lines = records.split(' ').map(|record| {
            let mut parts = record.split('=');
            format!("{}\n", json!({ "key": parts.next(), "value": parts.next() }))
        });
        self.ctl(&format!("append {stream} --import"))?.input(lines.collect::<String>()).succeed().map(drop)
    }

    fn follow(&self) -> Result<Process> {
        self.ctl("table follow FILE --stream users")?.spawn()
    }

    /// The rows that a SQL client sees, in the notation of [`Self::append`].
    fn view(&self) -> Result<String> {
        let select = "SELECT coalesce(group_concat(key || '=' || value, ' ' ORDER BY key, _partition), '') FROM latest";
        Ok(open(&self.file)?.query_row(select, [], |row| row.get(0))?)
    }

    fn wait_for_view(&self, expected: &str) -> Result<()> {
        Deadline::after_secs(60).wait(|| {
            let found = self.view()?;
            ensure!(found == expected, "the view has {found:?} instead of {expected:?}");
            Ok(())
        })
    }
}

fn open(file: &Path) -> Result<Connection> {
    Ok(Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE)?)
}

//! The topics, the group, the table and the encrypted archive that `tests/released/make-topics` stored. The node was killed, not stopped.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use duramen_tests::{
    NodeProcess, NodeSettings, Programs, Tool, free_addresses, programs_of_0_3_0, released_programs, tool,
};
use duramen_types::FeatureLevel;

use super::{CENTURY, extract, json, release, values};

struct StoredTopics {
    directory: tempfile::TempDir,
    kcat: PathBuf,
    broker: String,
}

impl StoredTopics {
    /// Returns `None` if kcat is missing.
    fn unpack(commit: &str) -> Result<Option<Self>> {
        let Some(kcat) = tool("kcat")? else { return Ok(None) };
        let directory = extract(&release(commit).join("topics.tar.zst"))?;
        let [broker] = free_addresses()?;
        Ok(Some(Self { directory, kcat, broker: broker.to_string() }))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn key(&self, name: &str) -> String {
        format!("file:{}", self.path(name).display())
    }

    fn settings(&self, data: &str, key: &str) -> NodeSettings {
        NodeSettings::in_directory(&self.path(data))
            .archive_in_directory(&self.path("archive"))
            .set("archive.key", &self.key(key))
            .set("archive.recovery_window", CENTURY)
            .set("kafka.offsets_retention", CENTURY)
            .set("listen.kafka", &self.broker)
    }

    /// Verifies the archive and restores it to the directory `again`, with only the recovery file.
    fn hydrate(&self) -> Result<()> {
        let restore = Tool::restore(&format!("file://{}", self.path("archive").display()))?
            .variable("DURAMEN_ARCHIVE__KEY", &self.key("recovery.json"));
        restore.clone().line("verify --full").succeed()?;
        restore.line("hydrate --branch main --latest --to").args([self.path("again")]).succeed().map(drop)
    }

    /// Returns one line for each record, by partition and offset.
    fn consume(&self, topic: &str, client_id: &str) -> Result<Vec<String>> {
        let options = format!("-b {} -C -e -q -Z -t {topic} -X client.id={client_id}", self.broker);
        let kcat = Tool::at(&self.kcat).line(&options).line("-X fetch.wait.max.ms=10 -m 60");
        let output = kcat.args(["-f", "%t %p %o %T %k %s %h\n"]).succeed()?;
        let mut lines: Vec<_> = output.lines().map(str::to_owned).collect();
        lines.sort_by_key(|line| line.split(' ').nth(1).map(str::to_owned));
        Ok(lines)
    }

    /// Compares what the node serves with what the release served.
    fn check_contents(&self, node: &NodeProcess) -> Result<()> {
        let mut lines = Vec::new();
        for topic in ["quakes", "rolled-back", "undeleted"] {
            lines.extend(self.consume(topic, "test")?);
        }
        for stream in ["quakes", "quakes~1", "quakes~2"] {
            lines.push(json(node, &format!("cursor get {stream} billing"))?["offset"].to_string());
        }
        let then = std::fs::read_to_string(self.path("then"))?.trim().replace([':', '-'], "");
        lines.extend(self.consume("rolled-back", &format!("as-of-{then}"))?);
        let history = Tool::ctl(node)?.line("stream history undeleted --json").succeed()?;
        lines.push(history.lines().count().to_string());

        let expected = std::fs::read_to_string(self.path("contents"))?;
        for (found, expected) in lines.iter().zip(expected.lines()) {
            assert_eq!(found, expected);
        }
        assert_eq!(lines.len(), expected.lines().count());
        ensure!(values(node, "settings")?.ends_with(&["v28", "v29", "v30"].map(str::to_owned)));
        Ok(())
    }
}

#[test]
fn topics_of_0_3_0_open_intact_and_survive_finalizing() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    check_opens_intact("1bfa5b5")
}

#[test]
fn topics_of_0_4_0_open_intact_and_survive_finalizing() -> Result<()> {
    check_opens_intact("c2d8842")
}

fn check_opens_intact(commit: &str) -> Result<()> {
    let Some(stored) = StoredTopics::unpack(commit)? else { return Ok(()) };
    let mut node = stored.settings("node", "new.key").start()?;
    stored.check_contents(&node)?;
    let table = stored.path("quakes.db");
    Tool::ctl(&node)?.line("table follow --once").args([&table]).succeed()?;
    let count = "SELECT count(*) FROM latest";
    let rows: i64 = rusqlite::Connection::open(table)?.query_row(count, [], |row| row.get(0))?;
    assert_eq!(rows, 500);

    assert_eq!(json(&node, "cluster finalize")?["level"], FeatureLevel::NEWEST.get());
    Tool::ctl(&node)?.line("stream restore deleted").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    node.kill_9()?;
    super::Maintainer::of_directory(&stored.path("archive"), Some(stored.key("new.key")))?
        .merge_and_sweep()?;
    stored.hydrate()?;
    let node = stored.settings("again", "old.key").start()?;
    assert_eq!(stored.consume("deleted", "test")?.len(), 40);
    stored.check_contents(&node)
}

#[test]
fn last_release_opens_topics_restored_before_finalizing() -> Result<()> {
    let Some(old) = released_programs()? else { return Ok(()) };
    check_release_opens_restored_topics(&old, "c2d8842")
}

#[test]
fn release_0_3_0_opens_topics_restored_before_finalizing() -> Result<()> {
    let Some(old) = programs_of_0_3_0()? else { return Ok(()) };
    check_release_opens_restored_topics(&old, "1bfa5b5")
}

fn check_release_opens_restored_topics(old: &Programs, commit: &str) -> Result<()> {
    let Some(stored) = StoredTopics::unpack(commit)? else { return Ok(()) };
    let changes = [
        "restore-point create good",
        "stream trim deleted~1 5",
        "stream restore deleted --untrim --restore-point good",
        "append deleted",
        "stream restore deleted --replace --yes --restore-point good",
        "archive flush",
        "snapshot",
    ];
    let mut node = stored.settings("node", "new.key").start()?;
    Tool::ctl(&node)?.line("stream restore deleted").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    node.kill_9()?;
    stored.hydrate()?;
    let mut node = stored.settings("again", "new.key").start()?;
    for line in changes {
        Tool::ctl(&node)?.line(line).input("wrong\n").succeed()?;
    }
    node.kill_9()?;

    let node = stored.settings("again", "new.key").program(&old.duramen).start()?;
    assert_eq!(stored.consume("deleted", "test")?.len(), 40);
    stored.check_contents(&node)?;
    // This replays the new release's entries, and compares the result with its snapshots.
    let verify =
        Tool::at(&old.duramen_restore).line("verify --full --archive").args([stored.path("archive")]);
    verify.variable("DURAMEN_ARCHIVE__KEY", &stored.key("new.key")).succeed().map(drop)
}

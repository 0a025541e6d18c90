//! Producer ids across restores.

use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{Deadline, NodeProcess, NodeSettings, Tool, free_addresses, programs};

/// Enough that some indexes of the old and new producers coincide, whatever else a restored node logs first.
const PRODUCERS: usize = 6;

/// A `duramenctl append` whose input stays open. It is killed when dropped.
struct Producer(Child);

impl Producer {
    fn start(node: &NodeProcess) -> Result<Self> {
        let mut command = Command::new(&programs()?.duramenctl);
        command.env_clear().env("DURAMEN_ENDPOINT", node.client_url()).args(["append", "orders"]);
        Ok(Self(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?))
    }

    fn write(&mut self, line: &str) -> Result<()> {
        Ok(writeln!(self.0.stdin.as_mut().context("the input is open")?, "{line}")?)
    }

    /// Waits until the line is in the stream, so that the next line is a batch of its own.
    fn append(&mut self, node: &NodeProcess, line: &str) -> Result<()> {
        self.write(line)?;
        Deadline::after_secs(60).wait(|| {
            ensure!(read(node)?.iter().any(|value| value == line), "{line} is not in the stream");
            Ok(())
        })
    }

    fn finish(mut self) -> Result<()> {
        drop(self.0.stdin.take());
        let status = self.0.wait()?;
        ensure!(status.success(), "duramenctl append failed: {status}");
        Ok(())
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        // Both fail only if it has exited already.
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn read(node: &NodeProcess) -> Result<Vec<String>> {
    let records = Tool::ctl(node)?.line("read orders --json").succeed()?;
    let value = |line| {
        let record: serde_json::Value = serde_json::from_str(line)?;
        Ok(record["value"].as_str().context("a record has a value")?.to_owned())
    };
    records.lines().map(value).collect()
}

#[test]
fn appends_acknowledged_after_a_restore_are_in_the_stream() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let archive = scratch.path().join("archive");
    let restored = scratch.path().join("restored");
    let [address] = free_addresses()?;
    let settings = |data: &str| {
        NodeSettings::in_directory(&scratch.path().join(data))
            .archive_in_directory(&archive)
            .set("listen.clients", &address.to_string())
            .set("cluster.shards", "1")
            .set("archive.segment_age", "10m")
    };
    let mut node = settings("lost").start()?;
    Tool::ctl(&node)?.line("append orders").input("archived\n").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;

    // These producers get their ids after the last archived entry, and outlive the node.
    let mut survivors = Vec::new();
    for number in 0..PRODUCERS {
        let mut producer = Producer::start(&node)?;
        producer.append(&node, &format!("rolled back {number}"))?;
        survivors.push(producer);
    }
    node.kill_9()?;
    let url = format!("file://{}", archive.display());
    Tool::restore(&url)?.line("hydrate --latest --to").args([restored]).succeed()?;
    let node = settings("restored").start()?;

    let mut expected = vec!["archived".to_owned()];
    for number in 0..PRODUCERS {
        let mut producer = Producer::start(&node)?;
        for sequence in 0..2 {
            let line = format!("new {number}, sequence {sequence}");
            producer.append(&node, &line)?;
            expected.push(line);
        }
        producer.finish()?;
    }
    // Each survivor continues with sequence 1, which every new producer has used too.
    for (number, mut producer) in survivors.into_iter().enumerate() {
        let line = format!("survivor {number}");
        producer.write(&line)?;
        producer.finish()?;
        expected.push(line);
    }
    assert_eq!(read(&node)?, expected);
    Ok(())
}

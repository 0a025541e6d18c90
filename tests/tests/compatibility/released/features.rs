//! The features of level 3, as release 0.4.0 stored them on four nodes with three replicas. The nodes were killed, not stopped.
//!
//! | Topic | What it has |
//! | --- | --- |
//! | `slow` | Records in a merged and swept archive, and a group offset that a transaction committed |
//! | `prices` | A compaction image with a tombstone |
//! | `ledger` | Committed and aborted transactions |
//! | `undeleted` | An instant undelete, and records that are not archived |
//! | `reverted` | A revert |
//! | `mirrored` | A mirror's records and group offset |
//!
//! Kafka clients sign in with a SCRAM token, which is test data. The file `contents` has what that release returned.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{NodeProcess, NodeSettings, Tool, free_addresses, start_together, tool};

use super::{CENTURY, extract, finalize, json, read, release};

struct StoredFeatures {
    directory: tempfile::TempDir,
    kcat: PathBuf,
    brokers: [String; 4],
}

impl StoredFeatures {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn text(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.path(name))?.trim().to_owned())
    }

    fn settings(&self, data: &str, broker: &str) -> NodeSettings {
        NodeSettings::in_directory(&self.path(data))
            .archive_in_directory(&self.path("archive"))
            .set("archive.recovery_window", CENTURY)
            .set("archive.maintenance", "false")
            .set("kafka.offsets_retention", CENTURY)
            .set("access.tokens", "require")
            .set("listen.kafka", broker)
    }

    fn start_cluster(&self) -> Result<Vec<NodeProcess>> {
        let peers = free_addresses::<4>()?.map(|address| address.to_string());
        let nodes = start_together((0..4).map(|index| {
            self.settings(&format!("node-{}", index + 1), &self.brokers[index])
                .set("cluster.join", &peers.join(","))
                .set("listen.peers", &peers[index])
                .set("cluster.lease", duramen_tests::LEASE)
        }))?;
        Tool::ctl(&nodes[0])?.line("cluster wait-healthy --wait 180s --timeout 60s").succeed()?;
        Ok(nodes)
    }

    /// Returns one line for each record, by partition and offset.
    fn consume(&self, topic: &str, options: &str) -> Result<Vec<String>> {
        let output = Tool::at(&self.kcat)
            .line(&format!("-b {} -C -e -q -Z -m 60 -t {topic} {options}", self.brokers[0]))
            .line("-X fetch.wait.max.ms=10 -X security.protocol=sasl_plaintext")
            .line("-X sasl.mechanism=SCRAM-SHA-256 -X sasl.username=default:app")
            .line(&format!("-X sasl.password={}", self.text("app.token")?))
            .args(["-f", "%t %p %o %T %k %s\n"])
            .succeed()?;
        let mut lines: Vec<_> = output.lines().map(str::to_owned).collect();
        lines.sort_by_key(|line| line.split(' ').nth(1).map(str::to_owned));
        Ok(lines)
    }

    /// Returns the key, offset and value of each live key's last record in `prices`.
    fn latest_prices(&self) -> Result<Vec<String>> {
        let mut latest = BTreeMap::new();
        for line in self.consume("prices", "")? {
            let [_, _, offset, _, key, value] = line.split(' ').collect::<Vec<_>>()[..] else {
                anyhow::bail!("kcat printed {line}");
            };
            latest.insert(key.to_owned(), format!("{key} {offset} {value}"));
        }
        Ok(latest.into_values().filter(|line| !line.ends_with("NULL")).collect())
    }

    /// Compares what the node serves with what the release served.
    fn check_contents(&self, node: &NodeProcess) -> Result<()> {
        let mut lines = Vec::new();
        for topic in ["slow", "ledger", "undeleted", "reverted", "mirrored"] {
            lines.extend(self.consume(topic, "")?);
        }
        lines.push(self.consume("ledger", "-X isolation.level=read_uncommitted")?.len().to_string());
        lines.extend(self.latest_prices()?);
        for topic in ["slow", "reverted"] {
            let then = self.text(&format!("then-{topic}"))?.replace([':', '-'], "");
            lines.extend(self.consume(topic, &format!("-X client.id=as-of-{then}"))?);
        }
        lines.push(read(node, "prices")?.len().to_string());
        for cursor in ["slow auditor", "mirrored billing"] {
            lines.push(json(node, &format!("cursor get {cursor}"))?["offset"].to_string());
        }
        assert_eq!(lines, self.text("contents")?.lines().collect::<Vec<_>>());
        Ok(())
    }
}

#[test]
fn features_of_0_4_0_open_intact_and_survive_finalizing() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let Some(kcat) = tool("kcat")? else { return Ok(()) };
    duramen_tests::wait_for_cluster_permit();
    let stored = StoredFeatures {
        directory: extract(&release("c2d8842").join("features.tar.zst"))?,
        kcat,
        brokers: free_addresses()?.map(|address| address.to_string()),
    };
    let mut nodes = stored.start_cluster()?;
    stored.check_contents(&nodes[0]).context("as stored")?;
    finalize(&nodes[1], 3)?;
    stored.check_contents(&nodes[2]).context("after finalizing")?;
    Tool::ctl(&nodes[0])?.line("archive flush").succeed()?;
    nodes.iter_mut().try_for_each(NodeProcess::kill_9)?;

    let restore = Tool::restore(&format!("file://{}", stored.path("archive").display()))?;
    restore.clone().line("verify --full").succeed()?;
    restore.line("hydrate --branch main --latest-per-shard --to").args([stored.path("again")]).succeed()?;
    let node = stored.settings("again", &stored.brokers[0]).start()?;
    Tool::ctl(&node)?.line("token accept-restored").succeed()?;
    ensure!(json(&node, "cluster status")?["feature_level"]["active"] != 3);
    stored.check_contents(&node).context("restored from the archive")
}

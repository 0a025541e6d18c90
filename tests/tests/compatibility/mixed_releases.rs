//! Runs the real binaries of release 0.4.0 together with the current ones. A rolling upgrade and a rollback must lose no acknowledged
//! record.

mod finalize;
mod producers;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{
    Authority, Deadline, NodeProcess, NodeSettings, Programs, Tool, Written, free_addresses, number_of,
    programs, released_programs, start_together,
};
use serde_json::Value;

use self::producers::{IdPolicy, Producer};

/// Equal to the number of nodes, so that each node of a healthy cluster leads one data shard.
const DATA_SHARDS: usize = 3;
const TIMEOUT_SECONDS: u64 = 180;
/// The newest feature level of the old release.
const OLD_LEVEL: u16 = 3;

/// Nodes at fixed addresses, each of which can be restarted with another release.
struct Deployment {
    directory: tempfile::TempDir,
    settings: Vec<NodeSettings>,
    nodes: Vec<NodeProcess>,
    /// The certificate authority, if all ports require TLS and tokens.
    ca: Option<PathBuf>,
}

impl Deployment {
    fn start(count: usize, release: &Programs) -> Result<Self> {
        Self::start_with(count, release, OLD_LEVEL, None)
    }

    fn start_with(
        count: usize,
        release: &Programs,
        level: u16,
        authority: Option<&Authority>,
    ) -> Result<Self> {
        if count > 1 {
            duramen_tests::wait_for_cluster_permit();
        }
        let directory = tempfile::tempdir()?;
        let addresses = free_addresses::<6>()?.map(|address| address.to_string());
        let (peers, clients) = addresses.split_at(3);
        let node = |index: usize| {
            let settings = NodeSettings::in_directory(&directory.path().join(format!("node-{index}")))
                .archive_in_directory(&directory.path().join("archive"))
                .set("listen.clients", &clients[index])
                .set("cluster.shards", &DATA_SHARDS.to_string())
                .set("cluster.level", &level.to_string())
                .set("cluster.lease", duramen_tests::LEASE)
                .set("log.record_limit", "256KiB")
                .set("log.batch_limit", "512KiB")
                .set("wal.segment_size", "1MiB");
            if count == 1 {
                return settings;
            }
            settings.set("cluster.join", &peers.join(",")).set("listen.peers", &peers[index])
        };
        let mut settings: Vec<_> = (0..count).map(node).collect();
        if let Some(authority) = authority {
            let own = authority.for_loopback()?;
            let peer = authority.for_peer()?;
            let ca = authority.file();
            let secure = |node: NodeSettings| {
                node.set("listen.certificate", &own.certificate)
                    .set("listen.key", &own.key)
                    .set("peers.certificate", &peer.certificate)
                    .set("peers.key", &peer.key)
                    .set("peers.ca", &ca.display().to_string())
                    .set("access.tokens", "require")
            };
            settings = settings.into_iter().map(secure).collect();
        }
        let nodes = start_together(settings.iter().map(|node| node.clone().program(&release.duramen)))?;
        let deployment = Self { directory, settings, nodes, ca: authority.map(Authority::file) };
        deployment.wait_until_healthy()?;
        Ok(deployment)
    }

    fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| self.with_scheme(node.client_url())).collect()
    }

    fn with_scheme(&self, url: String) -> String {
        if self.ca.is_some() { url.replace("http", "https") } else { url }
    }

    /// Fetches `/cluster` or `/status`.
    fn page(&self, index: usize, path: &str) -> Result<Value> {
        if self.ca.is_none() {
            return self.nodes[index].admin_page(path);
        }
        let command = if path == "/cluster" { "cluster status --json" } else { "status --json" };
        Ok(serde_json::from_str(&self.tool(index, programs()?).line(command).succeed()?)?)
    }

    /// `duramenctl` of `release`, with the addresses and the bootstrap token of a node.
    fn tool(&self, index: usize, release: &Programs) -> Tool {
        let node = &self.nodes[index % self.nodes.len()];
        let tool = Tool::at(&release.duramenctl)
            .variable("DURAMEN_ENDPOINT", &self.with_scheme(node.client_url()))
            .variable("DURAMEN_ADMIN", &self.with_scheme(node.admin_url()));
        match &self.ca {
            Some(ca) => tool
                .variable("DURAMEN_CA", &ca.display().to_string())
                .variable("DURAMEN_TOKEN", &node.first_token()),
            None => tool,
        }
    }

    /// `duramen-restore` of `release`, on the nodes' archive.
    fn restore(&self, release: &Programs) -> Tool {
        let url = format!("file://{}", self.directory.path().join("archive").display());
        Tool::at(&release.duramen_restore).variable("DURAMEN_ARCHIVE", &url)
    }

    /// Waits until every node sees a healthy cluster and leads its share of the data shards.
    fn wait_until_healthy(&self) -> Result<()> {
        Deadline::after_secs(TIMEOUT_SECONDS).wait(|| {
            for index in 0..self.nodes.len() {
                let cluster = self.page(index, "/cluster")?;
                let members = cluster["nodes"].as_array().map_or(0, Vec::len);
                ensure!(cluster["healthy"] == true && members == self.nodes.len(), "{cluster}");
                let status = self.page(index, "/status")?;
                let shards = status["shards"].as_array().context("no shards")?;
                let led = shards.iter().skip(1).filter(|shard| shard["leader"] == true).count();
                ensure!(led == DATA_SHARDS / self.nodes.len(), "{status}");
            }
            Ok(())
        })
    }

    /// Stops a node and starts it with `release`. It hands its shards to the others, and gets one back.
    fn restart(&mut self, index: usize, release: &Programs) -> Result<()> {
        let status = self.nodes[index].terminate()?;
        ensure!(status.success(), "node {index} exited with {status}");
        self.launch(index, release)
    }

    /// Kills a node, deletes its data directory, and lets it join again with `release`.
    fn replace(&mut self, index: usize, release: &Programs) -> Result<()> {
        self.nodes[index].kill_9()?;
        std::fs::remove_dir_all(self.nodes[index].data())?;
        self.launch(index, release)
    }

    fn launch(&mut self, index: usize, release: &Programs) -> Result<()> {
        self.nodes[index] = self.settings[index].clone().program(&release.duramen).start()?;
        let printed = Tool::at(&release.duramen).line("--version").succeed()?;
        let running = self.page(index, "/status")?["version"].clone();
        ensure!(running == printed.trim().trim_start_matches("duramen "), "node {index} runs {running}");
        self.wait_until_healthy().with_context(|| format!("after starting node {index} with {running}"))
    }

    /// Runs `duramenctl` of `release` on a node. Retries, because a change of leader may fail an admin request.
    fn ctl(&self, index: usize, release: &Programs, line: &str) -> Result<Value> {
        let tool = self.tool(index, release).line(line).line("--json");
        Ok(serde_json::from_str(&Deadline::after_secs(TIMEOUT_SECONDS).wait(|| tool.succeed())?)?)
    }

    /// Creates streams until there is one on each data shard, and returns those.
    fn stream_per_shard(&self, release: &Programs) -> Result<Vec<String>> {
        let mut streams = std::collections::BTreeMap::new();
        for name in (0..100).map(|number| format!("orders-{number}")) {
            let shard = self.ctl(0, release, &format!("stream create {name}"))?["shard"].as_u64();
            streams.entry(shard.context("no shard")?).or_insert(name);
            if streams.len() == DATA_SHARDS {
                return Ok(streams.into_values().collect());
            }
        }
        anyhow::bail!("the streams are not spread over the shards: {streams:?}")
    }

    /// Makes every node send the admin requests that involve its peers.
    fn exchange_admin_requests(&self, release: &Programs) -> Result<()> {
        for index in 0..self.nodes.len() {
            let limit = 1000 + index;
            self.ctl(index, release, &format!("tenant limit default --streams {limit}"))?;
            let limits = self.ctl(index + 1, release, "tenant limit default")?;
            ensure!(limits["limits"]["streams"] == limit, "{limits}");
            self.ctl(index, release, "archive flush")?;
            self.ctl(index, release, "snapshot")?;
        }
        Ok(())
    }

    /// Checks what each node serves, stops the nodes, and checks the archive with the tools of each release.
    fn verify(mut self, written: &[Written], releases: [&Programs; 2]) -> Result<()> {
        for url in self.urls() {
            for stream in written {
                stream.check_node(&url).with_context(|| url.clone())?;
            }
        }
        self.ctl(0, releases[0], "archive flush")?;
        self.nodes.iter_mut().try_for_each(NodeProcess::kill_9)?;
        let archive = self.directory.path().join("archive");
        releases.iter().try_for_each(|release| verify_archive(&archive, written, release))
    }
}

fn verify_archive(archive: &Path, written: &[Written], release: &Programs) -> Result<()> {
    let url = format!("file://{}", archive.display());
    let restore = Tool::at(&release.duramen_restore).variable("DURAMEN_ARCHIVE", &url);
    restore.clone().line("verify --full").succeed()?;
    for stream in written {
        let exported = restore.clone().line(&format!("export {} --latest", stream.stream)).succeed()?;
        let numbers = exported.lines().map(|line| number_of(&serde_json::from_str(line)?));
        stream.check(&numbers.collect::<Result<Vec<_>>>()?)?;
    }
    Ok(())
}

fn wait_for_progress(producers: &[Producer]) -> Result<()> {
    producers.iter().try_for_each(Producer::wait_for_progress)
}

#[test]
fn cluster_upgrades_and_rolls_back_under_load() -> Result<()> {
    let Some(old) = &released_programs()? else { return Ok(()) };
    let new = programs()?;
    let mut cluster = Deployment::start(3, old)?;
    let streams = cluster.stream_per_shard(old)?;
    let mut producers: Vec<_> = streams
        .iter()
        .zip([IdPolicy::KeepOne, IdPolicy::KeepOne, IdPolicy::Renew])
        .map(|(stream, ids)| Producer::start(cluster.urls(), stream, ids))
        .collect();
    wait_for_progress(&producers)?;

    // Upgrade one node. An old node hands it a shard, and it hands the shard back when it is restarted.
    for _ in 0..2 {
        cluster.restart(0, new)?;
        wait_for_progress(&producers)?;
    }
    cluster.exchange_admin_requests(old)?;

    // Replace a node of each release. Each gets the archived entries from the archive, and the rest from leaders of either release.
    for (index, release) in [(1, old), (0, new)] {
        cluster.replace(index, release)?;
        wait_for_progress(&producers)?;
    }
    cluster.restart(1, new)?;
    cluster.exchange_admin_requests(new)?;
    wait_for_progress(&producers)?;

    // Finish the upgrade, and start a producer whose id comes from the new release alone.
    cluster.restart(2, new)?;
    producers.push(Producer::start(cluster.urls(), "after-the-upgrade", IdPolicy::KeepOne));
    wait_for_progress(&producers)?;

    for index in 0..3 {
        cluster.restart(index, old)?;
        wait_for_progress(&producers)?;
    }
    let written = producers.into_iter().map(Producer::stop).collect::<Result<Vec<_>>>()?;
    cluster.verify(&written, [old, new])
}

#[test]
fn single_node_upgrades_and_rolls_back_under_load() -> Result<()> {
    let Some(old) = &released_programs()? else { return Ok(()) };
    let new = programs()?;
    let mut node = Deployment::start(1, old)?;
    let mut producers = vec![Producer::start(node.urls(), "orders", IdPolicy::KeepOne)];
    wait_for_progress(&producers)?;

    node.restart(0, new)?;
    producers.push(Producer::start(node.urls(), "after-the-upgrade", IdPolicy::KeepOne));
    wait_for_progress(&producers)?;
    let taken = node.ctl(0, old, "snapshot")?;
    ensure!(taken["snapshots"].as_array().is_some_and(|taken| !taken.is_empty()), "{taken}");
    node.exchange_admin_requests(old)?;
    wait_for_progress(&producers)?;

    // Roll back after a crash, so that the old release recovers a WAL that the new one left open.
    node.nodes[0].kill_9()?;
    node.launch(0, old)?;
    wait_for_progress(&producers)?;
    let written = producers.into_iter().map(Producer::stop).collect::<Result<Vec<_>>>()?;
    node.verify(&written, [old, new])
}

#[test]
fn flush_notices_a_lost_manifest_of_an_old_leader() -> Result<()> {
    let Some(old) = &released_programs()? else { return Ok(()) };
    let new = programs()?;
    let mut cluster = Deployment::start(3, old)?;
    let streams = cluster.stream_per_shard(old)?;
    cluster.restart(0, new)?;
    for stream in &streams {
        cluster.tool(0, new).line(&format!("append {stream} --ack archived")).input("1\n").succeed()?;
    }
    cluster.ctl(0, new, "archive flush")?;

    let status = cluster.page(1, "/status")?;
    let shards = status["shards"].as_array().context("no shards")?;
    let led = (1..=DATA_SHARDS).find(|shard| shards[*shard]["leader"] == true).context("no led shard")?;
    let manifests = cluster.directory.path().join(format!("archive/main/shard-{led:04}/manifest"));
    let paths = manifests.read_dir()?.map(|entry| entry.map(|entry| entry.path()));
    std::fs::remove_file(paths.collect::<Result<Vec<_>, _>>()?.iter().max().context("no manifest")?)?;
    cluster.tool(0, new).line("archive flush").fail(1, &[&format!("shard {led}")])?;

    cluster.restart(1, new)?;
    cluster.restart(2, new)?;
    cluster.ctl(0, new, "archive flush")?;
    for stream in &streams {
        ensure!(
            cluster.restore(new).line(&format!("export {stream} --latest")).succeed()?.lines().count() == 1
        );
    }
    Ok(())
}

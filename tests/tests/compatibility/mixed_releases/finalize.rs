//! Finalizing an upgrade from the real binaries of earlier releases, and what those binaries do afterwards.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use duramen_client::{Client, ConnectOptions, Credentials};
use duramen_tests::{Authority, programs_of_0_3_0};
use duramen_types::access::Secret;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::*;
use crate::archive::merging::Maintainer;
use crate::cluster::record;

/// An idempotent producer of the Rust client that appends numbered records. Any failed append ends it with an error.
struct Appender {
    stream: String,
    acknowledged: watch::Receiver<u64>,
    task: JoinHandle<Result<u64>>,
}

impl Appender {
    async fn start(cluster: &Deployment, token: &str, stream: &str) -> Result<Self> {
        let ca = cluster.ca.as_ref().context("the cluster has no TLS")?;
        let credentials = Credentials::default().with_token(Secret::parse(token)?).trusting(ca)?;
        let client =
            Client::connect_as(&cluster.urls().join(","), &credentials, ConnectOptions::default()).await?;
        let appender = client.appender(&stream.parse()?, Default::default());
        let (count, acknowledged) = watch::channel(0);
        let task = tokio::spawn(async move {
            while !count.is_closed() {
                let number = *count.borrow();
                appender.append(&record(number.to_string())).await?.await?;
                count.send_replace(number + 1);
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
            Ok(*count.borrow())
        });
        Ok(Self { stream: stream.to_owned(), acknowledged, task })
    }

    /// Waits for further acknowledgements, or until the producer has failed.
    async fn wait_for_progress(&mut self) {
        let goal = *self.acknowledged.borrow() + 3;
        drop(self.acknowledged.wait_for(|count| *count >= goal).await);
    }

    async fn stop(self) -> Result<Written> {
        drop(self.acknowledged);
        let next = self.task.await?.with_context(|| self.stream.clone())?;
        Ok(Written { stream: self.stream, acknowledged: (0..next).collect(), next, ..Written::default() })
    }
}

async fn restart_all(cluster: &mut Deployment, release: &Programs, load: &mut [Appender]) -> Result<()> {
    for index in 0..cluster.nodes.len() {
        cluster.restart(index, release)?;
        for appender in &mut *load {
            appender.wait_for_progress().await;
        }
    }
    Ok(())
}

/// Every file below `directory`, except the lock file, in which each start notes its process id.
fn contents(directory: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(contents(&path)?);
        } else if !path.ends_with("LOCK") {
            files.insert(path.clone(), std::fs::read(path)?);
        }
    }
    Ok(files)
}

fn expect_exit_without_writing(settings: &NodeSettings, data: &Path, old: &Programs) -> Result<()> {
    let before = contents(data)?;
    let (status, output) = settings.clone().program(&old.duramen).start_expecting_failure()?;
    ensure!(status.code() == Some(1) && output.contains("newer release"), "{status}: {output}");
    ensure!(contents(data)? == before, "the old release has changed the directory");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn secured_cluster_upgrades_rolls_back_and_finalizes() -> Result<()> {
    let Some(old) = &released_programs()? else { return Ok(()) };
    let (new, authority) = (programs()?, Authority::new()?);
    let mut cluster = Deployment::start_with(3, old, OLD_LEVEL, Some(&authority))?;
    let token = cluster.tool(0, old).line("token create shop --allow append").succeed()?;
    let mut load = Vec::new();
    for stream in cluster.stream_per_shard(old)? {
        load.push(Appender::start(&cluster, token.trim(), &stream).await?);
        load.last_mut().context("it was just added")?.wait_for_progress().await;
    }
    ensure!(cluster.ctl(0, new, "cluster finalize")?["level"] == OLD_LEVEL);

    restart_all(&mut cluster, new, &mut load).await?;
    ensure!(cluster.ctl(1, new, "cluster finalize --dry-run")?["level"] == 4);
    // A producer that got its id from the new release continues after the rollback.
    let mut recent = Appender::start(&cluster, token.trim(), "after-the-upgrade").await?;
    recent.wait_for_progress().await;
    load.push(recent);
    restart_all(&mut cluster, old, &mut load).await?;

    cluster.restart(0, new)?;
    cluster.tool(0, new).line("cluster finalize --json").fail(1, &["invalid_argument", "0.5.0"])?;
    let snapshot = cluster.directory.path().join("snapshot");
    cluster.nodes[1].terminate()?;
    duramen_tests::copy_directory(cluster.nodes[1].data(), &snapshot)?;
    cluster.launch(1, new)?;
    cluster.restart(2, new)?;
    cluster.ctl(0, new, "archive flush")?;
    cluster.restore(old).line("verify --full").succeed()?;
    let finalized = cluster.ctl(2, new, "cluster finalize")?;
    ensure!(
        finalized["previous_level"] == OLD_LEVEL && finalized["restore_point"] == "before-level-4",
        "{finalized}"
    );
    let levels = &cluster.ctl(2, new, "cluster status")?["feature_level"];
    ensure!(levels["active"] == 4 && levels["available"] == 4, "{levels}");

    cluster.nodes[1].terminate()?;
    expect_exit_without_writing(&cluster.settings[1], cluster.nodes[1].data(), old)?;
    let old_on = |data: &Path| {
        cluster.settings[1].clone().set("node.data", &data.display().to_string()).program(&old.duramen)
    };
    // A disk snapshot is no way to roll back: the old release learns that it is outdated.
    let mut outdated = old_on(&snapshot).spawn()?;
    outdated.wait_until(Deadline::after_secs(TIMEOUT_SECONDS), || {
        let peers: Value = serde_json::from_slice(&std::fs::read(snapshot.join("peers.json"))?)?;
        ensure!(peers["barred"].is_string(), "the outdated copy is not fenced: {peers}");
        Ok(())
    })?;
    outdated.kill_9()?;
    let empty = cluster.directory.path().join("empty");
    let mut joining = old_on(&empty).spawn()?;
    let has_reason = |line: &str| (line.contains("feature level 4") && line.contains("0.5.0")).then_some(());
    joining.wait_for_line(Deadline::after_secs(TIMEOUT_SECONDS), has_reason)?;
    joining.kill_9()?;
    ensure!(!empty.join("node.json").exists(), "the old release has joined");
    cluster.launch(1, new)?;

    let mut written = Vec::new();
    for mut appender in load {
        appender.wait_for_progress().await;
        written.push(appender.stop().await?);
    }
    for (index, stream) in (0..3).flat_map(|index| written.iter().map(move |stream| (index, stream))) {
        let values = cluster.tool(index, new).line(&format!("read {} --json", stream.stream)).succeed()?;
        stream.check(
            &values
                .lines()
                .map(|line| number_of(&serde_json::from_str(line)?))
                .collect::<Result<Vec<_>>>()?,
        )?;
    }
    cluster.ctl(0, new, "archive flush")?;
    cluster.nodes.iter_mut().try_for_each(NodeProcess::kill_9)?;
    verify_archive(&cluster.directory.path().join("archive"), &written, new)
}

#[test]
fn old_release_serves_only_the_restore_point_of_finalize() -> Result<()> {
    let Some(old) = &released_programs()? else { return Ok(()) };
    check_way_back(old, OLD_LEVEL).map(drop)
}

#[test]
fn finalize_that_skips_a_level_keeps_the_way_back() -> Result<()> {
    let Some(old) = &released_programs()? else { return Ok(()) };
    check_way_back(old, 1).map(drop)
}

/// Upgrades a node from `old` at `level`, finalizes, and goes back. Returns the stopped node, which is on the branch `back`.
fn check_way_back(old: &Programs, level: u16) -> Result<Deployment> {
    let new = programs()?;
    let mut node = Deployment::start_with(1, old, level, None)?;
    node.tool(0, old).line("append orders").input("by the old release\n").succeed()?;
    node.restart(0, new)?;
    node.tool(0, new).line("append orders").input("before finalizing\n").succeed()?;
    ensure!(node.ctl(0, new, "cluster finalize")?["previous_level"] == level);
    node.tool(0, new).line("append orders").input("after finalizing\n").succeed()?;
    node.ctl(0, new, "archive flush")?;
    node.ctl(0, new, "snapshot")?;
    ensure!(node.ctl(0, new, "cluster finalize")?["previous_level"] == 4);
    node.nodes[0].kill_9()?;
    expect_exit_without_writing(&node.settings[0], node.nodes[0].data(), old)?;

    let archive = node.directory.path().join("archive");
    let before = contents(&archive)?;
    let archiver =
        Tool::at(&old.duramen_archiver).variable("DURAMEN_ARCHIVE", &format!("file://{}", archive.display()));
    for tool in [
        archiver.clone().line("expire --window 30d --delete --yes"),
        archiver.clone().line("orphans --delete"),
        node.restore(old).line("export orders --latest"),
    ] {
        tool.fail(1, &["newer release"])?;
    }
    ensure!(contents(&archive)? == before, "a tool of the old release has changed the archive");

    let restored = node.directory.path().join("restored");
    node.restore(new).line("hydrate --copy --latest --to").args([&restored]).succeed()?;
    expect_exit_without_writing(
        &node.settings[0].clone().set("node.data", &restored.display().to_string()),
        &restored,
        old,
    )?;

    node.restore(new).line("branch back --target-name before-level-4").succeed()?;
    let data = node.directory.path().join("back");
    node.settings[0] =
        node.settings[0].clone().set("node.data", &data.display().to_string()).set("archive.branch", "back");
    node.launch(0, old)?;
    node.tool(0, old).line("append orders").input("after going back\n").succeed()?;
    let values = node.tool(0, new).line("read orders --format value").succeed()?;
    ensure!(values == "by the old release\nbefore finalizing\nafter going back\n", "{values}");
    node.ctl(0, old, "archive flush")?;
    node.nodes[0].kill_9()?;
    Ok(node)
}

#[test]
fn way_back_to_0_3_0_ends_when_the_archive_is_merged() -> Result<()> {
    let Some(old) = &programs_of_0_3_0()? else { return Ok(()) };
    let node = check_way_back(old, 2)?;
    let archive = node.directory.path().join("archive");
    let archiver =
        Tool::at(&old.duramen_archiver).variable("DURAMEN_ARCHIVE", &format!("file://{}", archive.display()));

    // The old tools can read the manifests of this branch, so only the horizon stops them.
    Maintainer::of_directory(&archive, None)?.merge_and_sweep()?;
    let before = contents(&archive)?;
    let restore = node.restore(old).variable("DURAMEN_BRANCH", "back");
    for tool in [
        archiver.clone().line("expire --window 30d --delete --yes"),
        archiver.line("copy --finish --to").args([node.directory.path().join("moved")]),
        restore.clone().line("export orders --latest"),
        restore.clone().line("branch other --latest"),
        restore.line("hydrate --latest --to").args([node.directory.path().join("rejected")]),
    ] {
        tool.fail(1, &["newer release"])?;
    }
    ensure!(contents(&archive)? == before, "a tool of the old release has changed the merged archive");
    Ok(())
}

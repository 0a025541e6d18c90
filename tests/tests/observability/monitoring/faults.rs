//! Causes real faults and checks that Prometheus sees each alert fire and has data for every panel.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use duramen_tests::{Bucket, NodeProcess, S3Server, Signal, Tool, setting, tool};
use futures::TryStreamExt as _;
use object_store::{ObjectStore as _, ObjectStoreExt as _, path::Path};

use super::load::{Load, agent};
use super::scene::{Scene, append, records};
use super::{dashboards, filled_in, is_of_a_cluster, panels, workspace};

/// How long a node is paused each time. It exceeds the alert thresholds for append and fsync latency.
const STANDSTILL: Duration = Duration::from_millis(110);

/// Environment variable that names a directory. If it is set, the final state of the dashboards is plotted there (for docs/images).
const PICTURES: &str = "DURAMEN_TEST_PICTURES";

#[test]
fn every_fault_is_seen_by_its_alert_and_no_panel_stays_at_zero() -> Result<()> {
    let Some(program) = tool("prometheus")? else { return Ok(()) };
    let Some(server) = S3Server::minio()? else {
        eprintln!("SKIPPED: a MinIO that can be stopped is needed");
        return Ok(());
    };
    let mut scene = Scene::set(&program, server)?;
    // The upload histogram only exists after the first upload.
    ensure!(append(&archived(&scene.slow, "orders"), "before")? == 200);
    damage_the_archive(&scene)?;
    let load = Load::on(&scene.faulty);
    let follow = format!("{}?follow=true&from=tail", records(&scene.faulty, "orders"));
    misuse(&mut scene, &load)?;
    let follower = ureq::get(&follow).call()?;
    fail_checkpoints(&mut scene)?;
    load.end()?;
    leave_a_consumer_behind(&scene.faulty)?;
    let small = Load::of_small_appends(&scene.faulty);
    take_the_store_away(&mut scene)?;
    small.end()?;
    lose_a_node(&mut scene)?;
    ensure!(scene.unseen.is_empty(), "never seen firing: {:?}", scene.unseen);
    no_panel_stayed_at_zero(&mut scene)?;
    drop(follower);
    if let Some(directory) = setting::<String>(PICTURES)? {
        draw(&scene, &directory)?;
    }
    ensure!(scene.faulty.process().is_running(), "none of this ends a node");
    Ok(())
}

/// Returns the URL for appends that wait until the record is archived.
fn archived(node: &NodeProcess, stream: &str) -> String {
    format!("{}?ack=archived", records(node, stream))
}

/// Corrupts the segments archived so far and checks that verification detects it.
fn damage_the_archive(scene: &Scene) -> Result<()> {
    // With a large random value, only the checksums can reveal the change.
    let value: String = (0..1500).map(|_| uuid::Uuid::new_v4().to_string()).collect();
    ensure!(append(&archived(&scene.faulty, "damaged"), &value)? == 200);
    damage_segments(&scene.bucket, "faulty")?;
    let verify = Tool::restore(&scene.bucket.archive_url("faulty"))?.bucket(&scene.bucket);
    verify.line("verify --full").fail(3, &[]).map(drop)
}

/// Causes reads of corrupt data, a full disk, a client clock that is ahead and requests in the wrong protocol.
fn misuse(scene: &mut Scene, load: &Load) -> Result<()> {
    let mut alerts = vec!["DuramenClockRefused", "DuramenCorruption", "DuramenErrors"];
    alerts.extend(["DuramenVerificationFailed", "DuramenVerificationOld"]);
    alerts.extend(["DuramenDiskFilling", "DuramenDiskFull"]);
    scene.fires(120, &alerts, |scene| {
        load.goes_on()?;
        annoy(&scene.faulty)?;
        if let Some(full) = &scene.full {
            while append(&records(full, "filling"), &"x".repeat(900_000))? == 200 {}
        }
        Ok(())
    })?;
    // The node's clock is ahead for less than half a second each time, and is only sampled every five seconds.
    scene.shows(120, "duramen_hybrid_time_skew_seconds > 0", |scene| annoy(&scene.faulty))
}

/// Flips a bit in the middle of each segment archived under `prefix` so far.
fn damage_segments(bucket: &Bucket, prefix: &str) -> Result<()> {
    let store = bucket.store();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let objects: Vec<_> = store.list(Some(&Path::from(prefix))).try_collect().await?;
        let mut damaged = 0;
        for object in objects.iter().filter(|object| object.location.as_ref().contains("/segments/")) {
            let mut bytes = store.get(&object.location).await?.bytes().await?.to_vec();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            store.put(&object.location, Bytes::from(bytes).into()).await?;
            damaged += 1;
        }
        ensure!(damaged > 0, "nothing is archived");
        Ok(())
    })
}

/// Sends a request that isn't HTTP, a request with a slightly future timestamp, and a read of the corrupt stream.
fn annoy(node: &NodeProcess) -> Result<()> {
    let mut connection = TcpStream::connect(node.client_url().trim_start_matches("http://"))?;
    connection.write_all(b"\x00 this is no HTTP\r\n\r\n")?;
    connection.read_to_end(&mut Vec::new()).ok();
    let ahead = SystemTime::now().duration_since(UNIX_EPOCH)? + Duration::from_millis(450);
    let streams = format!("{}/v1/tenants/default/streams", node.client_url());
    agent().get(streams).header("duramen-seen", ahead.as_micros().to_string()).call()?;
    // This succeeds while the record is still stored locally. A truncated response body is ignored.
    let damaged = agent().get(format!("{}?from=earliest", records(node, "damaged"))).call();
    damaged.map(|mut answer| answer.body_mut().read_to_string().ok()).ok();
    Ok(())
}

/// Makes checkpoints fail by replacing their directory with a file.
fn fail_checkpoints(scene: &mut Scene) -> Result<()> {
    let checkpoints = scene.faulty.data().join("checkpoint");
    let away = scene.directory.path().join("away");
    std::fs::rename(&checkpoints, &away)?;
    std::fs::write(&checkpoints, "in the way")?;
    scene.shows(120, "duramen_checkpoint_failures_total > 0", |scene| {
        append(&records(&scene.faulty, "orders"), &"x".repeat(60_000)).map(drop)
    })?;
    std::fs::remove_file(&checkpoints)?;
    Ok(std::fs::rename(&away, &checkpoints)?)
}

/// Leaves a cursor at the start of the stream that receives the small appends.
fn leave_a_consumer_behind(node: &NodeProcess) -> Result<()> {
    ensure!(append(&records(node, "small"), "the first")? == 200);
    let cursor = format!("{}/v1/tenants/default/streams/small/cursors/behind", node.client_url());
    ensure!(agent().put(cursor).content_type("application/json").send("{\"offset\":0}")?.status() == 200);
    Ok(())
}

/// Pauses the object store, and repeatedly pauses one node.
fn take_the_store_away(scene: &mut Scene) -> Result<()> {
    // Only the next upload should block on the store. The request counter is updated every five seconds.
    let idle = "sum(rate(duramen_archive_requests_total{cluster=\"slow\"}[11s])) == 0";
    scene.shows(120, idle, |_| Ok(()))?;
    scene.bucket.server().signal(Signal::Stop)?;
    // An archive cycle starts with a read, but an `ack=archived` append starts an upload immediately.
    let waiting = [archived(&scene.faulty, "orders"), archived(&scene.slow, "orders")]
        .map(|records| std::thread::spawn(move || append(&records, "waits for the store")));
    let small = Load::of_small_appends(&scene.slow);
    scene.fires(120, &["DuramenAppendSlow", "DuramenWalSlow"], |scene| {
        scene.slow.process().signal(Signal::Stop)?;
        // The sleep is the injected fault.
        std::thread::sleep(STANDSTILL);
        scene.slow.process().signal(Signal::Continue)
    })?;
    let alerts = [
        "DuramenArchiveFailing",
        "DuramenArchiveLagAge",
        "DuramenArchiveLagEntries",
        "DuramenConsumerBehind",
        "DuramenSnapshotOld",
    ];
    scene.fires(300, &alerts, |_| Ok(()))?;
    scene.shows(60, "duramen_archive_lag_seconds{cluster=\"slow\"} > 36", |_| Ok(()))?;
    scene.bucket.server().signal(Signal::Continue)?;
    scene.fires(120, &["DuramenUploadSlow"], |_| Ok(()))?;
    for append in waiting {
        let status = append.join().expect("an append does not panic")?;
        ensure!(status == 200, "an append that waited for the store is answered with {status}");
    }
    small.end()
}

/// Kills a node, and then removes it from Prometheus's targets.
fn lose_a_node(scene: &mut Scene) -> Result<()> {
    // Select this node's alerts: a paused node may also look down, and all nodes are missing before the first scrape.
    let fires = |alert| format!("ALERTS{{alertname=\"{alert}\",alertstate=\"firing\",cluster=\"slow\"}}");
    scene.slow.kill_9()?;
    scene.shows(60, &fires("DuramenNodeDown"), |_| Ok(()))?;
    scene.fires(60, &["DuramenNodeDown"], |_| Ok(()))?;
    scene.prometheus.discover(&[("faulty", scene.faulty.admin_url())])?;
    scene.shows(60, &fires("DuramenNodesMissing"), |_| Ok(()))?;
    scene.fires(60, &["DuramenNodesMissing"], |_| Ok(()))
}

/// Checks that each query of each panel had a non-zero value at some point.
fn no_panel_stayed_at_zero(scene: &mut Scene) -> Result<()> {
    let client = scene.prometheus.client();
    for (path, dashboard) in dashboards() {
        for panel in panels(&dashboard) {
            for target in panel["targets"].as_array().context("a panel has queries")? {
                let query = filled_in(target["expr"].as_str().context("a query is text")?);
                if is_of_a_cluster(&query) || scene.full.is_none() && query.contains("duramen_disk_full") {
                    continue;
                }
                let ever = client.query(&format!("max_over_time(abs({query})[10m:1s]) > 0"))?;
                if ever.is_empty() {
                    bail!("{}: {} was always zero: {query}", path.display(), panel["title"]);
                }
            }
        }
    }
    let failed = client.query("max_over_time(duramen_archive_uploads_total{result=\"failed\"}[10m]) > 0")?;
    ensure!(!failed.is_empty(), "no upload failed while the store was away");
    Ok(())
}

fn draw(scene: &Scene, directory: &str) -> Result<()> {
    for name in ["overview", "archive", "log"] {
        let mut plot = std::process::Command::new("python3");
        plot.arg(workspace().join("tests/grafana/plot")).arg(scene.prometheus.url());
        plot.arg(workspace().join(format!("grafana/dashboards/{name}.json")));
        plot.arg(std::path::Path::new(directory).join(format!("dashboard-{name}.png"))).arg("5");
        duramen_tests::run(&mut plot)?;
    }
    Ok(())
}

//! Causes real faults and checks that Prometheus sees each alert fire and has data for every panel.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use duramen_tests::{Bucket, NodeProcess, S3Server, Signal, Tool, setting, tool};
use futures::TryStreamExt as _;
use object_store::{ObjectStore as _, ObjectStoreExt as _, path::Path};

use super::fixture::{Fixture, append, records};
use super::load::{Load, agent};
use super::{dashboards, expand_variables, is_basic_query, panels, workspace};

/// How long a node is paused each time. It exceeds the alert thresholds for append and fsync latency.
const STALL_DURATION: Duration = Duration::from_millis(110);

/// Environment variable that names a directory. If it is set, the final state of the dashboards is plotted there.
const PICTURES_VARIABLE: &str = "DURAMEN_TEST_PICTURES";

#[test]
fn faults_fire_their_alerts_and_show_on_every_panel() -> Result<()> {
    let Some(program) = tool("prometheus")? else { return Ok(()) };
    let Some(server) = S3Server::minio()? else {
        return Ok(());
    };
    let mut fixture = Fixture::start(&program, server)?;
    // The upload histogram only exists after the first upload.
    ensure!(append(&archived(&fixture.slow, "orders"), "before")? == 200);
    corrupt_archive(&fixture)?;
    let load = Load::on(&fixture.faulty);
    let follow = format!("{}?follow=true&from=tail", records(&fixture.faulty, "orders"));
    cause_client_and_disk_faults(&mut fixture, &load)?;
    let follower = ureq::get(&follow).call()?;
    fail_checkpoints(&mut fixture)?;
    load.stop()?;
    create_lagging_cursor(&fixture.faulty)?;
    let small = Load::of_small_appends(&fixture.faulty);
    stall_object_store(&mut fixture)?;
    small.stop()?;
    lose_a_node(&mut fixture)?;
    ensure!(fixture.unfired.is_empty(), "never seen firing: {:?}", fixture.unfired);
    check_every_panel_was_nonzero(&mut fixture)?;
    drop(follower);
    if let Some(directory) = setting::<String>(PICTURES_VARIABLE)? {
        draw(&fixture, &directory)?;
    }
    ensure!(fixture.faulty.process().is_running(), "none of this ends a node");
    Ok(())
}

/// Returns the URL for appends that wait until the record is archived.
fn archived(node: &NodeProcess, stream: &str) -> String {
    format!("{}?ack=archived", records(node, stream))
}

/// Corrupts the segments archived so far and checks that a drill and a verification detect it.
fn corrupt_archive(fixture: &Fixture) -> Result<()> {
    // With a large random value, only the checksums can reveal the change.
    let value: String = (0..1500).map(|_| uuid::Uuid::new_v4().to_string()).collect();
    ensure!(append(&archived(&fixture.faulty, "damaged"), &value)? == 200);
    Tool::ctl(&fixture.faulty)?.line("archive flush").succeed()?;
    let restore = Tool::restore(&fixture.bucket.archive_url("faulty"))?.bucket(&fixture.bucket);
    let drill =
        restore.clone().line("drill --latest --keep-free 0 --scratch").args([fixture.directory.path()]);
    drill.succeed()?;
    restore
        .clone()
        .line("drill --sample 1MiB --keep-free 0 --scratch")
        .args([fixture.directory.path()])
        .succeed()?;
    corrupt_segments(&fixture.bucket, "faulty")?;
    drill.fail(3, &[])?;
    restore.line("verify --full").fail(3, &[]).map(drop)
}

/// Causes reads of corrupt data, a full disk, a client clock that is ahead and requests in the wrong protocol.
fn cause_client_and_disk_faults(fixture: &mut Fixture, load: &Load) -> Result<()> {
    let mut alerts = vec!["DuramenClockRefused", "DuramenCorruption", "DuramenErrors"];
    alerts.extend([
        "DuramenVerificationFailed",
        "DuramenVerificationOld",
        "DuramenDrillFailed",
        "DuramenDrillOld",
    ]);
    alerts.extend(["DuramenDiskFilling", "DuramenDiskFull"]);
    fixture.wait_for_alerts(120, &alerts, |fixture| {
        load.ensure_running()?;
        send_faulty_requests(&fixture.faulty)?;
        if let Some(full) = &fixture.full {
            while append(&records(full, "filling"), &"x".repeat(900_000))? == 200 {}
        }
        Ok(())
    })?;
    // The node's clock is ahead for less than half a second each time, and is only sampled every five seconds.
    fixture.wait_for_data(120, "duramen_hybrid_time_skew_seconds > 0", |fixture| {
        send_faulty_requests(&fixture.faulty)
    })
}

/// Flips a bit in the middle of each segment archived under `prefix` so far.
fn corrupt_segments(bucket: &Bucket, prefix: &str) -> Result<()> {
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
fn send_faulty_requests(node: &NodeProcess) -> Result<()> {
    let mut connection = TcpStream::connect(node.client_url().trim_start_matches("http://"))?;
    connection.write_all(b"\x00 this is no HTTP\r\n\r\n")?;
    connection.read_to_end(&mut Vec::new()).ok();
    let ahead = SystemTime::now().duration_since(UNIX_EPOCH)? + Duration::from_millis(450);
    let streams = format!("{}/v1/tenants/default/streams", node.client_url());
    agent().get(streams).header("duramen-seen", ahead.as_micros().to_string()).call()?;
    // This succeeds while the record is still stored locally. A truncated response body is ignored.
    let damaged = agent().get(format!("{}?from=earliest", records(node, "damaged"))).call();
    damaged.map(|mut response| response.body_mut().read_to_string().ok()).ok();
    Ok(())
}

/// Makes checkpoints fail by replacing their directory with a file.
fn fail_checkpoints(fixture: &mut Fixture) -> Result<()> {
    let checkpoints = fixture.faulty.data().join("checkpoint");
    let away = fixture.directory.path().join("away");
    std::fs::rename(&checkpoints, &away)?;
    std::fs::write(&checkpoints, "in the way")?;
    fixture.wait_for_data(120, "duramen_checkpoint_failures_total > 0", |fixture| {
        append(&records(&fixture.faulty, "orders"), &"x".repeat(60_000)).map(drop)
    })?;
    std::fs::remove_file(&checkpoints)?;
    Ok(std::fs::rename(&away, &checkpoints)?)
}

/// Leaves a cursor at the start of the stream that receives the small appends.
fn create_lagging_cursor(node: &NodeProcess) -> Result<()> {
    ensure!(append(&records(node, "small"), "the first")? == 200);
    let cursor = format!("{}/v1/tenants/default/streams/small/cursors/behind", node.client_url());
    ensure!(agent().put(cursor).content_type("application/json").send("{\"offset\":0}")?.status() == 200);
    Ok(())
}

/// Pauses the object store, and repeatedly pauses one node.
fn stall_object_store(fixture: &mut Fixture) -> Result<()> {
    // No upload may be in flight yet. Reads never pause, because a node looks for restores. The counter is updated every five seconds.
    let idle = "sum(rate(duramen_archive_requests_total{cluster=\"slow\",operation=\"create\"}[11s])) == 0";
    fixture.wait_for_data(120, idle, |_| Ok(()))?;
    fixture.bucket.server().signal(Signal::Stop)?;
    // An archive cycle starts with a read, but an `ack=archived` append starts an upload immediately.
    let waiting = [archived(&fixture.faulty, "orders"), archived(&fixture.slow, "orders")]
        .map(|records| std::thread::spawn(move || append(&records, "waits for the store")));
    let small = Load::of_small_appends(&fixture.slow);
    fixture.wait_for_alerts(120, &["DuramenAppendSlow", "DuramenWalSlow"], |fixture| {
        fixture.slow.process().signal(Signal::Stop)?;
        // The sleep is the injected fault.
        std::thread::sleep(STALL_DURATION);
        fixture.slow.process().signal(Signal::Continue)
    })?;
    let alerts = [
        "DuramenArchiveFailing",
        "DuramenArchiveLagAge",
        "DuramenArchiveLagEntries",
        "DuramenConsumerBehind",
        "DuramenSnapshotOld",
    ];
    fixture.wait_for_alerts(300, &alerts, |_| Ok(()))?;
    fixture.wait_for_data(60, "duramen_archive_lag_seconds{cluster=\"slow\"} > 36", |_| Ok(()))?;
    fixture.bucket.server().signal(Signal::Continue)?;
    fixture.wait_for_alerts(120, &["DuramenUploadSlow"], |_| Ok(()))?;
    for append in waiting {
        let status = append.join().expect("an append does not panic")?;
        ensure!(status == 200, "an append that waited for the store got status {status}");
    }
    small.stop()
}

/// Kills a node, and then removes it from Prometheus's targets.
fn lose_a_node(fixture: &mut Fixture) -> Result<()> {
    // Select this node's alerts: a paused node may also look down, and all nodes are missing before the first scrape.
    let fires = |alert| format!("ALERTS{{alertname=\"{alert}\",alertstate=\"firing\",cluster=\"slow\"}}");
    fixture.slow.kill_9()?;
    fixture.wait_for_data(60, &fires("DuramenNodeDown"), |_| Ok(()))?;
    fixture.wait_for_alerts(60, &["DuramenNodeDown"], |_| Ok(()))?;
    fixture.prometheus.discover(&[("faulty", fixture.faulty.admin_url())])?;
    fixture.wait_for_data(60, &fires("DuramenNodesMissing"), |_| Ok(()))?;
    fixture.wait_for_alerts(60, &["DuramenNodesMissing"], |_| Ok(()))
}

/// Checks that each query of each panel had a non-zero value at some point.
fn check_every_panel_was_nonzero(fixture: &mut Fixture) -> Result<()> {
    let client = fixture.prometheus.client();
    for (path, dashboard) in dashboards() {
        for panel in panels(&dashboard) {
            for target in panel["targets"].as_array().context("a panel has queries")? {
                let query = expand_variables(target["expr"].as_str().context("a query is text")?);
                if !is_basic_query(&query) || fixture.full.is_none() && query.contains("duramen_disk_full") {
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
    ensure!(!failed.is_empty(), "no upload failed while the store was paused");
    Ok(())
}

fn draw(fixture: &Fixture, directory: &str) -> Result<()> {
    for name in ["overview", "archive", "log"] {
        let mut plot = std::process::Command::new("python3");
        plot.arg(workspace().join("tests/grafana/plot")).arg(fixture.prometheus.url());
        plot.arg(workspace().join(format!("grafana/dashboards/{name}.json")));
        plot.arg(std::path::Path::new(directory).join(format!("dashboard-{name}.png"))).arg("5");
        duramen_tests::run(&mut plot)?;
    }
    Ok(())
}

//! Appends with `ack=local` on a cluster of real processes.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use duramen_client::AppenderOptions;
use duramen_tests::{Deadline, NodeProcess, Signal, Tool, setting};
use duramen_types::{Acknowledgement, StreamName};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{Cluster, client, read_all, record};

const STREAM: &str = "readings";

fn read(cluster: &Cluster, stream: &str) -> Result<Vec<String>> {
    let runtime = Runtime::new()?;
    let stream = StreamName::parse(stream)?;
    Deadline::after_secs(60).wait(|| runtime.block_on(read_all(&cluster.urls(), &stream)))
}

/// The followers are paused, because an acknowledgement is certain to be provisional only if no follower can be faster than the leader.
#[test]
fn only_local_appends_are_acknowledged_without_followers() -> Result<()> {
    let mut cluster = Cluster::with(|node| {
        node.set("cluster.lease", "30s").set("cluster.window_age", "60s").set("node.zone", "cellar")
    })?;
    let leader = cluster.leader()?;
    cluster.nodes.swap(0, leader);
    let (leader, followers) = cluster.nodes.split_first_mut().context("there are nodes")?;
    ensure!(Tool::ctl(leader)?.line("cluster status").succeed()?.matches("cellar").count() == 3);
    Tool::ctl(leader)?.line("stream create fast --ack local").succeed()?;
    leader.append("fast", "", "opens the window")?;
    for _ in 0..20 {
        ensure!(leader.append(STREAM, "", "by default")?.1["provisional"] == false);
    }
    followers.iter_mut().try_for_each(|node| node.process().signal(Signal::Stop))?;
    for (stream, query) in [("fast", ""), (STREAM, "ack=local")] {
        let (_, answer) = leader.append(stream, query, "ahead")?;
        ensure!(answer["provisional"] == true, "{stream}: {answer}");
    }
    let output = Tool::ctl(leader)?.line("append fast --plain --json").input("one\ntwo\n").succeed()?;
    ensure!(serde_json::from_str::<Value>(&output)?["streams"]["fast"]["provisional"] == 2, "{output}");
    Ok(())
}

/// In each round, the leader briefly accepts appends without followers and is then killed. `DURAMEN_TEST_KILLS` sets the number of rounds.
/// The last leader's disk is lost.
#[test]
fn acknowledged_records_are_kept_rescued_or_reported_lost() -> Result<()> {
    let mut cluster = Cluster::of_three()?;
    let kills = setting("DURAMEN_TEST_KILLS")?.unwrap_or(3_usize).max(2);
    let mut acknowledged = BTreeMap::<String, Value>::new();
    let mut sent = 0;
    let mut displacing = 0;
    while displacing < kills {
        ensure!(sent < 100 * kills, "no leader acknowledges an append before the commit");
        cluster.wait_until_healthy(0)?;
        let leader = cluster.leader()?;
        cluster.nodes.swap(0, leader);
        let (leader, followers) = cluster.nodes.split_first_mut().context("there are nodes")?;
        let mut append = || {
            sent += 1;
            let (status, answer) = leader.append(STREAM, "ack=local", sent.to_string())?;
            acknowledged.extend((status == 200).then(|| (sent.to_string(), answer)));
            anyhow::Ok(status == 200)
        };
        (0..10).try_for_each(|_| append().map(drop))?;
        followers.iter_mut().try_for_each(NodeProcess::kill_9)?;
        // On a busy machine the lease may expire before the last append. Such a round doesn't count.
        displacing += usize::from(append()? && append()? && append()?);
        leader.kill_9()?;
        // Neither is ready without the other.
        std::thread::scope(|scope| {
            let starting: Vec<_> =
                followers.iter_mut().map(|node| scope.spawn(|| node.start_again())).collect();
            starting.into_iter().try_for_each(|node| node.join().expect("it doesn't panic"))
        })?;
        read(&cluster, STREAM)?;
        if displacing < kills {
            cluster.nodes[0].start_again()?;
            Deadline::after_secs(120).wait(|| {
                let status = cluster.status(1)?;
                ensure!(status["possibly_lost"] == serde_json::json!([]), "{status}");
                Ok(())
            })?;
        }
    }
    let ctl =
        |line: &str| Deadline::after_secs(60).wait(|| Tool::ctl(&cluster.nodes[1])?.line(line).succeed());
    let windows: Vec<Value> = serde_json::from_str(&ctl("rescued --json")?)?;
    let lost =
        windows.iter().find(|window| window["fate"] == "possibly_lost").context("nothing is reported")?;
    let stream = read(&cluster, STREAM)?;
    let rescued = read(&cluster, "readings~rescued")?;
    for (value, answer) in &acknowledged {
        let offset = usize::try_from(answer["first_offset"].as_u64().context("it has an offset")?)?;
        let is_reported = answer["term"] == lost["term"] && answer["time"].as_u64() > lost["time"].as_u64();
        let places = rescued.iter().filter(|one| *one == value).count()
            + usize::from(stream.get(offset) == Some(value));
        ensure!(
            places == 1 || (places == 0 && is_reported),
            "{value}: {answer} is in {places} places; {windows:?}"
        );
    }
    let output = ctl("rescued")?;
    println!(
        "{} acknowledged, {} in the stream, {} rescued\n{output}",
        acknowledged.len(),
        stream.len(),
        rescued.len()
    );
    ensure!(output.contains("default/readings~rescued") && output.contains("--give-up"), "{output}");
    ensure!(ctl("cluster status")?.contains("duramenctl cluster rescued"));
    let windows: Vec<Value> =
        serde_json::from_str(&ctl(&format!("rescued --json --give-up {}", lost["node"]))?)?;
    let has_outcome = |outcome: &str| windows.iter().any(|window| window["fate"] == outcome);
    ensure!(has_outcome("given_up") && !has_outcome("possibly_lost"), "{windows:?}");
    Ok(())
}

/// The appender is not idempotent, so no retry can hide an unknown outcome. The long lease prevents unplanned leader changes.
#[test]
fn plain_appender_follows_leader_through_rolling_restart() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut cluster = Cluster::with(|node| node.set("cluster.lease", "5s"))?;
    let leader = cluster.leader()?;
    cluster.nodes.swap(2, leader);
    let runtime = Runtime::new()?;
    let urls = cluster.urls();
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    let producer = runtime.spawn(async move {
        let options = AppenderOptions {
            idempotent: false,
            acknowledgement: Some(Acknowledgement::Local),
            ..AppenderOptions::default()
        };
        let appender = client(&urls).await?.appender(&StreamName::parse(STREAM)?, options);
        let mut sent = Vec::new();
        while stopped.try_recv().is_err() {
            appender.append(&record(sent.len().to_string())).await?.await?;
            sent.push(sent.len().to_string());
        }
        anyhow::Ok(sent)
    });
    for _ in 0..3 {
        let leader = cluster.leader()?;
        let node = &mut cluster.nodes[leader];
        Deadline::after_secs(60).wait(|| {
            let taken = node.admin_page("/stats")?["duramen_appends_total{ack=\"local\"}"].as_f64();
            ensure!(taken > Some(100.0) || producer.is_finished(), "the leader got {taken:?} appends");
            Ok(())
        })?;
        ensure!(node.terminate()?.success());
        node.start_again()?;
        cluster.wait_until_healthy(leader)?;
    }
    let _ = stop.send(());
    let sent = runtime.block_on(producer)??;
    Deadline::after_secs(60).wait(|| {
        ensure!(read(&cluster, STREAM)? == sent, "the stream is not what was sent");
        Ok(())
    })
}

//! A shard's leader finds a manifest that another leader has written.

use std::num::NonZeroUsize;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use duramen_archive::{
    Blocking, BranchView, Committer, Edit, History, Owner, Random, SegmentCache, SegmentRow, Store,
};
use duramen_archiver::{Settings, ShardArchiver};
use duramen_tests::{Deadline, Tool};
use duramen_types::placement::RECOVERY_TERM_STEP;
use duramen_types::{Compression, NodeId, ShardId, SystemClock, Term};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;

use crate::cluster::Cluster;

const SHARD: ShardId = ShardId::new(1);

/// A cluster that archives only on request, and has archived a record. Returns the shard's leader too.
fn cluster() -> Result<(Cluster, usize)> {
    let cluster = Cluster::with(|settings| settings.set("archive.segment_age", "1h"))?;
    let leader = cluster.leader()?;
    Tool::ctl(&cluster.nodes[leader])?.line("append orders --ack archived").input("1\n").succeed()?;
    Ok((cluster, leader))
}

async fn open(cluster: &Cluster) -> Result<(BranchView, Committer)> {
    let url = cluster.nodes[0].data().with_file_name("archive").display().to_string();
    let clock = Arc::new(SystemClock::new());
    let store = Store::open(&url, &Default::default(), clock, Random::from_system()).await?;
    let store = duramen_simulation::with_test_key(store);
    let view = BranchView::open(&store, &Default::default()).await?;
    let owner = Owner::read(&store, &view.branch().name).await?.context("the branch has an owner")?;
    Ok((view, Committer { cluster: owner.cluster, node: NodeId::new(9) }))
}

#[test]
fn lost_race_for_a_manifest_is_no_error() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let (mut cluster, leader) = cluster()?;
    Runtime::new()?.block_on(async {
        let (view, committer) = open(&cluster).await?;
        let archive = view.identity().archive;
        let history = History::new(view.store().clone(), archive, SegmentCache::new(0), Default::default());
        let rows = view.shard(SHARD).await?;
        let settings = Settings {
            archive,
            committer,
            segment_bytes: 1 << 20,
            compression: Compression::Zstd,
            level: 1,
            threads: NonZeroUsize::MIN,
            blocking: Blocking::for_current_runtime(),
            uploads: Arc::new(Semaphore::new(1)),
        };
        let state = history.state_at(&rows, rows.tip().end).await?;
        let mut archiver = ShardArchiver::new(view.log(SHARD).await?.clone(), state, settings).await?;
        archiver.snapshot().await?.context("the shard has no snapshot yet")
    })?;
    let node = &mut cluster.nodes[leader];
    Tool::ctl(node)?.line("append orders --ack archived").input("2\n").succeed()?;
    let log = node.process().output();
    ensure!(!log.contains("\"ERROR\""), "{log}");
    Ok(())
}

#[test]
fn leader_exits_when_the_archive_has_the_term_of_a_recovery() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let (mut cluster, leader) = cluster()?;
    Runtime::new()?.block_on(async {
        let (view, committer) = open(&cluster).await?;
        let log = view.log(SHARD).await?;
        let tip = log.tip();
        let last = log.rows().containing(tip.end.previous().unwrap_or_default()).await?;
        // The leader needs only the manifest to see what has happened.
        let fence = SegmentRow {
            first: tip.end,
            end: tip.end.next(),
            first_time: tip.time,
            last_term: Term::new(tip.term.get() + RECOVERY_TERM_STEP),
            chain_before: tip.chain,
            ..SegmentRow::clone(&*last.context("the shard has a segment")?)
        };
        anyhow::Ok(log.commit(committer, Edit { rows: vec![fence], snapshots: Vec::new() }).await?)
    })?;
    let node = &mut cluster.nodes[leader];
    // The request only starts an upload, and gets no acknowledgement.
    ensure!(!matches!(node.append("orders", "ack=archived", "2"), Ok((200, _))));
    let status = node.process().wait(Deadline::after_secs(60))?;
    let log = node.process().output();
    ensure!(!status.success() && log.contains("cluster recover"), "{status}: {log}");
    Ok(())
}

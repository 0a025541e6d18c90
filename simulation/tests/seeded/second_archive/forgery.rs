//! The objects that an intruder with the source's credentials and key can write.

use std::num::NonZeroUsize;

use anyhow::{Context as _, Result};
use duramen_archive::cluster_restore::ClusterRestore;
use duramen_archive::{
    Blocking, Branch, BranchView, Closed, ClosedShard, Committer, Edit, History, HistoryOptions, ObjectKey,
    Owner, SegmentCache, SegmentIdentity, SegmentOptions, SegmentWriter, Snapshot, Store,
};
use duramen_restore_core::Target;
use duramen_simulation::stream_ref;
use duramen_types::{
    BranchName, Compression, ControlOp, Entry, EntryBody, EntryHead, EntryId, HybridTime, NodeId, SegmentId,
    shard_of,
};
use futures::TryStreamExt as _;

use super::sites::main;

pub async fn keys(store: &Store, folder: &str) -> Result<Vec<ObjectKey>> {
    let listed: Vec<_> = store.list(folder, None).try_collect().await?;
    Ok(listed.into_iter().filter_map(|object| object.key).collect())
}

/// Closes every shard of `main` at `time`.
pub async fn close(store: &Store, time: HybridTime) -> Result<()> {
    let view = BranchView::open(store, &main()).await?;
    let mut items = Vec::new();
    for shard in view.shard_ids() {
        items.push(ClosedShard { shard, end: view.end(shard).await?.end, closed: time });
    }
    Ok(Closed::new(NodeId::new(9), items, None).write(store, &main()).await?)
}

/// Continues `main` with a valid deletion of the stream `kept`, at the earliest possible time. Also lists a snapshot that has a wrong hash.
pub async fn delete_kept_stream(store: &Store, not_before: HybridTime) -> Result<HybridTime> {
    let view = BranchView::open(store, &main()).await?;
    let stream = stream_ref("kept");
    let shard = shard_of(&stream.tenant, &stream.name, view.identity().shards);
    let log = view.log(shard).await?;
    let tip = log.tip();
    let archive = view.identity().archive;
    let options = HistoryOptions { blocking: Blocking::Inline, ..HistoryOptions::default() };
    let history = History::new(store.clone(), archive, SegmentCache::new(1 << 20), options);
    let mut state = history.state_at(&view.shard(shard).await?, tip.end).await?;
    let id = state.stream_id(&stream.tenant, &stream.name).context("the stream is gone")?;
    let body = EntryBody::Control(ControlOp::DeleteStream { stream: id });
    let entry = Entry::new(EntryHead { time: tip.time.max(not_before).next(), body });
    let entry_id = EntryId { index: tip.end, term: tip.term };
    let applied = state.apply(entry_id, entry.head(), &entry.head_bytes())?;
    let mut writer = SegmentWriter::new(SegmentOptions {
        identity: SegmentIdentity {
            archive,
            branch: main(),
            shard,
            segment: SegmentId::from_random(store.random().bytes16()),
        },
        first: tip.end,
        chain_before: tip.chain,
        max_bytes: 1 << 20,
        compression_level: 1,
        threads: NonZeroUsize::MIN,
    });
    writer.push(entry_id, applied.time, &entry, &applied.batches)?;
    let object = writer.finish(&|_| Compression::Zstd)?;
    let row = object.facts.row();
    store.create(&row.key(&main(), shard), object).await?;
    let snapshot = Snapshot { archive, branch: main(), state };
    store.create(&snapshot.key(), "forged").await?;
    let cluster = Owner::read(store, &main()).await?.context("it has no owner")?.cluster;
    let edit = Edit { rows: vec![row], snapshots: vec![snapshot.row(b"forged")] };
    log.commit(Committer { cluster, node: NodeId::new(9) }, edit).await?;
    Ok(applied.time)
}

/// Creates a branch of `main` without a hold, and without looking at the retention horizon.
pub async fn branch(store: &Store, name: &str, target: Target, replaces: Option<&str>) -> Result<Branch> {
    let view = BranchView::open(&store.ignoring_floor(), &main()).await?;
    let plan = Box::pin(duramen_restore_core::plan(&view, &target)).await?;
    let mut branch = Branch::child(store, view.branch(), BranchName::parse(name)?, plan.cut(), "a test")?;
    if let Some(replaced) = replaces {
        branch.restore = Some(ClusterRestore {
            replaces: BranchName::parse(replaced)?,
            origins: Default::default(),
            target: Default::default(),
            schemas: None,
            tokens: true,
            leaves: 0,
            aborts: 0,
            stalls: Vec::new(),
        });
    }
    branch.create(store).await?;
    Ok(branch)
}

pub async fn replace(store: &Store, key: &ObjectKey, bytes: Vec<u8>) -> Result<()> {
    store.delete(key).await?;
    Ok(store.create(key, bytes).await?)
}

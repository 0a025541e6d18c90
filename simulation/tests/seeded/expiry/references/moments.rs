//! The model of the streams, and its comparison with the archive and with a node.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use duramen_api::{ReadFrom, ReadRequest};
use duramen_archive::{Blocking, BranchView, History, HistoryOptions, SegmentCache, Store};
use duramen_node::Node;
use duramen_simulation::stream_ref;
use duramen_types::batch::{Batch, Record};
use duramen_types::{BranchName, HybridTime, ShardId};

use crate::compaction::decode;
use crate::expiry::model::{self, ModelState};

pub const COMPACTED: &str = "state";

pub type Streams = BTreeMap<&'static str, Stream>;

#[derive(Debug, Clone, Default)]
pub struct Stream {
    /// By offset, including trimmed and overwritten records.
    pub records: BTreeMap<u64, Record>,
    pub first: u64,
    pub tail: u64,
    /// It changes with every creation and restore.
    pub version: u64,
}

impl Stream {
    fn check(&self, name: &str, found: &BTreeMap<u64, Record>) -> Result<()> {
        for (offset, record) in found {
            ensure!(self.records.get(offset) == Some(record), "{name} has a wrong record at offset {offset}");
        }
        let mut later_keys = BTreeSet::new();
        for (offset, record) in self.records.range(self.first..).rev() {
            let is_overwritten = !later_keys.insert(&record.key) && name == COMPACTED;
            ensure!(is_overwritten || found.contains_key(offset), "{name} lacks offset {offset}");
        }
        Ok(())
    }
}

#[derive(Debug, Clone)]
pub struct Moment {
    pub streams: Streams,
    /// The compacted view, with the entry of each record.
    pub located: ModelState,
}

impl Moment {
    /// Fails unless the archive has these `streams` at `time`.
    pub async fn read(
        store: &Store,
        branch: &BranchName,
        time: HybridTime,
        streams: Streams,
    ) -> Result<Self> {
        let view = BranchView::open(store, branch).await?;
        let options = HistoryOptions { blocking: Blocking::Inline, ..HistoryOptions::default() };
        let history =
            History::new(store.clone(), view.identity().archive, SegmentCache::new(1 << 20), options);
        let rows = view.shard(ShardId::new(1)).await?;
        let state = history.state_at(&rows, history.cut_at_time(&rows, time).await?).await?;
        let mut located = ModelState { time, ..ModelState::default() };
        for (name, expected) in &streams {
            let stream = stream_ref(name);
            let (id, stream) = state.find(&stream.tenant, &stream.name).context("a stream is missing")?;
            ensure!(
                (stream.trimmed.get(), stream.next.get()) == (expected.first, expected.tail),
                "{stream:?}"
            );
            let mut found = BTreeMap::new();
            let mut reader = history.read(&rows, &state.layout(id), stream.trimmed..stream.next);
            while let Some(batch) = reader.next().await.with_context(|| format!("reading {name}"))? {
                let (writer, _) =
                    rows.parts().find(|(_, part)| part.contains(&batch.index)).context("its branch")?;
                let records = decode(Batch::from_trusted(batch.batch)?.with_base_offset(batch.base))?
                    .split_off(&expected.first);
                located.streams.entry((*name).to_owned()).or_default().extend(records.keys().map(
                    |&offset| model::Record {
                        offset,
                        value: offset.to_string(),
                        location: (writer.clone(), rows.shard(), batch.index),
                    },
                ));
                found.extend(records);
            }
            expected.check(name, &found)?;
        }
        Ok(Self { streams, located })
    }
}

/// Reads the uncompacted view.
pub async fn check_node(node: &Node, streams: &Streams, as_of: Option<HybridTime>) -> Result<()> {
    for (name, expected) in streams {
        let request = ReadRequest {
            stream: stream_ref(name),
            from: ReadFrom::Earliest,
            max_records: None,
            max_bytes: None,
            follow: false,
            as_of,
            seen: HybridTime::ZERO,
        };
        let mut session = node.read(request).await?;
        let mut found = BTreeMap::new();
        let mut time = HybridTime::ZERO;
        while let Some(read) = session.next().await.transpose()? {
            ensure!(read.time >= time, "the log times of {name} decrease at offset {}", read.from);
            time = read.time;
            found.extend(decode(read.batch)?.split_off(&read.from.get()));
        }
        ensure!(session.position().get() == expected.tail, "{name} ends at offset {}", session.position());
        expected.check(name, &found).with_context(|| format!("as of {as_of:?}"))?;
    }
    Ok(())
}

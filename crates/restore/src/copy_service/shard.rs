//! Copies one shard's entries by log index, so the two archives may have different segments and manifest numbers.

use std::sync::Arc;

use bytes::Bytes;
use duramen_archive::{
    BranchView, Committer, Edit, Error as ArchiveError, ManifestLog, Owner, Rewritten, SegmentRow, ShardView,
    Snapshot, ViewRow,
};
use duramen_state::ShardState;
use duramen_types::{FeatureLevel, HybridTime, Index, NodeId, ShardId};
use futures::future::{BoxFuture, join_all, try_join_all};

use super::context::Context;
use super::fault::{Fault, Result};
use super::rebuild;
use super::segment::Verified;
use crate::{Error, point};

/// The limits for the segments that are copied together, and committed with one manifest.
const MAX_BATCH_SEGMENTS: usize = 32;
const MAX_BATCH_BYTES: u64 = 16 << 20;

/// The work of one pass on one shard.
pub(super) struct ShardCopy {
    pub context: Arc<Context>,
    pub source: BranchView,
    pub copy: BranchView,
    pub shard: ShardId,
    pub owner: Option<Owner>,
    /// The shard's closed timestamp in the copy.
    pub closed: HybridTime,
    /// No segment that begins later is copied.
    pub until: HybridTime,
    /// The state at the copy's end. It is loaded when there is something to copy.
    pub state: Option<ShardState>,
}

/// A segment that continues the copy.
struct Accepted {
    row: SegmentRow,
    bytes: Bytes,
    level: FeatureLevel,
}

impl ShardCopy {
    /// Copies what the source's view has read. After an error, everything before the obstacle has been copied.
    pub(super) fn run(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let source = self.source.readable(self.shard).await.map_err(Fault::in_source)?;
            let log = self.copy.log(self.shard).await.map_err(Fault::in_copy)?.clone();
            let mut checked_segment = None;
            let mut has_checked_copy = false;
            loop {
                let tip = log.tip();
                let next = self.next_row(&source, &log).await?;
                let lacks_snapshot = self.lacks_snapshot(&source, &log).await?;
                if next.is_none() && !lacks_snapshot {
                    return source.obstacle().cloned().map_or(Ok(()), |error| Err(Fault::in_source(error)));
                }
                if !std::mem::replace(&mut has_checked_copy, true) {
                    log.check_end().await.map_err(Fault::in_copy)?;
                }
                let committer = self.committer()?;
                let mut state = self.take_state(tip.end).await?;
                match next {
                    Some(row) if !lacks_snapshot && is_original(&row, tip.end) => {
                        self.copy_originals(&source, &log, committer, &mut state).await?;
                    }
                    Some(row) if !lacks_snapshot => {
                        if checked_segment.replace(row.row.id) != Some(row.row.id) {
                            self.check_before_rebuild(&source, &log, &row).await?;
                        }
                        self.copy_rebuilt(&source, &log, committer, &mut state, row.row.end).await?;
                    }
                    _ => self.write_snapshot(&log, committer, &state).await?,
                }
                self.state = Some(state);
            }
        })
    }

    /// The source's segment with the copy's next entry. Fails if the source ends with another history.
    async fn next_row(&self, source: &ShardView, log: &ManifestLog) -> Result<Option<ViewRow>> {
        let tip = log.tip();
        let end = source.tip();
        if tip.end < end.end {
            let row = source.containing(tip.end).await.map_err(Fault::in_source)?;
            return Ok(row.filter(|row| row.row.first_time <= self.until && tip.time <= self.until));
        }
        if (end.end, end.chain) == (tip.end, tip.chain) {
            return Ok(None);
        }
        Err(match source.obstacle() {
            Some(obstacle) => Fault::in_source(obstacle.clone()),
            None if end.end < tip.end => Fault::contradiction(format!(
                "shard {} ends at index {} in the source, but at index {} in the copy",
                self.shard, end.end, tip.end
            )),
            None => self.other_history(tip.end),
        })
    }

    fn other_history(&self, index: Index) -> Fault {
        Fault::contradiction(format!(
            "shard {} has another history before index {index} in the source",
            self.shard
        ))
    }

    fn committer(&self) -> Result<Committer> {
        match self.owner {
            Some(owner) if owner.cluster != Owner::KEPT => {
                Ok(Committer { cluster: owner.cluster, node: NodeId::ZERO })
            }
            Some(_) => Err(Fault::contradiction(format!(
                "shard {} has entries, although the branch is kept",
                self.shard
            ))),
            None => Err(Fault::corruption(format!(
                "shard {} has entries, although the branch has no owner",
                self.shard
            ))),
        }
    }

    async fn take_state(&mut self, end: Index) -> Result<ShardState> {
        match self.state.take().filter(|state| state.end() == end) {
            Some(state) => Ok(state),
            None => {
                self.context.copy_history.state_of(&self.copy, self.shard, end).await.map_err(Fault::in_copy)
            }
        }
    }

    /// The index of the source's last snapshot on this branch that is not after `end`.
    async fn source_snapshot(&self, source: &ShardView, end: Index) -> Result<Option<Index>> {
        let Some(rows) = source.rows_of(&self.copy.branch().name) else { return Ok(None) };
        Ok(rows.snapshot_at(end).await.map_err(Fault::in_source)?.map(|snapshot| snapshot.index))
    }

    async fn lacks_snapshot(&self, source: &ShardView, log: &ManifestLog) -> Result<bool> {
        let end = log.tip().end;
        if end == Index::ZERO || self.source_snapshot(source, end).await? != Some(end) {
            return Ok(false);
        }
        let own = log.rows().snapshot_at(end).await.map_err(Fault::in_copy)?;
        Ok(own.is_none_or(|own| own.index != end))
    }

    /// The first index after `from` at which the source has a snapshot, or else `end`.
    async fn next_stop(&self, source: &ShardView, from: Index, end: Index) -> Result<Index> {
        let mut stop = end;
        while let Some(before) = stop.previous()
            && let Some(snapshot) = self.source_snapshot(source, before).await?.filter(|index| *index > from)
        {
            stop = snapshot;
        }
        Ok(stop)
    }

    /// Encodes the service's own state, because a forged snapshot would change the result of earlier restores.
    async fn write_snapshot(
        &self,
        log: &ManifestLog,
        committer: Committer,
        state: &ShardState,
    ) -> Result<()> {
        let archive = self.context.identity.archive;
        let snapshot = Snapshot { archive, branch: log.branch().clone(), state: state.clone() };
        let uploaded = snapshot.upload(&self.context.copy, self.context.blocking).await;
        let interrupted = || Fault::Copy(Error::Interrupted("a snapshot was not encoded".to_owned()));
        let row = uploaded.ok_or_else(interrupted)?.map_err(upload_fault)?;
        duramen_failpoint::reached_named("copy.snapshot");
        self.context.monitor.add_bytes(row.bytes);
        let edit = Edit { rows: Vec::new(), snapshots: vec![row] };
        log.commit_at(state.level(), committer, edit).await.map(drop).map_err(Fault::in_copy)
    }

    /// Copies a run of the segments that nodes have uploaded, unchanged.
    async fn copy_originals(
        &self,
        source: &ShardView,
        log: &ManifestLog,
        committer: Committer,
        state: &mut ShardState,
    ) -> Result<()> {
        let rows = self.batch(source, state.end()).await?;
        let _memory =
            self.context.reserve(rows.iter().map(|row| row.row.bytes).fold(0, u64::saturating_add)).await;
        let mut accepted = Vec::new();
        let mut outcome = Ok(());
        for fetched in
            join_all(Vec::from_iter(rows.iter().map(|row| Verified::fetch(&self.context, row)))).await
        {
            match async { self.accept(fetched?, state).await }.await {
                Ok(segment) => accepted.push(segment),
                Err(fault) => {
                    outcome = Err(fault);
                    break;
                }
            }
        }
        self.store(log, committer, &accepted).await?;
        outcome
    }

    /// The rows from `from` on that fit into a batch. The first one always does.
    async fn batch(&self, source: &ShardView, from: Index) -> Result<Vec<ViewRow>> {
        let mut cursor = source.cursor(from, None);
        let mut rows: Vec<ViewRow> = Vec::new();
        let mut bytes = 0_u64;
        let mut end = from;
        while rows.len() < MAX_BATCH_SEGMENTS
            && let Some(row) = cursor.next().await.map_err(Fault::in_source)?
        {
            bytes = bytes.saturating_add(row.row.bytes);
            let fits = bytes <= MAX_BATCH_BYTES && is_original(&row, end) && row.row.first_time <= self.until;
            if !fits && !rows.is_empty() {
                break;
            }
            end = row.row.end;
            rows.push(row);
        }
        let stop = self.next_stop(source, from, end).await?;
        rows.retain(|row| row.row.first < stop);
        Ok(rows)
    }

    /// Checks the history chain of a whole segment, because its parts are stored before the last one is read.
    async fn check_before_rebuild(&self, source: &ShardView, log: &ManifestLog, row: &ViewRow) -> Result<()> {
        let tip = log.tip();
        let chain = async {
            self.source.open_segment(row).await?.verify_structure().await?;
            if row.row.first == tip.end {
                return Ok(row.row.chain_before);
            }
            Ok::<_, Error>(point::at_index(&self.source, source, tip.end).await?.chain)
        };
        match chain.await {
            Ok(chain) if chain == tip.chain => Ok(()),
            Ok(_) => Err(self.other_history(tip.end)),
            Err(error) => Err(self.context.source_fault(error).await),
        }
    }

    async fn copy_rebuilt(
        &self,
        source: &ShardView,
        log: &ManifestLog,
        committer: Committer,
        state: &mut ShardState,
        end: Index,
    ) -> Result<()> {
        let stop = self.next_stop(source, state.end(), end).await?;
        let _memory = self.context.reserve(rebuild::MEMORY_BYTES).await;
        let built =
            rebuild::next_segment(&self.context, source, log.branch(), state.clone(), stop, self.until)
                .await?;
        let accepted = self.accept(built, state).await?;
        self.store(log, committer, &[accepted]).await
    }

    async fn accept(&self, segment: Verified, state: &mut ShardState) -> Result<Accepted> {
        let row = segment.replay(state, self.closed).await?;
        Ok(Accepted { row, bytes: segment.bytes, level: state.level() })
    }

    /// Uploads the segments, and then commits them. A manifest has one feature level, so that older releases can read the earlier ones.
    async fn store(&self, log: &ManifestLog, committer: Committer, segments: &[Accepted]) -> Result<()> {
        let keys = Vec::from_iter(segments.iter().map(|segment| segment.row.key(log.branch(), self.shard)));
        let uploads = keys
            .iter()
            .zip(segments)
            .map(|(key, segment)| self.context.copy.create(key, segment.bytes.clone()));
        try_join_all(Vec::from_iter(uploads)).await.map_err(upload_fault)?;
        duramen_failpoint::reached_named("copy.segments");
        for run in Vec::from_iter(segments.chunk_by(|one, next| one.level == next.level)) {
            let rows = Vec::from_iter(run.iter().map(|segment| segment.row.clone()));
            let bytes = rows.iter().map(|row| row.bytes).sum();
            log.commit_at(run[0].level, committer, Edit { rows, snapshots: Vec::new() })
                .await
                .map_err(Fault::in_copy)?;
            self.context.monitor.add_bytes(bytes);
        }
        Ok(())
    }
}

/// Whether a node has uploaded the segment, and it begins at `index`.
fn is_original(row: &ViewRow, index: Index) -> bool {
    row.row.first == index && Rewritten::of(row.row.id).is_none()
}

/// Every service stores the same bytes for the same history, so other bytes come from another one.
fn upload_fault(error: ArchiveError) -> Fault {
    match error {
        ArchiveError::Exists(at) => {
            Fault::contradiction(format!("the copy already has {} from another history", at.key))
        }
        error => Fault::in_copy(error),
    }
}

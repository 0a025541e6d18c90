//! Writes the rewritten segments of one manifest log, and then the base that lists them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_archive::{
    BaseEnd, BaseRef, BaseWriter, Blocking, Floor, HistoryError, LoadedSegment, ManifestLog, ReadAhead,
    Rewritten, SegmentError, SegmentRewriter, SegmentRow, Usage, ViewRow,
};
use duramen_failpoint::reached_named;
use duramen_types::{Compression, HybridTime, Index, StreamId};
use futures::TryStreamExt as _;
use futures::stream::{self, BoxStream};

use super::liveness::{Liveness, SnapshotUse};
use super::{Error, MergeReport, Observer, Progress, Result};
use crate::expiry::{DAY, Inventory};

/// The limit on the [weight](LoadedSegment::weight) of a merged segment's inputs.
const MAX_MERGED_BYTES: u64 = 64 << 20;

/// How long erasure may take after the retention window. The snapshots of that period stay, so that a check can tell what was dead then.
const ERASURE_PERIOD: Duration = DAY.saturating_mul(46);

type Download = (ViewRow, duramen_archive::Result<Bytes>);

pub(super) struct Rewrites<'a> {
    inventory: &'a Inventory,
    log: &'a ManifestLog,
    liveness: Arc<Liveness>,
    /// The number of the horizon that is to commit the outputs.
    horizon: u64,
    observer: Observer<'a>,
    compression: Option<Arc<BTreeMap<StreamId, Compression>>>,
    /// The verified outputs, by their first index.
    outputs: BTreeMap<Index, Arc<SegmentRow>>,
}

/// Runs a short computation away from the async threads.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    Blocking::for_current_runtime().run(work).await.map_err(|_| HistoryError::Interrupted.into())
}

/// Runs a long one at a low priority, because a node may host the run.
pub(super) async fn compute_in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    Blocking::for_current_runtime()
        .run_in_background(work)
        .await
        .map_err(|_| HistoryError::Interrupted.into())
}

impl<'a> Rewrites<'a> {
    pub(super) fn new(
        inventory: &'a Inventory,
        log: &'a ManifestLog,
        liveness: &Liveness,
        horizon: u64,
        observer: Observer<'a>,
    ) -> Self {
        Self {
            inventory,
            log,
            liveness: Arc::new(liveness.clone()),
            horizon,
            observer,
            compression: None,
            outputs: BTreeMap::new(),
        }
    }

    /// Rewrites the first segments of `entries` as one, and returns where to continue. An unreadable input ends the output, and is skipped.
    pub(super) async fn rewrite_some(
        &mut self,
        entries: Range<Index>,
        report: &mut MergeReport,
    ) -> Result<Index> {
        let archive = self.inventory.identity.archive;
        let mut rest = entries.end;
        let mut downloads = self.download(entries);
        let mut rewriter = None;
        let mut inputs = Usage::default();
        let mut weight = 0;
        while let Some((segment, bytes)) = downloads.try_next().await? {
            let row = segment.clone();
            let input = match compute(move || LoadedSegment::open(row, bytes?, archive)).await? {
                Ok(input) => input,
                Err(error) => {
                    rest = self.skip(&segment, error, report).await?;
                    break;
                }
            };
            weight += input.weight();
            if rewriter.is_some() && weight > MAX_MERGED_BYTES {
                rest = segment.row.first;
                break;
            }
            let liveness = Arc::clone(&self.liveness);
            let mut open =
                rewriter.take().unwrap_or_else(|| SegmentRewriter::new(&input, liveness.forks.clone()));
            let add = move || {
                open.add(&input, &|index, place| liveness.is_dead(index, place.as_ref())).map(|()| open)
            };
            match compute(add).await? {
                Ok(open) => rewriter = Some(open),
                Err(error) => return self.skip(&segment, error, report).await,
            }
            inputs.add(segment.row.bytes);
            (self.observer)(Progress::Read(segment.row.bytes));
        }
        drop(downloads);
        if let Some(rewriter) = rewriter.filter(|rewriter| inputs.objects > 1 || rewriter.newly_dropped() > 0)
        {
            self.upload(rewriter, inputs, report).await?;
        }
        Ok(rest)
    }

    fn download(&self, entries: Range<Index>) -> BoxStream<'static, Result<Download>> {
        let log = self.log.clone();
        let rows = stream::try_unfold(log.rows().cursor(entries.start, None), move |mut cursor| async move {
            Ok::<_, Error>(cursor.next().await?.filter(|row| row.end <= entries.end).map(|row| (row, cursor)))
        });
        ReadAhead::default().run(rows.map_ok(move |row| {
            let segment = ViewRow::whole(&log, row);
            let store = log.store().clone();
            async move {
                let bytes = store.get(&segment.key(), segment.row.bytes).await;
                Ok((segment, bytes))
            }
        }))
    }

    /// Returns where to continue after an unreadable input.
    async fn skip(&self, segment: &ViewRow, error: SegmentError, report: &mut MergeReport) -> Result<Index> {
        if !error.is_damage() {
            return Err(HistoryError::from(error).into());
        }
        self.log.store().suspect(&segment.key());
        if !self.log.rows().lists(&segment.key()).await? {
            // Its own inputs stand in for it.
            return Ok(segment.row.first);
        }
        report.skip_input(segment, &error);
        Ok(segment.row.end)
    }

    /// Stores the output, reads it back, and verifies it against its inputs.
    async fn upload(
        &mut self,
        rewriter: SegmentRewriter,
        inputs: Usage,
        report: &mut MergeReport,
    ) -> Result<()> {
        let store = self.log.store();
        let archive = self.inventory.identity.archive;
        let horizon = self.horizon;
        let dropped = rewriter.newly_dropped();
        let settings = self.compression().await?;
        let random = store.random().clone();
        let finish = move || {
            rewriter.finish(horizon, &random, &|stream| {
                settings.get(&stream).copied().unwrap_or(Compression::Zstd)
            })
        };
        let (object, digest) = match compute_in_background(finish).await? {
            Ok(built) => built,
            Err(error) => {
                report.add_problem(format_args!(
                    "cannot merge segments of shard {} of branch {}: {error}",
                    self.log.shard(),
                    self.log.branch()
                ));
                return Ok(());
            }
        };
        let output = ViewRow::whole(self.log, Arc::new(object.facts.row()));
        store.create(&output.key(), object).await?;
        reached_named("merge.uploaded");
        let bytes = store.get(&output.key(), output.row.bytes).await?;
        let row = Arc::clone(&output.row);
        match compute_in_background(move || LoadedSegment::open(output, bytes, archive)?.verify(digest))
            .await?
        {
            Ok(()) => {
                report.rewritten += inputs;
                report.written.add(row.bytes);
                report.dropped_batches += dropped;
                self.outputs.insert(row.first, row);
            }
            Err(error) => report.add_problem(format_args!(
                "a rewritten segment failed its verification, and is not used: {error}"
            )),
        }
        Ok(())
    }

    /// The streams that have their own compression setting, at the end of the branch. It also applies to their pieces.
    async fn compression(&mut self) -> Result<Arc<BTreeMap<StreamId, Compression>>> {
        if let Some(settings) = &self.compression {
            return Ok(Arc::clone(settings));
        }
        let rows = self.inventory.branches[self.log.branch()].view.shard(self.log.shard()).await?;
        let settings = match self.inventory.history.state_at(&rows, rows.tip().end).await {
            Err(error) if error.is_damage() => BTreeMap::new(),
            state => {
                let state = state?;
                let own = state.streams().filter_map(|(id, stream)| Some((id, stream.config.compression?)));
                own.flat_map(|(id, setting)| {
                    state.pieces(id).into_iter().map(move |piece| (piece.stream, setting))
                })
                .collect()
            }
        };
        Ok(Arc::clone(self.compression.insert(Arc::new(settings))))
    }

    /// Writes a base that lists the outputs in place of their inputs, and only the snapshots that are still useful.
    pub(super) async fn write_base(mut self, end: BaseEnd, floor: &Floor) -> Result<BaseRef> {
        let evidence_from =
            if floor.erasure().continuous { floor.time.before(ERASURE_PERIOD) } else { HybridTime::MAX };
        let rows = self.log.rows();
        let snapshots = rows.snapshots().await?;
        let newest = snapshots.last().map(|snapshot| snapshot.index);
        let mut later = snapshots.as_slice();
        let mut base = BaseWriter::new(&rows, self.horizon).await?;
        while base.end() < end.index {
            let row = match self.outputs.remove(&base.end()) {
                Some(output) => Some(output),
                None => rows.containing(base.end()).await?,
            };
            let Some(row) = row else { break };
            let within;
            (within, later) = later.split_at(later.partition_point(|snapshot| snapshot.index <= row.end));
            let mut kept = within.to_vec();
            kept.retain(|snapshot| match self.liveness.snapshot_use(snapshot.index) {
                SnapshotUse::None => Some(snapshot.index) == newest || snapshot.time >= evidence_from,
                // If the preceding segment is lost, only the first one leads to the times before the last.
                SnapshotUse::Shortcut => {
                    Rewritten::of(row.id).is_none()
                        || [within.first(), within.last()].contains(&Some(snapshot))
                }
                SnapshotUse::Required => true,
            });
            base.push(row, &kept).await?;
        }
        let base = base.finish(end).await?;
        reached_named("merge.base");
        Ok(base)
    }
}

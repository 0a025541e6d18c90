//! Opens a read: finds the stream, and the offset at which the read starts.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, ReadFrom, ReadRequest, Result, StreamRef};
use duramen_config::Listen;
use duramen_replication::index::{Kept, Limit};
use duramen_replication::shard::Shard;
use duramen_shards::archiving::{ArchiveTask, ColdReader, ReadPurpose};
use duramen_shards::catalog::Catalog;
use duramen_shards::cluster::{Cluster, StateRef, select_stream};
use duramen_shards::corruption::Corruption;
use duramen_shards::errors::corrupt;
use duramen_shards::local::LocalNode;
use duramen_shards::positions::check_settled;
use duramen_shards::shard_map::ShardRef;
use duramen_state::Layout;
use duramen_telemetry::ReadSource;
use duramen_types::{HybridTime, Offset, Piece, ReadView, ShardId, StreamId};

use super::abort_filter::PageCache;
use super::as_of::{self, AsOf, PastStream};
use super::past_streams;
use super::permits::ReadPermits;
use super::remote::{self, PausedReads, RemoteTail, RemoteTails, Target};
use super::restore_times::RestoreTimes;
use super::source::BatchSource;
use super::trace::ReadTrace;
use super::{Extent, ReadSession, Scope, Undecided, ViewRequest, below_trim};

/// Opens reads, and holds what their sessions share.
#[derive(Debug)]
pub struct Reads {
    pub local: Arc<LocalNode>,
    pub(crate) cluster: Arc<Cluster>,
    catalog: Arc<Catalog>,
    pub(super) corruption: Arc<Corruption>,
    pub as_of: AsOf,
    pub restore_times: RestoreTimes,
    /// The permits for reads of the WAL, and for reads of the archive.
    permits: [Arc<ReadPermits>; 2],
    pub(super) tails: RemoteTails,
    pub(super) pages: PageCache,
    pub(super) paused: PausedReads,
}

impl Reads {
    pub fn new(
        local: Arc<LocalNode>,
        cluster: Arc<Cluster>,
        catalog: Arc<Catalog>,
        corruption: Arc<Corruption>,
        listen: &Listen,
    ) -> Self {
        let as_of = AsOf::new(
            Arc::clone(&local),
            Arc::clone(&cluster),
            Arc::clone(&catalog),
            Arc::clone(&corruption),
        );
        let permits = [(); 2].map(|()| ReadPermits::new(listen.readers, listen.header_timeout));
        Self {
            tails: RemoteTails::new(&local.shards),
            pages: PageCache::default(),
            paused: PausedReads::default(),
            restore_times: RestoreTimes::default(),
            local,
            cluster,
            catalog,
            corruption,
            as_of,
            permits,
        }
    }

    pub fn register_calls(self: &Arc<Self>) {
        self.cluster.router.handlers.register(self, as_of::serve);
        self.cluster.router.handlers.register(self, past_streams::serve);
        remote::register_calls(self, &self.cluster.router.handlers);
    }

    /// Runs the jobs for reads between nodes. It never returns.
    pub async fn run(self: Arc<Self>) {
        futures::join!(self.tails.run(&self.cluster), self.paused.run());
    }

    pub async fn read(self: &Arc<Self>, request: ReadRequest, view: ViewRequest) -> Result<ReadSession> {
        self.cluster.merge_client_time(request.seen).await?;
        self.local.metrics.read_begun();
        let begun = self.now();
        let follow = request.follow;

        let mut session = match request.as_of {
            Some(_) if follow => {
                return Err(Error::new(
                    Code::InvalidArgument,
                    "`follow` cannot be combined with `as_of`; omit one of them",
                ));
            }
            Some(time) => self.past(&request.stream, &request.from, time, view.view).await?,
            None => self.live(&request.stream, &request.from, view).await?,
        };
        session.follow = follow;
        if let Scope::RemoteLive(tail) = &session.extent().scope
            && follow
        {
            self.tails.watch(session.extent().shard.id(), tail);
        }
        session.source.use_permits();
        session.opening = Some(self.now().saturating_sub(begun));
        session
            .source
            .set_limits(request.max_records.unwrap_or(u64::MAX), request.max_bytes.unwrap_or(u64::MAX));
        Ok(session)
    }

    pub(crate) async fn live(
        self: &Arc<Self>,
        name: &StreamRef,
        from: &ReadFrom,
        view: ViewRequest,
    ) -> Result<ReadSession> {
        let located = self.catalog.locate(name, |found| {
            let cursor = match from {
                ReadFrom::Cursor(cursor) => found.cursors.get(cursor).map(|cursor| cursor.offset),
                _ => None,
            };
            (found.trimmed, found.next, cursor)
        });
        let located = located.await;
        let (state, stream, (first, tail, cursor)) = located.map_err(|error| match error.code {
            Code::UnknownStream => Error::new(
                Code::UnknownStream,
                format!(
                    "{}. If the stream was deleted, set `as_of` to a time before the deletion and inside \
                     the recovery window",
                    error.message
                ),
            ),
            _ => error,
        })?;
        check_settled(&state.get(), self.local.history.id(), name, stream)?;
        let extent = live_extent(&state, name, stream);
        let (layout, time) = self.live_layout(&state, &extent, view).await?;
        let mut session = self.session(self.source(extent, layout, first));
        session.present = Some(state);
        session.view_time = (view.view == ReadView::Compacted).then_some(time);
        session.start(from, first..tail, cursor, view.view).await?;
        Ok(session)
    }

    /// The compacted layout of a live read, and the log time at which the stream had it.
    async fn live_layout(
        &self,
        state: &StateRef,
        extent: &Extent,
        view: ViewRequest,
    ) -> Result<(Layout, HybridTime)> {
        let (current, now, finished) = {
            let state = state.get();
            let finished = state.compaction().image(extent.stream).map(|image| image.mark().finished);
            (state.layout(extent.stream), state.time(), finished)
        };
        // A newer image would lack the tombstones that the reader needs, and keys whose latest record is beyond the read's end.
        let Some(time) = view.time.filter(|time| view.view == ReadView::Compacted && Some(*time) < finished)
        else {
            return Ok((current, now));
        };
        let earlier =
            match self.as_of.state_at_log_time(extent.shard.clone(), select_stream(&extent.name), time).await
            {
                Err(error) if error.code == Code::NotCovered => {
                    self.uncompacted(extent.shard.id(), &current).await?
                }
                state => state?.compaction().layout(extent.stream),
            };
        Ok((current.with_image_of(&earlier), time))
    }

    /// Turns the compacted view of a stream into the uncompacted one.
    pub(crate) async fn uncompacted(&self, shard: ShardId, compacted: &Layout) -> Result<Layout> {
        let oldest = match &self.local.archive {
            Some(archive) if compacted.first_image().is_some() => {
                archive.cold.layout_at_horizon(shard, compacted).await?
            }
            _ => Layout::default(),
        };
        Ok(compacted.with_image_of(&oldest))
    }

    async fn past(
        self: &Arc<Self>,
        name: &StreamRef,
        from: &ReadFrom,
        time: HybridTime,
        view: ReadView,
    ) -> Result<ReadSession> {
        let past_stream = self.as_of.stream_at(name, time).await?;
        let found = past_stream.stream();
        let first = found.trimmed;
        let tail = found.next;
        let cursor = match from {
            ReadFrom::Cursor(cursor) => found.cursors.get(cursor).map(|cursor| cursor.offset),
            _ => None,
        };
        let mut session = self.session_of_past(name, &past_stream, first);
        session.present = Some(self.cluster.states().known_of(name).await?);
        session.undecided = past_stream.first_undecided().map(|first| Undecided { time, first });
        session.start(from, first..tail, cursor, view).await?;
        Ok(session)
    }

    /// Opens a read of these offsets of a stream, even if they have been trimmed or deleted.
    pub fn range(self: &Arc<Self>, name: &StreamRef, layout: Layout, offsets: Range<Offset>) -> ReadSession {
        self.range_in(self.local.shards.route_stream(name), name, layout, offsets)
    }

    /// Like [`Self::range`], for a job that runs on the shard's replica.
    pub(crate) fn range_in(
        self: &Arc<Self>,
        shard: ShardRef,
        name: &StreamRef,
        layout: Layout,
        offsets: Range<Offset>,
    ) -> ReadSession {
        self.session(self.range_source(shard, name, layout, offsets).for_bulk_copy())
    }

    /// Opens a client's read of these offsets. Unlike [`Self::range`], it waits for read permits, caches archived blocks, and returns
    /// batches in their stored form.
    pub(crate) fn raw_range(
        self: &Arc<Self>,
        name: &StreamRef,
        layout: Layout,
        offsets: Range<Offset>,
    ) -> ReadSession {
        let mut source = self.range_source(self.local.shards.route_stream(name), name, layout, offsets).raw();
        source.use_permits();
        self.session(source)
    }

    /// The first of `offsets` that was appended after `time`, or else their end.
    pub(crate) async fn first_after(
        &self,
        shard: &ShardRef,
        name: &StreamRef,
        layout: &Layout,
        offsets: Range<Offset>,
        time: HybridTime,
    ) -> Result<Offset> {
        for (piece, part) in layout.split(offsets.clone()) {
            let found = match (piece.time, shard) {
                (Some(own), _) if own > time => part.start,
                (Some(_), _) => part.end,
                (None, ShardRef::Local(shard)) => {
                    self.first_stored_after(shard, name, piece, part.clone(), time).await?
                }
                (None, ShardRef::Remote(_)) => {
                    let found =
                        remote::find_offset(self, name, piece, part.clone(), Target::After(time.as_micros()));
                    found.await?.map_or(part.end, |(offset, _)| offset)
                }
            };
            if found < part.end {
                return Ok(found);
            }
        }
        Ok(offsets.end)
    }

    /// Like [`Self::first_after`], by the times of the originals that the archive retains.
    pub async fn first_original_after(
        &self,
        shard: ShardRef,
        name: &StreamRef,
        compacted: &Layout,
        offsets: Range<Offset>,
        time: HybridTime,
    ) -> Result<Offset> {
        let layout = match compacted.piece_at(offsets.start).time > Some(time) {
            true => &self.uncompacted(shard.id(), compacted).await?,
            false => compacted,
        };
        self.first_after(&shard, name, layout, offsets, time).await
    }

    pub(super) async fn first_stored_after(
        &self,
        shard: &Shard,
        name: &StreamRef,
        piece: Piece,
        offsets: Range<Offset>,
        time: HybridTime,
    ) -> Result<Offset> {
        let view = Arc::clone(&shard.view);
        let within = |offset: Offset| offset.clamp(offsets.start, offsets.end);
        let kept =
            self.local.blocking.run(move || view.index.first_kept(piece.stream, Limit::Later(time))).await;
        let indexed =
            match kept.map_err(|error| corrupt(name, &error))?.map_err(|error| corrupt(name, &error))? {
                Kept::From(row) => return Ok(within(row.base)),
                Kept::Nothing { .. } => return Ok(offsets.end),
                Kept::NotCovered { first } => first.map_or(offsets.end, |row| within(row.base)),
            };
        if indexed == offsets.start {
            return Ok(indexed);
        }
        let search = async {
            let cold = self.archive_with(name, offsets.start)?.cold.open_shard(shard.id).await?;
            cold.first_later(piece, offsets.start..indexed, time, shard.view.index.first()).await
        };
        Ok(Box::pin(search).await?.unwrap_or(indexed))
    }

    pub(super) fn range_source(
        self: &Arc<Self>,
        shard: ShardRef,
        name: &StreamRef,
        layout: Layout,
        offsets: Range<Offset>,
    ) -> BatchSource {
        let scope = Scope::Past { first: offsets.start, tail: offsets.end };
        self.source(Extent::new(shard, name.clone(), layout.stream(), scope), layout, offsets.start)
    }

    /// The offset and timestamp of the first record in `offsets` that has a timestamp of at least `timestamp` (milliseconds).
    pub async fn find_timestamp(
        self: &Arc<Self>,
        shard: ShardRef,
        name: &StreamRef,
        layout: Layout,
        offsets: Range<Offset>,
        timestamp: i64,
    ) -> Result<Option<(Offset, i64)>> {
        if offsets.is_empty() {
            return Ok(None);
        }
        let mut source = self.range_source(shard, name, layout, offsets.clone());
        source.use_permits();
        source.seek_timestamp(timestamp, offsets.start, offsets.end).await
    }

    fn session_of_past(
        self: &Arc<Self>,
        name: &StreamRef,
        past_stream: &PastStream,
        next: Offset,
    ) -> ReadSession {
        let shard = self.local.shards.route_stream(name);
        let found = past_stream.stream();
        let scope = Scope::Past { first: found.trimmed, tail: found.next };
        self.session(self.source(
            Extent::new(shard, name.clone(), past_stream.id, scope),
            past_stream.layout(),
            next,
        ))
    }

    fn source(self: &Arc<Self>, extent: Extent, layout: Layout, next: Offset) -> BatchSource {
        BatchSource::new(Arc::clone(self), extent, layout, next)
    }

    fn session(self: &Arc<Self>, source: BatchSource) -> ReadSession {
        ReadSession {
            reads: Arc::clone(self),
            source,
            present: None,
            skipped_records: 0,
            follow: false,
            view_time: None,
            undecided: None,
            opening: None,
            throttle: None,
            trace: ReadTrace::with(tracing::Span::none()),
            keep_alive: None,
        }
    }

    /// The monotonic time, for latency metrics.
    pub(super) fn now(&self) -> Duration {
        self.local.clock.wall().monotonic()
    }

    /// The hybrid time of the append that holds `offset`; `None` if it was trimmed or deleted meanwhile.
    pub(crate) async fn time_of(
        self: &Arc<Self>,
        name: &StreamRef,
        state: &StateRef,
        stream: StreamId,
        offset: Offset,
    ) -> Result<Option<HybridTime>> {
        let layout = state.get().layout(stream);
        first_time(self.session(self.source(live_extent(state, name, stream), layout, offset))).await
    }

    /// Like [`Self::time_of`], for a past state of the stream.
    pub(crate) async fn past_time_of(
        self: &Arc<Self>,
        name: &StreamRef,
        past_stream: &PastStream,
        offset: Offset,
    ) -> Result<Option<HybridTime>> {
        first_time(self.session_of_past(name, past_stream, offset)).await
    }

    pub(super) fn permits(&self, source: ReadSource) -> &Arc<ReadPermits> {
        let [local, archive] = &self.permits;
        match source {
            ReadSource::Local => local,
            ReadSource::Archive => archive,
        }
    }

    pub(super) async fn cold_reader(
        &self,
        shard: &Shard,
        name: &StreamRef,
        piece: Piece,
        from: Offset,
        end: Offset,
        purpose: ReadPurpose,
    ) -> Result<ColdReader> {
        self.archive_with(name, from)?.cold.open_reader(shard.id, name, piece, from..end, purpose).await
    }

    /// The archive, for an offset that is not in the WAL.
    pub(super) fn archive_with(&self, name: &StreamRef, offset: Offset) -> Result<&ArchiveTask> {
        self.local.archive.as_ref().ok_or_else(|| {
            let message = format!(
                "stream {name}: offset {offset} is not in the WAL, and the node has no archive; run `duramen doctor --data {}`",
                self.local.root.display()
            );
            Error::new(Code::Corruption, message)
        })
    }

    pub(super) async fn cold_timestamp(
        &self,
        shard: &Shard,
        piece: Piece,
        from: Offset,
        end: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>> {
        match &self.local.archive {
            Some(archive) => archive.cold.find_timestamp(shard.id, piece, from, end, timestamp).await,
            None => Ok(None),
        }
    }
}

fn live_extent(state: &StateRef, name: &StreamRef, stream: StreamId) -> Extent {
    match state {
        StateRef::Replica(shard) => Extent::live(shard, name.clone(), stream),
        StateRef::Excerpt(excerpt) => {
            let scope = Scope::RemoteLive(RemoteTail::new(excerpt, name, stream));
            Extent::new(state.shard(), name.clone(), stream, scope)
        }
    }
}

async fn first_time(mut session: ReadSession) -> Result<Option<HybridTime>> {
    session.select_view(ReadView::Uncompacted, session.position()).await?;
    session.source.set_limits(1, u64::MAX);
    match session.next().await {
        Some(Ok(batch)) => Ok(Some(batch.time)),
        Some(Err(error)) if matches!(error.code, Code::OutOfRange | Code::UnknownStream) => Ok(None),
        Some(Err(error)) => Err(error),
        None => Ok(None),
    }
}

impl ReadSession {
    /// A session begins with the compacted layout. The views differ only within its image, so a later start needs no archive.
    async fn select_view(&mut self, view: ReadView, start: Offset) -> Result<()> {
        if view != ReadView::Compacted && start < self.source.layout().image_end() {
            let layout =
                self.reads.uncompacted(self.source.extent().shard.id(), self.source.layout()).await?;
            self.source.set_layout(layout);
        }
        Ok(())
    }

    /// Positions the read at its start.
    async fn start(
        &mut self,
        from: &ReadFrom,
        readable: Range<Offset>,
        cursor: Option<Offset>,
        view: ReadView,
    ) -> Result<()> {
        let Range { start: first, end: tail } = readable;
        let stable = self.extent().bounds()?.1.min(tail);
        let offset = match from {
            ReadFrom::Earliest => first,
            ReadFrom::Tail => stable,
            ReadFrom::Offset(offset) => *offset,
            ReadFrom::Timestamp(timestamp) => {
                self.select_view(view, first).await?;
                self.source
                    .seek_timestamp(*timestamp, first, stable)
                    .await?
                    .map_or(stable, |(offset, _)| offset)
            }
            ReadFrom::Cursor(name) => match cursor {
                // If a trim has passed the cursor, the read starts at the first remaining record.
                Some(offset) => {
                    self.skipped_records = self.source.layout().count(offset..first);
                    offset.max(first)
                }
                None => {
                    return Err(Error::new(
                        Code::UnknownCursor,
                        format!(
                            "stream {} has no cursor {:?}; commit an offset to create it",
                            self.extent().name,
                            name.as_str()
                        ),
                    ));
                }
            },
        };
        if offset < first {
            return Err(below_trim(&self.extent().name, offset, first));
        }
        if offset > tail {
            return Err(Error::new(
                Code::OutOfRange,
                format!(
                    "stream {}: offset {offset} is beyond the tail {tail}; start at the tail or earlier, \
                     and use `follow` to wait for new records. If the stream was rolled back, read from a \
                     cursor instead",
                    self.extent().name
                ),
            )
            .with_tail(tail)
            .with_first_readable(first));
        }
        self.source.start_at(offset);
        self.select_view(view, offset).await
    }
}

//! Exports records as JSON lines or Parquet, as of a point in time.

mod json_lines;
mod parquet;
mod topics;
mod undecided;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::ops::Range;
use std::time::Duration;

use duramen_archive::{BlockBatch, BranchView, History, ShardView, Store};
use duramen_state::{Layout, ShardState, Stream};
use duramen_text::jsonl::TopicLine;
use duramen_types::access::{ACCESS_STREAM, is_reserved};
use duramen_types::batch::{Batch, RecordRef};
use duramen_types::{
    BranchName, HybridTime, Index, Offset, ReadView, ShardId, StreamId, StreamName, TenantName, shard_of,
};
use serde::Serialize;

use self::json_lines::JsonLinesWriter;
use self::parquet::ParquetWriter;
use self::topics::Topics;
use self::undecided::{EarlierStates, Undecided};
use crate::transactions::SettledStates;
use crate::{Error, Observer, Plan, Result, Step, Target, expiry, plan};

const HOLD_REASON: &str = "being exported";

/// The streams to export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Streams {
    /// Every stream of every tenant, except the reserved ones. Each line also names its tenant and stream.
    All,
    /// Every stream of one tenant, in the same line format as [`Streams::All`].
    Tenant(TenantName),
    /// One stream, or all partitions of a topic. The name of a partition, such as `orders~1`, exports it like an ordinary stream.
    One { tenant: TenantName, stream: StreamName },
}

/// The output format of [`export_with`]. For Parquet, see [`export_parquet`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportFormat {
    /// One JSON object per line, as described in [`duramen_text::jsonl`].
    Jsonl,
    /// JSON lines compressed with gzip.
    JsonlGz,
}

/// Options for [`export_with`].
#[derive(Debug, Clone)]
pub struct ExportOptions {
    pub format: ExportFormat,
    /// The maximum number of records to write.
    pub limit: Option<u64>,
    pub observer: Observer,
}

/// Options for [`export_parquet`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ParquetOptions {
    /// Whether keys and values are strings instead of binary. Invalid UTF-8 then fails the export with [`Error::Output`], of the kind
    /// [`io::ErrorKind::InvalidData`].
    pub text: bool,
    /// Whether to omit the records that compaction has removed.
    pub compacted: bool,
    /// The earliest log time to export. A transaction that has committed since then also brings its earlier records.
    pub since: Option<HybridTime>,
    /// The maximum number of records to write.
    pub limit: Option<u64>,
    pub observer: Observer,
}

/// The result of an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ExportReport {
    pub branch: BranchName,
    /// The point in time that was exported.
    pub time: HybridTime,
    pub streams: u64,
    pub records: u64,
}

impl ExportReport {
    /// Counts the changes that the archive has after the exported time, in all streams.
    #[doc(hidden)]
    pub async fn left_out(&self, store: &Store) -> Result<crate::Later> {
        let view = BranchView::open(store, &self.branch).await?;
        crate::left_out(&view, &plan::cut(&view, &Target::Time(self.time)).await?).await
    }
}

/// [`export_with`] without a limit.
pub async fn export(
    store: &Store,
    branch: &BranchName,
    target: &Target,
    streams: &Streams,
    format: ExportFormat,
    out: &mut (dyn Write + Send),
    observer: &Observer,
) -> Result<ExportReport> {
    let options = ExportOptions { format, limit: None, observer: observer.clone() };
    export_with(store, branch, target, streams, &options, out).await
}

/// Writes the records that `streams` had at `target`, ordered by shard, stream and offset. Records already trimmed at `target` are left
/// out.
///
/// Every byte is verified against its checksums before it is written. Writing blocks the calling task. After an error, `out` holds a prefix
/// of the export.
pub async fn export_with(
    store: &Store,
    branch: &BranchName,
    target: &Target,
    streams: &Streams,
    options: &ExportOptions,
    out: &mut (dyn Write + Send),
) -> Result<ExportReport> {
    export_view(store, branch, target, streams, ReadView::Uncompacted, options, out).await
}

/// Like [`export_with`], with a choice of the view of compacted streams.
pub async fn export_view(
    store: &Store,
    branch: &BranchName,
    target: &Target,
    streams: &Streams,
    view: ReadView,
    options: &ExportOptions,
    out: &mut (dyn Write + Send),
) -> Result<ExportReport> {
    let settings = Settings {
        encoding: Encoding::JsonLines(options.format),
        view,
        since: None,
        limit: options.limit,
        observer: &options.observer,
    };
    let export = Box::pin(write(store, branch, target, streams, settings, out));
    expiry::read_under_hold(store, branch, HOLD_REASON, export).await
}

/// Like [`export_with`], but writes one Parquet file.
///
/// Buffers a row group of 64 MiB in memory. After an error, `out` lacks the file's footer and is unreadable.
pub async fn export_parquet(
    store: &Store,
    branch: &BranchName,
    target: &Target,
    streams: &Streams,
    options: &ParquetOptions,
    out: &mut (dyn Write + Send),
) -> Result<ExportReport> {
    let settings = Settings {
        encoding: Encoding::Parquet { text: options.text },
        since: options.since,
        view: ReadView::compacted_if(options.compacted),
        limit: options.limit,
        observer: &options.observer,
    };
    let export = Box::pin(write(store, branch, target, streams, settings, out));
    expiry::read_under_hold(store, branch, HOLD_REASON, export).await
}

/// The options of an export in any format.
struct Settings<'a> {
    encoding: Encoding,
    view: ReadView,
    since: Option<HybridTime>,
    limit: Option<u64>,
    observer: &'a Observer,
}

enum Encoding {
    JsonLines(ExportFormat),
    Parquet { text: bool },
}

async fn write(
    store: &Store,
    branch: &BranchName,
    target: &Target,
    streams: &Streams,
    settings: Settings<'_>,
    out: &mut (dyn Write + Send),
) -> Result<ExportReport> {
    let view = BranchView::open(store, branch).await?;
    let plan = plan::cut(&view, target).await?;
    if !plan.consistent && !matches!(target, Target::LatestPerShard | Target::Position(_)) {
        tracing::warn!(
            at = plan.at,
            "the export may be incomplete, because `cluster recover` has given up writes before this time"
        );
    }

    let history = plan::history(&view);
    let states = SettledStates::new(&view, &plan, history.clone()).await?;
    if let Some(cutoff) = states.cutoff {
        tracing::warn!("{}", cutoff.describe());
    }
    let before_period = settings.since.map(|since| since.before(Duration::from_micros(1)));
    let mut export = Export {
        history,
        states,
        view: &view,
        plan: &plan,
        topics: Box::pin(Topics::new(&view, &plan, streams)).await?,
        observer: settings.observer,
        before_period,
        earlier: before_period.map(|time| EarlierStates::new(&view, time)),
        read_view: settings.view,
        remaining: settings.limit.unwrap_or(u64::MAX),
        report: ExportReport { branch: branch.clone(), time: plan.time, streams: 0, records: 0 },
    };
    if let (Streams::Tenant(tenant), Some(meta)) = (streams, plan.shards.first()) {
        export.check_tenant(tenant, meta.cut.end).await?;
    }
    let mut out = match settings.encoding {
        Encoding::JsonLines(format) => {
            let with_names = !matches!(streams, Streams::One { .. });
            Output::JsonLines(Box::new(JsonLinesWriter::new(out, format, with_names)))
        }
        Encoding::Parquet { text } => {
            Output::Parquet(Box::new(ParquetWriter::new(out, &plan, text).map_err(Error::Output)?))
        }
    };
    if let Err(error) = export.all(streams, &mut out).await {
        return Err(plan::with_fallback(&view, error, "The export is incomplete").await);
    }
    out.finish().map_err(Error::Output)?;
    Ok(export.report)
}

/// The destination of the exported records.
enum Output<'a> {
    JsonLines(Box<JsonLinesWriter<'a>>),
    Parquet(Box<ParquetWriter<'a>>),
}

impl Output<'_> {
    /// Writes the description of a topic.
    fn topic(&mut self, line: TopicLine) -> io::Result<()> {
        match self {
            Self::JsonLines(writer) => writer.write_topic(line),
            Self::Parquet(writer) => {
                writer.push_topic(line);
                Ok(())
            }
        }
    }

    /// Starts the records of a stream, or of a partition of the topic `name`.
    fn begin(&mut self, tenant: &TenantName, name: &StreamName, partition: Option<u32>) {
        if let Self::JsonLines(writer) = self {
            writer.begin(tenant, name, partition);
        }
    }

    /// Writes a record that was appended to `stream` at `time`.
    fn write(&mut self, stream: &Stream, time: HybridTime, record: &RecordRef<'_>) -> io::Result<()> {
        match self {
            Self::JsonLines(writer) => writer.push(record),
            Self::Parquet(writer) => writer.push(stream, time, record),
        }
    }

    fn end_batch(&mut self) -> io::Result<()> {
        match self {
            Self::JsonLines(writer) => writer.write_lines(),
            Self::Parquet(_) => Ok(()),
        }
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Self::JsonLines(writer) => writer.finish(),
            Self::Parquet(writer) => writer.finish(),
        }
    }
}

struct Export<'a> {
    view: &'a BranchView,
    plan: &'a Plan,
    topics: Topics,
    history: History,
    states: SettledStates<'a>,
    read_view: ReadView,
    /// The latest log time that `since` excludes, and the states at that time.
    before_period: Option<HybridTime>,
    earlier: Option<EarlierStates<'a>>,
    observer: &'a Observer,
    /// How many records may still be written.
    remaining: u64,
    report: ExportReport,
}

impl Export<'_> {
    async fn all(&mut self, wanted: &Streams, out: &mut Output<'_>) -> Result<()> {
        let shards: BTreeSet<ShardId> = match wanted {
            Streams::All | Streams::Tenant(_) => {
                self.plan.shards.iter().map(|planned| planned.shard).collect()
            }
            Streams::One { tenant, stream } => {
                let count = self.view.identity().shards;
                let first = shard_of(tenant, stream, count);
                self.shard(first, wanted, out).await?;
                (1..self.topics.partitions(tenant, stream))
                    .map(|index| shard_of(tenant, &stream.partition(index), count))
                    .filter(|shard| *shard != first)
                    .collect()
            }
        };
        for shard in shards {
            self.shard(shard, wanted, out).await?;
        }
        Ok(())
    }

    /// Replays a shard to the exported time, and notes its topics.
    async fn load(&mut self, rows: &ShardView) -> Result<ShardState> {
        let mut state = Box::pin(self.states.load(rows.shard())).await?;
        Box::pin(self.states.finish_rollbacks(&mut state)).await?;
        self.topics.add_shard(rows.shard(), &state);
        Ok(state)
    }

    async fn shard(&mut self, shard: ShardId, wanted: &Streams, out: &mut Output<'_>) -> Result<()> {
        if self.remaining == 0 {
            return Ok(());
        }
        let rows = self.view.readable(shard).await?;
        let state = self.load(&rows).await?;
        let images = match self.read_view {
            ReadView::Compacted => state.compaction().clone(),
            _ => Box::pin(self.history.oldest_images(self.view.branch(), &rows, &state)).await?,
        };
        let earlier = match &mut self.earlier {
            Some(states) if !state.transactions().is_empty() => Box::pin(states.load(shard)).await?,
            _ => None,
        };
        let layout = |id| state.layout(id).with_image_of(&images.layout(id));
        let is_listed =
            |stream: &Stream| !is_reserved(&stream.tenant, &stream.name) && !stream.name.is_hidden();
        let streams: Vec<(StreamId, &Stream)> = match wanted {
            Streams::All => state.streams().filter(|(_, stream)| is_listed(stream)).collect(),
            Streams::Tenant(tenant) => {
                state.streams().filter(|(_, stream)| is_listed(stream) && stream.tenant == *tenant).collect()
            }
            Streams::One { tenant, stream } if self.topics.partitions(tenant, stream) > 0 => {
                (0..self.topics.partitions(tenant, stream))
                    .filter_map(|index| state.find(tenant, &stream.partition(index)))
                    .collect()
            }
            Streams::One { tenant, stream } => {
                let is_table = is_reserved(tenant, stream) && stream.as_str() == ACCESS_STREAM;
                let (id, found) = match state.find(tenant, stream) {
                    Some(found) if !is_table => found,
                    _ => return Err(self.unknown(&state, tenant, stream)),
                };
                out.begin(tenant, stream, None);
                return self.stream(&rows, &layout(id), found, earlier.as_ref(), out).await;
            }
        };
        for (id, stream) in streams {
            if self.remaining > 0 && self.begin(&state, id, stream, out).await? {
                self.stream(&rows, &layout(id), stream, earlier.as_ref(), out).await?;
            }
        }
        Ok(())
    }

    /// Starts a stream, after the description of its topic. Returns false for the leftover of a deleted topic, which is not exported.
    async fn begin(
        &mut self,
        state: &ShardState,
        id: StreamId,
        stream: &Stream,
        out: &mut Output<'_>,
    ) -> Result<bool> {
        let (name, index) = stream.name.as_partition().unwrap_or_else(|| (stream.name.clone(), 0));
        let first = shard_of(&stream.tenant, &name, self.view.identity().shards);
        if index > 0 && !self.topics.has_shard(first) {
            let rows = self.view.readable(first).await?;
            self.load(&rows).await?;
        }
        let owner = state.kafka().topics.get(id).map(|topic| topic.id);
        let partition = match self.topics.get_mut(&stream.tenant, &name) {
            Some(topic) if index == 0 || (owner == Some(topic.id) && index < topic.partitions) => {
                topic.line.take().map_or(Ok(()), |line| out.topic(line)).map_err(Error::Output)?;
                Some(index)
            }
            _ if index > 0 => return Ok(false),
            _ => None,
        };
        out.begin(&stream.tenant, &name, partition);
        Ok(true)
    }

    /// Fails if the tenant doesn't exist. An existing tenant without streams just yields an empty export.
    async fn check_tenant(&self, tenant: &TenantName, cut: Index) -> Result<()> {
        let rows = self.view.readable(ShardId::META).await?;
        let state = self.history.state_at(&rows, cut).await?;
        if state.has_tenant(tenant) || tenant.as_str() == "default" {
            return Ok(());
        }
        let known: Vec<_> = state.tenants().map(|(name, _)| name.to_string()).take(10).collect();
        let hint = match known.as_slice() {
            [] => "the only tenant is default".to_owned(),
            names => format!("the tenants include {}", names.join(", ")),
        };
        let branch = self.report.branch.clone();
        let at = self.report.time;
        Err(Error::UnknownStream { what: "tenant", name: tenant.to_string(), branch, at, hint })
    }

    fn unknown(&self, state: &ShardState, tenant: &TenantName, stream: &StreamName) -> Error {
        let near: String = stream.as_str().chars().take(3).collect();
        let similar: Vec<_> =
            state.list(tenant, &near, None).take(5).map(|(_, stream)| stream.name.to_string()).collect();
        let hint = match similar.as_slice() {
            _ if is_reserved(tenant, stream) && stream.as_str() == ACCESS_STREAM => {
                "tokens are never exported".to_owned()
            }
            [] => "names are case-sensitive, and each tenant has its own streams (see --tenant)".to_owned(),
            names => format!("similar names: {}", names.join(", ")),
        };
        let branch = self.report.branch.clone();
        let at = self.report.time;
        Error::UnknownStream { what: "stream", name: format!("{tenant}/{stream}"), branch, at, hint }
    }

    async fn stream(
        &mut self,
        rows: &ShardView,
        layout: &Layout,
        stream: &Stream,
        earlier: Option<&ShardState>,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let period_start = match self.before_period {
            Some(time) => self.history.first_after(rows, layout, stream.trimmed..stream.next, time).await?,
            None => stream.trimmed,
        };
        let undecided = earlier.and_then(|state| Undecided::of(state, stream));
        let first_undecided = undecided.as_ref().map_or(Offset::MAX, |undecided| undecided.first);
        let range = first_undecided.max(stream.trimmed).min(period_start)..stream.next;
        let mut reader = self.history.read(rows, layout, range.clone());
        while self.remaining > 0
            && let Some(found) = reader.next().await?
        {
            let was_undecided = undecided.as_ref().is_some_and(|undecided| undecided.contains(&found));
            if found.end() > period_start || was_undecided {
                self.batch(stream, &found, &range, out)?;
            }
        }
        if self.remaining > 0 && reader.position() < range.end {
            return Err(Error::Batch {
                stream: stream.name.to_string(),
                offset: reader.position().get(),
                reason: format!(
                    "the archived records end there, but the stream continues to offset {}",
                    range.end
                ),
            });
        }
        self.report.streams = self.report.streams.saturating_add(1);
        Ok(())
    }

    fn batch(
        &mut self,
        stream: &Stream,
        found: &BlockBatch,
        range: &Range<Offset>,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let base = found.base;
        let bytes = &found.batch;
        let broken = |error: duramen_types::batch::Error| Error::Batch {
            stream: stream.name.to_string(),
            offset: base.get(),
            reason: error.to_string(),
        };
        let records =
            Batch::from_trusted(bytes.clone()).and_then(|batch| batch.records(base)).map_err(broken)?;
        let mut count = 0_u64;
        for record in &records {
            let record: RecordRef<'_> = record.map_err(broken)?;
            if !range.contains(&record.offset) {
                continue;
            }
            if count == self.remaining {
                break;
            }
            out.write(stream, found.time, &record).map_err(Error::Output)?;
            count = count.saturating_add(1);
        }
        out.end_batch().map_err(Error::Output)?;
        self.report.records = self.report.records.saturating_add(count);
        self.remaining = self.remaining.saturating_sub(count);
        let bytes = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.observer.tell(Step::Done { objects: 0, bytes });
        Ok(())
    }
}

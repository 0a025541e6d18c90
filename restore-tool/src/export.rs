//! Exports records as JSON lines, as of a point in time.

use std::io::{self, Write};
use std::ops::Range;

use duramen_archive::{BranchView, History, ShardView, Store};
use duramen_state::{ShardState, Stream};
use duramen_text::jsonl;
use duramen_types::access::{ACCESS_STREAM, is_reserved};
use duramen_types::batch::{Batch, RecordRef};
use duramen_types::{
    BranchName, HybridTime, Index, Offset, ShardId, StreamId, StreamName, TenantName, shard_of,
};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use crate::{Error, Observer, Result, Step, Target, expiry, plan};

/// The streams to export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Streams {
    /// Every stream of every tenant, except the reserved ones. Each line also names its tenant and stream.
    All,
    /// Every stream of one tenant, in the same line format as [`Streams::All`].
    Tenant(TenantName),
    One {
        tenant: TenantName,
        stream: StreamName,
    },
}

/// The output format of an export.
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

/// The result of an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ExportReport {
    pub branch: BranchName,
    /// The point in time that was exported.
    pub time: HybridTime,
    pub streams: u64,
    pub records: u64,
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
    let export = Box::pin(write(store, branch, target, streams, options, out));
    expiry::read_under_hold(store, branch, "being exported", export).await
}

async fn write(
    store: &Store,
    branch: &BranchName,
    target: &Target,
    streams: &Streams,
    options: &ExportOptions,
    out: &mut (dyn Write + Send),
) -> Result<ExportReport> {
    let view = BranchView::open(store, branch).await?;
    let plan = plan::cut(&view, target).await?;
    let only = match streams {
        Streams::All | Streams::Tenant(_) => None,
        Streams::One { tenant, stream } => Some(shard_of(tenant, stream, view.identity().shards)),
    };
    let mut export = Export {
        history: plan::history(&view),
        view: &view,
        with_names: !matches!(streams, Streams::One { .. }),
        observer: &options.observer,
        remaining: options.limit.unwrap_or(u64::MAX),
        report: ExportReport { branch: branch.clone(), time: plan.time, streams: 0, records: 0 },
    };
    if let (Streams::Tenant(tenant), Some(meta)) = (streams, plan.shards.first()) {
        export.check_tenant(tenant, meta.cut.end).await?;
    }
    let mut out = Output::new(out, options.format);
    for planned in plan.shards.iter().filter(|planned| only.is_none_or(|only| only == planned.shard)) {
        if let Err(error) = export.shard(planned.shard, planned.cut.end, streams, &mut out).await {
            return Err(plan::with_fallback(&view, error, "The export is incomplete").await);
        }
    }
    out.finish().map_err(Error::Output)?;
    Ok(export.report)
}

/// The destination of the exported lines.
enum Output<'a> {
    Plain(&'a mut (dyn Write + Send)),
    Gzip(GzEncoder<&'a mut (dyn Write + Send)>),
}

impl<'a> Output<'a> {
    fn new(out: &'a mut (dyn Write + Send), format: ExportFormat) -> Self {
        match format {
            ExportFormat::Jsonl => Self::Plain(out),
            ExportFormat::JsonlGz => Self::Gzip(GzEncoder::new(out, Compression::default())),
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(out) => out.write_all(bytes),
            Self::Gzip(out) => out.write_all(bytes),
        }
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(out) => out.flush(),
            Self::Gzip(out) => out.finish()?.flush(),
        }
    }
}

struct Export<'a> {
    view: &'a BranchView,
    history: History,
    with_names: bool,
    observer: &'a Observer,
    /// How many records may still be written.
    remaining: u64,
    report: ExportReport,
}

impl Export<'_> {
    async fn shard(
        &mut self,
        shard: ShardId,
        cut: Index,
        wanted: &Streams,
        out: &mut Output<'_>,
    ) -> Result<()> {
        if self.remaining == 0 {
            return Ok(());
        }
        let rows = self.view.readable(shard).await?;
        let state = self.history.state_at(&rows, cut).await?;
        match wanted {
            Streams::All | Streams::Tenant(_) => {
                let is_wanted = |stream: &Stream| match wanted {
                    _ if is_reserved(&stream.tenant, &stream.name) => false,
                    Streams::Tenant(tenant) => stream.tenant == *tenant,
                    _ => true,
                };
                for (id, stream) in state.streams().filter(|(_, stream)| is_wanted(stream)) {
                    self.stream(&rows, id, stream, out).await?;
                }
                Ok(())
            }
            Streams::One { tenant, stream } => {
                let is_table = is_reserved(tenant, stream) && stream.as_str() == ACCESS_STREAM;
                let id = state.stream_id(tenant, stream).filter(|_| !is_table);
                match id.and_then(|id| Some((id, state.stream(id)?))) {
                    Some((id, found)) => self.stream(&rows, id, found, out).await,
                    None => Err(self.unknown(&state, tenant, stream)),
                }
            }
        }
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
        let (branch, at) = (self.report.branch.clone(), self.report.time);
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
        let (branch, at) = (self.report.branch.clone(), self.report.time);
        Error::UnknownStream { what: "stream", name: format!("{tenant}/{stream}"), branch, at, hint }
    }

    async fn stream(
        &mut self,
        rows: &ShardView,
        id: StreamId,
        stream: &Stream,
        out: &mut Output<'_>,
    ) -> Result<()> {
        if self.remaining == 0 {
            return Ok(());
        }
        let prefix = if self.with_names {
            format!(
                "{{\"tenant\":{},\"stream\":{},",
                json_string(stream.tenant.as_str()),
                json_string(stream.name.as_str())
            )
        } else {
            "{".to_owned()
        };
        let range = stream.trimmed..stream.next;
        let mut reader = self.history.stream(rows, id, range.clone());
        while self.remaining > 0
            && let Some(found) = reader.next().await?
        {
            self.batch(&prefix, stream, found.base, &found.batch, &range, out)?;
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
        prefix: &str,
        stream: &Stream,
        base: Offset,
        bytes: &bytes::Bytes,
        range: &Range<Offset>,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let broken = |error: duramen_types::batch::Error| Error::Batch {
            stream: stream.name.to_string(),
            offset: base.get(),
            reason: error.to_string(),
        };
        let records =
            Batch::from_trusted(bytes.clone()).and_then(|batch| batch.records(base)).map_err(broken)?;
        let mut lines = Vec::new();
        let mut count = 0_u64;
        for record in &records {
            let record: RecordRef<'_> = record.map_err(broken)?;
            if !range.contains(&record.offset) {
                continue;
            }
            if count == self.remaining {
                break;
            }
            lines.extend_from_slice(prefix.as_bytes());
            let brace = lines.len();
            jsonl::write_ref(&mut lines, &record).map_err(Error::Output)?;
            // Drop the record's opening brace, because the prefix already has one.
            lines.remove(brace);
            count = count.saturating_add(1);
        }
        out.write(&lines).map_err(Error::Output)?;
        self.report.records = self.report.records.saturating_add(count);
        self.remaining = self.remaining.saturating_sub(count);
        let bytes = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.observer.tell(Step::Done { objects: 0, bytes });
        Ok(())
    }
}

fn json_string(name: &str) -> String {
    serde_json::to_string(name).expect("a text serialises to JSON without fail")
}

//! Appends the batches that a mirror has fetched, at their original offsets.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use duramen_api::{Code, Error, Result, StreamRef, invalid_batch};
use duramen_types::batch::{self, Batch, FetchedBatch};
use duramen_types::mirror::{CopiedBatches, MirrorName, MirrorStamp, SourceMark};
use duramen_types::{AppendItem, BatchHeader, HybridTime, Offset, StreamId, TenantName};
use futures::future::join_all;

use super::{Mirroring, check_may_run};

/// This bounds the empty batches of one call, each of which spans at most 2³¹ offsets.
const MAX_OFFSETS_PER_CALL: u64 = 1 << 48;

/// Returns one result for each partition. After an error, a prefix of that partition's batches may have been appended.
pub(crate) async fn append(
    node: Mirroring<'_>,
    tenant: &TenantName,
    mirror: &MirrorName,
    generation: HybridTime,
    partitions: &[CopiedBatches],
) -> Result<Vec<Result<()>>> {
    check_may_run(node, tenant, mirror, Some(generation)).await?;
    let offsets = partitions.iter().map(|copied| copied.offsets.end.since(copied.offsets.start));
    if offsets.fold(0, u64::saturating_add) > MAX_OFFSETS_PER_CALL {
        return Err(Error::new(Code::InvalidArgument, "the mirrored batches span too many offsets"));
    }
    let bytes = partitions.iter().flat_map(|copied| &copied.batches).map(|batch| batch.len()).sum();
    let _budget = node.appends.take_budget(bytes, true).await?;
    let appends = partitions.iter().map(|copied| append_partition(node, tenant, generation, copied));
    Ok(join_all(appends).await)
}

async fn append_partition(
    node: Mirroring<'_>,
    tenant: &TenantName,
    generation: HybridTime,
    copied: &CopiedBatches,
) -> Result<()> {
    let stream = StreamRef { tenant: tenant.clone(), name: copied.stream.clone() };
    node.local.shards.check_recovered(&stream)?;
    let mut items =
        Items { stream: copied.id, generation, next: copied.offsets.start, list: Vec::new(), repaired: None };
    let converted = items.convert(copied, node.local.settings.limits.max_batch_bytes).await;
    node.catalog.append_own(&stream, items.list).await?;
    if let Some(offset) = items.repaired {
        warn_of_header_names(&stream, offset, node.local.uptime());
    }
    converted.map_err(|error| invalid_batch(&stream, &error))
}

/// Logs at most once a minute, because one producer may put such a name in every record.
fn warn_of_header_names(stream: &StreamRef, offset: Offset, uptime: Duration) {
    static LAST_MINUTE: AtomicU64 = AtomicU64::new(u64::MAX);
    let minute = uptime.as_secs() / 60;
    if LAST_MINUTE.swap(minute, Ordering::Relaxed) != minute {
        tracing::warn!(%stream, %offset, "replaced invalid UTF-8 in the header names of a mirrored batch");
    }
}

/// Stored batches that cover a range of offsets without a hole.
struct Items {
    stream: StreamId,
    generation: HybridTime,
    next: Offset,
    list: Vec<AppendItem>,
    /// The last batch whose header names were replaced.
    repaired: Option<Offset>,
}

impl Items {
    async fn convert(
        &mut self,
        copied: &CopiedBatches,
        limit: usize,
    ) -> std::result::Result<(), batch::Error> {
        for bytes in &copied.batches {
            if bytes.len() > limit {
                return Err(batch::Error::BatchTooLarge { size: bytes.len(), limit });
            }
            let fetched = FetchedBatch::take(&mut bytes.clone())?
                .filter(|fetched| !fetched.is_control && fetched.offsets.end <= copied.offsets.end)
                .ok_or(batch::Error::Record { index: 0, reason: "its batch is incomplete or misplaced" })?;
            let stored = fetched.to_stored(self.next).or_else(|error| {
                let repaired = fetched.with_valid_header_names().ok_or(error)?;
                if repaired.bytes.len() > limit {
                    return Err(batch::Error::BatchTooLarge { size: repaired.bytes.len(), limit });
                }
                self.repaired = Some(fetched.offsets.start);
                repaired.to_stored(self.next)
            });
            if let Some((base, batch)) = stored? {
                self.fill(base, SourceMark { checksum: None, ..fetched.mark });
                self.push(batch, fetched.mark);
            }
            // Validation decompresses the batch.
            tokio::task::consume_budget().await;
        }
        self.fill(copied.offsets.end, copied.mark);
        Ok(())
    }

    fn fill(&mut self, end: Offset, mark: SourceMark) {
        while let Some(offsets) = NonZeroU64::new(end.since(self.next)) {
            self.push(Batch::gap(offsets), mark);
        }
    }

    fn push(&mut self, batch: Batch, mark: SourceMark) {
        let follows = self.list.last().and_then(|previous| Some(previous.header.mirror.as_ref()?.mark));
        let mirror = Some(Box::new(MirrorStamp { generation: self.generation, follows, mark }));
        let header =
            BatchHeader { match_offset: Some(self.next), mirror, ..BatchHeader::of(self.stream, &batch) };
        self.next = self.next.plus(batch.span().into());
        self.list.push(AppendItem { header, batch: batch.into_bytes() });
    }
}

//! Decides which batches of one shard's history must be gone, because their records were deleted by some time.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_archive::{History, HistoryError, ShardView};
use duramen_state::ShardState;
use duramen_types::batch::Batch;
use duramen_types::{HybridTime, Index, Offset, StreamId};

use crate::maintenance::Result;
use crate::maintenance::liveness::RootNeeds;

/// A stream that had tombstones which no pass had applied.
pub(super) struct Tombstones {
    /// `tenant/stream`.
    pub name: String,
    /// The offset after the last of them. Earlier originals, and images that end earlier, may hold the deleted values.
    pub end: Offset,
}

pub(super) struct Deletions {
    pub needs: RootNeeds,
    /// The time of the state that `needs` is from.
    pub time: HybridTime,
    pub tombstones: BTreeMap<StreamId, Tombstones>,
    /// The source and the end of the images that are known so far.
    pub images: BTreeMap<StreamId, (StreamId, Offset)>,
}

impl Deletions {
    /// `kept` is the branch's earliest retained position.
    pub(super) async fn at(
        history: &History,
        rows: &ShardView,
        time: HybridTime,
        kept: Index,
    ) -> Result<Self> {
        let retained = history.state_at(rows, kept).await?;
        let exact = async { history.state_at(rows, history.cut_at_time(rows, time).await?).await };
        let state = match exact.await {
            Err(error) if history.has_expired(&error).await? => {
                let mut snapshots = rows.snapshots().await?.into_iter();
                match snapshots.find(|snapshot| snapshot.row.time >= time && snapshot.row.index < kept) {
                    Some(snapshot) => history.snapshot(&snapshot).await?,
                    None if retained.time() >= time => retained.clone(),
                    None => return Err(error.into()),
                }
            }
            state => state?,
        };

        let mut tombstones = BTreeMap::new();
        let topics = state.kafka().topics.stored().iter().filter(|(_, topic)| topic.config.is_compacted());
        for (id, stream) in topics.filter_map(|(id, _)| Some((*id, state.stream(*id)?))) {
            let dirty = state.compaction().first_needed(id, stream)..stream.next;
            // Records before the horizon's image may have expired, so they count as tombstones.
            let readable = match retained.stream(id) {
                _ if retained.end() <= state.end() => dirty.start,
                Some(later) => retained.compaction().first_needed(id, later).min(dirty.end),
                None => dirty.end,
            };
            let end = tombstones_end(history, rows, id, readable..dirty.end, time).await?;
            if end > dirty.start {
                tombstones.insert(id, Tombstones { name: format!("{}/{}", stream.tenant, stream.name), end });
            }
        }
        let images = images_of(&state).chain(images_of(&retained)).collect();
        Ok(Self { needs: RootNeeds::of(&state), time: state.time(), tombstones, images })
    }

    /// The streams whose deleted values an image may hold. The source of an image is unknown if its first entry has expired.
    pub(super) fn outdated_by(&self, image: StreamId) -> impl Iterator<Item = &Tombstones> {
        let known = self.images.get(&image);
        let affected = self
            .tombstones
            .iter()
            .filter(move |(id, found)| known.is_none_or(|(source, end)| source == *id && *end < found.end));
        affected.map(|(_, found)| found)
    }
}

fn images_of(state: &ShardState) -> impl Iterator<Item = (StreamId, (StreamId, Offset))> {
    state
        .streams()
        .filter_map(|(id, _)| state.compaction().image(id).map(|image| (image.id, (id, image.mark().end))))
}

/// The offset after the last tombstone in `offsets` that was appended by `time`, or else their start.
async fn tombstones_end(
    history: &History,
    rows: &ShardView,
    stream: StreamId,
    offsets: Range<Offset>,
    time: HybridTime,
) -> Result<Offset> {
    let mut end = offsets.start;
    let mut reader = history.stream(rows, stream, offsets);
    while let Some(found) = reader.next().await?.filter(|found| found.time <= time) {
        let broken = |error: duramen_types::batch::Error| HistoryError::Batch {
            stream,
            offset: found.base,
            reason: error.to_string(),
        };
        for record in &Batch::from_trusted(found.batch.clone())
            .and_then(|batch| batch.records(found.base))
            .map_err(broken)?
        {
            let record = record.map_err(broken)?;
            if record.is_tombstone() {
                end = end.max(record.offset.next());
            }
        }
    }
    Ok(end)
}

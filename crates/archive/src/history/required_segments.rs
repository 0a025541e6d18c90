//! Determines which segments a restore position needs. A restore fetches these segments, and expiry keeps them.

use duramen_types::{Index, Offset, RetentionPolicy};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::search::SegmentErrors;
use super::{History, HistoryError, Result};
use crate::{Branch, ShardView, StreamQuery, ViewRow};

const MAX_CONCURRENT_SEARCHES: usize = 8;

/// The segments that a restore position needs on one shard. The default value needs all segments.
///
/// A later position never needs a segment from before this position that this position does not need.
#[derive(Debug, Default)]
pub struct Needs {
    /// The index of the snapshot from which the state is rebuilt. All segments after it are needed.
    pub replayed: Index,
    /// An error that prevented an exact result. If it is set, the needed segments are overestimated.
    pub doubt: Option<HistoryError>,
    /// Sorted by `from`.
    streams: Vec<Need>,
}

/// A stream with records before the snapshot.
#[derive(Debug)]
pub struct Need {
    /// The stream's name, as `tenant/stream`.
    pub name: String,
    pub has_retention: bool,
    from: Index,
    query: StreamQuery,
}

impl Needs {
    /// Returns an index such that no segment that ends at or before it is needed.
    pub fn start(&self) -> Index {
        self.streams.first().map_or(self.replayed, |need| need.from.min(self.replayed))
    }

    pub fn has(&self, row: &ViewRow) -> bool {
        row.visible.end > self.replayed || self.stream_in(row).is_some()
    }

    /// Returns the stream that reaches back furthest among those whose readers would open this segment.
    pub fn stream_in(&self, row: &ViewRow) -> Option<&Need> {
        let mut early = self.streams.iter().take_while(|need| need.from < row.visible.end);
        early.find(|need| row.row.streams.may_contain(need.query))
    }
}

impl History {
    /// Computes the segments that a restore to `cut` needs.
    ///
    /// This rebuilds the state at `cut` and runs one search for each trimmed or compacted stream. Without a snapshot, it does neither.
    pub async fn needs(&self, view: &ShardView, cut: Index) -> Result<Needs> {
        self.needs_avoiding_damage(None, view, cut).await
    }

    /// Like [`Self::needs`], and also the segments of the uncompacted view, which begins with the images at the branch's horizon.
    pub async fn needs_of_both_views(&self, branch: &Branch, view: &ShardView, cut: Index) -> Result<Needs> {
        self.needs_avoiding_damage(Some(branch), view, cut).await
    }

    async fn needs_avoiding_damage(
        &self,
        branch: Option<&Branch>,
        view: &ShardView,
        cut: Index,
    ) -> Result<Needs> {
        let mut view = view.clone();
        loop {
            let needs = match self.find_needs(branch, &view, cut).await {
                Err(error) if error.is_damage() => Needs { doubt: Some(error), ..Needs::default() },
                found => found?,
            };
            let Some(doubt) = &needs.doubt else { return Ok(needs) };
            let Some(other) = view.avoiding(doubt).await else { return Ok(needs) };
            view = other;
        }
    }

    async fn find_needs(&self, branch: Option<&Branch>, view: &ShardView, cut: Index) -> Result<Needs> {
        let mut state = self.nearest_state(view, cut).await?;
        let mut needs = Needs { replayed: state.end(), ..Needs::default() };
        if needs.replayed == Index::ZERO {
            return Ok(needs);
        }
        self.advance(view, &mut state, cut).await?;
        let oldest_images = match branch {
            Some(branch) => &Box::pin(self.oldest_images(branch, view, &state)).await?,
            None => state.compaction(),
        };
        let errors = &SegmentErrors::default();
        let mut unreadable = None;
        // A stream that never had a record is included, because a read from offset 0 starts at the stream's creation.
        let streams: Vec<_> = state
            .streams()
            .filter(|(_, stream)| stream.trimmed < stream.next || stream.trimmed == Offset::ZERO)
            .flat_map(|(id, stream)| {
                let has_retention = stream.config.retention != RetentionPolicy::default();
                let layout = state.compaction().layout(id).with_image_of(&oldest_images.layout(id));
                // A current image is listed as a stream of its own.
                let pieces = layout
                    .split(stream.trimmed..Offset::MAX)
                    .into_iter()
                    .filter(|(piece, _)| piece.stream == id || state.stream(piece.stream).is_none());
                Vec::from_iter(pieces.map(|(piece, part)| {
                    (piece.stream, part.start, format!("{}/{}", stream.tenant, stream.name), has_retention)
                }))
            })
            .collect();
        let searches = stream::iter(streams).map(|(id, first, name, has_retention)| async move {
            let found = self.search(view, id, first, cut, errors).await?;
            Ok::<_, HistoryError>((
                Need { name, has_retention, from: found.position, query: id.into() },
                found.unreadable,
            ))
        });
        let mut searches = searches.buffered(MAX_CONCURRENT_SEARCHES);
        while let Some((need, row)) = searches.try_next().await? {
            unreadable = unreadable.or(row);
            needs.streams.push(need);
        }
        needs.doubt = unreadable.and_then(|row| errors.lock().remove(&row.row.id));
        needs.streams.sort_by_key(|need| need.from);
        Ok(needs)
    }
}

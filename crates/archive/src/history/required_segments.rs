//! Determines which segments a restore position needs. A restore fetches these segments, and expiry keeps them.

use duramen_state::ShardState;
use duramen_types::{HybridTime, Index};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::references::running_in;
use super::root_pieces::{PieceReader, ReadablePiece};
use super::search::SegmentErrors;
use super::{History, HistoryError, Result};
use crate::{Branch, Floor, ShardView, StreamQuery, ViewRow};

const MAX_CONCURRENT_SEARCHES: usize = 8;

/// The segments that a restore position needs on one shard. The default value needs all segments.
///
/// A later position never needs a segment from before this position that this position does not need, except for the pieces of
/// later instant restores. [`History::needs_from`] adds those.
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
    until: Index,
    query: StreamQuery,
}

/// Who asks for the needs of a position.
#[derive(Clone, Copy)]
enum Purpose<'a> {
    CompactedView,
    BothViews(&'a Branch),
    AllLaterPositions { with_running_jobs: bool },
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
        early.find(|need| row.visible.start < need.until && row.row.streams.may_contain(need.query))
    }
}

impl History {
    /// Computes the segments that a restore to `cut` needs.
    ///
    /// This rebuilds the state at `cut` and runs one search for each trimmed or compacted stream. Without a snapshot, it does neither.
    pub async fn needs(&self, view: &ShardView, cut: Index) -> Result<Needs> {
        self.needs_avoiding_damage(Purpose::CompactedView, view, cut).await
    }

    /// Like [`Self::needs`], and also the segments of the uncompacted view, which begins with the images at the branch's horizon.
    pub async fn needs_of_both_views(&self, branch: &Branch, view: &ShardView, cut: Index) -> Result<Needs> {
        self.needs_avoiding_damage(Purpose::BothViews(branch), view, cut).await
    }

    /// Like [`Self::needs`], for `cut` and every later position. These segments must exist.
    pub async fn needs_from(&self, view: &ShardView, cut: Index) -> Result<Needs> {
        self.needs_avoiding_damage(Purpose::AllLaterPositions { with_running_jobs: false }, view, cut).await
    }

    /// Like [`Self::needs_from`], and also the segments that the running restores refer to. These segments must not be deleted.
    pub async fn needs_of_root(&self, view: &ShardView, cut: Index) -> Result<Needs> {
        self.needs_avoiding_damage(Purpose::AllLaterPositions { with_running_jobs: true }, view, cut).await
    }

    async fn needs_avoiding_damage(
        &self,
        purpose: Purpose<'_>,
        view: &ShardView,
        cut: Index,
    ) -> Result<Needs> {
        let mut view = view.clone();
        loop {
            let needs = match Box::pin(self.find_needs(purpose, &view, cut)).await {
                Err(error) if error.is_damage() => Needs { doubt: Some(error), ..Needs::default() },
                found => found?,
            };
            let Some(doubt) = &needs.doubt else { return Ok(needs) };
            let Some(other) = view.avoiding(doubt).await else { return Ok(needs) };
            view = other;
        }
    }

    async fn find_needs(&self, purpose: Purpose<'_>, view: &ShardView, cut: Index) -> Result<Needs> {
        let mut state = self.nearest_state(view, cut).await?;
        let mut needs = Needs { replayed: state.end(), ..Needs::default() };
        if needs.replayed == Index::ZERO {
            return Ok(needs);
        }
        self.advance(view, &mut state, cut).await?;
        let mut wanted = Box::pin(self.pieces_for(purpose, view, &state)).await?;
        // All segments from the position on are needed anyway.
        wanted.retain(|wanted| {
            wanted.reader != PieceReader::TrimmedStream && wanted.piece.stream.get() < cut.get()
        });

        let errors = &SegmentErrors::default();
        let mut unreadable = None;
        let searches =
            stream::iter(wanted).map(|ReadablePiece { piece, reader, name, has_retention }| async move {
                let found =
                    self.search(view, piece.stream, piece.start, piece.until.unwrap_or(cut), errors).await?;
                let until = piece.until.unwrap_or(Index::MAX);
                Ok::<_, HistoryError>((
                    Need { name, has_retention, from: found.position, until, query: piece.stream.into() },
                    if reader == PieceReader::RunningRestore { None } else { found.unreadable },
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

    async fn pieces_for(
        &self,
        purpose: Purpose<'_>,
        view: &ShardView,
        state: &ShardState,
    ) -> Result<Vec<ReadablePiece>> {
        match purpose {
            Purpose::CompactedView => Ok(ReadablePiece::of_streams(state, state.compaction())),
            Purpose::BothViews(branch) => {
                let mut pieces = ReadablePiece::of_streams(
                    state,
                    &Box::pin(self.oldest_images(branch, view, state)).await?,
                );
                if !running_in(state, HybridTime::ZERO).is_empty() {
                    let kept =
                        Floor::newest_readable(self.store()).await?.and_then(|floor| floor.kept(branch));
                    let running = running_in(state, kept.unwrap_or_default().time);
                    pieces.extend(ReadablePiece::of_restores(&running, PieceReader::RunningRestore));
                }
                Ok(pieces)
            }
            Purpose::AllLaterPositions { with_running_jobs } => {
                let mut pieces = self.pieces_of_root(view, state).await?;
                pieces.retain(|piece| with_running_jobs || piece.reader != PieceReader::RunningRestore);
                Ok(pieces)
            }
        }
    }
}

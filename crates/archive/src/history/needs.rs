//! Which segments a cut needs: what a restore fetches, and what expiry keeps.

use duramen_types::{Index, Offset, RetentionPolicy};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::search::Unread;
use super::{History, HistoryError, Result};
use crate::{ShardView, StreamQuery, ViewRow};

const SEARCHES_AT_ONCE: usize = 8;

/// What a cut of a shard needs. No later cut needs more of what lies before this one. The default is everything.
#[derive(Debug, Default)]
pub struct Needs {
    /// The state comes from a snapshot at this index, and from all segments behind it.
    pub replayed: Index,
    /// What could not be read to find out. Then more counts as needed than is.
    pub doubt: Option<HistoryError>,
    /// In the order of `from`.
    streams: Vec<Need>,
}

/// A stream with records before the snapshot.
#[derive(Debug)]
pub struct Need {
    /// With its tenant.
    pub name: String,
    pub has_retention: bool,
    from: Index,
    query: StreamQuery,
}

impl Needs {
    /// No segment that ends here or before is needed.
    pub fn start(&self) -> Index {
        self.streams.first().map_or(self.replayed, |need| need.from.min(self.replayed))
    }

    pub fn has(&self, row: &ViewRow) -> bool {
        row.visible.end > self.replayed || self.stream_in(row).is_some()
    }

    /// Of the streams whose readers open this segment, the one that reaches back furthest.
    pub fn stream_in(&self, row: &ViewRow) -> Option<&Need> {
        let mut early = self.streams.iter().take_while(|need| need.from < row.visible.end);
        early.find(|need| row.row.streams.may_contain(need.query))
    }
}

impl History {
    /// Costs the state at `cut`, and one search for each stream that is trimmed; nothing where there is no snapshot.
    pub async fn needs(&self, view: &ShardView, cut: Index) -> Result<Needs> {
        match self.find_needs(view, cut).await {
            Err(error) if error.is_damage() => Ok(Needs { doubt: Some(error), ..Needs::default() }),
            found => found,
        }
    }

    async fn find_needs(&self, view: &ShardView, cut: Index) -> Result<Needs> {
        let mut state = self.nearest_state(view, cut).await?;
        let mut needs = Needs { replayed: state.end(), ..Needs::default() };
        if needs.replayed == Index::ZERO {
            return Ok(needs);
        }
        self.advance(view, &mut state, cut).await?;
        let (errors, mut unread) = (&Unread::default(), None);
        // One that never had a record counts: a read from offset 0 begins at its creation.
        let streams: Vec<_> = state
            .streams()
            .filter(|(_, stream)| stream.trimmed < stream.next || stream.trimmed == Offset::ZERO)
            .map(|(id, stream)| {
                let has_retention = stream.config.retention != RetentionPolicy::default();
                (id, stream.trimmed, format!("{}/{}", stream.tenant, stream.name), has_retention)
            })
            .collect();
        let searches = stream::iter(streams).map(|(id, trimmed, name, has_retention)| async move {
            let found = self.search(view, id, trimmed, cut, errors).await?;
            Ok::<_, HistoryError>((
                Need { name, has_retention, from: found.position, query: id.into() },
                found.unread,
            ))
        });
        let mut searches = searches.buffered(SEARCHES_AT_ONCE);
        while let Some((need, row)) = searches.try_next().await? {
            unread = unread.or(row);
            needs.streams.push(need);
        }
        needs.doubt = unread.and_then(|row| errors.lock().remove(&row.row.id));
        needs.streams.sort_by_key(|need| need.from);
        Ok(needs)
    }
}

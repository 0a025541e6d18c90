//! Fetch sessions (KIP-227), in which requests and responses name only the partitions that have changed.
//!
//! A connection has at most one session, which ends with it. Without a session, a large request is compared with the previous one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use duramen_streams::topics::lookup::{Directory, Items};
use duramen_streams::topics::{ErrorCode, KafkaResult};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Fetched;
use super::watchlist::{Position, Watchlist};

/// The total number of partitions that all connections may have in their watchlists. Each takes about 400 bytes. Further connections send
/// full requests.
const MAX_WATCHED_PARTITIONS: usize = 250_000;
/// A smaller request gains nothing from a comparison.
const MIN_COMPARED_PARTITIONS: usize = 16;
/// No topic has a longer name.
const MAX_TOPIC_BYTES: usize = 249;

/// How a fetch request relates to the connection's earlier ones.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum FetchSession<'a> {
    /// The request names all partitions, and ends any session.
    None,
    /// The request names all partitions, and asks for a new session.
    Begin,
    /// The request names the partitions that were added or moved. The epoch is 1 in the first such request, and grows by one.
    Continue { id: i32, epoch: i32, forgotten: Vec<(&'a str, i32)> },
}

#[derive(Debug)]
pub(crate) struct Sessions {
    partitions: Arc<Semaphore>,
    next_id: AtomicI32,
}

/// What a connection keeps from one fetch to the next.
#[derive(Debug)]
pub(crate) struct IncrementalSession {
    pub(crate) watchlist: Watchlist,
    /// 0 if the client sends full requests.
    id: i32,
    next_epoch: i32,
    /// If the current request names all partitions: the numbers of their entries, in its order.
    named: Option<Vec<usize>>,
    share: OwnedSemaphorePermit,
}

impl Default for Sessions {
    fn default() -> Self {
        Self { partitions: Arc::new(Semaphore::new(MAX_WATCHED_PARTITIONS)), next_id: AtomicI32::new(1) }
    }
}

impl Sessions {
    /// Applies a request to the connection's `previous` session. Returns `None` if the request is to be served on its own.
    pub(crate) fn apply<'a>(
        &self,
        previous: Option<IncrementalSession>,
        request: &FetchSession<'_>,
        positions: impl ExactSizeIterator<Item = (&'a str, i32, Position)> + Clone,
    ) -> KafkaResult<Option<IncrementalSession>> {
        let FetchSession::Continue { id, epoch, forgotten } = request else {
            return Ok(self.begin(previous, matches!(request, FetchSession::Begin), positions));
        };
        let mut session = previous
            .filter(|session| session.id == *id && *id != 0)
            .ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if *epoch != session.next_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch.into());
        }
        self.reserve(&mut session, positions.clone()).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        for (topic, index, position) in positions {
            session.watchlist.set(topic, index, position);
        }
        forgotten.iter().for_each(|(topic, index)| session.watchlist.forget(topic, *index));
        Ok(Some(session))
    }

    fn begin<'a>(
        &self,
        previous: Option<IncrementalSession>,
        wants_id: bool,
        positions: impl ExactSizeIterator<Item = (&'a str, i32, Position)> + Clone,
    ) -> Option<IncrementalSession> {
        if !wants_id && positions.len() < MIN_COMPARED_PARTITIONS {
            return None;
        }
        let new = || {
            let share = Arc::clone(&self.partitions).try_acquire_many_owned(0).ok()?;
            Some(IncrementalSession { watchlist: Watchlist::new(), id: 0, next_epoch: 1, named: None, share })
        };
        let mut session = previous.filter(|previous| previous.id == 0 && !wants_id).or_else(new)?;
        self.reserve(&mut session, positions.clone())?;
        session.named = Some(session.watchlist.replace(positions)?);
        if wants_id {
            session.id = (self.next_id.fetch_add(1, Ordering::Relaxed) & i32::MAX).max(1);
        }
        Some(session)
    }

    /// Reserves memory as if all partitions of the request were new. [`IncrementalSession::finish`] returns the rest.
    fn reserve<'a>(
        &self,
        session: &mut IncrementalSession,
        mut positions: impl ExactSizeIterator<Item = (&'a str, i32, Position)>,
    ) -> Option<()> {
        let count = u32::try_from(positions.len()).ok()?;
        session.share.merge(Arc::clone(&self.partitions).try_acquire_many_owned(count).ok()?);
        positions.all(|(topic, ..)| topic.len() <= MAX_TOPIC_BYTES).then_some(())
    }
}

impl IncrementalSession {
    /// Turns the results for the active partitions, which are `items`, into the response to the request.
    pub(crate) fn finish(&mut self, directory: &Directory, items: &Items<Position>, fetched: &mut Fetched) {
        drop(self.share.split(self.share.num_permits() - self.watchlist.size()));
        let news = self.watchlist.record(directory, items, std::mem::take(&mut fetched.partitions));
        fetched.session_id = self.id;
        if let Some(named) = self.named.take() {
            let mut news = BTreeMap::from_iter(news);
            let result =
                |number| news.remove(&number).unwrap_or_else(|| Ok(self.watchlist.unchanged(number)));
            fetched.partitions = named.into_iter().map(result).collect();
        } else {
            fetched.changed = Some(news.iter().map(|(number, _)| self.watchlist.name_of(*number)).collect());
            fetched.partitions = news.into_iter().map(|(_, result)| result).collect();
        }
    }
}

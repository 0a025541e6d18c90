//! Reduces the number of `AppendEntries` requests when no client is waiting for them.

use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;

use crate::shard::raft::{RaftEntry, ShardRaft};

const LINGER: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<ShardRaft>;

/// Delays a commit notification until the next entries, unless the follower `is_eager` for it. Also pauses after `local` entries, so that
/// the follower syncs several at once.
pub fn paced(
    requests: impl Stream<Item = Request> + Send + Unpin + 'static,
    is_eager: impl Fn() -> bool + Send + 'static,
) -> BoxStream<'static, Request> {
    let paced = stream::unfold(
        (requests.fuse(), is_eager, None),
        |(mut requests, is_eager, pause)| async move {
            if let Some(until) = pause {
                tokio::time::sleep_until(until).await;
            }
            let mut request = requests.next().await?;
            if request.entries.is_empty()
                && !is_eager()
                && let Ok(Some(next)) = tokio::time::timeout(LINGER, requests.next()).await
            {
                request = next;
            }
            let is_local = |entry: &RaftEntry| matches!(&entry.payload, EntryPayload::Normal(proposal) if proposal.is_local());
            let gathers = !request.entries.is_empty() && request.entries.iter().all(is_local);
            Some((request, (requests, is_eager, gathers.then(|| tokio::time::Instant::now() + LINGER))))
        },
    );
    paced.boxed()
}

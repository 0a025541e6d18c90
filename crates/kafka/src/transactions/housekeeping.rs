//! Keeps the state of transactions small.

use std::time::Duration;

use duramen_api::StreamRef;
use duramen_failpoint::Tuning;
use duramen_replication::shard::Shard;
use duramen_replication::time::Age;
use duramen_state::{MAX_TRANSACTIONAL_IDS_PER_SHARD, ShardState};
use duramen_streams::topics::lookup::Directory;
use duramen_types::transaction::{BatchRole, Cause, TransactionKey, TransactionalId};
use duramen_types::{AppendItem, BatchHeader, HybridTime};
use futures::future::join_all;
use tokio::time::sleep;

use super::coordinator::TransactionCoordinator;

const PAGE_INTERVAL: Duration = Duration::from_secs(2);
const RANGES_PER_PAGE: usize = 1024;
/// Above this total, a shard also writes pages that are not full.
const MAX_RANGES_PER_SHARD: usize = 250_000;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);
const ID_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
const KEPT_IDS_PER_SHARD: usize = MAX_TRANSACTIONAL_IDS_PER_SHARD / 2;
const CONCURRENT_EXPIRIES: usize = 64;

/// A restored cluster that nobody has written to must not look used (ADR 15).
fn may_write(directory: &Directory, shard: &Shard) -> bool {
    let start = directory.local.history.id().start;
    let is_used = |state: &ShardState| state.streams().any(|(_, stream)| stream.last_append > start);
    directory.leads(shard)
        && directory.local.shards.data_replicas().iter().any(|any| is_used(&any.local_state()))
}

/// Moves aborted ranges from the states into their streams. It never returns.
pub(super) async fn write_pages(directory: &Directory) {
    let next_page_of = |shard: &Shard| shard.is_leader().then(|| next_page(&shard.local_state()))?;
    loop {
        sleep(PAGE_INTERVAL).await;
        for shard in directory.local.shards.data_replicas() {
            while let Some((name, page)) = next_page_of(shard)
                && may_write(directory, shard)
            {
                if let Err(error) = Box::pin(directory.catalog.append_own(&name, vec![page])).await {
                    tracing::debug!(stream = %name, %error, "failed to append a page of aborted ranges; retrying");
                    break;
                }
            }
        }
    }
}

fn next_page(state: &ShardState) -> Option<(StreamRef, AppendItem)> {
    let full = if Tuning::SmallTransactionLimits.is_on() { 4 } else { RANGES_PER_PAGE };
    let writable =
        state.transactions().aborted.iter().filter(|(id, _)| state.restores().of_live(**id).is_none());
    let total: usize = writable.clone().map(|(_, aborted)| aborted.count_recent()).sum();
    let (id, aborted) = writable.max_by_key(|(_, aborted)| aborted.count_recent())?;
    if aborted.count_recent() < full && total <= MAX_RANGES_PER_SHARD {
        return None;
    }
    let stream = state.stream(*id)?;
    let (page, batch) = aborted.next_page(full)?;
    let transaction = Some(Box::new(BatchRole::Page(page)));
    let header = BatchHeader { producer: None, transaction, ..BatchHeader::of(*id, &batch) };
    let name = StreamRef { tenant: stream.tenant.clone(), name: stream.name.clone() };
    Some((name, AppendItem { header, batch: batch.into_bytes() }))
}

/// Forgets the transactional ids that are unused, or that exceed their shard's limit. It never returns.
pub(super) async fn forget_ids(directory: &Directory, coordinator: &TransactionCoordinator, mut age: Age) {
    loop {
        sleep(EXPIRY_INTERVAL).await;
        coordinator.sweep();
        let cutoff = age.now().before(ID_RETENTION);
        for shard in directory.local.shards.data_replicas() {
            let unused = if shard.is_leader() { unused_ids(&shard.local_state(), cutoff) } else { continue };
            if unused.is_empty() || !may_write(directory, shard) || directory.cluster.has_wrong_clock() {
                continue;
            }
            for ids in unused.chunks(CONCURRENT_EXPIRIES) {
                // It fails for an id that has an open transaction.
                join_all(Vec::from_iter(
                    ids.iter().map(|(id, key)| coordinator.interrupt(id, *key, Cause::Expiry)),
                ))
                .await;
            }
        }
    }
}

fn unused_ids(state: &ShardState, mut cutoff: HybridTime) -> Vec<(TransactionalId, TransactionKey)> {
    let decisions = &state.transactions().decisions;
    if let Some(last_excess) = decisions.iter().len().checked_sub(KEPT_IDS_PER_SHARD + 1) {
        let mut times = Vec::from_iter(decisions.iter().map(|last| last.time));
        cutoff = cutoff.max(*times.select_nth_unstable(last_excess).1);
    }
    let unused = decisions.iter().filter(|last| last.time <= cutoff);
    unused.map(|last| (last.decision.id.clone(), last.decision.next_key())).collect()
}

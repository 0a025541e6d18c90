//! Keeps this node's copy of the token table up to date with the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use duramen_api::{Code, Result};
use duramen_types::access::ACCESS_STREAM;
use duramen_types::{ClusterId, Offset, StreamConfig};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::JOB_INTERVAL;
use super::log::{ReservedLog, reserved};
use super::store::TokenStore;
use super::table::{Table, encode};

/// Reads and changes the table in the log.
pub(super) struct TableSync {
    store: Arc<TokenStore>,
    log: Arc<dyn ReservedLog>,
    cluster: ClusterId,
    /// Called after a new table was adopted, to end the calls that it no longer allows.
    on_change: Box<dyn Fn() + Send + Sync>,
    /// How many refreshes have begun.
    begun: AtomicU64,
    /// The number and the result of the last refresh; locked during a refresh.
    refreshed: Mutex<Option<(u64, Result<()>)>>,
    changing: Mutex<()>,
}

impl std::fmt::Debug for TableSync {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TableSync").field("begun", &self.begun).finish_non_exhaustive()
    }
}

impl TableSync {
    pub(super) fn new(
        store: Arc<TokenStore>,
        log: Arc<dyn ReservedLog>,
        cluster: ClusterId,
        on_change: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        Self {
            store,
            log,
            cluster,
            on_change,
            begun: AtomicU64::new(0),
            refreshed: Mutex::default(),
            changing: Mutex::default(),
        }
    }

    /// Reads each new table as soon as this node's replica has it, or else within a second, until `closing` is cancelled.
    pub(super) async fn follow(&self, closing: &CancellationToken) {
        let stream = reserved(ACCESS_STREAM);
        while !closing.is_cancelled() {
            let changes = self.log.changes_of(&stream).unwrap_or_default();
            let changed = changes.notified();
            let known = self.store.known.read().stored.tail;
            if self.log.applied_tail(&stream).await.is_ok_and(|tail| tail.unwrap_or_default() != known) {
                // It logs its own failure.
                let _ = self.refresh().await;
            }
            let _ = timeout(JOB_INTERVAL, changed).await;
        }
    }

    /// Makes the copy as new as the log was at the call. Callers that wait together share the work.
    pub(super) async fn refresh(&self) -> Result<()> {
        let before = self.begun.load(Ordering::Acquire);
        let mut last = self.refreshed.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(round, _)| *round >= before) {
            return result.clone();
        }
        let round = self.begun.fetch_add(1, Ordering::AcqRel);
        let result = Box::pin(self.read_table()).await;
        if let (Err(error), None | Some((_, Ok(())))) = (&result, &*last) {
            tracing::warn!(%error, "failed to read the latest token table; new tokens do not work on this node yet");
        }
        last.insert((round, result)).1.clone()
    }

    async fn read_table(&self) -> Result<()> {
        let known = &self.store.known;
        let stream = reserved(ACCESS_STREAM);
        let cluster = self.cluster;
        loop {
            let tail = self.log.tail(&stream).await?.unwrap_or_default();
            if tail != known.read().stored.tail {
                let mut table = None;
                if let Some(last) = tail.next.get().checked_sub(1) {
                    match self.log.value_at(&stream, Offset::new(last)).await {
                        // A newer table has replaced this one.
                        Err(error)
                            if error.code == Code::OutOfRange
                                && self.log.applied_tail(&stream).await? != Some(tail) =>
                        {
                            continue;
                        }
                        value => {
                            table = Some(Table::decode(&value?)?).filter(|table| table.cluster == cluster)
                        }
                    }
                }
                known.write().adopt(tail, table.unwrap_or_else(|| Table::empty(cluster)));
                (self.on_change)();
            }
            known.write().has_caught_up = true;
            return Ok(());
        }
    }

    /// Commits the newest table with `change` applied, together with this node's uncommitted restrictions.
    pub(super) async fn change_table(&self, change: impl Fn(&mut Table) -> Result<()>) -> Result<()> {
        let stream = reserved(ACCESS_STREAM);
        let _lock = self.changing.lock().await;
        loop {
            self.refresh().await?;
            let (next, record) = {
                let known = self.store.known.read();
                let mut table = known.effective();
                change(&mut table)?;
                if table == known.stored.table {
                    return Ok(());
                }
                (known.stored.tail.next, [encode(&table).into()])
            };
            match self.log.append(&stream, StreamConfig::default(), &record, Some(next)).await {
                Err(error) if error.code == Code::OffsetMismatch => continue,
                appended => appended?,
            }
            // The change is committed even if these two steps fail. Both are repeated later.
            let _ = futures::join!(self.refresh(), self.log.trim(&stream, next));
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests;

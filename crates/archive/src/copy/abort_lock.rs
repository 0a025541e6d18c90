//! `_aborts/{number}`: the lock that lets only one abort remove a fence (ADR 38).
//!
//! A writer takes a marker's manifest number as soon as it is free, and deletes are unconditional. So a second delete of a marker can
//! remove a real manifest. The lock has the same problem, so it is never deleted: each acquisition and each release creates the next number.

use duramen_types::HybridTime;
use futures::TryStreamExt as _;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{CopyError, Result};
use crate::document::{Document, MAX_DOCUMENT_BYTES};
use crate::paths::{self, DocumentKey};
use crate::{Error, FormatError, Store};

const DOCUMENT: Document = Document { format: "duramen-abort", oldest: 1, version: 1 };

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LockRecord {
    running: bool,
    time: HybridTime,
    /// Distinguishes two runs that race for one number.
    nonce: Uuid,
}

impl LockRecord {
    pub(crate) fn decode(bytes: &[u8]) -> std::result::Result<Self, FormatError> {
        Ok(DOCUMENT.decode(bytes)?)
    }

    async fn write(store: &Store, number: u64, running: bool) -> crate::Result<()> {
        let record =
            Self { running, time: store.clock().now(), nonce: Uuid::from_bytes(store.random().bytes16()) };
        store.create_document(&DocumentKey::AbortLock(number), DOCUMENT.encode(&record)).await
    }
}

/// The held lock. It stays held if it is dropped, as it does after a crash.
pub(super) struct AbortLock<'a> {
    source: &'a Store,
    number: u64,
}

impl<'a> AbortLock<'a> {
    /// Takes the lock. Fails with [`CopyError::AbortRunning`] if the lock is held, unless the holder's number is `take_over`.
    pub(super) async fn acquire(source: &'a Store, take_over: Option<u64>) -> Result<Self> {
        let last = last_number(source).await?;
        if let Some(number) = last
            && last != take_over
        {
            let key = DocumentKey::AbortLock(number);
            match source.read_document(&key, MAX_DOCUMENT_BYTES, LockRecord::decode).await {
                Ok(Some(LockRecord { running: false, .. })) => {}
                Err(error) if !error.is_damage() => return Err(error.into()),
                _ => return Err(CopyError::AbortRunning { number }),
            }
        }
        let number = last.unwrap_or(0).saturating_add(1);
        match LockRecord::write(source, number, true).await {
            Ok(()) => Ok(Self { source, number }),
            Err(Error::Exists(_)) => Err(CopyError::AbortRunning { number }),
            Err(error) => Err(error.into()),
        }
    }

    /// Fails if another run has taken over. That stops a run that was wrongly thought dead, but can't recall a delete in flight.
    pub(super) async fn check_held(&self) -> Result<()> {
        if last_number(self.source).await? == Some(self.number) {
            Ok(())
        } else {
            Err(CopyError::AbortTakenOver)
        }
    }

    /// Releases the lock, unless another run has taken over. No delete of this run may still be in flight.
    pub(super) async fn release(self) -> Result<()> {
        match LockRecord::write(self.source, self.number.saturating_add(1), false).await {
            Err(Error::Exists(_)) => Ok(()),
            written => Ok(written?),
        }
    }
}

async fn last_number(source: &Store) -> Result<Option<u64>> {
    let mut last = None;
    let mut objects = source.list(paths::ABORTS, None);
    while let Some(object) = objects.try_next().await? {
        if let Some(DocumentKey::AbortLock(number)) = DocumentKey::parse(&object.path) {
            last = Some(number);
        }
    }
    Ok(last)
}

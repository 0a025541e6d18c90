//! `_copy/{number}`: the records of the copy service, numbered from 1 without gaps.
//!
//! Each attempt at the initial transfer writes a [`Record::Seeding`], and only the last attempt can write the first state. All later records
//! are states. So a paused attempt never adds a manifest after those that the service has continued.

use bytes::Bytes;
use duramen_types::HybridTime;
use futures::TryStreamExt as _;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::CopyState;
use crate::document::Document;
use crate::paths::{COPY_STATES, DocumentKey};
use crate::{Branch, FormatError, MAX_PUT_BYTES, Result, Store};

const DOCUMENT: Document = Document { format: "duramen-copy-state", oldest: 1, version: 1 };

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Record {
    Seeding { written: HybridTime, nonce: Uuid },
    State(CopyState),
}

impl Record {
    async fn read(store: &Store, number: u64) -> Result<Option<Self>> {
        store.read_document(&DocumentKey::CopyState(number), MAX_PUT_BYTES, Self::decode).await
    }

    pub(crate) fn encode(&self) -> Bytes {
        DOCUMENT.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(DOCUMENT.decode(bytes)?)
    }
}

/// The end of the records, as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateLog {
    /// The number of the last record, or 0.
    pub last: u64,
    /// The newest readable state. `None` until the initial transfer has finished.
    pub state: Option<CopyState>,
}

impl StateLog {
    /// Costs a listing and a read. A corrupt record is skipped, unless it may be the only state.
    pub async fn read(store: &Store) -> Result<Self> {
        let numbers = numbers(store).await?;
        let last = numbers.last().copied().unwrap_or(0);
        let mut corruption = None;
        for number in numbers.into_iter().rev() {
            match Record::read(store, number).await {
                Ok(Some(Record::State(state))) => return Ok(Self { last, state: Some(state) }),
                Ok(Some(Record::Seeding { .. })) => break,
                Ok(None) => {}
                Err(error) if error.is_damage() => corruption = Some(error),
                Err(error) => return Err(error),
            }
        }
        corruption.map_or(Ok(Self { last, state: None }), Err)
    }

    /// Whether a copy has branches but no record. Every attempt at the initial transfer stores a record before its first object.
    pub async fn is_lost(store: &Store) -> Result<bool> {
        Ok(!Branch::list(store).await?.is_empty() && numbers(store).await?.is_empty())
    }

    /// Returns a state that was written by `time`, or else the first one. It is the newest such state, unless records are corrupt or the
    /// service's clock has gone back.
    pub async fn state_at(store: &Store, time: HybridTime) -> Result<Option<CopyState>> {
        let numbers = numbers(store).await?;
        let mut rest = numbers.as_slice();
        let mut by_then = None;
        let mut first = None;
        while !rest.is_empty() {
            let (before, from_middle) = rest.split_at(rest.len() / 2);
            rest = match Record::read(store, from_middle[0]).await {
                Ok(Some(Record::Seeding { .. })) => &from_middle[1..],
                Ok(Some(Record::State(state))) if state.written <= time => {
                    by_then = Some(state);
                    &from_middle[1..]
                }
                Ok(Some(Record::State(state))) => {
                    first = Some(state);
                    before
                }
                Err(error) if !error.is_damage() => return Err(error),
                // An earlier state only retains more. A later one must not stand in for the first.
                Ok(None) | Err(_) => {
                    first = None;
                    before
                }
            };
        }
        Ok(by_then.or(first))
    }

    /// Stores the next state. Fails with [`Error::Exists`](crate::Error::Exists) if another service has added a record since.
    pub async fn append(&mut self, store: &Store, state: CopyState) -> Result<()> {
        self.append_record(store, &Record::State(state.clone())).await?;
        self.state = Some(state);
        Ok(())
    }

    /// Records an attempt at the initial transfer, and fails like [`Self::append`].
    pub(crate) async fn begin_seeding(&mut self, store: &Store) -> Result<()> {
        debug_assert!(self.state.is_none(), "the initial transfer has finished");
        let nonce = Uuid::from_bytes(store.random().bytes16());
        self.append_record(store, &Record::Seeding { written: store.clock().now(), nonce }).await
    }

    async fn append_record(&mut self, store: &Store, record: &Record) -> Result<()> {
        let number = self.last.saturating_add(1);
        store.create_document(&DocumentKey::CopyState(number), record.encode()).await?;
        self.last = number;
        Ok(())
    }
}

async fn numbers(store: &Store) -> Result<Vec<u64>> {
    let numbers = store.list(COPY_STATES, None).try_filter_map(async |object| {
        Ok(match DocumentKey::parse(&object.path) {
            Some(DocumentKey::CopyState(number)) => Some(number),
            _ => None,
        })
    });
    numbers.try_collect().await
}

//! The ids of the streams that a client has read. A cursor commit carries the id, so that the node can reject an offset that a stream
//! restore has made invalid.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use duramen_proto::{STREAM_EPOCH_HEADER, STREAM_ID_HEADER};
use duramen_types::{CursorName, Offset, StreamName, TenantName};
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;

use crate::ReadFrom;

/// The number of entries in each of the two generations.
const GENERATION_SIZE: usize = 50_000;

/// A stream, and the cursor at which the read began, if any.
type Key = (TenantName, StreamName, Option<CursorName>);

/// The stream that a position refers to. Nodes of earlier releases report only the id, or nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    pub(crate) id: Option<u64>,
    pub(crate) epoch: Option<u64>,
}

impl Origin {
    pub(crate) fn of_response(headers: &MetadataMap) -> Self {
        Self {
            id: numeric_header(headers, STREAM_ID_HEADER),
            epoch: numeric_header(headers, STREAM_EPOCH_HEADER),
        }
    }

    pub(crate) fn add_to_request(self, headers: &mut MetadataMap) {
        for (name, value) in [(STREAM_ID_HEADER, self.id), (STREAM_EPOCH_HEADER, self.epoch)] {
            if let Some(value) = value {
                headers.insert(name, value.into());
            }
        }
    }
}

pub(crate) fn numeric_header(headers: &MetadataMap, name: &str) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

#[derive(Debug, Default)]
pub(crate) struct StreamIds(Mutex<Generations>);

/// A map that forgets the entries that have not been written for a whole generation.
#[derive(Debug, Default)]
struct Generations {
    current: BTreeMap<Key, Read>,
    previous: BTreeMap<Key, Read>,
    reads: u64,
}

/// The highest tail that a read has been told. Its epoch says nothing about later offsets.
#[derive(Debug, Clone, Default)]
pub(crate) struct SeenTail(Arc<AtomicU64>);

impl SeenTail {
    pub(crate) fn raise(&self, tail: Offset) {
        self.0.fetch_max(tail.get(), Ordering::Relaxed);
    }

    fn covers(&self, offset: Offset) -> bool {
        offset.get() <= self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Clone)]
struct Read {
    /// Orders the reads of a client.
    number: u64,
    origin: Origin,
    tail: SeenTail,
}

impl StreamIds {
    pub(crate) fn note_read(
        &self,
        tenant: &TenantName,
        stream: &StreamName,
        from: &ReadFrom,
        origin: Origin,
        tail: SeenTail,
    ) {
        let cursor = if let ReadFrom::Cursor(cursor) = from { Some(cursor.clone()) } else { None };
        let mut map = self.0.lock();
        map.reads += 1;
        let read = Read { number: map.reads, origin, tail };
        map.insert((tenant.clone(), stream.clone(), cursor), read);
    }

    /// The id from the stream's last read that did not begin at another cursor.
    pub(crate) fn for_commit(
        &self,
        tenant: &TenantName,
        stream: &StreamName,
        cursor: &CursorName,
        offset: Offset,
    ) -> Option<Origin> {
        let keys = [None, Some(cursor.clone())].map(|cursor| (tenant.clone(), stream.clone(), cursor));
        let mut map = self.0.lock();
        let reads = keys.iter().filter_map(|key| map.current.get(key).or_else(|| map.previous.get(key)));
        let read = reads.max_by_key(|read| read.number)?.clone();
        let epoch = if read.tail.covers(offset) { read.origin.epoch } else { None };
        let origin = Origin { epoch, ..read.origin };
        // A consumer may read once and then commit for months.
        let [_, own] = keys;
        map.insert(own, read);
        Some(origin)
    }
}

impl Generations {
    fn insert(&mut self, key: Key, read: Read) {
        if self.current.len() >= GENERATION_SIZE {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(key, read);
    }
}

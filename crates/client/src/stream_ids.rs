//! The ids of the streams that a client has read. A cursor commit carries the id, so that the node can reject an offset that a stream
//! restore has made invalid.

use std::collections::BTreeMap;

use duramen_proto::{STREAM_EPOCH_HEADER, STREAM_ID_HEADER};
use duramen_types::{CursorName, StreamName, TenantName};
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Read {
    /// Orders the reads of a client.
    number: u64,
    origin: Origin,
}

impl StreamIds {
    pub(crate) fn note_read(
        &self,
        tenant: &TenantName,
        stream: &StreamName,
        from: &ReadFrom,
        origin: Origin,
    ) {
        let cursor = if let ReadFrom::Cursor(cursor) = from { Some(cursor.clone()) } else { None };
        let mut map = self.0.lock();
        map.reads += 1;
        let read = Read { number: map.reads, origin };
        map.insert((tenant.clone(), stream.clone(), cursor), read);
    }

    /// The id from the stream's last read that did not begin at another cursor.
    pub(crate) fn for_commit(
        &self,
        tenant: &TenantName,
        stream: &StreamName,
        cursor: &CursorName,
    ) -> Option<Origin> {
        let keys = [None, Some(cursor.clone())].map(|cursor| (tenant.clone(), stream.clone(), cursor));
        let mut map = self.0.lock();
        let read =
            *keys.iter().filter_map(|key| map.current.get(key).or_else(|| map.previous.get(key))).max()?;
        // A consumer may read once and then commit for months.
        let [_, own] = keys;
        map.insert(own, read);
        Some(read.origin)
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

//! The text that Kafka consumers commit together with an offset.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{CursorName, DecodeError, Reader, StreamId, Writer};

use super::stream_id;
use crate::excerpt::items_of;
use crate::{MAX_COMMIT_METADATA_BYTES_PER_STREAM, Rejection};

/// Empty texts are not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommitMetadata(BTreeMap<StreamId, BTreeMap<CursorName, String>>);

impl CommitMetadata {
    pub fn get(&self, stream: StreamId, cursor: &CursorName) -> &str {
        self.0.get(&stream).and_then(|cursors| cursors.get(cursor)).map_or("", String::as_str)
    }

    pub fn of_stream(&self, stream: StreamId) -> BTreeMap<CursorName, String> {
        self.0.get(&stream).cloned().unwrap_or_default()
    }

    /// Fails if the stream's metadata would exceed its limit.
    pub(crate) fn check(&self, stream: StreamId, cursor: &CursorName, text: &str) -> Result<(), Rejection> {
        let growth = text.len().saturating_sub(self.get(stream, cursor).len());
        let limit = MAX_COMMIT_METADATA_BYTES_PER_STREAM;
        let used = || self.0.get(&stream).map_or(0, |cursors| cursors.values().map(String::len).sum());
        if growth > 0 && used() + growth > limit {
            return Err(Rejection::TooMany { what: "bytes of commit metadata in the stream", limit });
        }
        Ok(())
    }

    pub(crate) fn set(&mut self, stream: StreamId, cursor: &CursorName, text: &str) {
        let mut cursors = self.0.remove(&stream).unwrap_or_default();
        if text.is_empty() {
            cursors.remove(cursor);
        } else {
            cursors.insert(cursor.clone(), text.to_owned());
        }
        self.replace(stream, cursors);
    }

    pub(super) fn replace(&mut self, stream: StreamId, cursors: BTreeMap<CursorName, String>) {
        if cursors.is_empty() {
            self.0.remove(&stream);
        } else {
            self.0.insert(stream, cursors);
        }
    }

    pub(super) fn excerpt(&self, streams: &BTreeSet<StreamId>) -> Self {
        Self(items_of(&self.0, streams))
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(&self.0, |out, (stream, cursors)| {
            out.u64(stream.get()).list(cursors, |out, (cursor, text)| out.text(cursor.as_str()).text(text))
        });
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader
            .sorted(|reader| {
                Ok((stream_id(reader)?, reader.sorted(|reader| Ok((reader.parsed()?, reader.parsed()?)))?))
            })
            .map(Self)
    }
}

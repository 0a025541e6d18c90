//! Streams a page of records as JSON, at the pace at which the client reads it.

use std::convert::Infallible;
use std::sync::Arc;

use async_stream::stream;
use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use duramen_api::{Result, StreamRef};
use duramen_node::ReadSession;
use duramen_node::access::Guard;
use duramen_types::batch::RecordRef;
use duramen_types::{HybridTime, Offset};

use super::{RecordsJson, skipped_records};
use crate::edge::{Edge, RecordChunks, size};
use crate::http::json::{Encoding, RecordOut};

/// Responds with the records from the session's position, up to `bytes` bytes.
///
/// An error before the first record fails the request. A later error ends the page early, and the client gets it when it requests the next
/// page.
pub(super) async fn respond(
    edge: Arc<Edge>,
    session: ReadSession,
    encoding: Encoding,
    decoding: Option<(Guard, StreamRef)>,
    bytes: u64,
) -> Result<Response> {
    let bounds = session.extent().bounds()?;
    let mut page =
        Page { edge, session, encoding, decoding, bounds, bytes_left: Some(bytes), next: None, batch: None };
    let mut records = page.next().await?;
    let body = stream! {
        let (mut text, _) = page.frame();
        let mut separator = "";
        while !records.is_empty() {
            for record in &records {
                text.push_str(separator);
                text.push_str(&json(record));
                separator = ",";
            }
            yield Ok::<_, Infallible>(Bytes::from(std::mem::take(&mut text)));
            records = page.next().await.unwrap_or_else(|error| {
                tracing::debug!(message = error.message, "truncated a page of records after a read error");
                Vec::new()
            });
        }
        text.push_str(&page.frame().1);
        yield Ok(Bytes::from(text));
    };
    Ok(([(header::CONTENT_TYPE, "application/json")], Body::from_stream(body)).into_response())
}

struct Page {
    edge: Arc<Edge>,
    session: ReadSession,
    encoding: Encoding,
    decoding: Option<(Guard, StreamRef)>,
    /// The stream's last known first readable offset and tail.
    bounds: (Offset, Offset),
    /// `None` once the page is full.
    bytes_left: Option<u64>,
    /// The offset after the last record of the page.
    next: Option<u64>,
    /// The batch that holds the next records, with its hybrid time.
    batch: Option<(HybridTime, RecordChunks)>,
}

impl Page {
    /// Returns the next chunk of records, which is empty at the end of the page.
    async fn next(&mut self) -> Result<Vec<RecordOut>> {
        let Some((guard, stream)) = self.decoding.take() else { return self.read().await };
        // A decoded page is one chunk, so that it waits for the registry only once.
        let mut records = self.read().await?;
        while let Some(more) = self.read().await.ok().filter(|more| !more.is_empty()) {
            records.extend(more);
        }
        let decoded =
            guard.decode_records(&stream, records.iter().map(RecordOut::to_record).collect()).await?;
        self.bytes_left = None;
        self.next = records.get(decoded.len()).map(|left_out| left_out.offset).or(self.next);
        Ok(records.into_iter().zip(decoded).map(|(record, decoded)| record.with_decoded(decoded)).collect())
    }

    async fn read(&mut self) -> Result<Vec<RecordOut>> {
        while self.bytes_left.is_some() {
            if let Some((time, chunks)) = &mut self.batch {
                let time = *time;
                let encoding = self.encoding;
                let make = |record: &RecordRef<'_>| (size(record), RecordOut::of(record, time, encoding));
                let found = chunks.next(&self.edge.decompressed, make)?;
                if !found.is_empty() {
                    return Ok(found
                        .into_iter()
                        .map_while(|(size, record)| self.take(size, record))
                        .collect());
                }
                self.batch = None;
            }
            let Some(batch) = self.session.next().await else {
                // The read may have ended with a gap.
                self.next = Some(self.session.position().get());
                break;
            };
            let batch = batch?;
            self.batch = Some((batch.time, RecordChunks::of(batch)?));
        }
        Ok(Vec::new())
    }

    /// Returns the record if it is the first in the page or fits in the remaining bytes.
    fn take(&mut self, size: usize, record: RecordOut) -> Option<RecordOut> {
        let size = u64::try_from(size).unwrap_or(u64::MAX);
        let left = self.bytes_left.and_then(|left| left.checked_sub(size));
        self.bytes_left = if self.next.is_none() { Some(left.unwrap_or(0)) } else { left };
        self.bytes_left?;
        self.next = Some(record.offset.saturating_add(1));
        Some(record)
    }

    /// The JSON text before and after the page's records.
    fn frame(&mut self) -> (String, String) {
        // If the stream has been deleted in the meantime, use its last known bounds.
        self.bounds = self.session.extent().bounds().unwrap_or(self.bounds);
        let (first, tail) = self.bounds;
        let page = json(&RecordsJson {
            encoding: self.encoding,
            records: Vec::new(),
            next_offset: self.next.unwrap_or(self.session.position().get()),
            first_undecided: self.session.first_undecided().map(Offset::get),
            tail: tail.get(),
            first_readable: first.get(),
            skipped_records: skipped_records(&self.session),
        });
        let at = page.find("[]").map_or(page.len(), |at| at.saturating_add(1));
        let (before, after) = page.split_at(at);
        (before.to_owned(), after.to_owned())
    }
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("these types have only string keys and finite numbers")
}

//! Appending a single batch with a unary call.

use std::ops::Range;

use duramen_proto::v1;
use duramen_types::batch::{self, Batch, BatchBuilder, Codec, Limits, Record};
use duramen_types::{Acknowledgement, FencingToken, HybridTime, Offset, Producer, StreamName, Term};

use crate::retry::Effect;
use crate::{Client, Error};

pub(crate) const APPEND: &str = "the append";

/// The options for appending a single batch.
#[derive(Debug, Clone, Default)]
pub struct AppendOptions {
    /// The client-side size limits of a batch and a record. The node also applies its own limits.
    pub limits: Limits,
    /// The acknowledgement level. `None` uses the stream's default.
    pub acknowledgement: Option<Acknowledgement>,
    /// Append only if the tail is at this offset.
    pub match_offset: Option<Offset>,
    /// The stream's fencing token, if it has one.
    pub fencing_token: Option<FencingToken>,
    /// The id, epoch and sequence number of an idempotent producer. With them, the client can safely retry after a lost response.
    pub producer: Option<Producer>,
    /// The codec that compresses the batch. The default is no compression.
    pub compression: Codec,
}

/// The acknowledgement of an append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// The records' offsets.
    pub offsets: Range<Offset>,
    /// The hybrid time of the append. A read with `as_of` at or after this time sees the records.
    pub time: HybridTime,
    /// Whether a `local` append was acknowledged before it was committed. If the leader fails before the commit, the records move to other
    /// offsets.
    pub provisional: bool,
    /// The leader's term.
    pub term: Term,
    /// Whether the stream already had this batch, in which case this is the original acknowledgement.
    pub duplicate: bool,
}

impl Client {
    /// Appends `records` atomically as one batch, at consecutive offsets.
    ///
    /// Without [`AppendOptions::producer`], the append is retried only if it certainly had no effect. If
    /// [`may_have_had_effect`](Error::may_have_had_effect) is true for the returned error, the batch may have been appended. Dropping the
    /// future does not undo the append.
    pub async fn append(
        &self,
        stream: &StreamName,
        records: &[Record],
        options: &AppendOptions,
    ) -> Result<Appended, Error> {
        let mut builder = BatchBuilder::new(options.limits);
        for record in records {
            builder.push_record(record)?;
        }
        let finish =
            batch::Options { compression: options.compression, producer: options.producer, arrival: None };
        self.append_batch(stream, builder.finish(finish)?, options).await
    }

    /// Appends an encoded batch, like [`append`](Self::append). The batch keeps its own producer fields and compression.
    pub async fn append_batch(
        &self,
        stream: &StreamName,
        batch: Batch,
        options: &AppendOptions,
    ) -> Result<Appended, Error> {
        let effect = if batch.producer().is_some() { Effect::Idempotent } else { Effect::Once };
        let request = v1::AppendRequest {
            tenant: self.tenant().to_string(),
            stream: stream.to_string(),
            payload: Some(v1::append_request::Payload::EncodedBatch(batch.into_bytes())),
            acknowledgement: v1::Acknowledgement::from(options.acknowledgement).into(),
            match_offset: options.match_offset.map(Offset::get),
            fencing_token: options.fencing_token.as_ref().map(ToString::to_string),
            producer: None,
            seen: 0,
        };
        let ack = self
            .call_leader(Some(stream), APPEND, effect, request, |mut log, request| async move {
                log.append(request).await
            })
            .await?;
        let appended = Appended::from(ack);
        self.note_seen(appended.time);
        self.note_term(stream, appended.term);
        Ok(appended)
    }
}

impl From<v1::AppendAck> for Appended {
    fn from(ack: v1::AppendAck) -> Self {
        Self {
            offsets: Offset::new(ack.first_offset)..Offset::new(ack.next_offset),
            time: HybridTime::from_micros(ack.time),
            provisional: ack.provisional,
            term: Term::new(ack.term),
            duplicate: ack.duplicate,
        }
    }
}

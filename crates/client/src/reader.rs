//! The reader, which reads a stream and resumes after a broken connection.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff};
use bytes::Bytes;
use duramen_proto::{
    FIRST_UNDECIDED_HEADER, GAPS_END_HEADER, GAPS_HEADER, RESTORED_AT_HEADER, SKIPPED_RECORDS_HEADER,
    VIEW_HEADER, VIEW_TIME_HEADER, v1,
};
use duramen_types::batch::{self, Batch, Record};
use duramen_types::{Choice as _, CursorName, HybridTime, Offset, ReadView, StreamName};
use futures::Stream;
use tonic::Streaming;
use tonic::metadata::MetadataValue;

use crate::connections::CallSlot;
use crate::retry::{self, Effect};
use crate::stream_ids::{Origin, SeenTail, numeric_header};
use crate::{Client, Error};

const CALL: &str = "the read";

/// The minimum timeout between messages of a read. It is three times the longest interval between a node's messages to a tailing reader.
const MIN_MESSAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Where a read begins.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ReadFrom {
    /// The first readable record.
    #[default]
    Earliest,
    /// This offset. The read fails if the offset is below the first readable offset or beyond the tail.
    Offset(Offset),
    /// The first record whose timestamp, in milliseconds since 1970, is at or after this one.
    Timestamp(i64),
    /// After the last record.
    Tail,
    /// The cursor's committed offset.
    Cursor(CursorName),
}

/// The options of a read.
#[derive(Debug, Clone, Default)]
pub struct ReadOptions {
    pub from: ReadFrom,
    /// The read ends after this many records.
    pub limit_records: Option<u64>,
    /// The read ends before it exceeds this many bytes of encoded batches, but it returns at least one batch.
    pub limit_bytes: Option<u64>,
    /// Whether to wait for more records at the tail instead of ending. This can't be combined with `as_of`.
    pub follow: bool,
    /// Read the stream as it was at this point in time.
    pub as_of: Option<HybridTime>,
}

/// A batch that was read from a stream. Only the records in [`wanted`](Self::wanted) were requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadBatch {
    batch: Batch,
    base: Offset,
    wanted: Range<Offset>,
    time: HybridTime,
}

/// A record of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadRecord {
    pub offset: Offset,
    /// The hybrid time of the append. A read with `as_of` at or after this time sees the record.
    pub time: HybridTime,
    pub record: Record,
}

impl ReadBatch {
    /// The batch as it was appended, or as compaction has rewritten it. It may then have fewer records than offsets, or none.
    pub const fn batch(&self) -> &Batch {
        &self.batch
    }

    /// The batch's first offset.
    pub const fn base(&self) -> Offset {
        self.base
    }

    /// The requested offsets. They cover only part of the batch if the read begins or ends inside it.
    pub const fn wanted(&self) -> &Range<Offset> {
        &self.wanted
    }

    /// The hybrid time of the append.
    pub const fn time(&self) -> HybridTime {
        self.time
    }

    /// Returns all of the batch's records, decompressed, including those outside [`wanted`](Self::wanted).
    pub fn decode(&self) -> Result<batch::Records, Error> {
        Ok(self.batch.records(self.base)?)
    }

    /// Returns the requested records. Their bytes are shared, not copied.
    pub fn records(&self) -> Result<Vec<ReadRecord>, Error> {
        let mut wanted = Vec::new();
        for record in &self.decode()? {
            let record = record?;
            if self.wanted.contains(&record.offset) {
                let offset = record.offset;
                let record = record.to_record();
                wanted.push(ReadRecord { offset, time: self.time, record });
            }
        }
        Ok(wanted)
    }
}

/// A read in progress. Create one with [`Client::reader`].
///
/// If the connection breaks, the reader resumes at its position, so no record is skipped or duplicated. Dropping the reader ends the read.
/// Dropping the future of one of its methods loses no records.
#[derive(Debug)]
pub struct Reader {
    client: Client,
    stream: StreamName,
    options: ReadOptions,
    call: Option<(Streaming<v1::ReadResponse>, CallSlot)>,
    /// Whether the current call has not delivered a response yet.
    is_fresh: bool,
    /// The offset at which to resume. It is `None` until the node has reported where the read begins.
    next: Option<Offset>,
    /// The stream that `next` refers to.
    origin: Origin,
    seen_tail: SeenTail,
    skipped_records: u64,
    view: ReadView,
    /// The view time from the last response. A resumed call sends it back, so that it returns the same compacted records.
    view_time: Option<u64>,
    gaps_end: Offset,
    first_undecided: Option<Offset>,
    restored_at: Option<HybridTime>,
    /// The offset at which the read ends. Without `follow`, this is the tail in the first response.
    end: Option<Offset>,
    waiting: VecDeque<ReadBatch>,
    records: VecDeque<ReadRecord>,
    tail: Offset,
    first_readable: Offset,
    /// Whether any requested record has been received.
    began: bool,
    finished: bool,
    retry_state: Option<RetryState>,
    /// The value of [`Client::failovers`] when the call began.
    failovers: u64,
}

/// The state of the current series of failed attempts, which lasts until the read makes progress again.
#[derive(Debug)]
struct RetryState {
    /// The monotonic time at which the first failed attempt began.
    since: Duration,
    backoff: ExponentialBackoff,
}

impl Client {
    /// Creates a reader for `stream`. It contacts the node on first use.
    pub fn reader(&self, stream: &StreamName, options: ReadOptions) -> Reader {
        Reader {
            client: self.clone(),
            stream: stream.clone(),
            options,
            call: None,
            is_fresh: false,
            next: None,
            origin: Origin::default(),
            seen_tail: SeenTail::default(),
            skipped_records: 0,
            view: ReadView::Uncompacted,
            view_time: None,
            gaps_end: Offset::ZERO,
            first_undecided: None,
            restored_at: None,
            end: None,
            waiting: VecDeque::new(),
            records: VecDeque::new(),
            tail: Offset::ZERO,
            first_readable: Offset::ZERO,
            began: false,
            finished: false,
            retry_state: None,
            failovers: 0,
        }
    }
}

impl Reader {
    /// Returns the next batch, or `None` at the end of the read. With `follow`, waits for a new batch.
    ///
    /// Retryable errors are retried for [`retry_for`](crate::ConnectOptions::retry_for). Once this method has returned an error, the read
    /// has ended.
    pub async fn next_batch(&mut self) -> Result<Option<ReadBatch>, Error> {
        loop {
            if let Some(batch) = self.waiting.pop_front() {
                return Ok(Some(batch));
            }
            if !self.advance().await? {
                return Ok(None);
            }
        }
    }

    /// Returns the next record, or `None` at the end of the read. With `follow`, waits for a new record.
    pub async fn next(&mut self) -> Result<Option<ReadRecord>, Error> {
        loop {
            if let Some(record) = self.records.pop_front() {
                return Ok(Some(record));
            }
            let Some(batch) = self.next_batch().await? else { return Ok(None) };
            self.records = batch.records()?.into();
        }
    }

    /// Returns the batches of the node's next response, or `None` at the end of the read. A response without batches updates
    /// [`tail`](Self::tail) and [`first_readable`](Self::first_readable).
    ///
    /// Unlike the other methods, this one never reconnects, and any error ends the read. It is for consumers that check for a restore of
    /// the whole cluster before they resume. Don't mix it with [`next`](Self::next).
    pub async fn next_response(&mut self) -> Result<Option<Vec<ReadBatch>>, Error> {
        if self.waiting.is_empty() && !self.advance_retrying_for(Duration::ZERO).await? {
            return Ok(None);
        }
        Ok(Some(self.waiting.drain(..).collect()))
    }

    /// Waits for the node's first response, which says where the read begins, and returns the [`position`](Self::position).
    pub async fn start(&mut self) -> Result<Offset, Error> {
        loop {
            if let Some(position) = self.position() {
                return Ok(position);
            }
            if !self.advance().await? {
                return Err(Error::protocol(
                    CALL,
                    Effect::None,
                    "the call ended before the node reported the start offset",
                ));
            }
        }
    }

    /// Converts the reader into an asynchronous stream of records.
    pub fn into_stream(self) -> impl Stream<Item = Result<ReadRecord, Error>> + Send {
        futures::stream::try_unfold(self, async |mut reader| {
            Ok(reader.next().await?.map(|record| (record, reader)))
        })
    }

    /// Returns the offset after the last record that [`next`](Self::next) or [`next_batch`](Self::next_batch) returned, which is the offset
    /// to commit to a cursor. It is `None` until the node has reported where the read begins.
    pub fn position(&self) -> Option<Offset> {
        let record = self.records.front().map(|record| record.offset);
        record.or_else(|| self.waiting.front().map(|batch| batch.wanted.start)).or(self.next)
    }

    /// The id of the stream that [`position`](Self::position) refers to. It is `None` before the node has responded, and with nodes of
    /// release 0.2.0. If you store the position yourself, store this id with it, and pass it to [`resuming`](Self::resuming).
    pub const fn stream_id(&self) -> Option<u64> {
        self.origin.id
    }

    /// Declares that the start offset comes from a reader with this [`stream_id`](Self::stream_id). The read then fails with
    /// `unknown_stream` if a restore has since discarded records before that offset.
    #[must_use]
    pub const fn resuming(mut self, stream_id: u64) -> Self {
        self.origin.id = Some(stream_id);
        self
    }

    /// An opaque number to store with the [`stream_id`](Self::stream_id). It is `None` before the node has responded, and with nodes before
    /// release 0.4.0.
    pub const fn stream_epoch(&self) -> Option<u64> {
        self.origin.epoch
    }

    /// Like [`resuming`](Self::resuming), with the [`stream_epoch`](Self::stream_epoch). This also detects a restore of the whole cluster.
    #[must_use]
    pub const fn resuming_in_epoch(mut self, stream_id: u64, stream_epoch: u64) -> Self {
        self.origin.epoch = Some(stream_epoch);
        self.resuming(stream_id)
    }

    /// Selects the records of a compacted stream. The default is [`ReadView::Uncompacted`]. Call it before the read starts.
    #[must_use]
    pub const fn with_view(mut self, view: ReadView) -> Self {
        self.view = view;
        self
    }

    /// The offset before which the stream may have gaps, or zero. It is known once the read has [started](Self::start).
    pub const fn gaps_end(&self) -> Offset {
        self.gaps_end
    }

    /// For a past read: the first offset of the transactions that it omits, because they were undecided at its time. They may have
    /// committed since, so a read of the present must continue there at the latest. It is known once the read has
    /// [started](Self::start), and is always `None` with nodes before release 0.5.0.
    pub const fn first_undecided(&self) -> Option<Offset> {
        self.first_undecided
    }

    /// When the cluster resumed after its last restore, if the stream has aborted Kafka transactions. Records that were read before that
    /// time may be among them.
    pub const fn restored_at(&self) -> Option<HybridTime> {
        self.restored_at
    }

    /// The number of records that a read from a cursor has missed, because they were trimmed. It is known once the read has
    /// [started](Self::start), and is always 0 with nodes before release 0.4.0.
    pub const fn skipped_records(&self) -> u64 {
        self.skipped_records
    }

    /// The stream's tail, according to the last response.
    pub const fn tail(&self) -> Offset {
        self.tail
    }

    /// The first readable offset, according to the last response.
    pub const fn first_readable(&self) -> Offset {
        self.first_readable
    }

    /// Processes one response, or backs off after a retryable error. Returns `false` at the end of the read.
    async fn advance(&mut self) -> Result<bool, Error> {
        self.advance_retrying_for(self.client.options().retry_for).await
    }

    async fn advance_retrying_for(&mut self, retry_for: Duration) -> Result<bool, Error> {
        if self.finished || self.is_complete() {
            self.finish();
            return Ok(false);
        }
        let began = self.client.clock().monotonic();
        match self.receive().await {
            Ok(Some(response)) if !self.is_fresh && response == v1::ReadResponse::default() => {
                self.client.throttling().note_notice();
                self.retry_state = None;
                Ok(true)
            }
            Ok(Some(response)) => {
                if !response.batches.is_empty() {
                    self.client.throttling().note_progress();
                }
                // The first response of a call doesn't reset the backoff, because a failing node may accept reads and end them immediately.
                if !std::mem::take(&mut self.is_fresh) {
                    self.retry_state = None;
                }
                self.take(response).inspect_err(|_| self.finish())?;
                Ok(true)
            }
            Ok(None) if self.may_end_here() => {
                self.finish();
                Ok(false)
            }
            Ok(None) => {
                self.try_again(
                    Error::lost(CALL, Effect::None, "the node closed the call before the read was complete"),
                    began,
                    retry_for,
                )
                .await
            }
            Err(error) => self.try_again(error, began, retry_for).await,
        }
    }

    fn finish(&mut self) {
        self.finished = true;
        if self.call.take().is_some() {
            self.client.throttling().note_call_ended();
        }
    }

    fn is_complete(&self) -> bool {
        let at_end = self.end.is_some_and(|end| self.next.is_some_and(|next| next >= end));
        at_end || self.options.limit_records == Some(0) || self.options.limit_bytes == Some(0)
    }

    /// Whether the node may legitimately have ended the read here. If there is a byte limit, only the node knows whether the next batch
    /// would exceed it.
    fn may_end_here(&self) -> bool {
        self.next.is_some() && (self.options.limit_bytes.is_some() || self.is_complete())
    }

    async fn receive(&mut self) -> Result<Option<v1::ReadResponse>, Error> {
        if self.call.is_none() {
            let rotations = self.client.token().rotations();
            let mut request = self.client.streaming_request(self.request());
            let headers = request.metadata_mut();
            self.origin.add_to_request(headers);
            headers.insert(GAPS_HEADER, MetadataValue::from_static("1"));
            headers.insert(VIEW_HEADER, MetadataValue::from_static(self.view.as_str()));
            if let Some(time) = self.view_time {
                headers.insert(VIEW_TIME_HEADER, time.into());
            }
            self.failovers = self.client.failovers();
            let (mut log, slot) = self.client.reserve_slot();
            let opened = within(self.client.options().request_timeout, log.read(request)).await?;
            let response = opened.map_err(|status| {
                self.client.token().reload_after(self.client.error(CALL, Effect::None, &status), rotations)
            })?;
            self.client.note_metadata(response.metadata());
            self.origin = Origin::of_response(response.metadata());
            self.view_time = numeric_header(response.metadata(), VIEW_TIME_HEADER);
            self.gaps_end = Offset::new(numeric_header(response.metadata(), GAPS_END_HEADER).unwrap_or(0));
            self.first_undecided =
                numeric_header(response.metadata(), FIRST_UNDECIDED_HEADER).map(Offset::new);
            self.restored_at =
                numeric_header(response.metadata(), RESTORED_AT_HEADER).map(HybridTime::from_micros);
            if let Some(skipped) = numeric_header(response.metadata(), SKIPPED_RECORDS_HEADER) {
                tracing::warn!(stream = %self.stream, skipped, "records after the cursor were trimmed");
                self.skipped_records = skipped;
            }
            if self.origin.id.is_some() && self.options.as_of.is_none() {
                self.client.stream_ids().note_read(
                    self.client.tenant(),
                    &self.stream,
                    &self.options.from,
                    self.origin,
                    self.seen_tail.clone(),
                );
            }
            self.call = Some((response.into_inner(), slot));
            self.is_fresh = true;
        }
        let (call, _) = self.call.as_mut().expect("the call was opened above");
        let response =
            within(MIN_MESSAGE_TIMEOUT.max(self.client.options().request_timeout), call.message()).await?;
        response.map_err(|status| self.client.error(CALL, Effect::None, &status))
    }

    fn request(&self) -> v1::ReadRequest {
        use v1::read_request::From;
        let from = match (self.next, &self.options.from) {
            (Some(next), _) => From::Offset(next.get()),
            (None, ReadFrom::Earliest) => From::Earliest(v1::Earliest {}),
            (None, ReadFrom::Offset(offset)) => From::Offset(offset.get()),
            (None, ReadFrom::Timestamp(millis)) => From::Timestamp(*millis),
            (None, ReadFrom::Tail) => From::Tail(v1::Tail {}),
            (None, ReadFrom::Cursor(cursor)) => From::Cursor(cursor.to_string()),
        };
        v1::ReadRequest {
            tenant: self.client.tenant().to_string(),
            stream: self.stream.to_string(),
            from: Some(from),
            limit_records: self.options.limit_records,
            limit_bytes: self.options.limit_bytes,
            follow: self.options.follow,
            as_of: self.options.as_of.map(HybridTime::as_micros),
            format: v1::ReadFormat::Batches.into(),
        }
    }

    fn take(&mut self, response: v1::ReadResponse) -> Result<(), Error> {
        self.client.note_seen(HybridTime::from_micros(response.time));
        self.tail = Offset::new(response.tail);
        self.seen_tail.raise(self.tail.max(Offset::new(response.next_offset)));
        self.first_readable = Offset::new(response.first_readable);
        let reported_next = Offset::new(response.next_offset);
        let Some(mut next) = self.next else {
            if !response.batches.is_empty() {
                return Err(protocol_error("the first message must contain the start offset and no records"));
            }
            self.next = Some(reported_next);
            self.end = (!self.options.follow).then_some(self.tail);
            return Ok(());
        };
        let mut sent = next;
        for stored in response.batches {
            let (base, batch) = decode(stored.data)?;
            let bytes = batch.bytes().len() as u64;
            let end = base.plus(u64::from(batch.span()));
            if !(base..end).contains(&sent) {
                return Err(protocol_error(format!(
                    "received a batch with offsets {base}..{end}, but expected offset {sent}"
                )));
            }
            sent = end;
            if self.options.limit_bytes.is_some_and(|left| self.began && bytes > left) {
                self.options.limit_bytes = Some(0);
                break;
            }
            let limit = self.options.limit_records.unwrap_or(u64::MAX);
            let (wanted_end, count) = batch.select(base, next..self.end.unwrap_or(end), limit)?;
            let wanted = next..wanted_end;
            next = wanted_end;
            if count > 0 {
                take_from(&mut self.options.limit_records, count);
                take_from(&mut self.options.limit_bytes, bytes);
                self.began = true;
            }
            if !wanted.is_empty() {
                let time = HybridTime::from_micros(stored.time);
                self.waiting.push_back(ReadBatch { batch, base, wanted, time });
            }
        }
        if reported_next > sent {
            return Err(protocol_error(format!(
                "the next offset is {reported_next}, but {sent} was expected"
            )));
        }
        self.next = Some(next);
        Ok(())
    }

    /// Backs off before the next attempt, or returns the error if it can't be retried. `began` is the start time of the failed attempt.
    async fn try_again(&mut self, error: Error, began: Duration, retry_for: Duration) -> Result<bool, Error> {
        self.call = None;
        self.client.fail_over_after(&error, self.failovers);
        let RetryState { since, backoff } = self.retry_state.get_or_insert_with(|| RetryState {
            since: began,
            backoff: retry::backoff(self.client.clock()).build(),
        });
        let throttling = self.client.throttling();
        if !error.is_retryable()
            || self.client.is_misconfigured(&error)
            || throttling.time_spent(since, &error) >= retry_for
        {
            self.finish();
            return Err(error);
        }
        tracing::debug!(stream = %self.stream, %error, "retrying the read");
        throttling.wait(&error, backoff.next().unwrap_or_default()).await;
        Ok(true)
    }
}

fn protocol_error(reason: impl Into<String>) -> Error {
    Error::protocol(CALL, Effect::None, reason)
}

fn take_from(limit: &mut Option<u64>, used: u64) {
    if let Some(left) = limit {
        *left = left.saturating_sub(used);
    }
}

/// Splits a batch from the node into its base offset and the batch itself, and verifies the checksum.
fn decode(data: Bytes) -> Result<(Offset, Batch), Error> {
    let (base, bytes) = batch::normalise(data)?;
    let stored = bytes.get(17..).and_then(|rest| rest.first_chunk()).map(|field| u32::from_be_bytes(*field));
    let computed = bytes.get(21..).map(crc32c::crc32c);
    if let (Some(stored), Some(computed)) = (stored, computed)
        && stored != computed
    {
        return Err(batch::Error::Checksum { stored, computed }.into());
    }
    Ok((base, Batch::from_trusted(bytes)?))
}

/// Returns the future's output, or an error if it takes longer than `longest`.
async fn within<T>(longest: Duration, future: impl Future<Output = T>) -> Result<T, Error> {
    tokio::time::timeout(longest, future)
        .await
        .map_err(|_| Error::lost(CALL, Effect::None, format!("no response for {longest:?}")))
}

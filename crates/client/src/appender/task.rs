//! The appender's background task, which sends batches from the buffer over append sessions, or in unary calls, and delivers their outcomes.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff};
use bytes::Bytes;
use duramen_proto::v1;
use duramen_types::{HybridTime, StreamName};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::AppenderOptions;
use super::batch::CompletedBatch;
use super::buffer::Buffer;
use super::pipeline::{AfterFailure, Pipeline};
use super::timer::Timer;
use crate::append::APPEND;
use crate::error::is_proxy_reset;
use crate::retry::{self, Effect};
use crate::{Appended, Client, Error, ErrorCode};

/// How long to wait for a response before checking whether another node has become the leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long an idle session stays open, and how long a busy one lasts while other calls wait. It counts against the tenant's call quota.
const SESSION_LINGER: Duration = Duration::from_secs(2);

struct Task {
    client: Client,
    stream: StreamName,
    options: AppenderOptions,
    buffer: Arc<Buffer>,
    pipeline: Pipeline,
    retry_state: Option<RetryState>,
    /// The value of [`Client::failovers`] when the session began.
    failovers: u64,
    /// The index of the leader that the session was opened to, if the leader was known.
    leader: Option<usize>,
    /// The monotonic time of the last throttle notice.
    last_notice: Duration,
}

/// The start time and the backoff of the current series of failed attempts.
struct RetryState {
    since: Duration,
    backoff: ExponentialBackoff,
}

/// The two directions of an `AppendSession` call.
struct Session {
    requests: mpsc::Sender<v1::AppendSessionRequest>,
    responses: Streaming<v1::AppendSessionResponse>,
}

/// The reason why a session ended.
enum SessionEnd {
    /// The buffer is closed and every batch is complete.
    Finished,
    /// The session ended with no batch in flight.
    Idle,
    Broken(Error),
    /// The session's node is not responding, and another node is the leader.
    LeaderChanged,
}

/// Runs until the buffer is closed and empty.
pub(super) async fn run(
    client: Client,
    stream: StreamName,
    options: AppenderOptions,
    after_failure: AfterFailure,
    buffer: Arc<Buffer>,
) {
    let retry_for = client.options().retry_for;
    let pipeline = Pipeline::new(
        options.idempotent,
        options.compression,
        options.max_in_flight,
        retry_for,
        after_failure,
    );
    Task {
        client,
        stream,
        options,
        buffer,
        pipeline,
        retry_state: None,
        failovers: 0,
        leader: None,
        last_notice: Duration::ZERO,
    }
    .run()
    .await;
}

/// Completes when a node other than `leader` leads the stream's shard.
async fn leader_changed(client: &Client, stream: &StreamName, leader: Option<usize>, timer: &mut Timer) {
    loop {
        timer.sleep(LEADER_CHECK_INTERVAL).await;
        if client.find_leader(stream).await.is_some_and(|found| Some(found) != leader) {
            return;
        }
    }
}

impl Task {
    async fn run(mut self) {
        loop {
            if self.pipeline.is_empty() {
                match self.buffer.next().await {
                    Some(batch) => self.pipeline.push(batch),
                    None => return,
                }
            }
            if self.pipeline.needs_producer() {
                match self.client.producers().id_for(&self.client, &self.stream).await {
                    Ok(id) => self.pipeline.set_producer(id),
                    Err(error) => {
                        self.give_up(&error);
                        continue;
                    }
                }
            }
            self.failovers = self.client.failovers();
            self.leader = self.client.leader_of(&self.stream);
            match if self.may_use_session() { self.session().await } else { self.unary().await } {
                SessionEnd::Finished => return,
                SessionEnd::Idle => self.client.throttling().give_way().await,
                SessionEnd::LeaderChanged => {}
                SessionEnd::Broken(error) => self.wait_before_retry(error).await,
            }
        }
    }

    /// Whether the next batch may be sent in a session.
    fn may_use_session(&self) -> bool {
        let bytes = self.pipeline.front().map_or(0, |batch| batch.bytes());
        self.client.proxy().allows_session(
            bytes,
            self.pipeline.is_idempotent(),
            self.client.clock().monotonic(),
        )
    }

    /// Sends the next batch in a call of its own, or splits it if it is too large for a proxy.
    async fn unary(&mut self) -> SessionEnd {
        if self.resume().await {
            return SessionEnd::Idle;
        }
        // Only the whole batch can be recognised as a duplicate.
        let may_have_copies = self.pipeline.front().is_some_and(|batch| batch.may_have_copies);
        let Some((number, batch)) = self.next_batch() else { return SessionEnd::Idle };
        let bytes = batch.len();
        let is_too_large = self.client.proxy().would_reject(bytes);
        if is_too_large && !may_have_copies && self.pipeline.split_in_flight() {
            return SessionEnd::Idle;
        }
        let sent = self.client.attempt(
            self.leader,
            APPEND,
            Effect::Once,
            self.request(batch),
            |mut log, request| async move { log.append(request).await },
        );
        let result = sent.await.map(Appended::from);
        match result {
            Err(ref error) if error.is_proxy_limit() => {
                self.client.proxy().note_rejection(bytes);
                if self.pipeline.split_in_flight() {
                    return SessionEnd::Idle;
                }
            }
            // In a session, these errors would end the call instead of being the response to one batch.
            Err(error) if error.node().is_none() || error.code() == ErrorCode::RateLimited => {
                return self.call_failed(error);
            }
            _ => {}
        }
        self.handle_result(number, result).map_or_else(SessionEnd::Broken, |()| SessionEnd::Idle)
    }

    /// Handles a call that failed before its first response.
    fn call_failed(&mut self, error: Error) -> SessionEnd {
        let done = self.pipeline.disconnected(error.may_have_had_effect(), &error.reason());
        self.notify(done);
        SessionEnd::Broken(error)
    }

    /// Classifies the status that ended a session, and notes if a proxy's size limit may be the cause.
    fn session_error(&self, status: &Status) -> Error {
        let error = self.client.error(APPEND, Effect::Once, status);
        if !error.is_proxy_limit() && !is_proxy_reset(status) {
            return error;
        }
        self.client.proxy().note_reset(self.client.clock().monotonic());
        // The proxy may have forwarded the earlier batches.
        let reason = "the append session was reset, probably by a proxy that lost its connection to the node or limits the size of \
                      requests (client_max_body_size in nginx)";
        Error::lost(APPEND, Effect::Once, reason)
    }

    /// Ends a completed drain, and waits for its delay. Returns whether there was one.
    async fn resume(&mut self) -> bool {
        let Some((delay, failed)) = self.pipeline.resume() else { return false };
        self.notify(failed);
        if !self.pipeline.needs_producer() {
            tokio::time::sleep(self.next_delay().max(delay)).await;
        }
        true
    }

    /// Opens a session and runs it until it ends.
    async fn session(&mut self) -> SessionEnd {
        // The channel can hold every batch in flight, so sending never waits. The pipeline does the flow control.
        let (requests, queued) = mpsc::channel(self.pipeline.max_in_flight() + 1);
        self.send(&requests);
        let rotations = self.client.token().rotations();
        let (mut log, _slot) = self.client.connections(self.leader).reserve_slot();
        let call = log.append_session(self.client.streaming_request(ReceiverStream::new(queued)));
        let opened = match tokio::time::timeout(self.client.options().request_timeout, call).await {
            Ok(opened) => opened
                .map_err(|status| self.client.token().reload_after(self.session_error(&status), rotations)),
            Err(_) => Err(Error::lost(APPEND, Effect::Once, "timed out opening the append session")),
        };
        let responses = match opened {
            Ok(response) => {
                self.client.note_metadata(response.metadata());
                response.into_inner()
            }
            Err(error) => return self.call_failed(error),
        };
        let end = self.work(Session { requests, responses }).await;
        let (may_have_arrived, reason) = match &end {
            // The endpoint is not a client port, so no batch was processed.
            SessionEnd::Broken(Error::Invalid(reason)) => (false, reason.clone()),
            // A node that shuts down gracefully ends the session with `unavailable` after its last response. It has not processed the
            // remaining batches. It ends a session with `rate_limited` only before the first batch.
            SessionEnd::Broken(error) => (
                error.node().is_none()
                    || !matches!(error.code(), ErrorCode::Unavailable | ErrorCode::RateLimited),
                error.reason(),
            ),
            SessionEnd::LeaderChanged => (true, "the leader changed".to_owned()),
            SessionEnd::Finished | SessionEnd::Idle => {
                self.client.throttling().note_call_ended();
                return end;
            }
        };
        let done = self.pipeline.disconnected(may_have_arrived, &reason);
        self.notify(done);
        end
    }

    async fn work(&mut self, mut session: Session) -> SessionEnd {
        let mut timeout = Timer::new();
        let mut leader_check = Timer::new();
        let mut is_open = true;
        let opened = self.client.clock().monotonic();
        loop {
            if self.resume().await
                && (self.pipeline.needs_producer() || self.failovers != self.client.failovers())
            {
                return SessionEnd::Idle;
            }
            let is_contended = self.client.throttling().is_contended();
            let is_turn_over = is_contended && self.client.clock().monotonic() > opened + SESSION_LINGER;
            // To preserve the order, leave the session only when no batch is in flight.
            if self.client.leader_of(&self.stream) == self.leader && self.may_use_session() && !is_turn_over {
                self.send(&session.requests);
            } else if !self.pipeline.is_in_flight() {
                return SessionEnd::Idle;
            }
            if !is_open && self.pipeline.is_empty() {
                return SessionEnd::Finished;
            }
            let deadline = self.deadline();
            let linger = if is_contended { Duration::ZERO } else { SESSION_LINGER };
            let may_fail_over =
                self.options.idempotent && deadline.is_some() && self.client.leaders().is_multi_node();
            tokio::select! {
                () = leader_changed(&self.client, &self.stream, self.leader, &mut leader_check), if may_fail_over => {
                    return SessionEnd::LeaderChanged;
                }
                response = session.responses.message() => match response {
                    Ok(Some(response)) => {
                        if let Err(error) = self.handle_response(response) {
                            return SessionEnd::Broken(error);
                        }
                    }
                    Ok(None) if !self.pipeline.is_in_flight() => return SessionEnd::Idle,
                    Ok(None) => {
                        return SessionEnd::Broken(Error::lost(APPEND, Effect::Once, "the node closed the session"));
                    }
                    Err(_) if !self.pipeline.is_in_flight() => return SessionEnd::Idle,
                    Err(status) => return SessionEnd::Broken(self.session_error(&status)),
                },
                batch = self.buffer.next(), if is_open && self.pipeline.has_capacity() => match batch {
                    Some(batch) => self.pipeline.push(batch),
                    None => is_open = false,
                },
                () = timeout.sleep(deadline.unwrap_or(linger)) => {
                    if deadline.is_none() {
                        return SessionEnd::Idle;
                    }
                    let longest = self.client.options().request_timeout;
                    let reason = format!("no response for {longest:?}");
                    return SessionEnd::Broken(Error::lost(APPEND, Effect::Once, reason));
                }
            }
        }
    }

    /// Sends every batch that the pipeline allows.
    fn send(&mut self, requests: &mpsc::Sender<v1::AppendSessionRequest>) {
        while self.may_use_session()
            && let Some((number, batch)) = self.next_batch()
        {
            // A closed channel means that the session broke, which the response stream will report.
            let _ = requests
                .try_send(v1::AppendSessionRequest { request: number, append: Some(self.request(batch)) });
        }
    }

    /// Takes the next batch that may be sent, with its number.
    fn next_batch(&mut self) -> Option<(u64, Bytes)> {
        loop {
            match self.pipeline.send(self.client.clock().monotonic())? {
                Ok(next) => return Some(next),
                Err(failed) => self.notify([failed]),
            }
        }
    }

    fn request(&self, batch: Bytes) -> v1::AppendRequest {
        v1::AppendRequest {
            tenant: self.client.tenant().to_string(),
            stream: self.stream.to_string(),
            payload: Some(v1::append_request::Payload::EncodedBatch(batch)),
            acknowledgement: v1::Acknowledgement::from(self.options.acknowledgement).into(),
            match_offset: None,
            fencing_token: self.options.fencing_token.as_ref().map(ToString::to_string),
            producer: None,
            seen: self.client.seen().as_micros(),
        }
    }

    fn handle_response(&mut self, response: v1::AppendSessionResponse) -> Result<(), Error> {
        use v1::append_session_response::Outcome;
        self.client.note_seen(HybridTime::from_micros(response.time));
        let result = match response.outcome {
            Some(Outcome::Ack(ack)) => Ok(Appended::from(ack)),
            Some(Outcome::Error(error)) => Err(Error::from_node(error)),
            None if response == v1::AppendSessionResponse::default() => {
                self.last_notice = self.client.clock().monotonic();
                self.client.throttling().note_notice();
                return Ok(());
            }
            None => {
                return Err(Error::lost(APPEND, Effect::Once, "the node sent a response without an outcome"));
            }
        };
        self.handle_result(response.request, result)
    }

    /// Handles the outcome of the batch with this number. Fails if that is not the oldest batch in flight.
    fn handle_result(&mut self, number: u64, result: Result<Appended, Error>) -> Result<(), Error> {
        if let Ok(appended) = &result {
            self.client.note_seen(appended.time);
            self.client.note_term(&self.stream, appended.term);
            self.client.throttling().note_progress();
            self.retry_state = None;
        }
        match &result {
            Ok(_) => self.buffer.set_last_error(None),
            // This is only a consequence of an earlier batch's failure, so keep reporting that batch's error.
            Err(error) if error.code() == ErrorCode::OutOfOrderSequence => {}
            Err(error) => {
                // Once is enough: the batches in flight after this one get the same error.
                if error.code() == ErrorCode::UnknownProducer && !self.pipeline.is_draining() {
                    tracing::warn!(
                        stream = %self.stream,
                        code = %error.code(),
                        "the stream no longer knows this producer; continuing with a new epoch. If the \
                         cluster was restored, previously acknowledged records may be missing, so check \
                         the stream's tail"
                    );
                }
                self.fail_over_from_leader_after(error);
                self.buffer.set_last_error(Some(error.clone()));
            }
        }
        let now = self.client.clock().monotonic();
        match self.pipeline.on_response(number, result, now) {
            Ok(done) => {
                self.notify(done);
                Ok(())
            }
            Err(mismatch) => {
                let reason =
                    format!("received the response to batch {number}, but expected {:?}", mismatch.expected);
                Err(Error::lost(APPEND, Effect::Once, reason))
            }
        }
    }

    fn fail_over_from_leader_after(&self, error: &Error) {
        self.client.fail_over_from_leader_after(
            error,
            self.failovers,
            self.leader.map(|node| (&self.stream, node)),
        );
    }

    fn notify(&mut self, done: impl IntoIterator<Item = CompletedBatch>) {
        done.into_iter().for_each(CompletedBatch::notify);
        if self.pipeline.has_halted() {
            self.buffer.close();
        }
        self.buffer.set_oldest_pending(self.pipeline.oldest());
    }

    /// Returns the time that remains until the oldest batch in flight times out.
    fn deadline(&self) -> Option<Duration> {
        let waited = self
            .client
            .clock()
            .monotonic()
            .saturating_sub(self.pipeline.oldest_sent()?.max(self.last_notice));
        Some(self.client.options().request_timeout.saturating_sub(waited))
    }

    fn next_delay(&mut self) -> Duration {
        let clock = self.client.clock();
        let retry_state = self.retry_state.get_or_insert_with(|| RetryState {
            since: clock.monotonic(),
            backoff: retry::backoff(clock).build(),
        });
        retry_state.backoff.next().unwrap_or_default()
    }

    async fn wait_before_retry(&mut self, error: Error) {
        self.fail_over_from_leader_after(&error);
        self.buffer.set_last_error(Some(error.clone()));
        let delay = self.next_delay();
        let throttling = self.client.throttling();
        let spent = self
            .retry_state
            .as_mut()
            .map(|retry_state| throttling.time_spent(&mut retry_state.since, &error));
        if !error.is_retryable()
            || self.client.is_misconfigured(&error)
            || spent.unwrap_or_default() >= self.client.options().retry_for
        {
            self.give_up(&error);
            return;
        }
        tracing::debug!(stream = %self.stream, %error, "retrying the append");
        throttling.wait(&error, delay).await;
    }

    /// Fails every record that the appender has accepted so far. Later records get a fresh attempt, unless this halts the appender.
    fn give_up(&mut self, error: &Error) {
        self.retry_state = None;
        for batch in self.buffer.take_all() {
            self.pipeline.push(batch);
        }
        let failed = self.pipeline.give_up(error);
        self.notify(failed);
    }
}

//! The appender's background task, which sends batches from the buffer over append sessions and delivers their outcomes.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff};
use duramen_proto::v1;
use duramen_types::{HybridTime, StreamName};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::AppenderOptions;
use super::buffer::Buffer;
use super::pipeline::{AfterFailure, CompletedBatch, Pipeline};
use crate::append::APPEND;
use crate::retry::{self, Effect};
use crate::{Appended, Client, Error, ErrorCode};

/// How long to wait for a response before checking whether another node has become the leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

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
    Task { client, stream, options, buffer, pipeline, retry_state: None, failovers: 0, leader: None }
        .run()
        .await;
}

/// Completes when a node other than `leader` leads the stream's shard.
async fn leader_changed(client: &Client, stream: &StreamName, leader: Option<usize>) {
    loop {
        tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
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
            match self.session().await {
                SessionEnd::Finished => return,
                SessionEnd::Idle | SessionEnd::LeaderChanged => {}
                SessionEnd::Broken(error) => self.wait_before_retry(error).await,
            }
        }
    }

    /// Opens a session and runs it until it ends.
    async fn session(&mut self) -> SessionEnd {
        // The channel can hold every batch in flight, so sending never waits. The pipeline does the flow control.
        let (requests, queued) = mpsc::channel(self.pipeline.max_in_flight() + 1);
        self.send(&requests);
        self.failovers = self.client.failovers();
        self.leader = self.client.leader_of(&self.stream);
        let (mut log, _slot) = self.client.connections(self.leader).reserve_slot();
        let call = log.append_session(self.client.request(ReceiverStream::new(queued), None));
        let opened = match tokio::time::timeout(self.client.options().request_timeout, call).await {
            Ok(opened) => opened.map_err(|status| self.client.error(APPEND, Effect::Once, &status)),
            Err(_) => Err(Error::lost(APPEND, Effect::Once, "timed out opening the append session")),
        };
        let responses = match opened {
            Ok(response) => {
                self.client.note_metadata(response.metadata());
                response.into_inner()
            }
            Err(error) => {
                let done = self.pipeline.disconnected(error.may_have_had_effect(), &error.reason());
                self.notify(done);
                return SessionEnd::Broken(error);
            }
        };
        let end = self.work(Session { requests, responses }).await;
        let (may_have_arrived, reason) = match &end {
            // The endpoint is not a client port, so no batch was processed.
            SessionEnd::Broken(Error::Invalid(reason)) => (false, reason.clone()),
            // A node that shuts down gracefully ends the session with `unavailable` after its last response. It has not processed the
            // remaining batches.
            SessionEnd::Broken(error) => {
                (error.node().is_none() || error.code() != ErrorCode::Unavailable, error.reason())
            }
            SessionEnd::LeaderChanged => (true, "the leader changed".to_owned()),
            SessionEnd::Finished | SessionEnd::Idle => return end,
        };
        let done = self.pipeline.disconnected(may_have_arrived, &reason);
        self.notify(done);
        end
    }

    async fn work(&mut self, mut session: Session) -> SessionEnd {
        let mut is_open = true;
        loop {
            if let Some((delay, failed)) = self.pipeline.resume() {
                self.notify(failed);
                if self.pipeline.needs_producer() {
                    return SessionEnd::Idle;
                }
                tokio::time::sleep(self.next_delay().max(delay)).await;
                if self.failovers != self.client.failovers() && !self.pipeline.is_in_flight() {
                    return SessionEnd::Idle;
                }
            }
            // To preserve the order, switch to a new leader only when no batch is in flight.
            if self.client.leader_of(&self.stream) == self.leader {
                self.send(&session.requests);
            } else if !self.pipeline.is_in_flight() {
                return SessionEnd::Idle;
            }
            if !is_open && self.pipeline.is_empty() {
                return SessionEnd::Finished;
            }
            let deadline = self.deadline();
            let may_fail_over =
                self.options.idempotent && deadline.is_some() && self.client.leaders().is_multi_node();
            tokio::select! {
                () = leader_changed(&self.client, &self.stream, self.leader), if may_fail_over => return SessionEnd::LeaderChanged,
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
                    Err(status) => return SessionEnd::Broken(self.client.error(APPEND, Effect::Once, &status)),
                },
                batch = self.buffer.next(), if is_open && self.pipeline.has_capacity() => match batch {
                    Some(batch) => self.pipeline.push(batch),
                    None => is_open = false,
                },
                () = tokio::time::sleep(deadline.unwrap_or_default()), if deadline.is_some() => {
                    let longest = self.client.options().request_timeout;
                    let reason = format!("no response for {longest:?}");
                    return SessionEnd::Broken(Error::lost(APPEND, Effect::Once, reason));
                }
            }
        }
    }

    /// Sends every batch that the pipeline allows.
    fn send(&mut self, requests: &mpsc::Sender<v1::AppendSessionRequest>) {
        while let Some(next) = self.pipeline.send(self.client.clock().monotonic()) {
            let (number, batch) = match next {
                Ok(next) => next,
                Err(failed) => {
                    self.notify(vec![failed]);
                    continue;
                }
            };
            let append = v1::AppendRequest {
                tenant: self.client.tenant().to_string(),
                stream: self.stream.to_string(),
                payload: Some(v1::append_request::Payload::EncodedBatch(batch)),
                acknowledgement: v1::Acknowledgement::from(self.options.acknowledgement).into(),
                match_offset: None,
                fencing_token: self.options.fencing_token.as_ref().map(ToString::to_string),
                producer: None,
                seen: self.client.seen().as_micros(),
            };
            // A closed channel means that the session broke, which the response stream will report.
            let _ = requests.try_send(v1::AppendSessionRequest { request: number, append: Some(append) });
        }
    }

    fn handle_response(&mut self, response: v1::AppendSessionResponse) -> Result<(), Error> {
        use v1::append_session_response::Outcome;
        self.client.note_seen(HybridTime::from_micros(response.time));
        let result = match response.outcome {
            Some(Outcome::Ack(ack)) => Ok(Appended::from(ack)),
            Some(Outcome::Error(error)) => Err(Error::from_node(error)),
            None => return Err(Error::lost(APPEND, Effect::Once, "the node sent an empty response")),
        };
        if let Ok(appended) = &result {
            self.client.note_seen(appended.time);
            self.client.note_term(&self.stream, appended.term);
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
        match self.pipeline.on_response(response.request, result, now) {
            Ok(done) => {
                self.notify(done);
                Ok(())
            }
            Err(mismatch) => {
                let found = response.request;
                let reason =
                    format!("received the response to batch {found}, but expected {:?}", mismatch.expected);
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
        let waited = self.client.clock().monotonic().saturating_sub(self.pipeline.oldest_sent()?);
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
        let delay = self.next_delay().max(error.retry_after().unwrap_or_default());
        let now = self.client.clock().monotonic();
        let since = self.retry_state.as_ref().map_or(now, |retry_state| retry_state.since);
        if !error.is_retryable() || now.saturating_sub(since) >= self.client.options().retry_for {
            self.give_up(&error);
            return;
        }
        tracing::debug!(stream = %self.stream, %error, ?delay, "reopening the append session");
        tokio::time::sleep(delay).await;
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

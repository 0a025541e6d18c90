//! One Kafka connection. Responses are sent in the order of the requests. Consecutive Produce requests overlap, and any other request waits
//! until all earlier responses are sent.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use duramen_api::{Code, Error};
use duramen_config::Tokens;
use duramen_config::tls::Connection;
use duramen_node::kafka::{Listener, Session};
use kafka_protocol::messages::ApiKey;
use tokio::io::{AsyncWriteExt as _, BufWriter, ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::KafkaPorts;
use super::frames::{FrameReader, Prefix, SMALL_FRAME_BYTES};
use crate::kafka::{self, Api, Handshake, Pending, ProtocolError, Request};
use crate::listener::accept::Accepted;
use crate::listener::connections::{Activity, OpenCall};

/// The maximum number of unanswered Produce requests. Idempotent producers send at most five.
const MAX_IN_FLIGHT: u32 = 64;
/// How long a client may leave a response unread if no other client needs its memory. Consumers don't read while they process records.
const MAX_WRITE_STALL: Duration = Duration::from_secs(600);
const WRITE_BUFFER_BYTES: usize = 4 << 10;

type Reader = FrameReader<ReadHalf<Connection>>;
type Writer = BufWriter<WriteHalf<Connection>>;

/// An admitted request, with the resources that it holds until its response is sent.
struct InFlight {
    response: Pending,
    call: OpenCall,
    memory: Option<OwnedSemaphorePermit>,
    /// The reservation of a wide frame, which any one of its pending batches keeps in memory.
    wide_frame: Option<OwnedSemaphorePermit>,
    _turn: OwnedSemaphorePermit,
}

pub(super) async fn serve(
    ports: &KafkaPorts,
    listener: Listener,
    accepted: Accepted,
) -> Result<(), ProtocolError> {
    let Accepted { stream, origin, activity, deadline, stop } = accepted;
    let config = &ports.edge.config;
    // This comes first, so that the client doesn't send its token unencrypted.
    if origin.lacks_tls && config.access.tokens != Some(Tokens::Accept) {
        return Err(Error::new(
            Code::InvalidArgument,
            "this port requires TLS; set security.protocol to SASL_SSL or SSL",
        )
        .into());
    }
    let (input, output) = tokio::io::split(stream);
    let mut reader = FrameReader::new(input, ports.frame_budgets.clone(), config.listen.header_timeout);
    let mut writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, output);
    let authenticate =
        Box::pin(authenticate(Handshake::new(&ports.edge, origin, listener), &mut reader, &mut writer));
    let in_time = async {
        match config.access.tokens {
            Some(Tokens::Require) => {
                timeout_at(deadline, authenticate).await.map_err(|_| ProtocolError::TooSlow)?
            }
            _ => authenticate.await,
        }
    };
    let Some((session, first)) = stop.run_until_cancelled(in_time).await.transpose()?.flatten() else {
        return Ok(());
    };
    let session = Arc::new(session);
    let (queue, admitted) = mpsc::unbounded_channel();
    let requests = Requests { ports, session: &session, activity, stop, queue };
    // The requests before a bad one still get their responses.
    let read = async { Ok(requests.run(reader, first).await) };
    futures::try_join!(read, send_responses(writer, admitted, &session, config.listen.header_timeout))?.0
}

/// Returns the session, and the beginning of its first request if that was read already. Returns `None` if the client has left.
async fn authenticate(
    mut handshake: Handshake<'_>,
    reader: &mut Reader,
    writer: &mut Writer,
) -> Result<Option<(Session, Option<Prefix>)>, ProtocolError> {
    while let Some(prefix) = reader.prefix().await? {
        if !handshake.expects_bare_credentials() && !Api::of(prefix.start)?.0.is_handshake() {
            return Ok(Some((handshake.skip().await?, Some(prefix))));
        }
        let (response, session) = handshake.handle(&reader.small_frame(prefix).await?).await?;
        writer.write_all(&response.parts.concat()).await?;
        writer.flush().await?;
        if let Some(session) = session {
            return Ok(Some((session?, None)));
        }
    }
    Ok(None)
}

/// The reading half of an authenticated connection.
struct Requests<'a> {
    ports: &'a KafkaPorts,
    session: &'a Arc<Session>,
    activity: Arc<Activity>,
    stop: CancellationToken,
    queue: mpsc::UnboundedSender<InFlight>,
}

impl Requests<'_> {
    /// Admits requests until the client leaves or the port stops.
    async fn run(self, mut reader: Reader, mut first: Option<Prefix>) -> Result<(), ProtocolError> {
        let turns = Arc::new(Semaphore::new(MAX_IN_FLIGHT as usize));
        loop {
            let next = async {
                let Some(prefix) = (if first.is_some() { first.take() } else { reader.prefix().await? })
                else {
                    return Ok(None);
                };
                let permits = if Api::of(prefix.start)?.0.key == ApiKey::Produce { 1 } else { MAX_IN_FLIGHT };
                let turn = Arc::clone(&turns).acquire_many_owned(permits).await.expect("it is never closed");
                // A throttled producer must not hold the receive budget, which other tenants need.
                if permits == 1 {
                    self.session.ready_to_produce().await;
                }
                Ok::<_, ProtocolError>(Some((prefix, turn)))
            };
            let Some((prefix, turn)) = self.stop.run_until_cancelled(next).await.transpose()?.flatten()
            else {
                return Ok(());
            };
            let Some(admitted) = self.admit(&mut reader, prefix, turn).await? else { return Ok(()) };
            // If the writing half has failed, this future is dropped.
            let _ = self.queue.send(admitted);
        }
    }

    /// Returns `None` if the port has stopped while the request was waiting.
    async fn admit(
        &self,
        reader: &mut Reader,
        prefix: Prefix,
        turn: OwnedSemaphorePermit,
    ) -> Result<Option<InFlight>, ProtocolError> {
        let call = Arc::clone(&self.activity).begin();
        let (frame, mut received) = reader.frame(prefix).await?;
        let request = Request::parse(&frame)?;
        let frame_size = frame.len();
        drop(frame);
        // The batches of a Produce request count against the receive budget until the append budget takes over.
        let key = request.api.key;
        let memory = match request.decoded_size() + if key == ApiKey::Produce { 0 } else { frame_size } {
            size if size > SMALL_FRAME_BYTES => {
                Some(self.ports.decode_budget.reserve(size).await.ok_or(ProtocolError::OverBudget)?)
            }
            _ => None,
        };
        received.take_if(|_| key != ApiKey::Produce);
        let wide_frame = received.take_if(|_| prefix.is_wide);
        let handle = kafka::handle(self.session, &self.ports.edge, request);
        let response = match key {
            ApiKey::Fetch | ApiKey::JoinGroup | ApiKey::SyncGroup => {
                self.stop.run_until_cancelled(handle).await
            }
            _ => Some(handle.await),
        };
        Ok(response.transpose()?.map(|response| InFlight { response, call, memory, wide_frame, _turn: turn }))
    }
}

/// Responses that are ready at the same time share one write.
async fn send_responses(
    mut writer: Writer,
    mut admitted: mpsc::UnboundedReceiver<InFlight>,
    session: &Session,
    grace: Duration,
) -> Result<(), ProtocolError> {
    while let Some(mut request) = flush_unless_ready(&mut writer, admitted.recv()).await? {
        let response = flush_unless_ready(&mut writer, &mut request.response).await??;
        drop(request.wide_frame.take());
        let mut parts: Vec<_> =
            response.parts.iter().filter(|part| !part.is_empty()).map(|part| IoSlice::new(part)).collect();
        let mut rest = &mut parts[..];
        let mut progress = Instant::now();
        let delays_others = || {
            request.memory.is_some() || (!response.reservations.is_empty() && session.is_short_of_memory())
        };
        while !rest.is_empty() {
            let write = timeout(grace, writer.write_vectored(rest));
            match if response.is_cold { session.at_low_priority(write).await } else { write.await } {
                Ok(Ok(0)) => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                Ok(written) => {
                    IoSlice::advance_slices(&mut rest, written?);
                    progress = Instant::now();
                    request.call.record_progress();
                }
                Err(_) if delays_others() || progress.elapsed() > MAX_WRITE_STALL => {
                    return Err(ProtocolError::UnreadResponse);
                }
                Err(_) => {}
            }
        }
    }
    // The client may be gone.
    let _ = timeout(grace, writer.shutdown()).await;
    Ok(())
}

async fn flush_unless_ready<T>(
    writer: &mut Writer,
    next: impl Future<Output = T>,
) -> Result<T, ProtocolError> {
    let mut next = std::pin::pin!(next);
    if let Poll::Ready(value) = futures::poll!(&mut next) {
        return Ok(value);
    }
    tokio::select! {
        biased;
        flushed = writer.flush() => flushed?,
        value = &mut next => return Ok(value),
    }
    Ok(next.await)
}

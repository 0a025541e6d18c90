//! The connection, and how every unary call goes over it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backon::Retryable as _;
use duramen_proto::v1::log_client::LogClient;
use duramen_proto::{ErrorCode, SEEN_HEADER, TIME_HEADER};
use duramen_types::{Clock, HybridTime, StreamName, SystemClock, TenantName};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Response, Status};

use crate::connections::{Connections, Place};
use crate::credentials::Credentials;
use crate::error::{Error, chain};
use crate::leaders::Leaders;
use crate::nodes::Nodes;
use crate::producers::Producers;
use crate::retry::{self, Effect};

/// HTTP/2 windows that keep a fast reader from waiting for window updates.
const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 32 << 20;

/// The largest HTTP/2 frame that the node may send: a batch in frames of the usual 16 KiB is handled piece by piece.
const FRAME: u32 = 256 << 10;

/// How to connect, and how long to try.
#[derive(Debug, Clone)]
pub struct ConnectOptions {
    /// How long one attempt to connect may take; 5 s by default. Of several nodes, each gets a fifth of it, and at least a
    /// second, to take a connection or answer a ping.
    pub connect_timeout: Duration,
    /// How long a unary call, or the oldest append of an appender, may wait for its answer; 30 s by default. After it
    /// the outcome is unknown.
    pub request_timeout: Duration,
    /// For how long what may be repeated is begun anew where it fails, counted from when it was begun first; 60 s by
    /// default, zero turns it off.
    pub retry_for: Duration,
    /// Where time comes from.
    pub clock: Arc<dyn Clock>,
}

impl Default for ConnectOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(30),
            retry_for: Duration::from_secs(60),
            clock: Arc::new(SystemClock::new()),
        }
    }
}

/// A connection to a node, bound to one tenant; cheap to clone, clones share the connection.
///
/// It connects anew by itself after the connection broke, and makes further ones where many appenders and readers are open at
/// once.
#[derive(Debug, Clone)]
pub struct Client {
    tenant: TenantName,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    endpoint: String,
    authorization: Option<AsciiMetadataValue>,
    connections: Arc<Connections>,
    leaders: Leaders,
    producers: Producers,
    options: ConnectOptions,
    /// The highest hybrid time of any answer, in microseconds.
    seen: AtomicU64,
}

impl Client {
    /// Connects to the node at `url`, such as `http://127.0.0.1:7700`, for the tenant `default`.
    ///
    /// Of a cluster, name several nodes with commas between them: it goes on with another one where one is gone, silent or unavailable.
    /// The appends to a busy stream go to the node that leads it.
    pub async fn connect(url: &str) -> Result<Self, Error> {
        Self::connect_with(url, ConnectOptions::default()).await
    }

    /// Connects to the node at `url`, for the tenant `default`; makes one attempt.
    pub async fn connect_with(url: &str, options: ConnectOptions) -> Result<Self, Error> {
        Self::connect_as(url, &Credentials::default(), options).await
    }

    /// The same with a token, or with an authority of your own for `https://`.
    pub async fn connect_as(
        url: &str,
        credentials: &Credentials,
        options: ConnectOptions,
    ) -> Result<Self, Error> {
        let urls =
            url.split(',').map(|url| address(url.trim(), credentials)).collect::<Result<Vec<_>, _>>()?;
        let first = endpoint(urls.first().expect("a split text has a part"), &options);
        let nodes = Nodes::new(first, &urls, credentials, options.connect_timeout)?;
        let mut authorization = credentials
            .token()
            .and_then(|token| AsciiMetadataValue::try_from(format!("Bearer {}", token.expose())).ok());
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        let channel = nodes.connect().await.map_err(|error| Error::Unreachable {
            endpoint: url.to_owned(),
            reason: match std::error::Error::source(&error) {
                Some(source) => chain(source),
                None => error.to_string(),
            },
        })?;
        let leaders = Leaders::among(&nodes);
        let connections = Connections::new(nodes, channel);
        let shared = Shared {
            endpoint: url.to_owned(),
            authorization,
            connections,
            leaders,
            producers: Producers::default(),
            options,
            seen: AtomicU64::new(0),
        };
        let tenant = TenantName::parse("default").expect("the default tenant's name keeps the rule");
        Ok(Self { tenant, shared: Arc::new(shared) })
    }

    /// The same connection for another tenant.
    #[must_use]
    pub fn with_tenant(&self, tenant: TenantName) -> Self {
        Self { tenant, shared: Arc::clone(&self.shared) }
    }

    /// The tenant whose streams this client sees.
    pub const fn tenant(&self) -> &TenantName {
        &self.tenant
    }

    /// The URL that it connected to.
    pub fn endpoint(&self) -> &str {
        &self.shared.endpoint
    }

    /// The highest hybrid time that any answer carried: what comes after it in the log is later than all that this
    /// client and its clones have seen.
    pub fn seen(&self) -> HybridTime {
        HybridTime::from_micros(self.shared.seen.load(Ordering::Acquire))
    }

    /// Takes note of a hybrid time that was learnt elsewhere, such as from another process.
    pub fn note_seen(&self, time: HybridTime) {
        self.shared.seen.fetch_max(time.as_micros(), Ordering::AcqRel);
    }

    pub(crate) fn options(&self) -> &ConnectOptions {
        &self.shared.options
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.shared.options.clock
    }

    pub(crate) fn leaders(&self) -> &Leaders {
        &self.shared.leaders
    }

    /// The connections to this one of several nodes, or else to any.
    pub(crate) fn connections(&self, node: Option<usize>) -> &Arc<Connections> {
        node.map_or(&self.shared.connections, |node| self.leaders().connections(node))
    }

    pub(crate) fn producers(&self) -> &Producers {
        &self.shared.producers
    }

    /// For one call that stays open as long as the place is kept.
    pub(crate) fn place(&self) -> (LogClient<Channel>, Place) {
        self.shared.connections.place()
    }

    /// How often the client has left a node for another; a call takes it before it begins.
    pub(crate) fn moves(&self) -> u64 {
        self.shared.connections.moves()
    }

    /// Leaves the node if another one may do better: this one may be cut off from its cluster, or have a full disk.
    pub(crate) fn move_on_after(&self, error: &Error, moves: u64) {
        if is_of_one_node(error) {
            self.shared.connections.move_on(moves);
        }
    }

    /// The same after a call that may have gone to the `leader` of a stream.
    pub(crate) fn leave_after(&self, error: &Error, moves: u64, leader: Option<(&StreamName, usize)>) {
        match leader {
            Some((stream, node)) if error.node().is_none() || is_of_one_node(error) => {
                self.forget_leader(stream);
                self.shared.connections.move_from(node, moves);
            }
            _ => self.move_on_after(error, moves),
        }
    }

    /// A request that carries the highest time seen, with a deadline if `timeout` is given.
    pub(crate) fn request<T>(&self, message: T, timeout: Option<Duration>) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(timeout) = timeout {
            request.set_timeout(timeout);
        }
        if let Some(authorization) = &self.shared.authorization {
            request.metadata_mut().insert("authorization", authorization.clone());
        }
        let seen = self.shared.seen.load(Ordering::Acquire);
        if seen > 0 {
            request.metadata_mut().insert(SEEN_HEADER, seen.into());
        }
        request
    }

    pub(crate) fn note_metadata(&self, metadata: &MetadataMap) {
        let time = metadata.get(TIME_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        if let Some(time) = time {
            self.note_seen(HybridTime::from_micros(time));
        }
    }

    pub(crate) fn error(&self, call: &'static str, effect: Effect, status: &Status) -> Error {
        self.note_metadata(status.metadata());
        Error::from_status(call, effect, &self.shared.endpoint, status)
    }

    /// Makes a unary call, and repeats it where `effect` and the error allow.
    pub(crate) async fn call<Req, Res, Fut>(
        &self,
        name: &'static str,
        effect: Effect,
        message: Req,
        send: impl Fn(LogClient<Channel>, Request<Req>) -> Fut,
    ) -> Result<Res, Error>
    where
        Req: Clone,
        Fut: Future<Output = Result<Response<Res>, Status>>,
    {
        self.call_leader(None, name, effect, message, send).await
    }

    /// The same at the leader of `stream`, if that is known.
    pub(crate) async fn call_leader<Req, Res, Fut>(
        &self,
        stream: Option<&StreamName>,
        name: &'static str,
        effect: Effect,
        message: Req,
        send: impl Fn(LogClient<Channel>, Request<Req>) -> Fut,
    ) -> Result<Res, Error>
    where
        Req: Clone,
        Fut: Future<Output = Result<Response<Res>, Status>>,
    {
        let options = self.options();
        let started = self.clock().monotonic();
        let attempt = || async {
            let request = self.request(message.clone(), Some(options.request_timeout));
            let (moves, leader) = (self.moves(), stream.and_then(|stream| self.leader_of(stream)));
            let response = send(self.connections(leader).log(), request)
                .await
                .map_err(|status| self.error(name, effect, &status));
            let response =
                response.inspect_err(|error| self.leave_after(error, moves, stream.zip(leader)))?;
            self.note_metadata(response.metadata());
            Ok(response.into_inner())
        };
        attempt
            .retry(retry::backoff(self.clock()))
            .when(|error: &Error| {
                let elapsed = self.clock().monotonic().saturating_sub(started);
                error.may_retry(effect) && elapsed < options.retry_for
            })
            .adjust(|error, delay| delay.map(|delay| delay.max(error.retry_after().unwrap_or_default())))
            .notify(|error, delay| tracing::debug!(call = name, %error, ?delay, "trying again"))
            .await
    }
}

fn is_of_one_node(error: &Error) -> bool {
    let code = error.node().filter(|_| !error.is_appended()).and_then(|error| error.code);
    matches!(code, Some(ErrorCode::Unavailable | ErrorCode::UnknownOutcome | ErrorCode::DiskFull))
}

fn address(url: &str, credentials: &Credentials) -> Result<Uri, Error> {
    if !url.starts_with("http://") && !url.starts_with("https://") {
        return Err(Error::Invalid(format!(
            "the endpoint {url:?} is not of the form http://HOST:PORT or https://HOST:PORT"
        )));
    }
    credentials.token_for(url)?;
    let parsed: Uri =
        url.parse().map_err(|error| Error::Invalid(format!("the endpoint {url:?} is not a URL: {error}")))?;
    // `Uri` accepts any port, and reports none if it is not a 16-bit number. The connection would then go to port 80 or 443.
    let after_host = parsed.authority().and_then(|authority| authority.as_str().rsplit([']', '@']).next());
    let port = after_host.and_then(|text| text.split_once(':')).map(|(_, port)| port);
    if port.is_some_and(|port| !port.is_empty()) && parsed.port_u16().is_none() {
        return Err(Error::Invalid(format!("the port of the endpoint {url:?} is not a number up to 65535")));
    }
    Ok(parsed)
}

fn endpoint(url: &Uri, options: &ConnectOptions) -> Endpoint {
    // `Nodes` speaks TLS. The library must not try it too, whatever features a program gives it.
    let plain = url.to_string().replacen("https://", "http://", 1).parse().unwrap_or_else(|_| url.clone());
    Endpoint::from(plain)
        .origin(url.clone())
        .connect_timeout(options.connect_timeout)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME)
        .http2_keep_alive_interval(Duration::from_secs(10))
        .keep_alive_timeout(Duration::from_secs(10))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_with_an_invalid_port_is_rejected() {
        let is_accepted = |url| address(url, &Credentials::default()).is_ok();
        for url in ["http://a:77000", "http://a:x", "https://[::1]:65536/"] {
            assert!(!is_accepted(url), "{url}");
        }
        for url in ["http://a:7700", "http://a", "http://a:", "https://[::1]", "https://[::1]:7700/"] {
            assert!(is_accepted(url), "{url}");
        }
    }
}

//! The [`Client`] type, and the retry and failover logic of unary calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backon::BackoffBuilder as _;
use duramen_proto::v1::log_client::LogClient;
use duramen_proto::{ErrorCode, SEEN_HEADER, THROTTLE_NOTICES_HEADER, TIME_HEADER};
use duramen_types::{Clock, HybridTime, StreamName, SystemClock, TenantName};
use parking_lot::{Mutex, MutexGuard};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Response, Status};

use crate::connections::{CallSlot, Connections};
use crate::credentials::Credentials;
use crate::error::{Error, chain};
use crate::leaders::Leaders;
use crate::nodes::{InProcess, Nodes};
use crate::producers::Producers;
use crate::proxy::Proxy;
use crate::retry::{self, Effect};
use crate::stream_ids::StreamIds;
use crate::throttling::Throttling;
use crate::token::TokenSource;

/// The HTTP/2 flow-control windows, which are large enough that a fast reader doesn't wait for window updates.
const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 32 << 20;

/// The largest HTTP/2 frame that the node may send. With the default of 16 KiB, a batch would be handled in many small pieces.
const MAX_FRAME_BYTES: u32 = 256 << 10;

/// The timeouts and retry settings of a [`Client`].
#[derive(Debug, Clone)]
pub struct ConnectOptions {
    /// The timeout of one connection attempt. The default is 5 s. If several nodes are given, each gets a fifth of this time, but at least
    /// a second, to accept a connection or respond to a ping.
    pub connect_timeout: Duration,
    /// How long a unary call, or an appender's oldest batch, waits for its response. The default is 30 s. After a timeout, the outcome is
    /// unknown. The time during which the node throttles an appender doesn't count.
    pub request_timeout: Duration,
    /// How long to keep retrying a call that is safe to retry, measured from its first attempt. The default is 60 s. Zero disables retries.
    /// If a quota rejects the call, the time is measured from the last success of any of the client's calls.
    pub retry_for: Duration,
    /// The source of time.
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

/// A connection to a node or a cluster, bound to one tenant. Clones are cheap and share the connection.
///
/// The client reconnects automatically, and opens additional connections if many appenders and readers are open at once.
#[derive(Debug, Clone)]
pub struct Client {
    tenant: TenantName,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    endpoint: String,
    token: TokenSource,
    throttling: Throttling,
    proxy: Mutex<Proxy>,
    connections: Arc<Connections>,
    leaders: Leaders,
    producers: Producers,
    stream_ids: StreamIds,
    options: ConnectOptions,
    /// The highest hybrid time in any response, in microseconds.
    seen: AtomicU64,
}

impl Client {
    /// Connects to the node at `url`, such as `http://127.0.0.1:7700`, for the tenant `default`.
    ///
    /// For a cluster, give several URLs separated by commas. The client fails over to another node if one is unreachable, unresponsive or
    /// unavailable. Appends to a busy stream are sent to its leader.
    pub async fn connect(url: &str) -> Result<Self, Error> {
        Self::connect_with(url, ConnectOptions::default()).await
    }

    /// Like [`connect`](Self::connect), but with options. The initial connection is not retried.
    pub async fn connect_with(url: &str, options: ConnectOptions) -> Result<Self, Error> {
        Self::connect_as(url, &Credentials::default(), options).await
    }

    /// Like [`connect_with`](Self::connect_with), but with a token or with your own certificate authority for `https://`.
    pub async fn connect_as(
        url: &str,
        credentials: &Credentials,
        options: ConnectOptions,
    ) -> Result<Self, Error> {
        let urls =
            url.split(',').map(|url| address(url.trim(), credentials)).collect::<Result<Vec<_>, _>>()?;
        let first = endpoint(urls.first().expect("split returns at least one item"), &options);
        let nodes = Nodes::new(first, &urls, credentials, options.connect_timeout)?;
        let channel = nodes.connect().await.map_err(|error| Error::Unreachable {
            endpoint: url.to_owned(),
            reason: match std::error::Error::source(&error) {
                Some(source) => chain(source),
                None => error.to_string(),
            },
        })?;
        Ok(Self::new(url, credentials, options, nodes, channel))
    }

    /// A client of a node in the same process, to which `connect` opens a connection. It must be called on a Tokio runtime.
    #[doc(hidden)]
    pub fn in_process(
        connect: impl Fn() -> tokio::io::DuplexStream + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        const URL: &str = "http://localhost";
        let credentials = Credentials::default();
        let options = ConnectOptions::default();
        let url = Uri::from_static(URL);
        let mut nodes = Nodes::new(endpoint(&url, &options), &[url], &credentials, options.connect_timeout)?;
        nodes.in_process = Some(InProcess(Arc::new(connect)));
        let channel = nodes.connect_lazy();
        Ok(Self::new(URL, &credentials, options, nodes, channel))
    }

    fn new(
        url: &str,
        credentials: &Credentials,
        options: ConnectOptions,
        nodes: Nodes,
        channel: Channel,
    ) -> Self {
        let leaders = Leaders::among(&nodes);
        let connections = Connections::new(nodes, channel);
        let shared = Shared {
            endpoint: url.to_owned(),
            token: TokenSource::new(credentials),
            throttling: Throttling::new(Arc::clone(&options.clock)),
            proxy: Mutex::default(),
            connections,
            leaders,
            producers: Producers::default(),
            stream_ids: StreamIds::default(),
            options,
            seen: AtomicU64::new(0),
        };
        let tenant = TenantName::parse("default").expect("the default tenant's name is valid");
        Self { tenant, shared: Arc::new(shared) }
    }

    /// Returns a client for another tenant that shares this client's connection.
    #[must_use]
    pub fn with_tenant(&self, tenant: TenantName) -> Self {
        Self { tenant, shared: Arc::clone(&self.shared) }
    }

    /// The tenant whose streams this client accesses.
    pub const fn tenant(&self) -> &TenantName {
        &self.tenant
    }

    /// The URL, or comma-separated URLs, that the client was created with.
    pub fn endpoint(&self) -> &str {
        &self.shared.endpoint
    }

    /// Returns the highest hybrid time in any response so far. Anything that is ordered after this time is later than everything that this
    /// client and its clones have seen.
    pub fn seen(&self) -> HybridTime {
        HybridTime::from_micros(self.shared.seen.load(Ordering::Acquire))
    }

    /// Advances [`seen`](Self::seen) to a hybrid time that was obtained elsewhere, such as from another process.
    pub fn note_seen(&self, time: HybridTime) {
        self.shared.seen.fetch_max(time.as_micros(), Ordering::AcqRel);
    }

    /// Whether one of the tenant's quotas has delayed a call of this client or its clones within the last few seconds. An application with
    /// its own timeouts can use this to tell throttling from an outage.
    pub fn is_throttled(&self) -> bool {
        self.throttling().is_throttled()
    }

    pub(crate) fn throttling(&self) -> &Throttling {
        &self.shared.throttling
    }

    pub(crate) fn token(&self) -> &TokenSource {
        &self.shared.token
    }

    pub(crate) fn proxy(&self) -> MutexGuard<'_, Proxy> {
        self.shared.proxy.lock()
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

    /// Returns the connections to the node with this index or, for `None`, the connections that may go to any node.
    pub(crate) fn connections(&self, node: Option<usize>) -> &Arc<Connections> {
        node.map_or(&self.shared.connections, |node| self.leaders().connections(node))
    }

    pub(crate) fn producers(&self) -> &Producers {
        &self.shared.producers
    }

    pub(crate) fn stream_ids(&self) -> &StreamIds {
        &self.shared.stream_ids
    }

    /// Reserves a slot for one streaming call. Keep the slot for as long as the call is open.
    pub(crate) fn reserve_slot(&self) -> (LogClient<Channel>, CallSlot) {
        self.shared.connections.reserve_slot()
    }

    /// Returns the number of failovers so far. A call reads it before it starts, so that concurrent errors cause only one failover.
    pub(crate) fn failovers(&self) -> u64 {
        self.shared.connections.failovers()
    }

    /// Fails over if the error is specific to the node, which may be cut off from its cluster or have a full disk.
    pub(crate) fn fail_over_after(&self, error: &Error, failovers: u64) {
        if is_node_specific(error) {
            self.shared.connections.fail_over(failovers);
        }
    }

    /// Extends [`Self::fail_over_after`] to calls that may have gone to a stream's `leader`. After a transport error or a node-specific
    /// error, that leader is forgotten and avoided.
    pub(crate) fn fail_over_from_leader_after(
        &self,
        error: &Error,
        failovers: u64,
        leader: Option<(&StreamName, usize)>,
    ) {
        match leader {
            Some((stream, node)) if error.node().is_none() || is_node_specific(error) => {
                self.forget_leader(stream);
                self.shared.connections.fail_over_from(node, failovers);
            }
            _ => self.fail_over_after(error, failovers),
        }
    }

    /// Builds a request with the token and the highest time seen, and with a deadline if `timeout` is given.
    pub(crate) fn request<T>(&self, message: T, timeout: Option<Duration>) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(timeout) = timeout {
            request.set_timeout(timeout);
        }
        if let Some(authorization) = self.shared.token.header() {
            request.metadata_mut().insert("authorization", authorization);
        }
        let seen = self.shared.seen.load(Ordering::Acquire);
        if seen > 0 {
            request.metadata_mut().insert(SEEN_HEADER, seen.into());
        }
        request
    }

    /// Builds the request of a streaming call, which asks for throttle notices.
    pub(crate) fn streaming_request<T>(&self, message: T) -> Request<T> {
        let mut request = self.request(message, None);
        request.metadata_mut().insert(THROTTLE_NOTICES_HEADER, AsciiMetadataValue::from_static("true"));
        request
    }

    /// Processes the headers of a successful response.
    pub(crate) fn note_metadata(&self, metadata: &MetadataMap) {
        self.proxy().note_response(metadata);
        self.note_time(metadata);
    }

    fn note_time(&self, metadata: &MetadataMap) {
        let time = metadata.get(TIME_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        if let Some(time) = time {
            self.note_seen(HybridTime::from_micros(time));
        }
    }

    pub(crate) fn error(&self, call: &'static str, effect: Effect, status: &Status) -> Error {
        self.note_time(status.metadata());
        Error::from_status(call, effect, &self.shared.endpoint, status)
    }

    /// Whether the only node has rejected the client certificate from the start, so that retries would only delay the error.
    ///
    /// A certificate that has worked may be about to be renewed, and another node may trust other CAs while those are being rotated.
    pub(crate) fn is_misconfigured(&self, error: &Error) -> bool {
        matches!(error, Error::Unreachable { reason, .. } if duramen_tls::is_certificate_alert(reason))
            && self.seen() == HybridTime::ZERO
            && !self.shared.endpoint.contains(',')
    }

    /// Makes a unary call, and retries it if `effect` and the error allow that.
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

    /// Like [`Self::call`], but sends the call to the leader of `stream` if the leader is known.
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
        let mut since = self.clock().monotonic();
        let mut backoff = retry::backoff(self.clock()).build();
        loop {
            let failovers = self.failovers();
            let leader = stream.and_then(|stream| self.leader_of(stream));
            let error = match self.attempt(leader, name, effect, message.clone(), &send).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            self.fail_over_from_leader_after(&error, failovers, stream.zip(leader));
            if !error.may_retry(effect)
                || self.is_misconfigured(&error)
                || self.throttling().time_spent(&mut since, &error) >= self.options().retry_for
            {
                return Err(error);
            }
            tracing::debug!(call = name, %error, "retrying the call");
            self.throttling().wait(&error, backoff.next().unwrap_or_default()).await;
        }
    }

    /// Makes a unary call once, to the node with this index or to any node.
    pub(crate) async fn attempt<Req, Res, Fut>(
        &self,
        node: Option<usize>,
        name: &'static str,
        effect: Effect,
        message: Req,
        send: impl FnOnce(LogClient<Channel>, Request<Req>) -> Fut,
    ) -> Result<Res, Error>
    where
        Fut: Future<Output = Result<Response<Res>, Status>>,
    {
        let rotations = self.token().rotations();
        let request = self.request(message, Some(self.options().request_timeout));
        let result = match send(self.connections(node).log(), request).await {
            Ok(response) => {
                self.note_metadata(response.metadata());
                Ok(response.into_inner())
            }
            Err(status) => Err(self.token().reload_after(self.error(name, effect, &status), rotations)),
        };
        // A final error, such as `stream_exists`, has had its turn too.
        if !result.as_ref().is_err_and(Error::is_retryable) {
            self.throttling().note_progress();
            self.throttling().note_call_ended();
        }
        result
    }
}

fn is_node_specific(error: &Error) -> bool {
    if error.is_appended() {
        return false;
    }
    let code = error.node().and_then(|error| error.code);
    match code {
        // With a delay, it means that the stream is being restored.
        Some(ErrorCode::Unavailable) => error.retry_after().is_none(),
        code => matches!(code, Some(ErrorCode::UnknownOutcome | ErrorCode::DiskFull)),
    }
}

fn address(url: &str, credentials: &Credentials) -> Result<Uri, Error> {
    if !url.starts_with("http://") && !url.starts_with("https://") {
        return Err(Error::Invalid(format!(
            "invalid endpoint {url:?}: expected http://HOST:PORT or https://HOST:PORT"
        )));
    }
    credentials.token_for(url)?;
    let parsed: Uri = url
        .parse()
        .map_err(|error| Error::Invalid(format!("the endpoint {url:?} is not a valid URL: {error}")))?;
    // `Uri` accepts any port, and reports none if it is not a 16-bit number. The connection would then go to port 80 or 443.
    let after_host = parsed.authority().and_then(|authority| authority.as_str().rsplit([']', '@']).next());
    let port = after_host.and_then(|text| text.split_once(':')).map(|(_, port)| port);
    if port.is_some_and(|port| !port.is_empty()) && parsed.port_u16().is_none() {
        return Err(Error::Invalid(format!(
            "invalid endpoint {url:?}: the port must be a number up to 65535"
        )));
    }
    Ok(parsed)
}

fn endpoint(url: &Uri, options: &ConnectOptions) -> Endpoint {
    // `Nodes` does the TLS handshake. Give tonic an `http://` URL, so that it doesn't try too if the application enables its TLS features.
    let plain = url.to_string().replacen("https://", "http://", 1).parse().unwrap_or_else(|_| url.clone());
    Endpoint::from(plain)
        .origin(url.clone())
        .connect_timeout(options.connect_timeout)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME_BYTES)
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

//! Connects to a single node, or to any reachable node of a cluster. Every node accepts every request.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::{Credentials, Error};

/// If there are several nodes, an unresponsive one is abandoned after a fifth of the connect timeout, but no sooner than this.
const MIN_NODE_TIMEOUT: Duration = Duration::from_secs(1);

type ConnectResult = io::Result<TokioIo<Either<TcpStream, Box<TlsStream<TcpStream>>>>>;

/// Opens a connection in memory to a node in the same process.
#[derive(Clone)]
pub(crate) struct InProcess(pub(crate) Arc<dyn Fn() -> DuplexStream + Send + Sync>);

impl std::fmt::Debug for InProcess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InProcess")
    }
}

impl InProcess {
    fn channel(self, endpoint: &Endpoint) -> Channel {
        let connect = move |_| std::future::ready(io::Result::Ok(TokioIo::new((self.0)())));
        endpoint.connect_with_connector_lazy(tower::service_fn(connect))
    }
}

/// A connector that tries each node in turn.
#[derive(Debug, Clone)]
pub(crate) struct Nodes {
    endpoint: Endpoint,
    hosts: Arc<[Host]>,
    is_multi_node: bool,
    /// The index of the node to try first. It advances after each connection, because the previous node may have caused the reconnect.
    next: Arc<AtomicUsize>,
    node_timeout: Duration,
    /// The connection to a node in this process, which is used instead of the hosts.
    pub(crate) in_process: Option<InProcess>,
}

#[derive(Debug, Clone)]
struct Host {
    name: String,
    port: u16,
    tls: Option<Arc<ClientConfig>>,
}

impl Host {
    fn new(url: &Uri, credentials: &Credentials) -> Result<Self, Error> {
        let mut tls = (url.scheme_str() == Some("https")).then(|| credentials.tls()).transpose()?;
        tls.iter_mut().for_each(|tls| tls.alpn_protocols = vec![b"h2".to_vec()]);
        let port = url.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
        Ok(Self {
            name: url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned(),
            port,
            tls: tls.map(Arc::new),
        })
    }

    async fn connect(&self) -> ConnectResult {
        let stream = TcpStream::connect((self.name.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = self.tls.clone() else { return Ok(TokioIo::new(Either::Left(stream))) };
        let name = self.name.clone().try_into().map_err(io::Error::other)?;
        Ok(TokioIo::new(Either::Right(Box::new(TlsConnector::from(tls).connect(name, stream).await?))))
    }
}

impl Nodes {
    /// Creates a connector for `urls`. `endpoint` is the endpoint of the first URL.
    pub(crate) fn new(
        mut endpoint: Endpoint,
        urls: &[Uri],
        credentials: &Credentials,
        connect_timeout: Duration,
    ) -> Result<Self, Error> {
        let hosts = urls.iter().map(|url| Host::new(url, credentials)).collect::<Result<_, _>>()?;
        let is_multi_node = urls.len() > 1;
        let mut node_timeout = connect_timeout;
        if is_multi_node {
            node_timeout = (connect_timeout / 5).max(MIN_NODE_TIMEOUT);
            let for_all = node_timeout.saturating_mul(u32::try_from(urls.len()).unwrap_or(u32::MAX));
            endpoint = endpoint
                .connect_timeout(for_all)
                .http2_keep_alive_interval(node_timeout / 2)
                .keep_alive_timeout(node_timeout);
        }
        Ok(Self { endpoint, hosts, is_multi_node, next: Arc::default(), node_timeout, in_process: None })
    }

    pub(crate) const fn is_multi_node(&self) -> bool {
        self.is_multi_node
    }

    /// Returns a separate connector for each node, or none if there is only one node.
    pub(crate) fn each(&self) -> impl Iterator<Item = Self> {
        let hosts = if self.is_multi_node { &self.hosts[..] } else { &[] };
        hosts.iter().map(|host| Self { hosts: [host.clone()].into(), next: Arc::default(), ..self.clone() })
    }

    /// Makes the next connection attempt try this node last.
    pub(crate) fn avoid(&self, node: usize) {
        self.next.store(node + 1, Ordering::Relaxed);
    }

    /// Whether there is a single node without TLS. In that case tonic's own connector is used, which tries IPv4 and IPv6 in parallel.
    fn is_simple(&self) -> bool {
        !self.is_multi_node && self.hosts.iter().all(|host| host.tls.is_none())
    }

    pub(crate) fn connect(&self) -> BoxFuture<'_, Result<Channel, tonic::transport::Error>> {
        Box::pin(async move {
            if self.is_simple() {
                return self.endpoint.connect().await;
            }
            loop {
                let first = self.next.load(Ordering::Relaxed);
                match self.endpoint.connect_with_connector(tower::service_fn(self.connector())).await {
                    // A node that is exiting can accept the connection and then reset the HTTP/2 handshake. Try the nodes after it.
                    Err(_) if self.next.load(Ordering::Relaxed) > first => {}
                    result => return result,
                }
            }
        })
    }

    pub(crate) fn connect_lazy(&self) -> Channel {
        if let Some(node) = self.in_process.clone() {
            return node.channel(&self.endpoint);
        }
        if self.is_simple() {
            return self.endpoint.connect_lazy();
        }
        self.endpoint.connect_with_connector_lazy(tower::service_fn(self.connector()))
    }

    fn connector(&self) -> impl Fn(Uri) -> BoxFuture<'static, ConnectResult> + Send + use<> {
        let nodes = self.clone();
        move |_| nodes.clone().connect_any().boxed()
    }

    async fn connect_any(self) -> ConnectResult {
        let first = self.next.load(Ordering::Relaxed);
        let node_timeout = self.node_timeout;
        let mut failed = io::Error::other("no address to connect to");
        for at in first..first + self.hosts.len() {
            let host = &self.hosts[at % self.hosts.len()];
            let late = |_| {
                Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {node_timeout:?}")))
            };
            match tokio::time::timeout(node_timeout, host.connect()).await.unwrap_or_else(late) {
                Ok(stream) => {
                    self.next.store((at + 1) % self.hosts.len(), Ordering::Relaxed);
                    return Ok(stream);
                }
                Err(error) => {
                    failed = io::Error::new(error.kind(), format!("{}:{}: {error}", host.name, host.port))
                }
            }
        }
        Err(failed)
    }
}

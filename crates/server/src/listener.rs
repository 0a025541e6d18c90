//! The client, admin and Kafka listeners. They are bound first at startup, served until shutdown, and then drained within a timeout.

mod accept;
mod connections;
mod files;
mod http;
mod in_process;
mod kafka;
mod request_body;
mod request_metrics;
mod response_body;
mod startup;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use duramen_config::tls::Certificate;
use duramen_config::{Config, Listen, Tokens};
use duramen_node::Node;
use duramen_telemetry::{Metrics, Port, Protocol};
use futures::future::{BoxFuture, OptionFuture, join_all};
use tokio::net::TcpListener;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;

use self::http::Routers;
#[doc(hidden)]
pub use self::in_process::InProcess;
use self::kafka::KafkaPorts;
use crate::edge::{Edge, with_authentication};
#[doc(hidden)]
pub use crate::kafka::decodes as decodes_as_kafka_request;
use accept::Acceptor;
pub use files::raise_limit;
use request_body::ReceiveBudget;
pub(crate) use request_body::{BodyError, GRPC_PREFIX_BYTES, Reservation};
use request_metrics::with_request_metrics;
use response_body::UnwrittenBytes;

/// How often buffered histogram samples are aggregated.
const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Why the listeners could not be started.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "{address} ({key}) is in use by another process, possibly another node; stop that process or \
         choose another address with {flag}"
    )]
    InUse { address: SocketAddr, key: &'static str, flag: &'static str },
    #[error("can't listen on {address} ({key}): choose another address with {flag}")]
    Bind {
        address: SocketAddr,
        key: &'static str,
        flag: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("failed to set up the gRPC reflection service")]
    Reflection(#[from] tonic_reflection::server::Error),
    #[error("{0}")]
    Certificate(String),
}

/// The ports, bound but not served yet. Connections wait in the kernel's backlog.
#[derive(Debug)]
pub struct Listeners {
    clients: (TcpListener, SocketAddr),
    admin: (TcpListener, SocketAddr),
    /// The main Kafka port, followed by the external one.
    kafka: Vec<(TcpListener, SocketAddr)>,
    certificate: Option<Arc<Certificate>>,
}

impl Listeners {
    /// Binds all addresses, or none.
    pub async fn bind(listen: &Listen) -> Result<Self, Error> {
        let mut listeners = Self {
            kafka: Vec::new(),
            certificate: Certificate::of_listeners(listen).map_err(Error::Certificate)?,
            clients: bind(listen.clients, "listen.clients", "--listen").await?,
            admin: bind(listen.admin, "listen.admin", "--admin-listen").await?,
        };
        for ((key, address), flag) in listen
            .kafka_addresses()
            .into_iter()
            .flatten()
            .zip(["--kafka-listen", "--set listen.kafka_external=ADDRESS"])
        {
            listeners.kafka.push(bind(address, key, flag).await?);
        }
        Ok(listeners)
    }

    /// The bound address of the client port. If port 0 was configured, it has the assigned port.
    pub const fn clients(&self) -> SocketAddr {
        self.clients.1
    }

    /// The bound address of the admin port. If port 0 was configured, it has the assigned port.
    pub const fn admin(&self) -> SocketAddr {
        self.admin.1
    }

    /// Serves `node` on all ports in background tasks.
    ///
    /// Dropping the result closes all connections abruptly. Use [`Serving::drain`] for a graceful shutdown.
    pub async fn serve(
        self,
        node: Node,
        config: Arc<Config>,
        metrics: Arc<Metrics>,
    ) -> Result<Serving, Error> {
        self.spawn_acceptors(node, config, metrics).await
    }

    /// Tells the cluster and the operator which address each Kafka port advertises, given the configured ones.
    fn advertise_kafka(&self, node: &Node, mut addresses: [Option<String>; 2]) {
        for ((_, bound), address) in self.kafka.iter().zip(&mut addresses) {
            *address = address.take().or_else(|| kafka::member_address(&node.peer_address()?, *bound));
            let advertised = address.as_deref().unwrap_or("the address that a client has connected to");
            tracing::info!(listen = %bound, advertised, "Kafka clients must be able to reach the advertised address");
        }
        if !self.kafka.is_empty() {
            let [main, external] = addresses;
            node.advertise_kafka(main, external);
        }
    }

    fn spawn_acceptors(
        self,
        node: Node,
        config: Arc<Config>,
        metrics: Arc<Metrics>,
    ) -> BoxFuture<'static, Result<Serving, Error>> {
        Box::pin(async move {
            let clients_address = self.clients();
            let admin_address = self.admin();
            let stopping = CancellationToken::new();
            let closing = CancellationToken::new();
            let span = tracing::error_span!("node", node = node.number());
            self.certificate.iter().for_each(|certificate| node.watch_certificate(Arc::clone(certificate)));
            let advertised =
                [config.listen.advertise_kafka.clone(), config.listen.advertise_kafka_external.clone()];
            self.advertise_kafka(&node, advertised.clone());
            let kafka_address = self.kafka.first().map(|(_, address)| *address);
            let edge = Arc::new(Edge::new(node, Arc::clone(&config), Arc::clone(&metrics), stopping.clone()));
            let receive_budget = ReceiveBudget::new(
                usize::try_from(config.log.byte_budget.as_u64()).unwrap_or(usize::MAX),
                config.listen.header_timeout,
                Arc::clone(&metrics),
            );
            let [clients_limits, admin_limits] = files::fit(&config.listen);
            let served = |router, port, protocol| {
                with_request_metrics(with_authentication(router, port, protocol, &edge), protocol, &metrics)
            };
            let acceptor = |listener, metrics, limits, stop: &CancellationToken| Acceptor {
                listener,
                limits,
                quiet_timeout: None,
                certificate: self.certificate.clone(),
                metrics,
                stop: stop.clone(),
                span: span.clone(),
            };
            // Other nodes don't forward Kafka requests, so a member serves them until it has handed over its shards. A single node
            // stops earlier, so that its last upload includes every record.
            let is_member = config.cluster.join.is_some();
            let kafka_stop = if is_member { &closing } else { &stopping };
            let kafka_ports = KafkaPorts::new(Arc::clone(&edge), receive_budget.clone());
            let kafka = join_all(self.kafka.into_iter().zip(advertised).zip([false, true]).map(
                |(((listener, _), advertised), is_external)| {
                    let acceptor =
                        acceptor(listener, metrics.kafka().connections(), clients_limits.clone(), kafka_stop);
                    Arc::clone(&kafka_ports).serve(acceptor, is_external, advertised)
                },
            ));
            let grpc = crate::grpc::router(&edge).await?;
            let in_process =
                InProcess::new(&edge, with_request_metrics(grpc.clone(), Protocol::Grpc, &metrics));
            let client_routers = Routers {
                http: served(crate::http::router(&edge), Port::Clients, Protocol::Http),
                grpc: Some(served(grpc, Port::Clients, Protocol::Grpc)),
                receive_budget: receive_budget.clone(),
                unwritten: UnwrittenBytes::default(),
            };
            let admin_routers = Routers {
                http: served(crate::admin::router(&edge), Port::Admin, Protocol::Http)
                    .merge(served(crate::console::api(&edge), Port::Clients, Protocol::Http))
                    .merge(with_request_metrics(crate::console::assets(&config), Protocol::Http, &metrics)),
                grpc: None,
                receive_budget,
                unwritten: UnwrittenBytes::default(),
            };
            let clients = acceptor(
                self.clients.0,
                metrics.connections(Port::Clients).clone(),
                clients_limits,
                &stopping,
            );
            let admin =
                acceptor(self.admin.0, metrics.connections(Port::Admin).clone(), admin_limits, &closing);
            let (early, late) = if is_member { (None, Some(kafka)) } else { (Some(kafka), None) };
            let has_tokens = config.access.tokens == Some(Tokens::Require);
            Ok(Serving {
                clients_address,
                admin_address,
                kafka_address,
                in_process,
                clients: tokio::spawn(async move {
                    futures::join!(
                        http::serve(clients, client_routers, has_tokens),
                        OptionFuture::from(early)
                    );
                }),
                admin: tokio::spawn(async move {
                    futures::join!(http::serve(admin, admin_routers, false), OptionFuture::from(late));
                }),
                upkeep: tokio::spawn(upkeep(metrics)),
                stopping,
                closing,
            })
        })
    }
}

async fn bind(
    address: SocketAddr,
    key: &'static str,
    flag: &'static str,
) -> Result<(TcpListener, SocketAddr), Error> {
    let bound = async {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    bound.await.map_err(|source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => Error::InUse { address, key, flag },
        _ => Error::Bind { address, key, flag, source },
    })
}

async fn upkeep(metrics: Arc<Metrics>) {
    let mut interval = tokio::time::interval(METRICS_UPKEEP_INTERVAL);
    loop {
        interval.tick().await;
        metrics.upkeep();
    }
}

/// A handle to the tasks that serve all ports.
#[derive(Debug)]
pub struct Serving {
    clients_address: SocketAddr,
    admin_address: SocketAddr,
    kafka_address: Option<SocketAddr>,
    in_process: InProcess,
    clients: JoinHandle<()>,
    admin: JoinHandle<()>,
    upkeep: JoinHandle<()>,
    stopping: CancellationToken,
    closing: CancellationToken,
}

impl Serving {
    /// The address of the client port.
    pub const fn clients(&self) -> SocketAddr {
        self.clients_address
    }

    /// The address of the admin port.
    pub const fn admin(&self) -> SocketAddr {
        self.admin_address
    }

    /// The address of the main Kafka port, if there is one.
    pub const fn kafka(&self) -> Option<SocketAddr> {
        self.kafka_address
    }

    #[doc(hidden)]
    pub fn in_process(&self) -> InProcess {
        self.in_process.clone()
    }

    /// Waits until one of the tasks that serve the ports has panicked. The process must exit then. Don't call it after a drain.
    pub async fn failed(&mut self) -> JoinError {
        let ended = tokio::select! {
            ended = &mut self.clients => ended,
            ended = &mut self.admin => ended,
            ended = &mut self.upkeep => ended,
        };
        ended.expect_err("the tasks return only after a drain")
    }

    /// Drains the client port and a single node's Kafka ports, and returns whether all requests finished within `limit`.
    ///
    /// It stops accepting connections, ends tailing reads and append sessions, and waits for the requests in flight. Those that remain
    /// after `limit` are aborted. The admin port stays open and reports that the node is not ready.
    pub async fn drain(&mut self, limit: Duration) -> bool {
        self.stopping.cancel();
        if self.clients.is_finished() {
            return true;
        }
        let finished = tokio::time::timeout(limit, &mut self.clients).await.is_ok();
        if !finished {
            self.clients.abort();
        }
        finished
    }

    /// Closes the remaining ports too, after waiting at most one second for their requests in flight.
    pub async fn close(mut self) {
        self.stopping.cancel();
        self.closing.cancel();
        // Nothing depends on whether the last responses were delivered.
        let _ = tokio::time::timeout(Duration::from_secs(1), &mut self.admin).await;
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.stopping.cancel();
        self.clients.abort();
        self.admin.abort();
        self.upkeep.abort();
    }
}

#[cfg(test)]
mod tests;

//! Contacts one address, step by step, so that a failure has a precise cause.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use duramen_config::tls::Certificate;
use duramen_replication::peers::{RpcError, Tcp, Transport as _, request_status};
use duramen_types::{Clock as _, FeatureLevel, SystemClock};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};

use super::RETRY_INTERVAL;
use super::responder::Description;

const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// The variants are in the order of the steps.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Failure {
    #[error("the name doesn't resolve ({0}); correct cluster.join, listen.advertise_peers or the DNS record")]
    Name(String),
    #[error(
        "can't connect ({0}); run this check or a node there at the same time, and check listen.peers and the firewall"
    )]
    Connect(String),
    #[error(
        "the port is open, but silent; stop a node that is still waiting for its cluster, and run this check there"
    )]
    Silent,
    #[error(
        "the TLS handshake failed ({0}); both machines need [peers] with the same CA and name, and this must be the peer port"
    )]
    Tls(String),
    #[error(
        "no peer responds ({0}); check that this is the peer port, and that both machines or neither have [peers]"
    )]
    Protocol(String),
}

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) socket: SocketAddr,
    pub(super) description: Description,
    /// `None` for another check.
    pub(super) node_version: Option<String>,
    /// How many seconds its clock is ahead. The error is at most half of `round_trip`.
    pub(super) clock_offset: f64,
    pub(super) round_trip: Duration,
}

pub(super) struct Prober<'a> {
    pub(super) network: &'a Tcp,
    pub(super) certificate: Option<&'a Certificate>,
    pub(super) own: &'a Description,
    pub(super) deadline: Instant,
}

impl Prober<'_> {
    /// Retries until the deadline. It returns the attempt that got furthest, because the other check may have exited since.
    pub(super) async fn probe(&self, address: &str) -> Result<Peer, Failure> {
        let mut result = self.attempt(address).await;
        while Instant::now() < self.deadline
            && let Err(earlier) = result
        {
            sleep(RETRY_INTERVAL).await;
            result = self.attempt(address).await.map_err(|failure| failure.max(earlier));
        }
        result
    }

    async fn attempt(&self, address: &str) -> Result<Peer, Failure> {
        let resolved =
            in_time(lookup_host(address)).await.map_err(|error| Failure::Name(error.to_string()))?;
        let resolved = Vec::from_iter(resolved);
        let unreachable = |error| Failure::Connect(format!("{resolved:?}: {error}"));
        let connection = in_time(TcpStream::connect(&resolved[..])).await.map_err(unreachable)?;
        let socket = connection.peer_addr().map_err(unreachable)?;
        if let Some(certificate) = self.certificate {
            timeout(STEP_TIMEOUT, certificate.connect(connection))
                .await
                .or(Err(Failure::Silent))?
                .map_err(|error| Failure::Tls(error.to_string()))?;
        }
        let measure = async || {
            timeout(STEP_TIMEOUT, self.measure(address, socket))
                .await
                .or(Err(Failure::Silent))?
                .map_err(|error| Failure::Protocol(error.to_string()))
        };
        // The first measurement includes the time to connect.
        let first = measure().await?;
        Ok(measure().await.ok().filter(|second| second.round_trip < first.round_trip).unwrap_or(first))
    }

    async fn measure(&self, address: &str, socket: SocketAddr) -> Result<Peer, RpcError> {
        let limit = 2 * STEP_TIMEOUT;
        let mut sent = Instant::now();
        let response = self.network.send(address, self.own.encode(), limit).await?;
        let (description, node_version) = match Description::decode(&response) {
            Some(description) => (description, None),
            // A node has rejected that request.
            None => {
                sent = Instant::now();
                let node = request_status(self.network, address, FeatureLevel::NEWEST, limit).await?.status;
                let description = Description {
                    process: node.process,
                    address: node.address,
                    join: [].into(),
                    shards: Some(node.shards),
                    archive: None,
                    time: node.wall,
                };
                (description, Some(node.version))
            }
        };
        let round_trip = sent.elapsed();
        let midpoint = SystemClock::new().now().before(round_trip / 2);
        let clock_offset =
            description.time.since(midpoint).as_secs_f64() - midpoint.since(description.time).as_secs_f64();
        Ok(Peer { socket, description, node_version, clock_offset, round_trip })
    }
}

async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(STEP_TIMEOUT, step).await?
}

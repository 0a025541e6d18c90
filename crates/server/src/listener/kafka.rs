//! The Kafka ports, and the addresses that they advertise.

mod connection;
mod frames;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use duramen_config::tls::{Connection, local_endpoint};
use duramen_node::call::interruptible;
use duramen_node::kafka::Listener;

use self::frames::{FrameBudgets, WIDE_FRAME_BYTES};
use super::accept::{Accepted, Acceptor, ConnectionError};
use super::request_body::ReceiveBudget;
use crate::edge::Edge;
use crate::kafka::ProtocolError;
use crate::warnings::Warnings;

/// Kafka's default for `connections.max.idle.ms`. Some clients connect long before their first request, and never reconnect.
const QUIET_TIMEOUT: Duration = Duration::from_secs(600);
/// The total memory of large requests that are being handled. The largest request takes nearly all of it.
const DECODE_BUDGET_BYTES: usize = 256 << 20;
/// An ordinary frame may exceed `log.batch_limit` by this much, so that a batch just above the limit gets an error code.
const FRAME_OVERHEAD_BYTES: usize = 1 << 20;
/// The total memory of wide frames, and how long one waits for it. Clients give up sooner.
const WIDE_BUDGET_BYTES: usize = 2 * WIDE_FRAME_BYTES;
const WIDE_BUDGET_TIMEOUT: Duration = Duration::from_secs(60);

/// The state that the Kafka ports of a node share.
pub(super) struct KafkaPorts {
    edge: Arc<Edge>,
    frame_budgets: FrameBudgets,
    decode_budget: ReceiveBudget,
    warnings: Warnings,
}

impl KafkaPorts {
    pub(super) fn new(edge: Arc<Edge>, receive_budget: ReceiveBudget) -> Arc<Self> {
        let decode_budget = ReceiveBudget::new(
            DECODE_BUDGET_BYTES,
            edge.config.listen.header_timeout,
            Arc::clone(&edge.metrics),
        );
        let batch_limit = usize::try_from(edge.config.log.batch_limit.as_u64()).unwrap_or(usize::MAX);
        let frame_budgets = FrameBudgets {
            max_ordinary_bytes: batch_limit.saturating_add(FRAME_OVERHEAD_BYTES),
            ordinary: receive_budget,
            wide: ReceiveBudget::new(WIDE_BUDGET_BYTES, WIDE_BUDGET_TIMEOUT, Arc::clone(&edge.metrics)),
        };
        Arc::new(Self { edge, frame_budgets, decode_budget, warnings: Warnings::default() })
    }

    /// Serves one port. Without an `advertised` address, each connection advertises the address that it has reached.
    pub(super) async fn serve(
        self: Arc<Self>,
        acceptor: Acceptor,
        is_external: bool,
        advertised: Option<String>,
    ) {
        Acceptor { quiet_timeout: Some(QUIET_TIMEOUT), ..acceptor }
            .run(move |accepted| {
                Arc::clone(&self).serve_connection(accepted, is_external, advertised.clone())
            })
            .await;
    }

    async fn serve_connection(
        self: Arc<Self>,
        accepted: Accepted,
        is_external: bool,
        advertised: Option<String>,
    ) -> Result<(), ConnectionError> {
        let client = accepted.origin.client;
        let address = advertised.map_or_else(|| reached_address(&accepted.stream), Ok)?;
        let served =
            interruptible(client, connection::serve(&self, Listener { is_external, address }, accepted))
                .await;
        Ok(served
            .map_err(|_| "its token is no longer valid, or its tenant has too many open calls")?
            .inspect_err(|error| self.warn(client, error))?)
    }

    /// The client sees only that its connection was closed, so the reason must be in the server log.
    fn warn(&self, client: SocketAddr, error: &ProtocolError) {
        if !matches!(error, ProtocolError::Io(_)) && self.warnings.is_due(error.to_string()) {
            tracing::warn!(%client, %error, "closed a Kafka connection");
        }
    }
}

fn reached_address(connection: &Connection) -> std::io::Result<String> {
    let (local, server_name) = local_endpoint(connection)?;
    Ok(server_name.map_or_else(
        || SocketAddr::new(local.ip().to_canonical(), local.port()).to_string(),
        |name| format!("{name}:{}", local.port()),
    ))
}

/// The default address of a cluster member's port: its peer host, unless that is an IP address on which the port doesn't listen.
pub(super) fn member_address(peer_address: &str, bound: SocketAddr) -> Option<String> {
    let (host, _) = peer_address.rsplit_once(':')?;
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(_) if !bound.ip().is_unspecified() => Some(bound.to_string()),
        _ => Some(format!("{host}:{}", bound.port())),
    }
}

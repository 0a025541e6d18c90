//! A node's logs, metrics and traces.

mod access;
mod build;
mod cloudwatch;
mod cursors;
mod exposition;
mod journal;
mod json_lines;
mod kafka;
mod logs;
mod metrics;
mod mirrors;
mod moved_targets;
mod names;
mod placement;
mod process;
mod reference;
mod requests;
mod sampling;
mod traces;

pub use access::AccessMetrics;
pub use build::Build;
pub use cloudwatch::EmfLines;
pub use cursors::{CursorId, Found, Look, ShownCursors};
#[doc(no_inline)]
pub use duramen_config::Patterns;
pub use journal::print_error;
pub use kafka::{GroupSample, KafkaMetrics, TransactionAges};
pub use logs::{Error as LogsError, LogLevel, Started, start};
pub use metrics::{ConnectionMetrics, Gauged, Metrics, Port, ReadSource};
pub use placement::PlacementMetrics;
pub use reference::metrics_reference;
pub use requests::{Asked, Ended, Endpoint, Protocol};
pub use sampling::{ArchiveUse, ClusterUse, Observed, PeerUse, TenantUse};
pub use traces::{Traces, continue_trace, is_in_trace, number};

/// The version of this library.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The value of `DURAMEN_COMMIT` when this library was compiled, or "unknown". [`Build::current`] has the binary's commit.
pub const COMMIT: &str = match option_env!("DURAMEN_COMMIT") {
    Some(commit) if !commit.is_empty() => commit,
    _ => "unknown",
};

#[cfg(test)]
mod tests;

//! A node without its network interfaces: the operations that gRPC, HTTP and embedding programs call.

pub mod access;
pub mod archive;
pub mod call;
mod compat;
#[cfg(test)]
mod golden_requests;
mod node;
pub mod shell;

#[doc(hidden)]
pub use compat::*;
#[doc(no_inline)]
pub use duramen_api::{self as api, Encoder, NO_TIMESTAMP, status};
pub use node::{
    Environment, Extent, Failure, LogDriver, Node, PendingAppend, Position, ReadSession, StartError,
    StartupStatus, has_had_peers,
};
#[doc(no_inline)]
pub use {duramen_config as config, duramen_telemetry as telemetry};

#[cfg(test)]
mod golden {
    //! The golden files in `tests/golden`. Their tests are beside the formats.

    use duramen_golden::{Golden, golden};

    pub const GOLDEN: Golden = golden!();
}

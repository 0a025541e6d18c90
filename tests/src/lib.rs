//! Support for end-to-end tests: a real object store, the workspace's binaries, and nodes that run as processes.
//!
//! - [`s3_server()`] returns the S3 server of this run, which is MinIO if available. [`Bucket`] is a test's own bucket on that server, and
//!   [`Bucket::session`] issues temporary credentials for it. [`S3Server::in_process`] and [`S3Server::minio`] start a specific kind of
//!   server.
//! - [`programs()`] builds the four binaries once and returns their paths. [`released_programs()`] does the same for the last release.
//! - [`example()`] builds the examples of the workspace's crates and returns the path of one.
//! - [`Tool`] runs a binary to completion. [`Shell`] runs the commands in a document.
//! - [`NodeProcess`] is a running `duramen serve` that can be killed, stopped and restarted. Its output is shown when a test panics.
//! - [`wait_for_cluster_permit()`] limits the number of clusters that run at once.
//! - [`copy_directory()`] copies a data directory.
//! - [`Load`] appends numbered records until it is stopped, and tracks which of them must be in the log.
//! - [`OtherHost`] is a network namespace, from which connections can be left half open.
//! - [`Authority`] signs certificates.
//! - [`Proxy`] is a running nginx or HAProxy.
//! - [`SmallDisk`] is a small separate file system that a test can fill.
//! - [`setting()`] reads a test parameter from the environment.
//! - [`tool()`] finds an external tool, and [`run()`] runs it. [`skip()`] reports a test that this machine has to skip.
//!
//! Everything here is synchronous, and may also be called from an async test. There are no fixed delays: every wait is for a condition,
//! with a [`Deadline`]. Servers and processes stop when their handle is dropped, even if the test fails.

mod authority;
mod clusters;
mod compat;
mod copy;
mod deadline;
mod external;
mod identity;
mod in_process;
mod load;
mod minio;
mod node;
mod other_host;
mod ports;
mod process;
mod programs;
mod proxy;
mod repository;
mod s3;
mod session;
mod setting;
mod shell;
mod small_disk;
mod tool;

pub use authority::{Authority, Pair};
pub use clusters::{FAILOVER_LEASE, LEASE, wait_for_cluster_permit};
#[doc(hidden)]
pub use compat::pass_over;
pub use copy::copy_directory;
pub use deadline::Deadline;
pub use duramen_testing::{needs_full_tier, sample, skip};
pub use external::{common_tool, has_tools, python, run, tool};
pub use identity::{archive_id, cluster_id};
pub use load::{Load, Written, agent, number_of, numbers};
pub use node::{NodeProcess, NodeSettings, start_together};
pub use other_host::OtherHost;
pub use ports::free_addresses;
pub use process::{Process, Signal};
pub use programs::{Programs, example, programs, programs_of_0_3_0, released_programs};
pub use proxy::Proxy;
pub use repository::{text, workspace};
pub use s3::{Bucket, S3Server, ServerKind, minio_program, object_store_used, s3_server};
pub use session::Session;
pub use setting::{setting, test_key_variables};
pub use shell::{Block, Shell, shell_blocks};
pub use small_disk::SmallDisk;
pub use tool::{Ran, Tool};

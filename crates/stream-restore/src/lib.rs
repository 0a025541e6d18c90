//! Restores streams into the running cluster. `docs/internals/stream-restores.md` describes the protocol.
//!
//! Any node plans a restore ([`planner`]), finds its records ([`pieces`]) and commits the [`job`]. The leader of the target's shard then
//! gives the job turns ([`scheduler`]), in which [`protocol`] chooses each step and [`driver`] performs it. An instant restore only has to
//! confirm that expiry knows of it ([`horizon`]). Any other one protects its source from expiry ([`holds`]), and copies the records
//! ([`copier`]). The `Node` methods document the operations. [`stream_history`] lists the events that show which time to restore.
//!
//! The modules form three layers. [`sources`] reads the present and the past, and is all that planning needs. [`jobs`] starts and cancels
//! jobs. [`service`] and [`tenant`] serve requests, and no running job calls them.
//!
//! **This crate is internal.** Its items may change in any release, except for those that `duramen-node` re-exports.

#![allow(rustdoc::private_intra_doc_links, reason = "an internal crate is read with its private items")]

mod copier;
mod driver;
mod effects;
mod groups;
mod holds;
mod horizon;
mod job;
mod jobs;
mod keep_new;
mod last_states;
mod lineage;
mod linked_groups;
mod linked_producers;
mod links;
mod new_consumers;
mod partitioner;
mod pieces;
mod plan;
mod planner;
mod protocol;
mod records;
mod request;
mod revert;
mod rollback;
mod rollback_plan;
mod router;
mod scheduler;
mod service;
mod sources;
pub mod stream_history;
mod tenant;
mod topic;
mod untrim;

pub use self::jobs::{Jobs, audit_detail};
pub use self::scheduler::Scheduler;
pub use self::service::StreamRestores;
pub use self::tenant::restore_tenant;

//! A node's streams and topics: appends, reads, access control, and the jobs that trim and compact them.
//!
//! **This crate is internal.** Its items may change in any release, except for those that `duramen-node` re-exports.
//!
//! A module imports only those of its own row and of later rows, which a test checks.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `compaction` | the passes of key compaction |
//! | `finalize`, `gauges`, `retention`, `cursors`, `reserved_streams`, `certificates` | jobs on top of the data path |
//! | `search`, `decoding`, `activity` | finding records during an incident |
//! | `topics` | streams with several partitions |
//! | `bulk_appends`, `retries` | the appends and failures of background jobs |
//! | `append`, `read` | the data path |
//! | `access_control` | authentication, quotas and the audit trail |

#![allow(rustdoc::private_intra_doc_links, reason = "an internal crate is read with its private items")]

pub mod access_control;
pub mod activity;
pub mod append;
pub mod bulk_appends;
pub mod certificates;
pub mod compaction;
pub mod cursors;
pub mod decoding;
pub mod finalize;
pub mod gauges;
pub mod read;
pub mod reserved_streams;
pub mod retention;
pub mod retries;
pub mod search;
pub mod topics;

#[cfg(test)]
mod golden {
    //! The golden files in `tests/golden`. Their tests are beside the formats.

    use duramen_golden::{Golden, golden};

    pub const GOLDEN: Golden = golden!();
}

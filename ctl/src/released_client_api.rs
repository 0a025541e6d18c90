//! The part of the client's frozen API check that must be compiled outside the client crate.
//!
//! Only another crate notices if an item becomes `pub(crate)` or `#[non_exhaustive]`. The client crate also can't name `serde_json`.
//! The check is described in `crates/client/src/tests/released_api.rs`.

#![expect(
    clippy::needless_lifetimes,
    reason = "the macros declare `'a` whether or not a declaration uses it"
)]

#[macro_use]
#[path = "../../crates/client/src/tests/released_api/macros.rs"]
mod macros;

#[path = "../../crates/client/src/tests/released_api/client.rs"]
mod client;

use bytes::Bytes;
use duramen_client::jsonl::{self, Fields};
use duramen_client::types;
use serde_json::Value;

functions! {
    jsonl::key: fn(&str, Option<&Value>) -> Result<Option<Bytes>, String>;
    jsonl::timestamp: fn(&str, Option<&Value>) -> Result<i64, String>;
    serde_json::from_str: fn(&'a str) -> serde_json::Result<Fields<'a>>;
}

/// Checks that the types implement `Serialize` and `DeserializeOwned`.
macro_rules! serde_types {
    ($($type:ty),+ $(,)?) => {
        functions! {$(
            serde_json::to_value: fn($type) -> serde_json::Result<Value>;
            serde_json::from_value: fn(Value) -> serde_json::Result<$type>;
        )+}
    };
}

serde_types! {
    types::ShardId, types::Index, types::Term, types::Offset, types::StreamId, types::ProducerId, types::NodeId,
    types::ManifestNumber, types::ArchiveId, types::ClusterId, types::SegmentId, types::EntryId, types::Hash, types::HybridTime,
    types::TenantName, types::BranchName, types::StreamName, types::RestorePointName, types::TokenName, types::CursorName,
    types::FencingToken, types::Acknowledgement, types::Compression, types::RescuePolicy, types::TimestampPolicy,
    types::RetentionPolicy, types::StreamConfig, types::access::TokenHash, types::access::Streams,
}

//! The Rust client for Duramen.
//!
//! [`Client`] connects to a node or a cluster and is cheap to clone. [`Client::append`] appends a single batch. [`Client::appender`]
//! appends many records, with batching, pipelining, backpressure and idempotent retries. [`Client::reader`] reads a stream and resumes
//! after a broken connection. The client also manages streams, cursors, tenants and restore points. [`Client::restore_stream`] undoes a
//! deletion, a trim or bad appends.
//!
//! A call is never retried if it could then take effect twice: see [`Error::may_have_had_effect`]. The client remembers the highest hybrid
//! time in any response and sends it with each request, so that its operations are ordered across shards.
//!
//! [`jsonl`] and [`when`] implement the text formats of records and timestamps that all Duramen tools share. They need no connection.
//!
//! # Append, read and commit a position
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/doc_node.rs"));
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (endpoint, _directory, _node) = start_node().await?;
//! use duramen_client::types::batch::Record;
//! use duramen_client::types::{CursorName, StreamName};
//! use duramen_client::{AppenderOptions, Client, ReadFrom, ReadOptions};
//!
//! let client = Client::connect(&endpoint).await?;
//! let orders = StreamName::parse("orders")?;
//!
//! // A record is durable once its acknowledgement has arrived.
//! let appender = client.appender(&orders, AppenderOptions::default());
//! let mut acknowledgements = Vec::new();
//! for value in ["2 books", "1 pen"] {
//!     let record = Record { value: Some(value.into()), timestamp: -1, ..Record::default() };
//!     acknowledgements.push(appender.append(&record).await?);
//! }
//! for acknowledgement in acknowledgements {
//!     acknowledgement.await?;
//! }
//!
//! let mut reader = client.reader(&orders, ReadOptions::default());
//! let first = reader.next().await?.ok_or("the stream is empty")?;
//! assert_eq!(first.record.value, Some("2 books".into()));
//!
//! // A cursor stores the offset of the next record to process.
//! let billing = CursorName::parse("billing")?;
//! client.commit_cursor(&orders, &billing, first.offset.plus(1)).await?;
//! let from = ReadFrom::Cursor(billing);
//! let mut resumed = client.reader(&orders, ReadOptions { from, ..ReadOptions::default() });
//! let second = resumed.next().await?.ok_or("the stream has one record")?;
//! assert_eq!(second.record.value, Some("1 pen".into()));
//! # Ok(())
//! # }
//! ```

mod append;
mod appender;
mod certificate;
mod client;
mod compaction;
mod connections;
mod credentials;
mod cursors;
mod error;
mod groups;
mod history;
mod leaders;
mod mirrors;
mod model;
mod nodes;
mod past;
mod producers;
mod proxy;
mod reader;
mod restores;
mod retry;
mod search;
mod stream_ids;
mod streams;
mod tenants;
mod throttling;
mod token;
mod topics;
mod transactions;

pub use append::{AppendOptions, Appended};
pub use appender::{AckFuture, Appender, AppenderOptions};
pub use client::{Client, ConnectOptions};
pub use compaction::PartitionCompaction;
pub use credentials::{Credentials, is_on_this_machine};
pub use duramen_proto::ErrorCode;
#[doc(inline)]
pub use duramen_text::{encoding as text, jsonl, when};
/// The types in this crate's signatures, such as names, offsets, records and times.
pub use duramen_types as types;
pub use error::{Error, NodeError};
pub use groups::{
    GroupDescription, GroupFilter, GroupInfo, GroupReset, MemberInfo, OffsetChange, PartitionOffset,
    ResetOptions, ResetTarget,
};
pub use history::{StreamEvent, StreamEvents};
pub use mirrors::{MirrorArchive, MirrorList};
pub use model::{ConfigChange, CursorInfo, Page, RestorePoint, StreamInfo, TenantInfo};
pub use past::Past;
pub use reader::{ReadBatch, ReadFrom, ReadOptions, ReadRecord, Reader};
pub use restores::{
    CursorChange, RestoreOptions, RestorePlan, SkippedStream, StreamRestore, TenantRestore,
    TenantRestoreOptions,
};
pub use search::{Decoded, FoundRecord, SearchOptions, SearchPage};
pub use topics::{NewTopic, TopicChange, TopicInfo};
pub use transactions::{TransactionInfo, TransactionPartition};

// The check of the released API names this crate as an external crate would.
#[cfg(test)]
extern crate self as duramen_client;

#[cfg(test)]
mod tests;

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

mod append;
mod appender;
mod client;
mod connections;
mod credentials;
mod cursors;
mod error;
mod history;
mod leaders;
mod model;
mod nodes;
mod past;
mod producers;
mod proxy;
mod reader;
mod restores;
mod retry;
mod stream_ids;
mod streams;
mod tenants;
mod throttling;
mod token;
mod topics;

pub use append::{AppendOptions, Appended};
pub use appender::{AckFuture, Appender, AppenderOptions};
pub use client::{Client, ConnectOptions};
pub use credentials::{Credentials, is_on_this_machine};
pub use duramen_proto::ErrorCode;
#[doc(inline)]
pub use duramen_text::{encoding as text, jsonl, when};
/// The types in this crate's signatures, such as names, offsets, records and times.
pub use duramen_types as types;
pub use error::{Error, NodeError};
pub use history::{StreamEvent, StreamEvents};
pub use model::{ConfigChange, CursorInfo, Page, RestorePoint, StreamInfo, TenantInfo};
pub use past::Past;
pub use reader::{ReadBatch, ReadFrom, ReadOptions, ReadRecord, Reader};
pub use restores::{
    CursorChange, RestoreOptions, RestorePlan, SkippedStream, StreamRestore, TenantRestore,
    TenantRestoreOptions,
};
pub use topics::{NewTopic, TopicChange, TopicInfo};

// The check of the released API names this crate as an external crate would.
#[cfg(test)]
extern crate self as duramen_client;

#[cfg(test)]
mod tests;

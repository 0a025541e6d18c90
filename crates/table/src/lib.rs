//! Tables: the latest value of each key of a stream or topic, in a SQLite file.
//!
//! A [`Follower`] applies the stream's records to the file. A [`Table`] reads the file without contacting the cluster, and SQL clients
//! query the view `latest`. A [`Schema`] adds typed columns and an expiry.
//!
//! # Look up the latest value of a key
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/doc_node.rs"));
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (endpoint, directory, _node) = start_node().await?;
//! # let file = directory.path().join("orders.db");
//! use duramen_client::types::StreamName;
//! use duramen_client::types::batch::Record;
//! use duramen_client::{AppendOptions, Client};
//! use duramen_table::{Follower, Source, Table};
//!
//! let client = Client::connect(&endpoint).await?;
//! let orders = StreamName::parse("orders")?;
//! for status in ["paid", "shipped"] {
//!     let record = Record { key: Some("order-1".into()), value: Some(status.into()), ..Record::default() };
//!     client.append(&orders, &[record], &AppendOptions::default()).await?;
//! }
//!
//! let source = Source::new(client.tenant().clone(), orders);
//! let follower = Follower::open_or_create(&client, &file, source, None).await?;
//! follower.catch_up().await?;
//!
//! let row = Table::open(&file)?.get("order-1")?.ok_or("the key is missing")?;
//! assert_eq!(&row.value[..], b"shipped");
//! # Ok(())
//! # }
//! ```
//!
//! # Invariant
//!
//! After every transaction, the rows of each partition are the fold of its records in `trimmed..next` (see [`Position`]), apart from
//! expired rows that have been deleted. Rows and positions change in the same transaction, so any number of followers may share a file,
//! and may be killed at any time. If the stream no longer has those records, the table is [stale](StaleReason) and serves no rows.

mod apply;
mod attempt;
mod cursor;
mod database;
mod error;
mod extract;
mod feed;
mod follower;
mod generation;
mod inspect;
mod json_path;
mod partition_reader;
mod position;
mod schema;
mod snapshot;
mod source;
mod table;
#[cfg(test)]
mod tests;

pub use error::Error;
pub use extract::Counters;
pub use follower::{Event, Follower};
pub use inspect::{Lag, Sample, sample};
pub use position::{Position, StaleReason};
pub use schema::{Column, ColumnType, Schema, SchemaChange, SchemaError};
pub use source::Source;
pub use table::{Row, Status, Table};

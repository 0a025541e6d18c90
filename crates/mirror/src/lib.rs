//! Mirrors a Kafka cluster into Duramen with identical offsets, and restores topics into Kafka (ADR 53).
//!
//! It uses only Duramen's client and the Kafka protocol. All state is in the log, so a process can be killed at any time.
//!
//! | Module | Job |
//! | --- | --- |
//! | `kafka` | a small Kafka client that returns raw batches |
//! | `config` | TOML and properties files, with their key stores |
//! | `run` | copying records, following the source's changes, and reaching sync points |
//! | `stored` | a mirror's state in Duramen |
//! | `acls` | Kafka's ACLs as records |
//! | `backup` | reading the copies from a node or an archive |
//! | `archived` | waiting until Duramen's archive has a sync point |
//! | `coverage` | how complete a topic's copy is |
//! | `accept`, `check`, `promote`, `restore` | the operator's commands |
//!
//! The futures are not `Send`. Each command runs in one task, because it only moves compressed batches.

mod accept;
mod acls;
mod archived;
mod backup;
mod baseline;
mod check;
mod config;
mod coverage;
mod error;
mod kafka;
mod pattern;
mod promote;
mod restore;
mod run;
mod settings;
mod stored;

pub use self::accept::Acceptance;
#[doc(hidden)]
pub use self::backup::{Backup, Batches};
pub use self::check::{CheckReport, check};
pub use self::config::Config;
pub use self::error::Error;
pub use self::kafka::decode_any_response;
#[doc(hidden)]
pub use self::pattern::TopicPattern;
pub use self::promote::Promotion;
pub use self::restore::{MappedRange, Restore, RestoreOptions, RestorePlan};
#[doc(hidden)]
pub use self::restore::{RestoreArgs, RestoreCommand};
pub use self::run::{Event, Selection, run, select};
#[doc(hidden)]
pub use self::run::{check_token, report_failure};
#[doc(hidden)]
pub use self::stored::Mirrors;
pub use self::stored::{Mirror, Status};

type Result<T = ()> = std::result::Result<T, Error>;

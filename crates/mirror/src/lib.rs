//! Mirrors a Kafka cluster into Duramen with identical offsets, and restores topics into Kafka (ADR 53).
//!
//! It uses only Duramen's client and the Kafka protocol. All state is in the log, so a process can be killed at any time.
//!
//! | Module | Job |
//! | --- | --- |
//! | `kafka` | a small Kafka client that returns raw batches |
//! | `run` | copying records, following the source's changes, and reaching sync points |
//! | `stored` | a mirror's state in Duramen |
//! | `archived` | waiting until Duramen's archive has a sync point |
//! | `coverage` | how complete a topic's copy is |
//! | `accept`, `check`, `promote`, `restore` | the operator's commands |
//!
//! The futures are not `Send`. Each command runs in one task, because it only moves compressed batches.

mod accept;
mod archived;
mod baseline;
mod check;
mod config;
mod coverage;
mod error;
mod kafka;
mod promote;
mod restore;
mod run;
mod settings;
mod stored;

pub use self::accept::Acceptance;
pub use self::check::{CheckReport, check};
pub use self::config::Config;
pub use self::error::Error;
pub use self::kafka::decode_any_response;
pub use self::promote::Promotion;
pub use self::restore::{MappedRange, Restore, RestoreOptions, RestorePlan};
#[doc(hidden)]
pub use self::run::check_token;
pub use self::run::{Event, Selection, run, select};
pub use self::stored::{Mirror, Status};

type Result<T = ()> = std::result::Result<T, Error>;

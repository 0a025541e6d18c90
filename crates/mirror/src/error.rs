//! The errors of all commands, and retries after the transient ones.

use std::sync::Arc;
use std::time::Duration;

use duramen_client::ErrorCode;
use duramen_types::batch;
use kafka_protocol::ResponseError;
use tokio::time::{Instant, sleep};

use crate::Result;

/// Long enough for a broker's restart or an election.
pub(crate) const RETRY_FOR: Duration = Duration::from_secs(60);
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("{0}")]
    Config(String),
    #[error("can't reach Kafka at {address}: {reason}")]
    Unreachable { address: String, reason: String },
    #[error("can't sign in to Kafka at {address}: {reason}")]
    Authentication { address: String, reason: String },
    #[error("Kafka at {address} has sent a malformed or oversized response to {api}")]
    Malformed { address: String, api: &'static str },
    #[error("Kafka at {address} supports no usable version of {api}")]
    Unsupported { address: String, api: &'static str },
    /// `code` is Kafka's error code.
    #[error("Kafka has rejected {what}: {reason}")]
    Kafka { what: String, code: i16, reason: String },
    #[error("the Kafka cluster has the id {found}, but {expected} was expected")]
    ClusterChanged { expected: String, found: String },
    #[error("a record batch is unusable: {}", batch_problem(.0))]
    Batch(#[from] batch::Error),
    #[error(transparent)]
    Duramen(#[from] duramen_client::Error),
    /// An error of a [`Backup`](crate::Backup) that is not a node.
    #[doc(hidden)]
    #[error("{cause}")]
    Backup { cause: Arc<dyn std::error::Error + Send + Sync>, is_not_covered: bool },
    /// A condition that normally ends by itself.
    #[error("{0}")]
    NotReady(String),
    /// A condition that needs an operator.
    #[error("{what}")]
    Rejected { what: String, advice: &'static str },
}

impl Error {
    pub fn rejected(what: impl Into<String>, advice: &'static str) -> Self {
        Self::Rejected { what: what.into(), advice }
    }

    /// A stable code for scripts, and what to do next. Errors from Duramen have their own.
    pub fn code_and_advice(&self) -> (&'static str, &'static str) {
        match self {
            Self::Config(_) => ("mirror_config", "correct the mirror's configuration file"),
            Self::Unreachable { .. } => (
                "kafka_unreachable",
                "check the file's bootstrap servers, TLS and SASL settings, and the brokers' advertised listeners",
            ),
            Self::Authentication { .. } => {
                ("kafka_authentication", "check the file's credentials and certificates")
            }
            Self::Malformed { .. } => {
                ("kafka_malformed", "check that the address is a Kafka listener, and whether it needs TLS")
            }
            Self::Unsupported { .. } => (
                "kafka_unsupported",
                "use Kafka 2.2 or newer, and the address of a broker instead of a controller",
            ),
            Self::Kafka { .. } if self.is_denied() => (
                "kafka_permission",
                "grant Describe, DescribeConfigs and Read on the topics and groups; a restore also needs Create, Write, AlterConfigs and Delete, before Kafka 2.8 IdempotentWrite on the cluster, and for --acls Describe and Alter on the cluster",
            ),
            Self::Kafka { .. } => ("kafka_error", "check the brokers' logs"),
            Self::ClusterChanged { .. } => {
                ("kafka_cluster_changed", "if this is the right cluster, set kafka.cluster_id to its id")
            }
            Self::Batch(_) => {
                ("kafka_batch", "exclude the topic if it has message format 0 or 1, or is corrupt")
            }
            Self::Duramen(_) | Self::NotReady(_) => ("unavailable", "try again"),
            Self::Backup { .. } => ("unavailable", "check the archive with `duramen-restore verify`"),
            Self::Rejected { advice, .. } => ("mirror_rejected", advice),
        }
    }

    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::NotReady(_) => true,
            Self::Kafka { code, .. } => {
                ResponseError::try_from_code(*code).is_some_and(|error| error.is_retriable())
            }
            // The mirror reloads its state after each of these.
            Self::Duramen(error) => {
                error.is_retryable() || matches!(error.code(), ErrorCode::OffsetMismatch | ErrorCode::Fenced)
            }
            _ => false,
        }
    }

    pub(crate) fn is(&self, wanted: ResponseError) -> bool {
        matches!(self, Self::Kafka { code, .. } if *code == wanted.code())
    }

    pub(crate) fn has_code(&self, code: ErrorCode) -> bool {
        matches!(self, Self::Duramen(error) if error.code() == code)
    }

    /// Whether the backup no longer has the requested time.
    pub(crate) fn is_not_covered(&self) -> bool {
        self.has_code(ErrorCode::NotCovered) || matches!(self, Self::Backup { is_not_covered: true, .. })
    }

    pub(crate) fn is_denied(&self) -> bool {
        use ResponseError::{ClusterAuthorizationFailed, GroupAuthorizationFailed, TopicAuthorizationFailed};
        [TopicAuthorizationFailed, GroupAuthorizationFailed, ClusterAuthorizationFailed]
            .into_iter()
            .any(|code| self.is(code))
    }
}

fn batch_problem(error: &batch::Error) -> String {
    match error {
        // The usual message is for a producer.
        batch::Error::Magic { found } => {
            format!("it has message format {found}, but only format 2 can be copied")
        }
        _ => error.to_string(),
    }
}

/// Repeats an operation after transient errors.
pub(crate) async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        match attempt().await {
            Err(error) if error.is_transient() && Instant::now() < deadline => sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
}

//! Kafka's error codes, and their mapping to and from the native ones.
//!
//! Clients decide by the code alone whether they retry, and they treat a code as fatal if the API isn't known to return it.

use duramen_api::{Code, Error};

pub type KafkaResult<T> = Result<T, KafkaError>;

/// The Kafka error codes that a node returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i16)]
#[non_exhaustive]
pub enum ErrorCode {
    UnknownServerError = -1,
    OffsetOutOfRange = 1,
    CorruptMessage = 2,
    UnknownTopicOrPartition = 3,
    LeaderNotAvailable = 5,
    NotLeaderOrFollower = 6,
    RequestTimedOut = 7,
    MessageTooLarge = 10,
    OffsetMetadataTooLarge = 12,
    CoordinatorLoadInProgress = 14,
    CoordinatorNotAvailable = 15,
    NotCoordinator = 16,
    InvalidTopic = 17,
    NotEnoughReplicas = 19,
    InvalidRequiredAcks = 21,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    ClusterAuthorizationFailed = 31,
    UnsupportedSaslMechanism = 33,
    IllegalSaslState = 34,
    UnsupportedVersion = 35,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidReplicationFactor = 38,
    InvalidConfig = 40,
    NotController = 41,
    InvalidRequest = 42,
    PolicyViolation = 44,
    OutOfOrderSequenceNumber = 45,
    InvalidProducerEpoch = 47,
    InvalidTxnState = 48,
    InvalidProducerIdMapping = 49,
    InvalidTransactionTimeout = 50,
    TransactionalIdAuthorizationFailed = 53,
    OperationNotAttempted = 55,
    KafkaStorageError = 56,
    SaslAuthenticationFailed = 58,
    UnknownProducerId = 59,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    FetchSessionIdNotFound = 70,
    InvalidFetchSessionEpoch = 71,
    FencedLeaderEpoch = 74,
    UnknownLeaderEpoch = 75,
    MemberIdRequired = 79,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
    GroupSubscribedToTopic = 86,
    InvalidRecord = 87,
    UnstableOffsetCommit = 88,
    ProducerFenced = 90,
    UnknownTopicId = 100,
    TransactionalIdNotFound = 105,
    FencedMemberEpoch = 110,
    UnreleasedInstanceId = 111,
    UnsupportedAssignor = 112,
    StaleMemberEpoch = 113,
    TransactionAbortable = 120,
    InvalidRegularExpression = 128,
    /// Only a mirror gets this code, which is not one of Kafka's.
    RecordsReverted = duramen_types::mirror::RECORDS_REVERTED,
}

impl ErrorCode {
    /// An error with this code and a message for people.
    pub fn with(self, message: impl Into<String>) -> KafkaError {
        let native = match self {
            Self::UnknownTopicOrPartition | Self::UnknownTopicId => Code::UnknownStream,
            Self::TopicAlreadyExists => Code::StreamExists,
            Self::GroupIdNotFound => Code::UnknownCursor,
            Self::OffsetOutOfRange => Code::OutOfRange,
            Self::TopicAuthorizationFailed
            | Self::GroupAuthorizationFailed
            | Self::ClusterAuthorizationFailed => Code::PermissionDenied,
            _ if self.is_transient() => Code::Unavailable,
            _ => Code::InvalidArgument,
        };
        KafkaError { code: self, cause: Error::new(native, message) }
    }

    /// Whether the request failed because of the cluster's momentary state.
    pub const fn is_transient(self) -> bool {
        matches!(
            self,
            Self::LeaderNotAvailable
                | Self::NotLeaderOrFollower
                | Self::RequestTimedOut
                | Self::NotEnoughReplicas
                | Self::KafkaStorageError
                | Self::NotCoordinator
                | Self::CoordinatorLoadInProgress
                | Self::CoordinatorNotAvailable
                | Self::NotController
        )
    }
}

/// A failed operation, with its code in both protocols.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{code:?}: {cause}")]
pub struct KafkaError {
    pub code: ErrorCode,
    pub cause: Error,
}

impl KafkaError {
    /// Gives a transient error the code for which the clients of some API retry.
    #[must_use]
    pub fn retried_as(self, code: ErrorCode) -> Self {
        if self.code.is_transient() { self.recoded(code) } else { self }
    }

    #[must_use]
    pub fn recoded(self, code: ErrorCode) -> Self {
        Self { code, ..self }
    }
}

impl From<ErrorCode> for KafkaError {
    fn from(code: ErrorCode) -> Self {
        code.with(String::new())
    }
}

/// The mapping for an operation on a partition.
impl From<Error> for KafkaError {
    fn from(cause: Error) -> Self {
        let code = match cause.code {
            Code::InvalidArgument => ErrorCode::InvalidRequest,
            Code::RecordTooLarge | Code::BatchTooLarge => ErrorCode::MessageTooLarge,
            Code::UnknownTenant | Code::UnknownStream => ErrorCode::UnknownTopicOrPartition,
            Code::StreamExists => ErrorCode::TopicAlreadyExists,
            Code::Fenced | Code::LimitReached => ErrorCode::PolicyViolation,
            Code::ProducerFenced => ErrorCode::InvalidProducerEpoch,
            Code::OutOfOrderSequence => ErrorCode::OutOfOrderSequenceNumber,
            Code::OutOfRange => ErrorCode::OffsetOutOfRange,
            Code::DiskFull => ErrorCode::KafkaStorageError,
            Code::Unavailable | Code::ResourceExhausted | Code::RateLimited | Code::ConfigChanged => {
                ErrorCode::NotLeaderOrFollower
            }
            // A producer that was forgotten while its batch was in flight is accepted when it retries.
            Code::UnknownOutcome | Code::UnknownProducer => ErrorCode::RequestTimedOut,
            Code::Corruption => ErrorCode::CorruptMessage,
            Code::PermissionDenied | Code::NotCovered | Code::FutureTime => {
                ErrorCode::TopicAuthorizationFailed
            }
            _ => ErrorCode::UnknownServerError,
        };
        Self { code, cause }
    }
}

impl From<KafkaError> for Error {
    fn from(error: KafkaError) -> Self {
        error.cause
    }
}

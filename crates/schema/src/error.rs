//! Why a key or value was not decoded.

use std::fmt::Display;

/// Any reader of the record sees the message, so it names no address or file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(
        "no schema registry is configured for this tenant; see schema_registry.url and schema_registry.tenants"
    )]
    NoRegistry,
    #[error("the schema registry is unreachable; the server log has the cause")]
    Unreachable,
    #[error(
        "the schema registry sent no schema (HTTP status {0}); check schema_registry.url and the credentials"
    )]
    UnexpectedResponse(u16),
    #[error("the schema was not loaded in time; try again")]
    TimedOut,
    #[error("the schema registry has no schema with this id")]
    UnknownSchema,
    #[error("the schema can't be used: {0}")]
    InvalidSchema(String),
    #[error("the bytes don't match their schema: {0}")]
    InvalidData(String),
    #[error("the data is too large or too deeply nested to decode")]
    TooLarge,
}

// The libraries' messages may quote their whole input.
impl Error {
    pub(crate) fn schema(reason: impl Display) -> Self {
        Self::InvalidSchema(format!("{:.300}", reason.to_string()))
    }

    pub(crate) fn data(reason: impl Display) -> Self {
        Self::InvalidData(format!("{:.300}", reason.to_string()))
    }
}

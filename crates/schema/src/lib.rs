//! Turns keys and values that name a schema of a Schema Registry into JSON text (ADR 44).
//!
//! They do that in a header, or with a prefix of a zero byte and a big-endian schema id. Decoding blocks, both on the CPU and on the
//! registry.

mod avro;
mod client;
mod error;
mod framing;
mod json;
mod protobuf;
mod registry;
mod schema;
#[cfg(test)]
mod tests;

pub use self::client::RegistryOptions;
pub use self::error::Error;
pub use self::framing::Framed;
pub use self::registry::{Decoder, Registry};

/// A decoded key or value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Text {
    /// `avro`, `protobuf` or `json`.
    pub format: &'static str,
    pub json: String,
}

/// Splits a key or value into its schema id and its body, if it has the prefix. Registries issue only positive ids.
pub fn split_prefix(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (id, body) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
    (i32::from_be_bytes(*id) > 0).then_some((u32::from_be_bytes(*id), body))
}

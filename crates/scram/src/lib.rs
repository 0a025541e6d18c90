//! SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802 and RFC 7677) as Kafka clients use them, without channel binding. There is no I/O here.
//!
//! A node's passwords are tokens with 256 random bits, so neither the salt nor the iteration count protects anything. Both therefore follow from
//! the token's name, and the server's challenge can't reveal whether that token exists (ADR 49).

mod client;
mod credential;
mod exchange;
#[cfg(test)]
mod tests;

pub use self::client::ClientExchange;
pub use self::credential::{Credential, Mechanism};
pub use self::exchange::{Error, Exchange, Proof};

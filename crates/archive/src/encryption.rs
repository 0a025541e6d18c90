//! Archive encryption (ADR 33).
//!
//! One random **archive key** encrypts the objects. The archive stores it only in **wrappings**, each of which is encrypted with a key
//! file or a KMS key. A **recovery file** holds the archive key itself.
//!
//! [`Store`](crate::Store) encrypts and decrypts transparently. This module has the formats, and the functions that manage keys.

mod archive_key;
pub(crate) mod cobblestone;
mod key_command;
mod key_file;
mod key_list;
mod key_source;
mod keyring;
mod keys;
mod secret;
#[cfg(test)]
mod tests;
mod wrapping;

pub(crate) use archive_key::ArchiveKey;
pub use archive_key::{ExpectedKeyId, InvalidKeyId, KeyId};
pub use key_file::{KeyFile, is_inside};
pub use key_list::{KeyEntry, KeyList, KeyState, list_keys};
pub use key_source::{InvalidKeySource, KeySource};
pub(crate) use keyring::Keyring;
pub use keys::{RetireError, add_key, check_key, record_export, recovery_file, retire_key};
pub(crate) use secret::Secret;
pub(crate) use wrapping::Wrapping;

//! The key that encrypts an archive's objects, and its public id.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Secret;
use crate::Identity;
use crate::descriptor::Descriptor;

/// Identifies an archive key, and authenticates the archive's identity. It is not secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyId([u8; 16]);

#[derive(Debug, thiserror::Error)]
#[error("a key id has 32 hexadecimal digits; `duramen-archiver key list` shows it")]
#[non_exhaustive]
pub struct InvalidKeyId;

impl TryFrom<String> for KeyId {
    type Error = InvalidKeyId;

    fn try_from(text: String) -> Result<Self, InvalidKeyId> {
        hex::FromHex::from_hex(text).map(Self).map_err(|_| InvalidKeyId)
    }
}

impl From<KeyId> for String {
    fn from(id: KeyId) -> Self {
        id.to_string()
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// The key id that an archive must have. `None`, which is written `none`, requires a plain archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpectedKeyId(pub Option<KeyId>);

impl FromStr for ExpectedKeyId {
    type Err = InvalidKeyId;

    fn from_str(text: &str) -> Result<Self, InvalidKeyId> {
        (text != "none").then(|| text.to_owned().try_into()).transpose().map(Self)
    }
}

impl fmt::Display for ExpectedKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(id) => id.fmt(f),
            None => f.write_str("none"),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ArchiveKey {
    pub identity: Identity,
    pub secret: Secret,
}

impl ArchiveKey {
    pub(crate) fn id(&self) -> KeyId {
        let Identity { archive, shards, created } = self.identity;
        KeyId(self.secret.derive(&[
            b"duramen key id",
            archive.as_bytes(),
            &shards.to_le_bytes(),
            &created.as_micros().to_le_bytes(),
        ]))
    }

    /// The only descriptor that this key is valid for.
    pub(crate) fn descriptor(&self) -> Descriptor {
        Descriptor { identity: self.identity, key_id: Some(self.id()) }
    }

    /// The context that binds an object to this archive and to its path.
    pub(crate) fn context(&self, path: &str) -> Vec<u8> {
        [self.identity.archive.as_bytes(), path.as_bytes()].concat()
    }
}

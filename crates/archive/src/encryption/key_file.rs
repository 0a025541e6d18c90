//! The formats of key files and recovery files. No error quotes their content.

use std::fmt;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{ArchiveKey, KeyId, Secret};
use crate::Identity;

const RECOVERY_FORMAT: &str = "duramen-recovery-key";
const RECOVERY_VERSION: u32 = 1;

/// The content of a key file or a recovery file.
#[derive(Debug, Clone)]
pub struct KeyFile(pub(super) Content);

#[derive(Debug, Clone)]
pub(super) enum Content {
    Key(Secret),
    Recovery(ArchiveKey),
}

#[derive(Serialize, Deserialize)]
struct RecoveryFields {
    format: String,
    version: u32,
    identity: Identity,
    key_id: KeyId,
    archive_key: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidKeyFile {
    #[error(
        "it is neither a recovery file nor 32 random bytes in binary, hexadecimal or base64; \
         create a key with `duramen-archiver key generate`"
    )]
    Unrecognised,
    #[error("it is a recovery file of version {0}, which needs a newer release")]
    Newer(u32),
    #[error("it is a recovery file whose fields don't match its key id; check it for typing mistakes")]
    Altered,
}

impl KeyFile {
    /// Returns a new random key.
    pub fn generate() -> Self {
        Self(Content::Key(Secret::generate()))
    }

    /// Returns the secret text to store in the file.
    pub fn encode(&self) -> Zeroizing<String> {
        let text = match &self.0 {
            Content::Key(secret) => hex::encode(secret.expose()),
            Content::Recovery(key) => serde_json::to_string_pretty(&RecoveryFields {
                format: RECOVERY_FORMAT.to_owned(),
                version: RECOVERY_VERSION,
                identity: key.identity,
                key_id: key.id(),
                archive_key: hex::encode(key.secret.expose()),
            })
            .expect("the fields are text and numbers"),
        };
        Zeroizing::new(text + "\n")
    }

    pub(super) fn decode(bytes: Vec<u8>) -> Result<Self, InvalidKeyFile> {
        // Text of the right length is a password, which a reader of the bucket could guess offline.
        if bytes.iter().any(|byte| !byte.is_ascii_graphic() && !byte.is_ascii_whitespace())
            && let Some(secret) = Secret::from_vec(bytes.clone())
        {
            return Ok(Self(Content::Key(secret)));
        }
        let text =
            Zeroizing::new(duramen_text::encoding::to_text(bytes).ok_or(InvalidKeyFile::Unrecognised)?);
        if let Some(secret) = parse_secret(&text) {
            return Ok(Self(Content::Key(secret)));
        }
        let fields = serde_json::from_str::<RecoveryFields>(&text)
            .ok()
            .filter(|fields| fields.format == RECOVERY_FORMAT);
        let RecoveryFields { version, identity, key_id, archive_key, .. } =
            fields.ok_or(InvalidKeyFile::Unrecognised)?;
        if version > RECOVERY_VERSION {
            return Err(InvalidKeyFile::Newer(version));
        }
        let key = parse_secret(&archive_key).map(|secret| ArchiveKey { identity, secret });
        key.filter(|key| key.id() == key_id)
            .map(|key| Self(Content::Recovery(key)))
            .ok_or(InvalidKeyFile::Altered)
    }
}

/// The name that stands for any recovery file in a list of keys.
pub(super) const RECOVERY_NAME: &str = "recovery-file";

/// Writes the file's public name. For a key, that is a fingerprint, because its path differs between machines.
impl fmt::Display for KeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Content::Key(secret) => {
                write!(f, "key-file:{}", hex::encode(secret.derive::<8>(&[b"duramen key fingerprint"])))
            }
            Content::Recovery(_) => f.write_str(RECOVERY_NAME),
        }
    }
}

/// Parses hexadecimal or base64. Line breaks and padding are ignored.
pub(super) fn parse_secret(text: &str) -> Option<Secret> {
    let text = Zeroizing::new(text.lines().map(str::trim).collect::<String>());
    Secret::from_vec(
        hex::decode(&*text)
            .ok()
            .or_else(|| BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok())?,
    )
}

/// Returns whether `path` is `directory` or lies below it, after symbolic links are resolved. Neither has to exist.
pub fn is_inside(path: &Path, directory: &Path) -> bool {
    let resolve = |path: &Path| -> Option<PathBuf> {
        let path = std::path::absolute(path).ok()?;
        path.ancestors()
            .find_map(|existing| Some(existing.canonicalize().ok()?.join(path.strip_prefix(existing).ok()?)))
    };
    resolve(path).zip(resolve(directory)).is_some_and(|(path, directory)| path.starts_with(directory))
}

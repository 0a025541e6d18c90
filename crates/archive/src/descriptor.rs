//! The content of `archive.json` and `pending.json`. Version 1 describes a plain archive, and version 2 an encrypted one.
//!
//! Version 3 is the `pending.json` of a second archive. Release 0.4.0 rejects it, and so can't take it for an unfinished move.

use bytes::Bytes;
use duramen_types::{ArchiveId, DecodeError, HybridTime};
use serde::{Deserialize, Serialize};

use crate::document::{Document, MAX_DOCUMENT_BYTES};
use crate::encryption::KeyId;
use crate::paths::DocumentKey;
use crate::{AccessProblem, FormatError, Identity, MAX_SHARDS, ObjectKey, Result, Store};

const PLAIN: Document = Document { format: "duramen-archive", oldest: 1, version: 1 };
const ENCRYPTED: Document = Document { version: 2, ..PLAIN };
const SECOND_ARCHIVE: Document = Document { version: 3, ..PLAIN };
const CIPHER: &str = "cobblestone-256";

/// The `archive.json` of an aborted copy. It takes the object's name, so that no concurrent run can finish the copy.
pub(crate) const ABORTED: &[u8] = b"{\"format\":\"duramen-aborted-copy\",\"version\":1}\n";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Descriptor {
    pub identity: Identity,
    /// `None` for a plain archive.
    pub key_id: Option<KeyId>,
}

/// Why a location has `pending.json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// An archive is moving here.
    Move,
    /// The location is a second archive, which follows its source.
    Follow,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Body {
    archive: ArchiveId,
    shards: u16,
    created: HybridTime,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encryption: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_id: Option<KeyId>,
    /// Set exactly in version 3. The checksum doesn't cover the version, so one flipped bit could otherwise make a copy a move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    follows: bool,
}

impl Descriptor {
    /// Reads `archive.json`, without checking it against the store's key.
    pub(crate) async fn read(store: &Store) -> Result<Option<Self>> {
        match store.get_if_present(&ObjectKey::Archive, MAX_DOCUMENT_BYTES).await? {
            Some(bytes) if bytes == ABORTED => Err(AccessProblem::CopyUnfinished.error(
                store,
                "the copy to this location was aborted; to resume it, delete archive.json there",
            )),
            Some(bytes) => {
                Self::decode(&bytes).map(Some).map_err(|error| store.unreadable(&ObjectKey::Archive, error))
            }
            None => Ok(None),
        }
    }

    pub(crate) async fn read_pending_with_purpose(store: &Store) -> Result<Option<(Self, Purpose)>> {
        store.read_document(&DocumentKey::Pending, MAX_DOCUMENT_BYTES, Self::decode_pending).await
    }

    /// Reads the descriptor of the archive, or else that of an unfinished copy.
    pub(crate) async fn read_any(store: &Store) -> Result<Option<Self>> {
        match Self::read(store).await? {
            None => Ok(Self::read_pending_with_purpose(store).await?.map(|(pending, _)| pending)),
            found => Ok(found),
        }
    }

    /// Like [`Self::read_any`], but fails if there is neither.
    pub(crate) async fn require(store: &Store) -> Result<Self> {
        match Self::read_any(store).await? {
            Some(found) => Ok(found),
            None => Err(Identity::explain_absence(store).await?),
        }
    }

    pub(crate) fn body(&self) -> Body {
        let Self { identity: Identity { archive, shards, created }, key_id } = *self;
        Body {
            archive,
            shards,
            created,
            encryption: key_id.map(|_| CIPHER.to_owned()),
            key_id,
            follows: false,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        self.key_id.map_or(PLAIN, |_| ENCRYPTED).encode(&self.body())
    }

    pub(crate) fn encode_pending(&self, purpose: Purpose) -> Bytes {
        match purpose {
            Purpose::Move => self.encode(),
            Purpose::Follow => SECOND_ARCHIVE.encode(&Body { follows: true, ..self.body() }),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let (version, body) = ENCRYPTED.decode_versioned(bytes)?;
        Self::from_body(body, version)
    }

    pub(crate) fn decode_pending(bytes: &[u8]) -> Result<(Self, Purpose), FormatError> {
        let (version, body): (_, Body) = SECOND_ARCHIVE.decode_versioned(bytes)?;
        let purpose = if body.follows { Purpose::Follow } else { Purpose::Move };
        Ok((Self::from_body(body, version)?, purpose))
    }

    fn from_body(body: Body, version: u32) -> Result<Self, FormatError> {
        let Body { archive, shards, created, encryption, key_id, follows } = body;
        let is_copy = version == SECOND_ARCHIVE.version;
        let is_encrypted = if is_copy { key_id.is_some() } else { version == ENCRYPTED.version };
        if is_encrypted && encryption.as_deref() != Some(CIPHER) {
            return Err(FormatError::NotSupported("an unknown encryption format"));
        }
        if encryption.is_some() != is_encrypted || key_id.is_some() != is_encrypted || follows != is_copy {
            return Err(DecodeError::invalid(PLAIN.format, "its fields don't match its version").into());
        }
        if !(1..=MAX_SHARDS).contains(&shards) {
            return Err(DecodeError::invalid(PLAIN.format, format!("it has {shards} shards")).into());
        }
        Ok(Self { identity: Identity { archive, shards, created }, key_id })
    }
}

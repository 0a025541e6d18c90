//! The objects that `copy --finish` leaves in the old archive.
//!
//! `moved.json` decides between destinations, and stops changes to branches. A **fence marker** takes a shard's next manifest number, and
//! stops its writer. It is a manifest frame with a reserved version, so every older release stops at it too.

use bytes::Bytes;
use duramen_types::DecodeError;
use serde::{Deserialize, Serialize};

use crate::document::{Document, MAX_DOCUMENT_BYTES};
use crate::frame::Frame;
use crate::paths::DocumentKey;
use crate::{AccessProblem, Error, FormatError, Result, Store};

const DOCUMENT: Document = Document { format: "duramen-moved", oldest: 1, version: 1 };
const MARKER: Frame = Frame { what: "fence marker", magic: b"DURMANIF", version: u32::MAX };

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, prost::Message)]
#[serde(deny_unknown_fields)]
pub(crate) struct Relocation {
    /// The new archive's URL and endpoint. It is only compared and displayed, and never contacted.
    #[prost(string, tag = "1")]
    pub destination: String,
}

impl Relocation {
    pub(crate) fn to(destination: &Store) -> Self {
        let endpoint = destination.location().and_then(|location| location.endpoint());
        let query = endpoint.map(|endpoint| format!("?endpoint={endpoint}")).unwrap_or_default();
        Self { destination: format!("{}{query}", destination.url().trim_end_matches('/')) }
    }

    pub(crate) async fn read(store: &Store) -> Result<Option<Self>> {
        store.read_document(&DocumentKey::Relocation, MAX_DOCUMENT_BYTES, Self::decode).await
    }

    /// Writes `moved.json`. Fails with [`AccessProblem::Moved`] if it names another destination.
    pub(crate) async fn write(&self, store: &Store) -> Result<()> {
        match store.create_document(&DocumentKey::Relocation, DOCUMENT.encode(self)).await {
            Err(error @ Error::Exists(_)) => {
                Err(Self::read(store).await?.map_or(error, |other| other.error(store)))
            }
            written => written,
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(DOCUMENT.decode(bytes)?)
    }

    pub(crate) fn marker(&self) -> Bytes {
        MARKER.seal(self)
    }

    pub(crate) fn from_marker(bytes: &Bytes) -> Option<Self> {
        MARKER.open(bytes, &[]).ok()
    }

    pub(crate) fn error(&self, store: &Store) -> Error {
        let reason = format!(
            "it has moved to {0:?}; use that archive, once `duramen-archiver copy --finish` has succeeded. If that move was aborted, and \
             a recovery of this bucket has brought its fence back, run `duramen-archiver copy --to {0:?} --abort --destination-lost`",
            self.destination
        );
        AccessProblem::Moved.error(store, reason)
    }
}

/// Returns whether a manifest could not be decoded because it is a fence marker.
pub(crate) fn is_marker_error(error: &DecodeError) -> bool {
    matches!(error, DecodeError::Version { what: "manifest", found, .. } if *found == MARKER.version)
}

/// Fails with [`AccessProblem::Moved`] if the archive has been fenced for a move. Costs one request.
///
/// A move writes `moved.json` before it lists the holds. So if a command checks this under its hold, one of the two sees the other.
pub async fn check_not_moved(store: &Store) -> Result<()> {
    Relocation::read(store).await?.map_or(Ok(()), |relocation| Err(relocation.error(store)))
}

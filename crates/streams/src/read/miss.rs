//! What a reader reports if a batch is not local, and the archive can't supply it either.

use duramen_api::{Code, Error};
use duramen_types::{Index, Offset};

use super::{Extent, Reads};

/// A batch is older than the WAL, in a lost index file, or corrupt. In each case the archive should have it.
#[derive(Debug)]
pub struct Miss {
    pub(super) extent: Extent,
    /// The log index at which the search for the batch stops, which comes from its piece.
    pub(super) until: Option<Index>,
    pub(super) corruption: Option<Error>,
}

impl Miss {
    /// The error for the client after the read from the archive has failed. A local corruption comes first, because it needs a repair.
    pub(super) fn error(&self, reads: &Reads, cold: Error) -> Error {
        let Some(corruption) = self.corruption.clone() else { return cold };
        let stream = &self.extent.name;
        tracing::error!(%stream, error = %cold.message, "the fallback read from the archive failed too");
        reads.corruption.unservable(self.extent.replica(), corruption)
    }
}

/// The error for an offset that neither the WAL nor the archive has.
pub(super) fn missing_offset(extent: &Extent, offset: Offset) -> Error {
    if *extent.replica().archived.borrow() < extent.replica().view.progress().user_end {
        return not_indexed(extent, offset);
    }
    let message = format!(
        "stream {}: offset {offset} is neither in the WAL nor in the archive; run `duramen-restore verify`",
        extent.name
    );
    Error::new(Code::Corruption, message)
}

pub(super) fn not_indexed(extent: &Extent, offset: Offset) -> Error {
    let message = format!(
        "stream {}: offset {offset} is in the WAL, but its index file is missing; it can be read as soon as it is archived",
        extent.name
    );
    Error::new(Code::Unavailable, message)
}

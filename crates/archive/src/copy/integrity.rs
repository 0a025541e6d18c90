//! Keeps the source's corrupt segments and snapshots out of a second archive, where Object Lock might prevent their replacement.
//!
//! The initial transfer skips such an object. Its verification then fails if the object is needed, and the next attempt copies the repaired
//! one.

use bytes::Bytes;
use duramen_types::{ArchiveId, DecodeError};

use crate::{BytesSource, ObjectKey, Result, SegmentIdentity, SegmentIndex, Snapshot};

/// Whether `read`, the result of reading `key`, shows a corrupt segment or snapshot. Only checksums are compared in a segment.
pub(super) async fn is_corrupt(archive: ArchiveId, key: &ObjectKey, read: &Result<Bytes>) -> bool {
    match (key, read) {
        (ObjectKey::Segment { .. } | ObjectKey::Snapshot { .. }, Err(error)) => error.is_damage(),
        (ObjectKey::Segment { branch, shard, id, .. }, Ok(bytes)) if key.is_segment() => {
            let identity = SegmentIdentity { archive, branch: branch.clone(), shard: *shard, segment: *id };
            let source = BytesSource::new(key.to_string(), bytes.clone());
            match SegmentIndex::load(&source, bytes.len() as u64, &identity).await {
                Ok(index) => !index.matches(bytes),
                Err(error) => error.is_damage(),
            }
        }
        (ObjectKey::Snapshot { .. }, Ok(bytes)) => {
            !matches!(Snapshot::decode(bytes), Ok(_) | Err(DecodeError::Version { .. }))
        }
        _ => false,
    }
}

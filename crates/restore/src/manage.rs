//! Administrative commands: showing an object, checking a store, and managing holds.

use std::sync::Arc;

use duramen_archive::encryption::check_key;
use duramen_archive::paths::DocumentKey;
use duramen_archive::{
    AccessProblem, At, CheckReport, Hold, Identity, ObjectKey, Operation, SegmentIdentity, SegmentReader,
    Store, StoreSource, describe, describe_document,
};
use duramen_types::SegmentId;
use serde::Serialize;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{Error, Result};

/// The size limit for an object that is read in full to be shown.
const MAX_SHOWN_BYTES: u64 = 256 << 20;

/// Decodes the object at `key` as JSON. For a segment, returns its trailer.
pub async fn show(store: &Store, key: &str) -> Result<Value> {
    if let Some(parsed) = DocumentKey::parse(key) {
        let at = At { operation: Operation::Read, key: key.into(), url: Arc::clone(store.url()) };
        return Ok(describe_document(store, &parsed).await?.ok_or(duramen_archive::Error::Missing(at))?);
    }
    let Some(parsed) = ObjectKey::parse(key) else {
        return Err(Error::NotAKey { text: key.chars().take(200).collect() });
    };
    if let ObjectKey::Segment { branch, shard, id, .. } = &parsed
        && parsed.is_segment()
    {
        let identity = Identity::open(store).await?;
        let length = store.size(&parsed).await?;
        let segment = SegmentIdentity {
            archive: identity.archive,
            branch: branch.clone(),
            shard: *shard,
            segment: *id,
        };
        return show_segment(store, &parsed, length, &segment).await;
    }
    let bytes = store.get(&parsed, MAX_SHOWN_BYTES).await?;
    Ok(describe(&parsed, &bytes).map_err(|error| store.unreadable(&parsed, error))?)
}

async fn show_segment(
    store: &Store,
    key: &ObjectKey,
    length: u64,
    identity: &SegmentIdentity,
) -> Result<Value> {
    let source = Arc::new(StoreSource::new(store, key.clone()));
    let reader = SegmentReader::open(source, length, identity).await?;
    let trailer = reader.index().trailer();
    let id: SegmentId = trailer.identity.segment;
    Ok(json!({
        "archive": trailer.identity.archive,
        "branch": trailer.identity.branch,
        "shard": trailer.identity.shard,
        "id": id,
        "level": trailer.level,
        "first": trailer.first,
        "end": trailer.end,
        "first_time": trailer.first_time,
        "last_time": trailer.last_time,
        "chain_before": trailer.chain_before,
        "chain_after": trailer.chain_after,
        "batches": trailer.batches,
        "records": trailer.records,
        "record_times": trailer.timestamps,
        "bytes": length,
        "blocks": reader.index().blocks(),
        "entry_pages": reader.index().entry_pages(),
        "stream_pages": reader.index().stream_pages(),
    }))
}

/// The result of checking a store, and the archive that it holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CheckedStore {
    pub report: CheckReport,
    /// `None` if the store has no archive yet.
    pub archive: Option<Identity>,
}

impl CheckedStore {
    /// Whether the store is suitable for an archive.
    pub fn passed(&self) -> bool {
        self.report.passed()
    }
}

/// Checks that the store supports create-only PUT, reads, range reads and listing. Writes one small object and removes it.
pub async fn check(store: &Store) -> Result<CheckedStore> {
    let archive = match Identity::open(store).await {
        Ok(identity) => Some(identity),
        Err(duramen_archive::Error::NoArchive { .. }) => None,
        // The check covers the key of an unfinished copy, so that the nodes' settings can be tried before the switch.
        Err(error) if error.access_problem() == Some(AccessProblem::CopyUnfinished) => {
            check_key(store).await?
        }
        Err(error) if error.access_problem().is_some() => return Err(error.into()),
        // Other errors are left to the check, whose report describes what is wrong with the store.
        Err(error) if error.is_retryable() => return Err(error.into()),
        Err(_) => None,
    };
    Ok(CheckedStore { report: store.check().await, archive })
}

/// Every hold with its latest deadline, lapsed ones included.
pub async fn holds(store: &Store) -> Result<Vec<Hold>> {
    Ok(Hold::list(store).await?)
}

/// Removes the hold `id`. Objects that only this hold protected may then expire.
pub async fn release_hold(store: &Store, id: &str) -> Result<()> {
    let removed = match Uuid::parse_str(id) {
        Ok(id) => Hold::release(store, id).await?,
        Err(_) => 0,
    };
    if removed > 0 {
        return Ok(());
    }
    let known = Hold::list(store).await?.into_iter().map(|hold| hold.id).collect();
    Err(Error::UnknownHold { id: id.chars().take(80).collect(), known })
}

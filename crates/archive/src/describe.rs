//! Renders any archive object as human-readable JSON.

use bytes::Bytes;
use serde_json::{Value, json};

use crate::abandonment::Abandonment;
use crate::cluster_restore::{Founding, RestoreReport};
use crate::copy::LockRecord;
use crate::deletion_marker::Undeletion;
use crate::descriptor::Descriptor;
use crate::encryption::Wrapping;
use crate::manifest::{Checkpoint, Page};
use crate::object_lock::Extension;
use crate::paths::DocumentKey;
use crate::relocation::Relocation;
use crate::second_archive::{Record, SecondArchiveReport};
use crate::{
    Branch, Closed, DeletionMarker, DrillReport, Expired, Floor, FormatError, Hold, MAX_PUT_BYTES, Manifest,
    ObjectKey, Owner, Rewritten, RewrittenKind, Snapshot, Store, Trailer, Verdict,
};

/// Decodes an object and returns its contents as JSON. Hashes and ids are strings, and times are microseconds since 1970.
pub fn describe(key: &ObjectKey, bytes: &Bytes) -> Result<Value, FormatError> {
    let value = match key {
        ObjectKey::Archive => to_json(&Descriptor::decode(bytes)?.body()),
        ObjectKey::Branch(_) => to_json(&Branch::decode(bytes)?),
        ObjectKey::Owner(_) => to_json(&Owner::decode(bytes)?),
        ObjectKey::Manifest { .. } => to_json(&Manifest::decode(bytes)?),
        ObjectKey::Checkpoint { .. } => to_json(&Checkpoint::decode(bytes)?),
        ObjectKey::Page { .. } => to_json(&Page::decode(bytes)?),
        ObjectKey::Closed { .. } => to_json(&Closed::decode(bytes)?),
        ObjectKey::Hold { .. } => to_json(&Hold::decode(bytes)?),
        ObjectKey::Verdict { .. } => to_json(&Verdict::decode(bytes)?),
        ObjectKey::Floor { .. } => to_json(&Floor::decode(bytes)?),
        ObjectKey::Expired { .. } => to_json(&Expired::decode(bytes)?),
        ObjectKey::Check { .. } => json!({ "text": String::from_utf8_lossy(bytes) }),
        ObjectKey::Segment { id, .. } => match Rewritten::of(*id).map(|rewritten| rewritten.kind) {
            Some(RewrittenKind::Base) => to_json(&Checkpoint::decode(bytes)?),
            Some(RewrittenKind::BasePage) => to_json(&Page::decode(bytes)?),
            _ => segment(bytes)?,
        },
        ObjectKey::Snapshot { .. } => snapshot(&Snapshot::decode(bytes)?),
    };
    Ok(value)
}

/// Reads an object and returns its contents like [`describe`]; `None` if it does not exist.
pub async fn describe_document(store: &Store, key: &DocumentKey) -> crate::Result<Option<Value>> {
    let decode = |bytes: &[u8]| match key {
        DocumentKey::DeletionMarker(_) => DeletionMarker::decode(bytes).map(|mut marker| {
            // No tool prints token tables.
            marker.tokens = marker.tokens.map(|_| "***".to_owned());
            to_json(&marker)
        }),
        DocumentKey::Undeletion { .. } => Undeletion::decode(bytes).map(|record| to_json(&record)),
        DocumentKey::AbortLock(_) => LockRecord::decode(bytes).map(|record| to_json(&record)),
        DocumentKey::Pending => {
            Descriptor::decode_pending(bytes).map(|(pending, _)| to_json(&pending.body()))
        }
        DocumentKey::CopyState(_) => Record::decode(bytes).map(|record| to_json(&record)),
        DocumentKey::CopyReport { .. } => SecondArchiveReport::decode(bytes).map(|report| to_json(&report)),
        DocumentKey::LockExtension(_) => Extension::decode(bytes).map(|record| to_json(&record)),
        DocumentKey::Relocation => Relocation::decode(bytes).map(|relocation| to_json(&relocation)),
        DocumentKey::Wrapping(_) => Wrapping::decode(bytes).map(|wrapping| to_json(&wrapping)),
        DocumentKey::Founding(_) => Founding::decode(bytes).map(|founding| to_json(&founding)),
        DocumentKey::Abandonment { .. } => Abandonment::decode(bytes).map(|record| to_json(&record)),
        DocumentKey::RestoreReport { .. } => RestoreReport::decode(bytes).map(|report| to_json(&report)),
        DocumentKey::DrillReport { .. } | DocumentKey::SampleReport { .. } => {
            DrillReport::decode(bytes).map(|report| to_json(&report))
        }
    };
    store.read_document(key, MAX_PUT_BYTES, decode).await
}

/// Describes a segment's trailer, without decoding the entries.
fn segment(bytes: &Bytes) -> Result<Value, FormatError> {
    let tail = bytes.len().saturating_sub(Trailer::LEN);
    let trailer = Trailer::decode(&bytes.slice(tail..))?;
    Ok(json!({
        "archive": trailer.identity.archive,
        "branch": trailer.identity.branch,
        "shard": trailer.identity.shard,
        "segment": trailer.identity.segment,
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
        "bytes": bytes.len(),
    }))
}

/// Describes a snapshot's position and catalog.
fn snapshot(snapshot: &Snapshot) -> Value {
    let state = &snapshot.state;
    let streams = state.streams().map(|(id, stream)| {
        json!({
            "id": id,
            "tenant": stream.tenant,
            "name": stream.name,
            "next": stream.next,
            "trimmed": stream.trimmed,
            "bytes": stream.appended_bytes,
            "created": stream.created,
            "last_append": stream.last_append,
            "cursors": stream.cursors.len(),
            "producers": stream.producers.len(),
        })
    });
    json!({
        "archive": snapshot.archive,
        "branch": snapshot.branch,
        "shard": state.shard(),
        "end": state.end(),
        "time": state.time(),
        "chain": state.chain(),
        "tenants": state.tenants().map(|(name, _)| name).collect::<Vec<_>>(),
        "restore_points": state.restore_points().collect::<Vec<_>>(),
        "streams": streams.collect::<Vec<_>>(),
    })
}

fn to_json(value: &impl serde::Serialize) -> Value {
    serde_json::to_value(value).expect("the types of an archive serialise to JSON without fail")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use duramen_types::{BranchName, ClusterId, HybridTime, Index, NodeId, ShardId};
    use futures::TryStreamExt;
    use uuid::Uuid;

    use super::*;
    use crate::golden::assert_rejects_corruption;
    use crate::manifest::tests::{committer, row_after, rows};
    use crate::store::tests::memory;
    use crate::{BranchView, ClosedShard, Cut, Depth, HistoryPoint, LogOptions};

    /// Builds a small archive with objects of most kinds.
    async fn archive() -> Store {
        let store = memory();
        crate::Identity::open_or_create(&store, 1).await.unwrap();
        let main = BranchName::parse("main").unwrap();
        let root = Branch::open_or_create_root(&store, &main, "test").await.unwrap();
        Owner::claim(&store, &main, ClusterId::from_random([3; 16])).await.unwrap();
        let options = LogOptions { checkpoint_every: 1, rows_per_page: 1 };
        let view = BranchView::open_with(&store, &main, options).await.unwrap();
        let log = view.log(ShardId::ZERO).await.unwrap();
        log.commit(committer(), rows(vec![row_after(log.tip(), 5, &[1, 2], 50)])).await.unwrap();
        let points = vec![log.tip(), HistoryPoint::genesis(ShardId::new(1))];
        let cut = Cut { time: HybridTime::from_micros(50), shards: points };
        let child = Branch::child(&store, &root, BranchName::parse("child").unwrap(), cut, "test").unwrap();
        child.create(&store).await.unwrap();
        let item =
            ClosedShard { shard: ShardId::ZERO, end: Index::new(5), closed: HybridTime::from_micros(60) };
        Closed::new(NodeId::new(1), vec![item], None).write(&store, &main).await.unwrap();
        Hold::place(&store, &main, "a restore", Duration::from_secs(9)).await.unwrap();
        let verdict = Verdict {
            id: Uuid::from_u128(1),
            time: HybridTime::from_micros(70),
            depth: Depth::Full,
            branch: main,
            shards: vec![],
            objects: 1,
            bytes: 2,
            took_ms: 3,
            findings: vec![crate::Finding { key: "k".to_owned(), problem: "p".to_owned() }],
            newest: vec![],
        };
        verdict.write(&store).await.unwrap();
        store
    }

    #[tokio::test]
    async fn describes_every_object_and_rejects_corruption() {
        let store = archive().await;
        let listed: Vec<_> = store.list("", None).try_collect().await.unwrap();
        let mut kinds = BTreeSet::new();
        for object in listed {
            let key = object.key.unwrap();
            kinds.insert(object.path.split('/').nth_back(1).unwrap_or("").to_owned());
            let bytes = store.get(&key, 1 << 20).await.unwrap();
            assert!(describe(&key, &bytes).unwrap().is_object(), "{key}");
            assert_rejects_corruption(&bytes, |bytes| describe(&key, bytes));
        }
        let expected =
            ["", "branches", "checkpoint", "closed", "holds", "main", "manifest", "pages", "verdicts"];
        assert_eq!(kinds.iter().map(String::as_str).collect::<Vec<_>>(), expected);
    }

    #[tokio::test]
    async fn manifest_description_includes_rows() {
        let store = archive().await;
        let key = ObjectKey::parse("main/shard-0000/manifest/00000000000000000000").unwrap();
        let value = describe(&key, &store.get(&key, 1 << 20).await.unwrap()).unwrap();
        assert_eq!(value["rows"][0]["end"], 5);
        assert_eq!(value["rows"][0]["streams"], json!([1, 2]));
        assert_eq!(value["previous_chain"].as_str().unwrap().len(), 64);
    }
}

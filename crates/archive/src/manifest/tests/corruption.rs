//! Tests of corrupt, swapped and malicious manifest-log objects.

use bytes::Bytes;
use duramen_types::DecodeError;

use super::*;
use crate::FormatError;
use crate::frame::Frame;
use crate::manifest::format::Manifest;
use crate::manifest::row::WireRow;

/// The decimal numbers in a message, in order.
fn numbers(text: &str) -> Vec<u64> {
    text.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect()
}

fn manifest() -> Manifest {
    let start = HistoryPoint::genesis(SHARD);
    let first = row_after(start, 3, &[1, 300, 70_000], 50);
    let many: Vec<u64> = (0..600).map(|n| n * 1_000_000).collect();
    let second = SegmentRow { record_times: None, ..row_after(HistoryPoint::after(&first), 1, &many, 60) };
    let snapshot = snapshot_at(HistoryPoint::after(&second));
    Manifest {
        number: ManifestNumber::new(7),
        nonce: uuid::Uuid::from_u128(9),
        committer: committer(),
        created: HybridTime::from_micros(1_700_000_000_000_000),
        previous_end: start.end,
        previous_chain: start.chain,
        rows: vec![Arc::new(first), Arc::new(second)],
        snapshots: vec![snapshot],
        checkpoint: Some(ManifestNumber::new(5)),
        level: FeatureLevel::BASE,
    }
}

const MANIFEST: Frame = Frame { what: "manifest", magic: b"DURMANIF", version: 1 };

#[derive(Clone, PartialEq, prost::Message)]
struct PartialManifest {
    #[prost(message, repeated, tag = "8")]
    rows: Vec<WireRow>,
    #[prost(bytes = "bytes", repeated, tag = "9")]
    removed: Vec<Bytes>,
    #[prost(uint64, repeated, tag = "11")]
    removed_snapshots: Vec<u64>,
}

#[test]
fn excess_rows_are_rejected_before_allocation() {
    let partial = PartialManifest { rows: vec![WireRow::default(); 1_000_000], ..PartialManifest::default() };
    let error = Manifest::decode(&MANIFEST.seal(&partial)).unwrap_err();
    // Only the check of the repeat count names the field's tag.
    let FormatError::Damaged(DecodeError::Invalid { reason, .. }) = &error else { panic!("{error}") };
    assert_eq!(numbers(reason), [8], "{error}");
}

#[test]
fn length_past_the_object_is_rejected() {
    let mut bytes = MANIFEST.seal(&PartialManifest::default()).to_vec();
    bytes.truncate(16);
    bytes[12..16].copy_from_slice(&u32::MAX.to_le_bytes());
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    let error = Manifest::decode(&bytes.into()).unwrap_err();
    assert!(matches!(error, FormatError::Damaged(DecodeError::Truncated { .. })), "{error}");
}

#[test]
fn unsupported_features_are_rejected_by_name() {
    let row = WireRow::from(&*manifest().rows[0]);
    let encrypted = WireRow { wrapped_key: Some(Bytes::from_static(b"key")), ..row.clone() };
    let dropped = WireRow { batches_dropped: true, ..row };
    assert_eq!(encrypted.into_row("row").unwrap_err(), FormatError::NotSupported("encryption"));
    assert!(matches!(dropped.into_row("row").unwrap_err(), FormatError::NotSupported(_)));
    let merged =
        PartialManifest { removed: vec![Bytes::from_static(&[1; 16])], ..PartialManifest::default() };
    let expired = PartialManifest { removed_snapshots: vec![0], ..PartialManifest::default() };
    for (partial, feature) in [(merged, "merg"), (expired, "expir")] {
        let error = Manifest::decode(&MANIFEST.seal(&partial)).unwrap_err();
        assert!(matches!(&error, FormatError::NotSupported(name) if name.contains(feature)), "{error}");
    }
    let newer = Frame { version: 3, ..MANIFEST }.seal(&PartialManifest::default());
    let error = Manifest::decode(&newer).unwrap_err();
    assert!(
        matches!(error, FormatError::Damaged(DecodeError::Version { found: 3, supported: 2, .. })),
        "{error}"
    );
}

async fn swap(store: &Store, a: &ObjectKey, b: &ObjectKey) {
    let left = store.get(a, 1 << 20).await.unwrap();
    let right = store.get(b, 1 << 20).await.unwrap();
    for (key, bytes) in [(a, right), (b, left)] {
        store.delete(key).await.unwrap();
        store.create(key, bytes).await.unwrap();
    }
}

#[tokio::test]
async fn swapped_manifests_are_reported_and_pages_rebuilt() {
    let store = memory();
    let log = open(&store, SMALL_PAGES).await;
    for _ in 0..14 {
        extend(&log).await.unwrap();
    }
    let key = |number| ObjectKey::Manifest {
        branch: main_branch(),
        shard: SHARD,
        number: ManifestNumber::new(number),
    };
    let reopen = || async {
        ManifestLog::open(&store, &main_branch(), SHARD, HistoryPoint::genesis(SHARD), SMALL_PAGES).await
    };
    swap(&store, &key(12), &key(13)).await;
    let error = reopen().await.unwrap_err().to_string();
    assert!(error.contains(&key(12).to_string()) && error.contains("manifest 13"), "{error}");
    swap(&store, &key(12), &key(13)).await;
    let rows = collect_rows(log.rows().cursor(Index::ZERO, None)).await;
    let pages: Vec<_> = log.state().pages.iter().map(|page| page.id).collect();
    let page = |id| ObjectKey::Page { branch: main_branch(), shard: SHARD, id };
    swap(&store, &page(pages[0]), &page(pages[1])).await;
    let log = reopen().await.unwrap();
    assert_eq!(
        collect_rows(log.rows().cursor(Index::ZERO, None)).await,
        rows,
        "the manifests have the pages' rows"
    );
    store.delete(&key(1)).await.unwrap();
    let error = reopen().await.unwrap().rows().containing(Index::ZERO).await.unwrap_err();
    assert!(matches!(&error, Error::Gap { reason, .. } if numbers(reason) == [1]), "{error}");
}

#[tokio::test]
async fn corrupt_checkpoints_never_shorten_the_log() {
    let store = memory();
    let log = open(&store, SMALL_PAGES).await;
    for _ in 0..14 {
        extend(&log).await.unwrap();
    }
    let rows = collect_rows(log.rows().cursor(Index::ZERO, None)).await;
    let reopen = || async {
        ManifestLog::open(&store, &main_branch(), SHARD, HistoryPoint::genesis(SHARD), SMALL_PAGES).await
    };
    let checkpoint = |number| ObjectKey::Checkpoint {
        branch: main_branch(),
        shard: SHARD,
        number: ManifestNumber::new(number),
    };
    for number in [11, 8, 5, 2] {
        let key = checkpoint(number);
        let mut bytes = store.get(&key, 1 << 20).await.unwrap().to_vec();
        bytes[30] ^= 1;
        store.delete(&key).await.unwrap();
        store.create(&key, bytes).await.unwrap();
        let reopened = reopen().await.unwrap();
        assert_eq!((reopened.next_number(), reopened.tip()), (log.next_number(), log.tip()));
        assert_eq!(
            collect_rows(reopened.rows().cursor(Index::ZERO, None)).await,
            rows,
            "without checkpoint {number}"
        );
    }
    extend(&reopen().await.unwrap()).await.unwrap();
    // A checkpoint's key proves that the manifest existed, even if the checkpoint's contents are corrupt.
    store.delete(&checkpoint(14)).await.unwrap();
    for number in 9..15 {
        let number = ManifestNumber::new(number);
        store.delete(&ObjectKey::Manifest { branch: main_branch(), shard: SHARD, number }).await.unwrap();
    }
    let error = reopen().await.unwrap_err();
    assert!(
        matches!(&error, Error::MissingManifest { key, .. } if key.ends_with("manifest/00000000000000000009")),
        "{error}"
    );
}

#[tokio::test]
async fn follower_never_moves_backwards() {
    let store = memory();
    let log = open(&store, SMALL_PAGES).await;
    let follower = open(&store, SMALL_PAGES).await;
    for _ in 0..14 {
        extend(&log).await.unwrap();
    }
    assert_eq!(follower.refresh().await.unwrap(), 14);
    for number in [12, 13].map(ManifestNumber::new) {
        store.delete(&ObjectKey::Manifest { branch: main_branch(), shard: SHARD, number }).await.unwrap();
    }
    // The follower holds enough rows that the refresh restarts from a checkpoint.
    let error = follower.refresh().await.unwrap_err();
    assert!(matches!(&error, Error::Gap { reason, .. } if numbers(reason) == [12]), "{error}");
    assert_eq!(follower.tip(), log.tip());
}

#[tokio::test]
async fn confirm_rejects_a_deleted_or_replaced_manifest() {
    let store = memory();
    let log = open(&store, LogOptions::default()).await;
    let number = extend(&log).await.unwrap();
    assert_eq!(log.confirm(number).await.unwrap(), log.tip().end);
    let key = ObjectKey::Manifest { branch: main_branch(), shard: SHARD, number };
    store.delete(&key).await.unwrap();
    assert!(matches!(log.confirm(number).await, Err(Error::Gap { .. })));
    let competitor = open(&store, LogOptions::default()).await;
    let other = row_after(competitor.tip(), 3, &[], 77);
    competitor.commit(committer(), rows(vec![other])).await.unwrap();
    assert!(matches!(log.confirm(number).await, Err(Error::Damaged { .. })));
}

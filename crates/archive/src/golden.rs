//! Golden-file tests (`tests/golden`) for all archive objects except segments and snapshots.

use std::sync::Arc;

use bytes::Bytes;
use duramen_golden::{Counting, Golden, assert_total_behind_checksums};
use duramen_types::{
    ArchiveId, BranchName, ClusterId, Hash, HybridTime, Index, ManifestNumber, NodeId, SegmentId, ShardId,
    StreamId, Term,
};
use serde_json::Value;
use uuid::Uuid;

use crate::cluster_restore::{Carried, ClusterRestore, Founding, RestoreReport, RestoreStage};
use crate::descriptor::Descriptor;
use crate::manifest::{Checkpoint, Page, PageRef};
use crate::{
    Ancestor, Branch, Closed, ClosedShard, Committer, Cut, Depth, Expired, Finding, Floor, FormatError,
    HistoryPoint, Hold, Identity, Manifest, Owner, SegmentRow, SnapshotRow, StreamFilter, Verdict,
    VerifiedShard,
};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

pub(crate) const GOLDEN: Golden = duramen_golden::golden!();

const CREATED: HybridTime = HybridTime::from_micros(1_700_000_000_000_000);

/// Asserts that every truncation and single-bit flip of `bytes` decodes to an error or to the same value, in bounded memory.
pub(crate) fn assert_rejects_corruption<T: PartialEq + std::fmt::Debug, E: std::fmt::Debug>(
    bytes: &[u8],
    decode: impl Fn(&Bytes) -> Result<T, E>,
) -> T {
    duramen_golden::assert_resists_damage(bytes, |bytes| decode(&Bytes::copy_from_slice(bytes)))
}

/// Asserts that `encoded` matches the golden file, that it decodes to `value`, and that corruption is detected. The decoder must also
/// survive corrupt input whose checksum has been recomputed.
fn assert_golden_round_trip<T: PartialEq + std::fmt::Debug>(
    name: &str,
    value: &T,
    encoded: &Bytes,
    fix_checksum: impl Fn(&mut Vec<u8>),
    decode: impl Fn(&Bytes) -> Result<T, FormatError>,
) {
    let bytes = GOLDEN.assert_golden(name, encoded);
    assert_eq!(&assert_rejects_corruption(&bytes, &decode), value, "{name}");
    assert_total_behind_checksums(&bytes, fix_checksum, |bytes| decode(&Bytes::copy_from_slice(bytes)));
}

/// Recomputes the checksum at the end of a framed object.
fn fix_frame_checksum(bytes: &mut Vec<u8>) {
    bytes.truncate(bytes.len().saturating_sub(4));
    let crc = crc32fast::hash(bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
}

/// Recomputes the checksum in a JSON object's envelope, if the envelope still has one.
fn fix_document_checksum(bytes: &mut [u8]) {
    let find = |what: &[u8]| bytes.windows(what.len()).position(|found| found == what);
    let (Some(crc), Some(body)) = (find(b"\"crc32\":\""), find(b"\"body\":")) else { return };
    let body = body + b"\"body\":".len()..bytes.len().saturating_sub(2);
    let Some(text) = bytes.get(body) else { return };
    let crc32 = format!("{:08x}", crc32fast::hash(text));
    let at = crc + b"\"crc32\":\"".len();
    if let Some(place) = bytes.get_mut(at..at + 8) {
        place.copy_from_slice(crc32.as_bytes());
    }
}

fn name(text: &str) -> BranchName {
    BranchName::parse(text).unwrap()
}

fn hash(byte: u8) -> Hash {
    Hash::from_bytes([byte; 32])
}

#[test]
fn identity_and_owner_match_golden_files() {
    let identity = Identity { archive: ArchiveId::from_bytes([7; 16]), shards: 8, created: CREATED };
    assert_golden_round_trip(
        "archive.json",
        &identity,
        &identity.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Descriptor::decode(bytes).map(|found| found.identity),
    );
    let owner = Owner { cluster: ClusterId::from_bytes([1; 16]), claimed: CREATED };
    assert_golden_round_trip(
        "owner.json",
        &owner,
        &owner.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Owner::decode(bytes),
    );
}

#[test]
fn branches_match_golden_files() {
    let root = Branch {
        name: name("main"),
        ancestry: vec![],
        cut: None,
        creator: "node 1".to_owned(),
        created: CREATED,
        nonce: Uuid::from_u128(9),
        restore: None,
    };
    assert_golden_round_trip(
        "branch-root.json",
        &root,
        &root.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Branch::decode(bytes),
    );
    let point = |end, chain| HistoryPoint { end: Index::new(end), chain, term: Term::new(3), time: CREATED };
    let child = Branch {
        name: name("before"),
        ancestry: vec![
            Ancestor {
                branch: name("main"),
                ends: vec![Index::new(5), Index::new(u64::MAX)],
                time: HybridTime::from_micros(40),
            },
            Ancestor {
                branch: name("other"),
                ends: vec![Index::ZERO, Index::new(u64::MAX)],
                time: HybridTime::from_micros(50),
            },
        ],
        cut: Some(Cut {
            time: HybridTime::from_micros(50),
            shards: vec![HistoryPoint::genesis(ShardId::META), point(u64::MAX, hash(0xab))],
        }),
        ..root
    };
    assert_golden_round_trip(
        "branch-child.json",
        &child,
        &child.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Branch::decode(bytes),
    );
    let restore = ClusterRestore {
        replaces: name("main-restore-001"),
        origins: [name("main")].into(),
        target: serde_json::json!({ "time": 50 }),
        schemas: "_schemas".parse().ok(),
        tokens: true,
        leaves: 3,
        aborts: 1,
        stalls: vec!["default/orders".to_owned()],
    };
    let restore = Branch { name: name("main-restore-002"), restore: Some(restore), ..child };
    assert_golden_round_trip(
        "branch-restore.json",
        &restore,
        &restore.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Branch::decode(bytes),
    );
    let cycle = Branch { name: name("main-restore-001"), ..restore };
    assert!(Branch::decode(&cycle.encode()).is_err());
}

#[test]
fn founding_and_restore_report_match_golden_files() {
    let schemas = [("default".parse().unwrap(), duramen_types::Offset::new(7))].into();
    let carried = Carried { schemas, ..Carried::new(Some("{}"), &[]) };
    let founding = Founding { time: CREATED, source: name("main"), source_end: CREATED.next(), carried };
    assert_golden_round_trip(
        "founded.json",
        &founding,
        &founding.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Founding::decode(bytes),
    );
    let stage = RestoreStage::Blocked("an object is missing".to_owned());
    let report = RestoreReport { time: CREATED, address: Some("n1:7702".to_owned()), stage };
    assert_golden_round_trip(
        "restore-report.json",
        &report,
        &report.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| RestoreReport::decode(bytes),
    );
}

#[test]
fn abandonment_matches_its_golden_file() {
    let abandonment = crate::Abandonment { time: CREATED };
    assert_golden_round_trip(
        "abandoned.json",
        &abandonment,
        &abandonment.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| crate::Abandonment::decode(bytes),
    );
}

#[test]
fn objects_of_a_second_archive_match_their_golden_files() {
    use crate::descriptor::Purpose;
    use crate::object_lock::{Extension, LockMode};
    use crate::second_archive::{
        BranchState, CopyState, Limit, LimitCause, Record, SecondArchiveReport, SourceError, SourceState,
        Stall, StallCode,
    };
    let fix = |bytes: &mut Vec<u8>| fix_document_checksum(bytes);

    let pending =
        (Descriptor::decode(include_bytes!("../tests/golden/archive.json")).unwrap(), Purpose::Follow);
    let encoded = pending.0.encode_pending(pending.1);
    assert_golden_round_trip("pending-copy.json", &pending, &encoded, fix, |bytes| {
        Descriptor::decode_pending(bytes)
    });

    let nonce = Uuid::from_bytes([7; 16]);
    let seeding = Record::Seeding { written: CREATED, nonce };
    assert_golden_round_trip("copy-seeding.json", &seeding, &seeding.encode(), fix, |bytes| {
        Record::decode(bytes)
    });

    let stall =
        Stall { code: StallCode::SourceContradicts, since: CREATED, message: "another history".to_owned() };
    let branch = BranchState {
        nonce: Some(nonce),
        recovery_point: CREATED,
        stall: Some(stall),
        deleted_in_source: true,
        deleted_in_copy: false,
        replaced: false,
    };
    let error = SourceError { since: CREATED, message: "timed out".to_owned() };
    let state = Record::State(CopyState {
        written: CREATED,
        source: SourceState { url: "s3://east/log".to_owned(), error: Some(error) },
        limit: Limit { time: CREATED, cause: LimitCause::Hold(nonce) },
        branches: [(BranchName::default(), branch)].into(),
        waiting: 1,
        restores: 2,
    });
    assert_golden_round_trip("copy-state.json", &state, &state.encode(), fix, |bytes| Record::decode(bytes));

    let report = SecondArchiveReport {
        written: CREATED,
        url: "s3://west/log".to_owned(),
        recovery_point: CREATED,
        lag_seconds: 4,
        problem: Some("stalled".to_owned()),
        is_detached: false,
    };
    assert_golden_round_trip("copy-report.json", &report, &report.encode(), fix, |bytes| {
        SecondArchiveReport::decode(bytes)
    });

    let run = Extension { time: CREATED, mode: LockMode::Compliance, period_seconds: 30 * 24 * 3600 };
    assert_golden_round_trip("lock-extension.json", &run, &run.encode(), fix, |bytes| {
        Extension::decode(bytes)
    });
}

#[test]
fn deletion_marker_and_drill_report_match_golden_files() {
    let marker = crate::DeletionMarker {
        branch: name("before"),
        nonce: Uuid::from_u128(13),
        deleted: CREATED,
        manifests: vec![ManifestNumber::new(1), ManifestNumber::new(7)],
        notes: [(name("before"), vec![0, 0]), (name("main"), vec![0, 2])].into(),
        tokens: Some(r#"{"tokens":[]}"#.to_owned()),
    };
    assert_golden_round_trip(
        "deleted.json",
        &marker,
        &marker.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| crate::DeletionMarker::decode(bytes),
    );
    let undeletion = crate::deletion_marker::Undeletion { deleted: CREATED };
    assert_golden_round_trip(
        "undeleted.json",
        &undeletion,
        &undeletion.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| crate::deletion_marker::Undeletion::decode(bytes),
    );
    let report = crate::DrillReport {
        branch: name("main"),
        time: CREATED.next(),
        target_time: Some(CREATED),
        latest: true,
        restore_ms: 56,
        took_ms: 78,
        bytes: 3456,
        streams: 2,
        records: 12,
        cursors: 1,
        failure: Some("it differs".to_owned()),
        failed_ranges: Vec::new(),
    };
    assert_golden_round_trip(
        "drill.json",
        &report,
        &report.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| crate::DrillReport::decode(bytes),
    );
}

#[test]
fn hold_matches_golden_file() {
    let hold = Hold {
        id: Uuid::from_u128(10),
        branch: name("main"),
        reason: "hydrate to \"/data\"".to_owned(),
        written: CREATED,
        deadline: CREATED.next(),
    };
    assert_golden_round_trip(
        "hold.json",
        &hold,
        &hold.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Hold::decode(bytes),
    );
}

#[test]
fn retention_horizon_and_expiry_note_match_golden_files() {
    let kept = crate::Kept { time: CREATED, ends: vec![Index::new(3), Index::new(18)] };
    let floor = Floor {
        number: 9,
        nonce: Uuid::from_u128(12),
        written: CREATED.next(),
        age_seconds: 691_200,
        runs: crate::Witness { latest: CREATED.next(), seconds: 691_200 },
        writers: crate::Witness { latest: CREATED, seconds: 600_000 },
        lost: ["branches/old.json".to_owned()].into(),
        window_seconds: 2_592_000,
        time: CREATED,
        branches: [(name("main"), Some(kept)), (name("copy-main"), None)].into(),
        holds: [(Uuid::from_u128(10), 7)].into(),
        merging: None,
    };
    assert_golden_round_trip(
        "floor.json",
        &floor,
        &floor.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Floor::decode(bytes),
    );
    let tip = crate::HistoryPoint { end: Index::new(18), ..crate::HistoryPoint::genesis(ShardId::new(1)) };
    let id = "00000008-6d67-8002-8000-000000000001".parse().unwrap();
    let base = crate::BaseRef {
        id,
        hash: tip.chain,
        first: Index::ZERO,
        tip,
        manifest: ManifestNumber::new(5),
        level: 3,
    };
    let key = base.key(&name("main"), ShardId::new(1));
    let path = format!("main/shard-0001/merged/{:020}-{:020}-{:020}-{id}", 0, 18, 8);
    assert_eq!(crate::ObjectKey::parse(&path), Some(key));
    assert_eq!(crate::ObjectKey::parse(&path.replace("08-00000008", "09-00000008")), None);
    let merging = crate::Merging {
        branches: [(
            name("main"),
            crate::MergedBranch { closed_from: CREATED, bases: [(ShardId::new(1), base)].into() },
        )]
        .into(),
        last_run: Some(crate::RunSummary::default()),
        ..crate::Merging::default()
    };
    let merged = Floor { merging: Some(merging), ..floor };
    assert_golden_round_trip(
        "floor-merged.json",
        &merged,
        &merged.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Floor::decode(bytes),
    );
    let ranges = vec![crate::Noted { first: Index::new(4), end: Index::new(9), due: 604_800 }];
    let note = Expired { branch: name("main"), shard: ShardId::new(1), number: 2, ranges };
    assert_golden_round_trip(
        "expired.json",
        &note,
        &note.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Expired::decode(bytes),
    );
}

#[test]
fn verification_report_matches_golden_files() {
    let shard =
        VerifiedShard { shard: ShardId::new(1), first: Index::ZERO, end: Index::new(18), chain: hash(0xcd) };
    let finding = Finding { key: "main/shard-0001/x".to_owned(), problem: "it is missing".to_owned() };
    let verdict = Verdict {
        id: Uuid::from_u128(11),
        time: CREATED,
        depth: Depth::Full,
        branch: name("main"),
        shards: vec![shard],
        objects: 12,
        bytes: 3456,
        took_ms: 78,
        findings: vec![finding],
        newest: vec!["main/shard-0001/manifest/00000000000000000003".to_owned()],
    };
    assert_golden_round_trip(
        "verdict.json",
        &verdict,
        &verdict.encode(),
        |bytes| fix_document_checksum(bytes),
        |bytes| Verdict::decode(bytes),
    );
    let older = Verdict { newest: vec![], ..verdict };
    // No release writes version 1 any more, so this file is never regenerated.
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/verdict-v1.json");
    let first = std::fs::read(file).unwrap();
    let read = assert_rejects_corruption(&first, |bytes| Verdict::decode(bytes));
    assert_eq!(read, older, "version 1 is read");
}

#[test]
fn closed_timestamps_match_golden_file() {
    let shard = |shard, end, closed| ClosedShard {
        shard: ShardId::new(shard),
        end: Index::new(end),
        closed: HybridTime::from_micros(closed),
    };
    let shards = vec![shard(0, 3, 1_700_000_000_000_100), shard(8, 0, 7)];
    let closed = Closed::new(NodeId::new(1), shards, Some(CREATED));
    assert_golden_round_trip("closed.bin", &closed, &closed.encode(), fix_frame_checksum, Closed::decode);
}

/// A row with an exact filter, and one with a Bloom filter and without records.
fn rows() -> Vec<Arc<SegmentRow>> {
    let exact = SegmentRow {
        id: SegmentId::from_bytes([1; 16]),
        first: Index::ZERO,
        end: Index::new(18),
        first_time: HybridTime::ZERO,
        last_time: CREATED,
        last_term: Term::new(4),
        bytes: 2345,
        records: 12,
        record_times: Some((-5, 1_700_000_000_900)),
        has_user_entries: true,
        chain_before: hash(1),
        chain_after: hash(2),
        streams: StreamFilter::of([1, 300, 70_000].map(StreamId::new)),
        hash: hash(3),
        level: 0,
    };
    let many = StreamFilter::of((0..600).map(|n| StreamId::new(n * 1_000_000)));
    assert!(matches!(many, StreamFilter::Bloom { .. }));
    let bloom = SegmentRow {
        id: SegmentId::from_bytes([2; 16]),
        first: Index::new(18),
        end: Index::new(19),
        first_time: CREATED,
        last_time: CREATED.next(),
        records: 0,
        record_times: None,
        has_user_entries: false,
        chain_before: hash(2),
        chain_after: hash(4),
        streams: many,
        hash: hash(5),
        level: 1,
        ..exact.clone()
    };
    vec![Arc::new(exact), Arc::new(bloom)]
}

fn snapshots() -> Vec<SnapshotRow> {
    vec![SnapshotRow { index: Index::new(18), time: CREATED, chain: hash(2), bytes: 456, hash: hash(6) }]
}

#[test]
fn manifests_match_golden_files() {
    let manifest = Manifest {
        number: ManifestNumber::new(7),
        nonce: Uuid::from_u128(12),
        committer: Committer { cluster: ClusterId::from_bytes([1; 16]), node: NodeId::new(1) },
        created: CREATED,
        previous_end: Index::ZERO,
        previous_chain: hash(1),
        rows: rows(),
        snapshots: snapshots(),
        checkpoint: Some(ManifestNumber::new(5)),
        level: duramen_types::FeatureLevel::BASE,
    };
    let finalized = Manifest { level: duramen_types::FeatureLevel::new(2), ..manifest.clone() };
    for (name, manifest) in [("manifest.bin", manifest), ("manifest-level-2.bin", finalized)] {
        assert_golden_round_trip(name, &manifest, &manifest.encode(), fix_frame_checksum, Manifest::decode);
    }
}

#[test]
fn page_and_checkpoint_match_golden_files() {
    let page = Page { rows: rows(), snapshots: snapshots() };
    let bytes = page.encode();
    assert_golden_round_trip("page.bin", &page, &bytes, fix_frame_checksum, Page::decode);
    let digest = Hash::from_bytes(blake3::hash(&bytes).into());
    let reference = PageRef::of(&page, digest, u64::try_from(bytes.len()).unwrap()).unwrap();
    let first = rows().swap_remove(0);
    let tail = SegmentRow { first: Index::new(19), end: Index::new(20), ..(*first).clone() };
    let checkpoint = Checkpoint {
        number: ManifestNumber::new(255),
        pages: vec![Arc::new(reference)],
        tail: vec![Arc::new(tail)],
        snapshots: snapshots(),
    };
    assert_golden_round_trip(
        "checkpoint.bin",
        &checkpoint,
        &checkpoint.encode(),
        fix_frame_checksum,
        Checkpoint::decode,
    );
}

#[test]
fn fixed_checksum_makes_an_edited_document_decodable() {
    let identity = Identity { archive: ArchiveId::from_bytes([7; 16]), shards: 8, created: CREATED };
    let mut bytes = identity.encode().to_vec();
    let at = bytes.windows(10).position(|found| found == b"\"shards\":8").unwrap();
    bytes[at + 9] = b'9';
    assert!(Descriptor::decode(&bytes).is_err());
    fix_document_checksum(&mut bytes);
    let value: Value = serde_json::from_slice(&bytes).unwrap();
    assert_eq!(value["body"]["shards"], 9);
    assert_eq!(Descriptor::decode(&bytes).unwrap().identity.shards, 9);
}

//! The bytes that nodes exchange: the envelope of every request kind, the peer status and the heartbeat bundle.
//!
//! Nodes of different releases run in one cluster during an upgrade, so these files never change. The bodies of the Raft messages
//! are in `shard/golden.rs`, and those of the restrictions in the node's `access_control/golden.rs`.

use std::time::Duration;

use bytes::Bytes;
use duramen_types::{ArchiveId, ChainValue, ClusterId, FeatureLevel, HybridTime, Index};

use super::{
    Envelope, Hello, KnownPeer, Levels, Message, PeerStatus, ReplicaId, ReplicaReport, Request, RequestKind,
    bundle, decode_response, encode_response, unbundle,
};
use crate::golden::GOLDEN;

const fn joined(index: u64) -> u64 {
    ReplicaId::joined_at(Index::new(index)).get()
}

const TIME: HybridTime = HybridTime::from_micros(1_700_000_000_000_000);

/// The request kinds of 0.2.0, in the order of their codes.
const KINDS: [RequestKind; 14] = [
    RequestKind::Greet,
    RequestKind::Enrol,
    RequestKind::Append,
    RequestKind::Vote,
    RequestKind::PreVote,
    RequestKind::TransferLeader,
    RequestKind::GoOnFrom,
    RequestKind::Committed,
    RequestKind::Propose,
    RequestKind::Flush,
    RequestKind::Leave,
    RequestKind::Heartbeats,
    RequestKind::Snapshot,
    RequestKind::Restrict,
];

#[test]
fn request_envelopes_match_golden_file() {
    let cluster = Some(ClusterId::from_bytes([7; 16]));
    let body = Bytes::from_static(b"body");
    let requests =
        KINDS.map(|kind| Request { kind, cluster, to: 1, from: joined(2), time: TIME, body: body.clone() });
    let encoded: Vec<u8> = requests.iter().flat_map(Request::encode).collect();
    let golden = GOLDEN.assert_golden("peer-requests.bin", &encoded);
    for (bytes, kind) in golden.chunks(golden.len() / KINDS.len()).zip(KINDS) {
        let request = Request::decode(&Bytes::copy_from_slice(bytes)).unwrap();
        assert_eq!((request.kind, request.cluster, request.to, request.from), (kind, cluster, 1, joined(2)));
        assert_eq!((request.time, &request.body), (TIME, &body));
    }
}

#[test]
fn response_envelopes_match_golden_files() {
    for (name, response) in [
        ("peer-response.bin", Ok(Bytes::from_static(b"body"))),
        ("peer-response-rejected.bin", Err("the reason".to_owned())),
    ] {
        let golden = GOLDEN.assert_golden(name, &encode_response(TIME, &response));
        assert_eq!(decode_response(&golden.into()).unwrap(), (TIME, response));
    }
}

/// No two numbers are equal, so that swapped fields show.
fn member_status() -> PeerStatus {
    PeerStatus {
        cluster: Some(ClusterId::from_bytes([7; 16])),
        replica: joined(3),
        address: "10.0.0.3:7701".to_owned(),
        process: 9,
        uptime: Duration::from_secs(2),
        wall: TIME,
        shards: 8,
        archive: Some(ArchiveId::from_bytes([6; 16])),
        branch: "main".to_owned(),
        cut: Some(HybridTime::from_micros(10)),
        version: "0.1.0".to_owned(),
        zone: "eu-west-1a".to_owned(),
        is_new: true,
        available: 13,
        unfit: Some("its disk is full".to_owned()),
        lease: Duration::from_millis(250),
        majority: 2,
        closed: vec![HybridTime::from_micros(15), HybridTime::from_micros(16)],
        reports: vec![ReplicaReport {
            received: 14,
            synced: 12,
            kept: 4,
            marks: vec![(Index::new(5), ChainValue::from_bytes([1; 32]))],
        }],
        known: vec![KnownPeer { replica: 1, address: "10.0.0.1:7701".to_owned(), kept: vec![17, 0] }],
        reaches: vec![1, joined(18)],
    }
}

#[test]
fn peer_status_matches_golden_files() {
    for (name, greeting) in
        [("peer-greeting.bin", member_status()), ("peer-greeting-empty.bin", PeerStatus::default())]
    {
        let golden = GOLDEN.assert_golden(name, &greeting.encode());
        assert_eq!(PeerStatus::decode(&golden).unwrap(), greeting);
    }
}

/// Requests and responses have the same layout. An empty part stands for a shard that didn't respond.
#[test]
fn heartbeat_bundle_matches_golden_file() {
    let parts = [&b"first"[..], b"", b"third"].map(Bytes::from_static);
    let golden = GOLDEN.assert_golden("peer-heartbeats.bin", &bundle(&parts));
    assert_eq!(unbundle(&golden.into()).unwrap(), parts);
}

#[test]
fn requests_of_feature_level_2_match_golden_files() {
    let [supported, pinned, active] = [4, 3, 2].map(FeatureLevel::new);
    let hello = Hello::new(member_status(), Levels { supported, pinned, active });
    let capabilities = super::Capabilities { pipelining: true, quiet_shards: true, ..Default::default() };
    let capable = Hello { capabilities, ..hello.clone() };
    let zonal = Hello { capabilities: super::Capabilities::ALL, ..hello.clone() };
    let last = duramen_types::EntryId { index: Index::new(9), term: duramen_types::Term::new(4) };
    let quiet = vec![super::QuietShard { shard: duramen_types::ShardId::new(3), last }];
    for (name, code, message) in [
        ("peer-hello.bin", 14, Message::Hello(Box::new(hello))),
        ("peer-hello-capabilities.bin", 14, Message::Hello(Box::new(capable))),
        ("peer-hello-zones.bin", 14, Message::Hello(Box::new(zonal))),
        ("peer-quiet-shards.bin", 16, Message::QuietShards(quiet)),
        ("peer-pin.bin", 15, Message::Pin(active)),
    ] {
        let (kind, body) = message.encode();
        let request = Envelope { kind, cluster: None, to: 1, from: 2, time: TIME, body };
        let golden = GOLDEN.assert_golden(name, &request.encode());
        assert_eq!(golden[0], code);
        let request = Envelope::decode(&golden.into()).unwrap();
        assert_eq!(
            format!("{:?}", Message::decode(request.kind, request.body).unwrap()),
            format!("{message:?}")
        );
    }
}

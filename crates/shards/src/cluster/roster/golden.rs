//! A member's `node.json` and `peers.json`, and the response to a removed node, as release 0.2.0 writes them. These files never change.

use std::sync::Arc;

use duramen_replication::peers::{KnownPeer, ReplicaId};
use duramen_types::{ArchiveId, ClusterId, HybridTime, NodeId};
use duramen_wal::RealDisk;
use duramen_wal::datadir::{DataDir, MEMBER_VERSION, NODE, NodeDescription};

use super::super::rejection::removal_message;
use super::PeersFile;
use crate::golden::GOLDEN;

const REPLICA: ReplicaId = ReplicaId::joined_at(duramen_types::Index::new(3));
const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

/// A node learns that it was removed by comparing the leader's response with its own copy of this text.
#[test]
fn removal_text_matches_golden_file() {
    GOLDEN.assert_golden("peer-taken-off.txt", removal_message(REPLICA).as_bytes());
}

#[test]
fn peers_json_matches_golden_files() {
    let peers = vec![KnownPeer { replica: 1, address: "10.0.0.1:7701".to_owned(), kept: vec![5, 0] }];
    let member = PeersFile {
        cluster: CLUSTER,
        replica: REPLICA.get(),
        joined: true,
        barred: None,
        peers,
        predecessors: Vec::new(),
    };
    let fenced = PeersFile { joined: false, barred: Some("the reason".to_owned()), ..member.clone() };
    for (name, file) in [("peers.json", member), ("peers-fenced.json", fenced)] {
        let golden = GOLDEN.assert_golden(name, &serde_json::to_vec(&file).unwrap());
        assert_eq!(serde_json::from_slice::<PeersFile>(&golden).unwrap(), file);
    }
}

/// The file of a single node is among the golden files of `duramen-wal`.
#[test]
fn node_json_of_members_matches_golden_files() {
    let without_archive = NodeDescription {
        format_version: MEMBER_VERSION,
        node: NodeId::new(REPLICA.get()),
        cluster: CLUSTER,
        archive: None,
        branch: None,
        shards: 8,
        created: HybridTime::from_micros(5),
        cut: None,
    };
    let restored = NodeDescription {
        archive: Some(ArchiveId::from_bytes([2; 16])),
        branch: Some("restored".to_owned()),
        cut: Some(HybridTime::from_micros(4)),
        ..without_archive.clone()
    };
    for (name, description) in
        [("node-member.json", without_archive), ("node-member-restored.json", restored)]
    {
        let root = tempfile::tempdir().unwrap();
        let directory = DataDir::open(Arc::new(RealDisk), root.path()).unwrap();
        directory.bind(&description).unwrap();
        GOLDEN.assert_golden(name, &std::fs::read(root.path().join(NODE)).unwrap());
        assert_eq!(directory.node().unwrap(), Some(description));
        assert!(directory.is_member().unwrap());
    }
}

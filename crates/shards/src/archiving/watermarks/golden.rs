//! `archived.json` as release 0.2.0 writes it. This file never changes.

use duramen_types::{ArchiveId, BranchName, Index};

use super::{FORMAT_VERSION, WatermarkFile};
use crate::golden::GOLDEN;

#[test]
fn archived_json_matches_golden_file() {
    let note = WatermarkFile {
        format_version: FORMAT_VERSION,
        archive: Some(ArchiveId::from_bytes([2; 16])),
        branch: BranchName::parse("main").unwrap(),
        ends: vec![Index::new(5), Index::ZERO],
    };
    let golden = GOLDEN.assert_golden("archived.json", &serde_json::to_vec_pretty(&note).unwrap());
    assert_eq!(serde_json::from_slice::<WatermarkFile>(&golden).unwrap(), note);
}

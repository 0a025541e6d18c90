use std::path::Path;
use std::sync::Arc;

use duramen_types::{ArchiveId, ClusterId, HybridTime, NodeId};

use super::*;
use crate::RealDisk;
use crate::sim::SimDisk;

fn description() -> NodeDescription {
    NodeDescription {
        format_version: FORMAT_VERSION,
        node: NodeId::new(1),
        cluster: ClusterId::from_bytes([1; 16]),
        archive: None,
        branch: None,
        shards: 8,
        created: HybridTime::from_micros(5),
        cut: None,
    }
}

fn restore() -> RestoreDescription {
    RestoreDescription {
        format_version: FORMAT_VERSION,
        source: "s3://bucket/prefix".to_owned(),
        branch: "main".to_owned(),
        progress: "3 of 7 segments".to_owned(),
        details: serde_json::json!({ "done": [1, 2, 3] }),
    }
}

#[test]
fn locked_directory_reports_the_holders_pid() {
    let root = tempfile::tempdir().unwrap();
    let held = DataDir::open(Arc::new(RealDisk::new()), root.path()).unwrap();
    let error = DataDir::open(Arc::new(RealDisk::new()), root.path()).unwrap_err();
    let pid = std::process::id();
    assert!(matches!(error, Error::InUse { holder, .. } if holder == Some(pid)), "{error}");
    assert!(error.to_string().contains(&pid.to_string()), "{error}");
    let clone = held.clone();
    drop(held);
    assert!(DataDir::open(Arc::new(RealDisk::new()), root.path()).is_err(), "a clone holds it, too");
    drop(clone);
    DataDir::open(Arc::new(RealDisk::new()), root.path()).unwrap();
}

#[test]
fn bind_records_owner_once_and_rejects_mismatches() {
    let disk = SimDisk::new(1);
    let dir = DataDir::open(Arc::new(disk), Path::new("/data")).unwrap();
    assert_eq!(dir.node().unwrap(), None);
    dir.bind(&description()).unwrap();
    let archive = Some(ArchiveId::from_bytes([2; 16]));
    let bound = NodeDescription { archive, branch: Some("main".to_owned()), ..description() };
    assert_eq!(dir.bind(&bound).unwrap(), bound);
    assert_eq!(dir.bind(&description()).unwrap(), bound, "what is written down stays");
    let mismatch = |wrong: NodeDescription| match dir.bind(&wrong) {
        Err(Error::Foreign { what, found, expected, .. }) => (what, found, expected),
        other => panic!("{wrong:?}: {other:?}"),
    };
    let node = NodeId::new(2);
    assert_eq!(mismatch(NodeDescription { node, ..description() }), ("node", "1".into(), "2".into()));
    let cluster = ClusterId::from_bytes([9; 16]);
    assert_eq!(mismatch(NodeDescription { cluster, ..description() }).0, "cluster");
    let archive = Some(ArchiveId::from_bytes([3; 16]));
    assert_eq!(mismatch(NodeDescription { archive, ..description() }).0, "archive");
    let branch = Some("other".to_owned());
    assert_eq!(
        mismatch(NodeDescription { branch, ..description() }),
        ("branch", "main".into(), "other".into())
    );
    let error = dir.bind(&NodeDescription { shards: 9, ..description() }).unwrap_err();
    assert!(matches!(error, Error::Shards { found: 8, expected: 9, .. }), "{error}");
}

#[test]
fn new_directory_with_unrelated_files_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let open = || DataDir::open(Arc::new(RealDisk::new()), root.path());
    // The root of a volume, a network share or a macOS folder is never empty.
    for folder in ["lost+found", ".snapshot", "@eaDir", "letters"] {
        std::fs::create_dir(root.path().join(folder)).unwrap();
    }
    for file in [".DS_Store", "._data", "Thumbs.db"] {
        std::fs::File::create(root.path().join(file)).unwrap();
    }
    let before = std::fs::read_dir(root.path()).unwrap().count();
    let error = open().unwrap_err();
    assert!(matches!(&error, Error::Occupied { found, .. } if found == "letters"), "{error}");
    assert!(["letters", "--data"].iter().all(|fact| error.to_string().contains(fact)), "{error}");
    assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), before, "nothing was made there");
    std::fs::remove_dir(root.path().join("letters")).unwrap();
    open().unwrap().bind(&description()).unwrap();
    // Unrelated files are tolerated once the directory belongs to a node.
    std::fs::File::create(root.path().join("notes.txt")).unwrap();
    open().unwrap();
}

/// A start can fail on the fsync after a rename. The next start sees the renamed file and relies on it.
#[test]
fn metadata_seen_after_open_survives_a_power_cut() {
    let open = |disk: &SimDisk| DataDir::open(Arc::new(disk.clone()), Path::new("/data")).unwrap();
    for (seed, at) in (0..8).flat_map(|seed| (1..8).map(move |at| (seed, at))) {
        let disk = SimDisk::new(seed);
        let dir = open(&disk);
        disk.fail_sync_at(disk.operations() + at);
        drop(dir.bind(&description()));
        drop(dir);
        disk.kill();
        let found = open(&disk).node().unwrap();
        disk.power_cut();
        assert_eq!(open(&disk).node().unwrap(), found, "seed {seed}, operation {at}");
    }
}

#[test]
fn newer_or_malformed_directory_is_rejected() {
    let disk = Arc::new(SimDisk::new(1));
    drop(DataDir::open(disk.clone(), Path::new("/data")).unwrap());
    let node = Path::new("/data/node.json");
    for (json, expected) in [
        (r#"{ "format_version": 4, "unheard_of": true }"#, (4, 3)),
        (
            r#"{ "format_version": 3, "level": 7, "member": true, "unheard_of": true }"#,
            (7, FeatureLevel::NEWEST.get().into()),
        ),
    ] {
        durable::write_file(&*disk, node, json.as_bytes()).unwrap();
        let error = DataDir::open(disk.clone(), Path::new("/data")).unwrap_err();
        assert!(
            matches!(error, Error::Newer { found, newest, .. } if (found, newest) == expected),
            "{error}"
        );
    }
    let restore = Path::new("/data/restore.json");
    durable::write_file(&*disk, node, b"{").unwrap();
    let error = DataDir::open(disk.clone(), Path::new("/data")).unwrap_err();
    assert!(matches!(&error, Error::Malformed { file, .. } if file == node), "{error}");
    durable::remove_file(&*disk, node).unwrap();
    durable::write_file(&*disk, restore, br#"{ "format_version": 3, "unheard_of": true }"#).unwrap();
    let error = DataDir::open(disk, Path::new("/data")).unwrap_err();
    assert!(matches!(error, Error::Newer { found: 3, newest: 1, .. }), "{error}");
}

#[test]
fn become_member_and_forget_survive_a_power_cut() {
    let open = |disk: &SimDisk| DataDir::open(Arc::new(disk.clone()), Path::new("/data")).unwrap();
    let disk = SimDisk::new(1);
    let dir = open(&disk);
    dir.forget().expect("there is nothing to forget");
    dir.bind(&description()).unwrap();
    assert!(!dir.is_member().unwrap());
    dir.become_member().unwrap();
    drop(dir);
    disk.power_cut();
    let dir = open(&disk);
    assert!(dir.is_member().unwrap());
    assert_eq!(dir.node().unwrap().unwrap().node, description().node);
    dir.forget().unwrap();
    drop(dir);
    disk.power_cut();
    assert_eq!(open(&disk).node().unwrap(), None);
}

#[test]
fn half_restored_directory_opens_only_after_activation() {
    let disk = Arc::new(SimDisk::new(1));
    let dir = DataDir::open_unfinished(disk.clone(), Path::new("/data")).unwrap();
    dir.note_restore(&restore()).unwrap();
    dir.bind(&description()).unwrap();
    dir.note_restore(&restore()).expect("the restore resumes in a directory that it bound itself");
    drop(dir);
    let error = DataDir::open(disk.clone(), Path::new("/data")).unwrap_err();
    assert!(matches!(error, Error::HalfRestored { .. }), "{error}");
    for fact in ["main", "s3://bucket/prefix", "3 of 7 segments", "duramen-restore hydrate --to /data"] {
        assert!(error.to_string().contains(fact), "{fact}: {error}");
    }
    let dir = DataDir::open_unfinished(disk.clone(), Path::new("/data")).unwrap();
    assert_eq!(dir.restore().unwrap(), Some(restore()));
    dir.activate(HybridTime::from_micros(9)).unwrap();
    drop(dir);
    DataDir::open(disk, Path::new("/data")).unwrap();
}

#[test]
fn restore_into_a_nodes_directory_is_rejected() {
    let dir = DataDir::open(Arc::new(SimDisk::new(1)), Path::new("/data")).unwrap();
    dir.bind(&description()).unwrap();
    let error = dir.note_restore(&restore()).unwrap_err();
    assert!(matches!(error, Error::NotEmpty { node, .. } if node == NodeId::new(1)), "{error}");
}

#[test]
fn restore_interrupted_by_power_cut_never_opens_half_done() {
    for seed in 0..30 {
        for step in 1.. {
            let disk = SimDisk::new(seed);
            disk.fail_power_at(step);
            let restored = (|| {
                let dir = DataDir::open_unfinished(Arc::new(disk.clone()), Path::new("/data"))?;
                dir.note_restore(&restore())?;
                dir.bind(&description())?;
                dir.activate(HybridTime::from_micros(9))
            })();
            disk.power_cut();
            let opened = DataDir::open(Arc::new(disk), Path::new("/data"));
            if let Ok(dir) = &opened {
                // Either the restore had not started, or it is complete.
                assert_eq!(
                    dir.node().unwrap().is_some(),
                    dir.restore().unwrap().is_some(),
                    "seed {seed}, step {step}"
                );
            }
            if restored.is_ok() {
                opened.unwrap();
                break;
            }
        }
    }
}

const GOLDEN: duramen_golden::Golden = duramen_golden::golden!();

/// The metadata files have no checksum, because they are replaced atomically and are meant to be human-readable. Corruption causes an error
/// or changes a text, number or id.
#[test]
fn metadata_files_match_golden_files() {
    let disk = Arc::new(SimDisk::new(1));
    let root = Path::new("/data");
    let dir = DataDir::open_unfinished(disk.clone(), root).unwrap();
    let bound = NodeDescription {
        archive: Some(ArchiveId::from_bytes([2; 16])),
        branch: Some("main".to_owned()),
        ..description()
    };
    dir.note_restore(&restore()).unwrap();
    dir.bind(&bound).unwrap();
    dir.activate(HybridTime::from_micros(9)).unwrap();
    drop(dir);
    let read = |name: &str| disk.content(&root.join(name)).unwrap();
    for name in [NODE, RESTORE, ACTIVATED] {
        let bytes = GOLDEN.assert_golden(name, &read(name));
        let open = |bytes: &[u8]| {
            durable::write_file(&*disk, &root.join(name), bytes).unwrap();
            let dir = DataDir::open(disk.clone(), root)?;
            Ok::<_, Error>((dir.node()?, dir.restore()?, dir.is_activated()?))
        };
        assert_eq!(open(&bytes).unwrap(), (Some(bound.clone()), Some(restore()), true), "{name}");
        duramen_golden::for_each_damage(&bytes, |damaged, what| {
            // A truncated file must never be accepted.
            let cut = damaged.len() < bytes.len() && damaged.len() < bytes.trim_ascii_end().len();
            assert!(!(cut && open(damaged).is_ok()), "{name} {what}");
            drop(open(damaged));
        });
        open(&bytes).unwrap();
    }
    // The content of LOCK is only informational. The file lock is what excludes other processes.
    let pid = String::from_utf8(read(LOCK)).unwrap();
    assert_eq!(pid, format!("{}\n", std::process::id()));
}

#[test]
fn pin_survives_every_other_change_of_node_json() {
    let disk = Arc::new(SimDisk::new(1));
    let root = Path::new("/data");
    let level = FeatureLevel::new(2);
    let dir = DataDir::open(disk.clone(), root).unwrap();
    dir.bind(&description()).unwrap();
    dir.pin(level).unwrap();
    assert_eq!((dir.pinned_level().unwrap(), dir.node().unwrap()), (level, Some(description())));
    dir.bind(&NodeDescription { branch: Some("main".to_owned()), ..description() }).unwrap();
    dir.stamp_after(HybridTime::from_micros(9)).unwrap();
    dir.become_member().unwrap();
    dir.pin(FeatureLevel::BASE).unwrap();
    assert!(dir.pinned_level().unwrap() == level && dir.is_member().unwrap());

    let golden = GOLDEN.assert_golden("node-pinned.json", &disk.content(&root.join(NODE)).unwrap());
    let text = String::from_utf8(golden).unwrap();
    // One flipped bit must not turn a pinned member into an unpinned or single node.
    for (from, to) in [
        ("_version\": 3", "_version\": 2"),
        ("_version\": 3", "_version\": 1"),
        ("level\": 2", "level\": 0"),
        ("member", "lember"),
    ] {
        let error = NodeFile::decode(text.replace(from, to).as_bytes(), root).unwrap_err();
        assert!(error.node_corruption().is_some(), "{to}: {error}");
    }
}

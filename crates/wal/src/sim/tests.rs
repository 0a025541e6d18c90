//! Tests of the simulated disk's faults: no space, a killed process and corruption.

use std::io::ErrorKind;
use std::path::Path;

use super::SimDisk;
use crate::Disk;

#[test]
fn full_disk_keeps_data_and_rejects_growth() {
    let dir = Path::new("/d");
    let one = Path::new("/d/one");
    let two = Path::new("/d/two");
    let mut cut = false;
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        disk.create_dir(dir).unwrap();
        let file = disk.create(one).unwrap();
        file.write_all_at(&[1; 100], 0).unwrap();
        disk.fail_space_at(disk.operations() + 1);
        assert!(!disk.is_full() && disk.available(dir).unwrap() > 0, "not yet");
        let full = |result: std::io::Result<()>| {
            assert_eq!(result.unwrap_err().kind(), ErrorKind::StorageFull);
        };
        full(file.write_all_at(&[2; 100], 50));
        assert!(disk.is_full() && disk.available(dir).unwrap() == 0);
        let content = disk.content(one).unwrap();
        assert_eq!(content[..50], [1; 50]);
        assert!((100..150).contains(&content.len()) && content[50..].iter().all(|byte| *byte == 2));
        cut |= content.len() > 100;
        full(file.set_len(1000));
        full(disk.create(two).map(drop));
        full(disk.create_dir(&dir.join("more")));
        file.write_all_at(&[3; 100], 0).unwrap();
        file.set_len(80).unwrap();
        file.sync_data().unwrap();
        disk.remove(one).unwrap();
        full(disk.create(one).map(drop));
        disk.give_space();
        disk.create(two).unwrap().write_all_at(&[4; 100], 0).unwrap();
    }
    assert!(cut, "no write was cut short behind the file's end");
}

#[test]
fn write_is_truncated_at_disk_capacity() {
    let disk = SimDisk::new(1);
    let path = Path::new("/d/one");
    disk.create_dir(Path::new("/d")).unwrap();
    disk.set_capacity(70);
    let error = disk.create(path).unwrap().write_all_at(&[1; 100], 0).unwrap_err();
    assert_eq!((error.kind(), disk.content(path).unwrap().len()), (ErrorKind::StorageFull, 70));
}

#[test]
fn killed_process_cannot_access_the_disk() {
    let dir = Path::new("/d");
    let one = Path::new("/d/one");
    let disk = SimDisk::new(1);
    let killed = disk.of_process();
    killed.create_dir(dir).unwrap();
    killed.create(one).unwrap().write_all_at(&[1; 10], 0).unwrap();
    disk.kill();
    let next = disk.of_process();
    assert_eq!(next.open(one).unwrap().len().unwrap(), 10);
    killed.open(one).unwrap_err();
    killed.create(&dir.join("two")).unwrap_err();
    killed.rename(one, &dir.join("two")).unwrap_err();
    killed.remove(one).unwrap_err();
    killed.lock(&dir.join("lock")).map(drop).unwrap_err();
    assert_eq!(next.list(dir).unwrap(), ["one"]);
}

#[test]
fn corruption_and_written_back_changes_survive_a_power_cut() {
    let dir = Path::new("/d");
    let kept = Path::new("/d/kept");
    let removed = Path::new("/d/old/removed");
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        disk.create_dir(&dir.join("old")).unwrap();
        disk.create(removed).unwrap();
        disk.create(kept).unwrap().write_all_at(&[1; 8], 0).unwrap();
        disk.write_back();
        disk.truncate(kept, 6).unwrap();
        disk.zero(kept, 4..100).unwrap();
        disk.flip_bit(kept, 0, 1).unwrap();
        disk.power_cut();
        assert_eq!(disk.content(kept).unwrap(), [3, 1, 1, 1, 0, 0]);
        disk.remove_tree(&dir.join("old"));
        disk.power_cut();
        assert_eq!((disk.files(), disk.list_dirs(dir).unwrap()), (vec![kept.to_owned()], vec![]));
    }
}

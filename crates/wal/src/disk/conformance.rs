//! The conformance suite that every [`Disk`] implementation must pass.

use std::io::ErrorKind;
use std::path::Path;

use super::{Disk, RealDisk};
use crate::durable;
use crate::sim::SimDisk;

#[test]
fn real_disk_conforms() {
    let dir = tempfile::tempdir().unwrap();
    conforms(&RealDisk::new(), dir.path());
}

#[test]
fn simulated_disk_conforms() {
    conforms(&SimDisk::new(1), Path::new("/sim"));
    conforms(&SimDisk::new(2), Path::new("/sim"));
}

#[test]
fn vectored_write_takes_more_slices_than_one_system_call() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = (0..9000).map(|at| (at % 251) as u8).collect::<Vec<_>>();
    for disk in [&RealDisk as &dyn Disk, &SimDisk::new(1)] {
        disk.create_dir(dir.path()).unwrap();
        let file = disk.create(&dir.path().join("file")).unwrap();
        let mut slices: Vec<_> =
            bytes.chunks(3).flat_map(|chunk| [chunk, &[]]).map(std::io::IoSlice::new).collect();
        file.write_all_vectored_at(&mut slices, 5).unwrap();
        assert!(file.read(bytes.len(), 5).unwrap() == bytes);
    }
}

fn conforms(disk: &dyn Disk, root: &Path) {
    let dir = root.join("a/b");
    disk.create_dir(&dir).unwrap();
    disk.create_dir(&dir).expect("creating it again is fine");
    assert_eq!(disk.list(&dir).unwrap(), Vec::<String>::new());
    assert_eq!(disk.list(&root.join("absent")).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(disk.list_dirs(&root.join("a")).unwrap(), ["b"]);
    assert_eq!(disk.list(&root.join("a")).unwrap(), Vec::<String>::new());

    let one = dir.join("one");
    let two = dir.join("two");
    assert_eq!(disk.open(&one).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(disk.create(&root.join("absent/x")).unwrap_err().kind(), ErrorKind::NotFound);
    let file = disk.create(&one).unwrap();
    assert_eq!(disk.create(&one).unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert!(file.is_empty().unwrap());
    file.write_all_at(b"tail", 6).unwrap();
    assert_eq!(file.len().unwrap(), 10);
    let mut read = [9; 10];
    file.read_exact_at(&mut read, 0).unwrap();
    assert_eq!(&read, b"\0\0\0\0\0\0tail", "a hole reads as zeros");
    assert_eq!(file.read_exact_at(&mut read, 1).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    assert_eq!(file.read(3, 5).unwrap(), b"\0ta");
    assert_eq!(file.read(10, 1).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    file.set_len(8).unwrap();
    file.set_len(9).unwrap();
    let mut read = [9; 3];
    file.read_exact_at(&mut read, 6).unwrap();
    assert_eq!(&read, b"ta\0", "what was cut off does not come back");
    file.sync_data().unwrap();
    assert!(disk.open_read(&one).unwrap().write_all_at(b"x", 0).is_err(), "a reader can't write");

    disk.create(&two).unwrap();
    assert_eq!(disk.list(&dir).unwrap(), ["one", "two"]);
    check_direct_io(disk, &dir.join("direct"));
    disk.rename(&one, &two).unwrap();
    assert_eq!(disk.list(&dir).unwrap(), ["two"]);
    assert_eq!(disk.open(&two).unwrap().len().unwrap(), 9);
    disk.sync_dir(&dir).unwrap();
    disk.remove(&two).unwrap();
    assert_eq!(disk.remove(&two).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(disk.rename(&two, &one).unwrap_err().kind(), ErrorKind::NotFound);
    file.read_exact_at(&mut read, 6).expect("a pinned file outlives its name");
    assert_eq!(&read, b"ta\0");
    assert!(disk.available(&dir).unwrap() > 0);

    let lock = disk.lock(&one).unwrap();
    assert_eq!(disk.lock(&one).unwrap_err().kind(), ErrorKind::WouldBlock);
    drop(lock);
    drop(disk.lock(&one).unwrap());

    durable::write_file(disk, &two, b"first").unwrap();
    durable::write_file(disk, &two, b"second").unwrap();
    assert_eq!(durable::read_file(disk, &two, 6).unwrap(), b"second");
    assert_eq!(durable::read_file(disk, &two, 5).unwrap_err().kind(), ErrorKind::InvalidData);
    durable::remove_file(disk, &two).unwrap();
    durable::remove_file(disk, &two).expect("removing what isn't there is fine");
}

#[test]
fn write_file_is_atomic_under_power_cuts() {
    let path = Path::new("/sim/file");
    for seed in 0..20 {
        for step in 1.. {
            let disk = SimDisk::new(seed);
            disk.create_dir(Path::new("/sim")).unwrap();
            durable::write_file(&disk, path, &[1; 3000]).unwrap();
            let before = disk.operations();
            disk.fail_power_at(before + step);
            let written = durable::write_file(&disk, path, &[2; 4000]);
            disk.power_cut();
            let found = durable::read_file(&disk, path, 10_000).unwrap();
            if written.is_ok() {
                assert!(found == [2; 4000]);
                break;
            }
            assert!(found == [1; 3000] || found == [2; 4000], "seed {seed}, step {step}");
        }
    }
}

fn check_direct_io(disk: &dyn Disk, path: &Path) {
    #[repr(align(4096))]
    struct Block([u8; 8192]);

    assert_eq!(disk.open_direct(path).unwrap_err().kind(), ErrorKind::NotFound);
    let file = disk.create(path).unwrap();
    let Some(direct) = disk.open_direct(path).unwrap() else { return disk.remove(path).unwrap() };
    direct.write_all_at(&Block([7; 8192]).0, 4096).unwrap();
    file.write_all_at(b"x", 5000).unwrap();
    file.sync_data().unwrap();
    let mut read = [9; 3];
    file.read_exact_at(&mut read, 4999).unwrap();
    assert_eq!((&read, file.len().unwrap()), (&[7, b'x', 7], 12_288));
    file.read_exact_at(&mut read, 4094).unwrap();
    assert_eq!(read, [0, 0, 7]);
    disk.remove(path).unwrap();
}

//! The bodies of the fuzz targets. Run one with `cargo fuzz run TARGET`.
//!
//! A checksum would reject nearly every input before it reached the decoder. If a format has one, the first byte of the input selects
//! whether the checksum is recomputed first. Input that decodes must encode to the same bytes. Invalid input must be rejected without a
//! panic and within the fuzzer's memory limit.

mod checks;
mod directory;
mod edge;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use duramen::config::{Layers, Loaded};
use duramen_archive::{BytesSource, ObjectKey, SegmentError, SegmentIdentity, SegmentReader, describe};
use duramen_restore::{Plan, Position};
use duramen_state::ShardState;
use duramen_types::batch::{Limits, normalise, validate};
use duramen_types::{
    BranchName, Clock, CursorName, Entry, EntryHead, HybridTime, NodeId, Offset, SegmentId, StreamName,
    SystemClock, TenantName,
};
use duramen_wal::sim::SimDisk;
use duramen_wal::{Disk, Wal, WalOptions, inspect, salvage};

use self::checks::Format;
pub use directory::directory;
pub use edge::{admin, grpc, http, kafka};

/// Splits off the flags byte. Returns whether to recompute checksums, and the remaining bytes.
fn split(data: &[u8]) -> Option<(bool, &[u8])> {
    let (first, rest) = data.split_first()?;
    Some((first & 1 == 1, rest))
}

/// Like `split`, but also accepts an unmodified file as input. Such files start with `D`, whose lowest bit is clear, so they are kept
/// whole.
fn split_file(data: &[u8]) -> (bool, &[u8]) {
    split(data).filter(|(fix_checksums, _)| *fix_checksums).unwrap_or((false, data))
}

/// Recomputes the trailing CRC-32.
fn seal(bytes: &mut Vec<u8>) {
    bytes.truncate(bytes.len().saturating_sub(4));
    let crc = crc32fast::hash(bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
}

/// Like `seal`, but also fixes the length field of a framed object.
fn seal_frame(bytes: &mut Vec<u8>) {
    let length = u32::try_from(bytes.len().saturating_sub(20)).expect("the fuzzer's inputs are small");
    if let Some(field) = bytes.get_mut(12..16) {
        field.copy_from_slice(&length.to_le_bytes());
    }
    seal(bytes);
}

/// Recomputes the CRC-32 in a JSON object's envelope, if there is one.
fn seal_document(bytes: &mut [u8]) {
    let find = |what: &[u8]| bytes.windows(what.len()).position(|found| found == what);
    let (Some(crc), Some(body)) = (find(b"\"crc32\":\""), find(b"\"body\":")) else { return };
    let Some(text) = bytes.get(body + 7..bytes.len().saturating_sub(2)) else { return };
    let text = format!("{:08x}", crc32fast::hash(text));
    if let Some(place) = bytes.get_mut(crc + 9..crc + 17) {
        place.copy_from_slice(text.as_bytes());
    }
}

/// Fuzzes a record batch, both as a producer sends it and as a reader receives it.
pub fn batch(data: &[u8]) {
    let Some((fix_checksums, rest)) = split(data) else { return };
    let mut bytes = rest.to_vec();
    if fix_checksums && bytes.len() > 61 {
        let length = u32::try_from(bytes.len() - 12).expect("the fuzzer's inputs are small");
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        let crc = crc32c::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    let Ok((_, bytes)) = duramen_types::batch::take_transactional_bit(bytes.into()) else { return };
    let Ok((_, bytes)) = normalise(bytes) else { return };
    // A small limit, so that a decompression bomb shows up as excess memory use.
    let limits = Limits { max_uncompressed_bytes: 1 << 20, ..Limits::default() };
    let Ok(batch) = validate(bytes.clone(), &limits) else { return };
    let records = batch.records(Offset::new(7)).expect("it was valid");
    let read = records.iter().inspect(|record| assert!(record.is_ok(), "it was valid")).count();
    assert_eq!(read, usize::try_from(batch.count()).expect("a count"));
    _ = duramen_types::transaction::Page::from_batch(&batch);
    assert_eq!(batch.into_bytes(), bytes);
}

/// Fuzzes a log entry, both whole and as its head alone.
pub fn entry(data: &[u8]) {
    if let Ok(entry) = Entry::decode(Bytes::copy_from_slice(data)) {
        assert_eq!(&entry.payload()[..], data);
        let head = EntryHead::decode(&entry.head_bytes()).expect("the head of an entry");
        assert_eq!(&head, entry.head());
    }
    if let Ok(head) = EntryHead::decode(data) {
        assert_eq!(head.encode(), data);
    }
}

/// Fuzzes the shard state that snapshots and checkpoints contain.
pub fn state(data: &[u8]) {
    let Some((fix_checksums, rest)) = split(data) else { return };
    let mut bytes = rest.to_vec();
    if fix_checksums {
        seal(&mut bytes);
    }
    let Ok(state) = ShardState::decode(&bytes) else { return };
    // State in an older format version is re-encoded in the current one, so its bytes differ.
    let encoded = state.encode();
    assert_eq!(ShardState::decode(&encoded).as_ref(), Ok(&state));
    if bytes[8] == 2 {
        assert_eq!(encoded, bytes);
    }
}

const SEGMENT: &str =
    "main/shard-0001/segments/00000000000000000000-00000000000000000014-07070707-0707-0707-0707-070707070707";

/// The keys of one object of each kind.
const KEYS: [&str; 11] = [
    "archive.json",
    "branches/main.json",
    "main/owner.json",
    "main/shard-0001/manifest/00000000000000000003",
    "main/shard-0001/checkpoint/00000000000000000003",
    "main/shard-0001/pages/07070707-0707-0707-0707-070707070707",
    "main/closed/00000000000000000003-1",
    "holds/07070707-0707-0707-0707-070707070707-00000000000000000003.json",
    "verdicts/00000000000000000003-07070707-0707-0707-0707-070707070707.json",
    SEGMENT,
    "main/shard-0001/snapshots/00000000000000000014",
];

/// Fuzzes an archive object. The second byte selects its kind.
pub fn object(data: &[u8]) {
    let Some((fix_checksums, rest)) = split(data) else { return };
    let Some((kind, rest)) = rest.split_first() else { return };
    let key = ObjectKey::parse(KEYS[usize::from(*kind) % KEYS.len()]).expect("each is the key of an object");
    let mut bytes = rest.to_vec();
    if fix_checksums {
        match key {
            ObjectKey::Segment { .. } => Format::Segment.fix_checksums(&mut bytes),
            ObjectKey::Snapshot { .. } => drop(checks::snapshot(&mut bytes)),
            _ if bytes.starts_with(b"{") => seal_document(&mut bytes),
            _ => seal_frame(&mut bytes),
        }
    }
    let bytes = Bytes::from(bytes);
    let _ = describe(&key, &bytes);
}

/// Fuzzes an archived segment, reading the parts that its trailer points to.
pub fn segment(data: &[u8]) {
    let (fix_checksums, rest) = split_file(data);
    let mut bytes = rest.to_vec();
    if fix_checksums {
        Format::Segment.fix_checksums(&mut bytes);
    }
    let _ = read_segment(bytes.into());
}

/// Reads a segment and returns the errors found.
fn read_segment(bytes: Bytes) -> Vec<SegmentError> {
    let key = ObjectKey::parse(SEGMENT).expect("a key of a segment");
    let Ok(trailer) = describe(&key, &bytes) else { return Vec::new() };
    let identity = || {
        Some(SegmentIdentity {
            archive: serde_json::from_value(trailer["archive"].clone()).ok()?,
            branch: serde_json::from_value(trailer["branch"].clone()).ok()?,
            shard: serde_json::from_value(trailer["shard"].clone()).ok()?,
            segment: serde_json::from_value(trailer["segment"].clone()).ok()?,
        })
    };
    let identity = identity().expect("what is described is an identity");
    let length = u64::try_from(bytes.len()).expect("the fuzzer's inputs are small");
    let source = Arc::new(BytesSource::new("fuzzed", bytes));
    wait(async {
        let reader = match SegmentReader::open(source, length, &identity).await {
            Ok(reader) => reader,
            Err(error) => return vec![error],
        };
        let mut errors = Vec::new();
        for number in 0..reader.index().entry_pages().min(8) {
            errors.extend(reader.entry_page(number).await.err());
        }
        for number in 0..reader.index().stream_pages().min(8) {
            errors.extend(reader.stream_page(number).await.err());
        }
        for number in 0..u32::try_from(reader.index().blocks().min(8)).expect("it is 8 at most") {
            errors.extend(reader.block(number).await.err());
        }
        errors.extend(reader.read_entry(reader.index().trailer().first).await.err());
        errors.extend(reader.verify_full().await.err());
        errors
    })
}

fn wait<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(work)
}

/// Fuzzes a WAL segment through inspection, salvage, recovery and reads.
pub fn wal(data: &[u8]) {
    let (fix_checksums, rest) = split_file(data);
    let mut bytes = rest.to_vec();
    if fix_checksums {
        bytes = checks::laid_out(rest);
        Format::Wal.fix_checksums(&mut bytes);
    }
    let _ = read_log(&bytes);
}

/// Reads a WAL that consists of only this segment, and returns the errors found.
fn read_log(segment: &[u8]) -> Vec<String> {
    let disk = Arc::new(SimDisk::new(1));
    let directory = Path::new("/wal");
    disk.create_dir(directory).expect("a directory");
    // Name the file after the sequence number in its header.
    let sequence =
        segment.get(40..48).map_or(1, |field| u64::from_le_bytes(field.try_into().expect("8 bytes")));
    let file = disk.create(&directory.join(format!("{sequence:020}.wal"))).expect("a file");
    file.write_all_at(segment, 0).expect("room");
    drop(file);
    let mut wrong = Vec::new();
    match inspect(&*disk, directory) {
        Ok(report) => wrong.extend(report.damage.into_iter().map(|corruption| corruption.reason)),
        Err(error) => wrong.push(error.to_string()),
    }
    let _ = salvage(&*disk, directory, &mut |_, _, _| Ok(()));
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let options =
        WalOptions { segment_bytes: 1 << 20, max_frame_bytes: 1 << 18, ..WalOptions::new(NodeId::new(1)) };
    let opened = Wal::open(disk, directory, options, clock, Box::new(|| SegmentId::from_random([9; 16])));
    let wal = match opened {
        Ok((wal, _)) => wal,
        Err(error) => return [wrong, vec![error.to_string()]].concat(),
    };
    for shard in wal.shards() {
        let log = wal.log_state(shard);
        let read = wal.entries(shard, log.first..log.end, 1 << 20);
        let sum = wal.payload_bytes(shard, log.first..log.end);
        let displaced = wal.displaced(shard).into_iter().map(|id| wal.displaced_entry(shard, id).err());
        let errors = [read.err(), sum.err()].into_iter().chain(displaced).flatten();
        wrong.extend(errors.map(|error| error.to_string()));
    }
    let _ = wal.shutdown();
    wrong
}

/// Fuzzes text input: keys, names, timestamps, JSON lines of records, configuration files, positions and plans.
pub fn text(data: &[u8]) {
    let Some((kind, rest)) = data.split_first() else { return };
    if kind % 5 == 0 {
        let _ = duramen_client::jsonl::parse(rest);
        return;
    }
    let Ok(text) = str::from_utf8(rest) else { return };
    match kind % 5 {
        1 => {
            if let Some(key) = ObjectKey::parse(text) {
                assert_eq!(key.to_string(), text);
            }
            let _ = (
                StreamName::parse(text),
                TenantName::parse(text),
                CursorName::parse(text),
                BranchName::parse(text),
            );
        }
        2 => {
            let _ = duramen_client::when::parse(text, HybridTime::from_micros(1_700_000_000_000_000));
        }
        3 => {
            let file = Some(("duramen.toml".into(), text.to_owned()));
            if let Ok(loaded) = Loaded::from_layers(&Layers { file, ..Layers::default() }) {
                let again = Some(("shown.toml".into(), loaded.show()));
                let again =
                    Loaded::from_layers(&Layers { file: again, ..Layers::default() }).expect("what is shown");
                assert_eq!(again.config, loaded.config);
            }
        }
        _ => {
            let _ = text.parse::<Position>();
            if let Ok(plan) = serde_json::from_str::<Plan>(text) {
                let again = serde_json::to_string(&plan).expect("what was read");
                assert_eq!(serde_json::from_str::<Plan>(&again).expect("what was written"), plan);
            }
        }
    }
}

/// Fuzzes the check of a Kafka request's counts, together with the decoder that relies on it.
pub fn kafka_request(data: &[u8]) {
    duramen::server::decodes_as_kafka_request(&Bytes::copy_from_slice(data));
}

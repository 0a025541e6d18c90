use duramen_types::{DecodeError, Entry};

use super::directory::{BlockEntry, EntryPageEntry, decode_directory, encode_directory};
use super::format::LEAD;
use super::part::Part;
use super::trailer::Extent;
use super::*;

/// Verifies the segment and reads all of its entries.
fn read_all(bytes: Bytes) -> Result<(Vec<Entry>, Trailer), SegmentError> {
    let reader = open(bytes)?;
    block_on(reader.verify_full())?;
    let trailer = reader.index().trailer().clone();
    let mut entries = Vec::new();
    let mut index = trailer.first;
    while index < trailer.end {
        entries.push(block_on(reader.read_entry(index))?);
        index = index.next();
    }
    Ok((entries, trailer))
}

/// Asserts that this part of the segment is reported as altered, for a reason that names all `facts`.
#[track_caller]
fn assert_altered(error: &SegmentError, expected_part: &str, facts: &[&str]) {
    let SegmentError::Altered { part, reason, .. } = error else { panic!("{error}") };
    assert_eq!(part, expected_part, "{error}");
    assert!(facts.iter().all(|fact| reason.contains(fact)), "{error}");
}

fn small() -> Bytes {
    write(&RandomLog::new(5).take(12)).chunks.concat().into()
}

#[test]
fn every_bit_flip_of_a_segment_is_an_error() {
    if duramen_testing::needs_full_tier() {
        return;
    }
    let good = small();
    read_all(good.clone()).unwrap();
    for at in 0..good.len() {
        for bit in 0..8 {
            let mut bad = good.to_vec();
            bad[at] ^= 1 << bit;
            assert!(read_all(bad.into()).is_err(), "bit {bit} of byte {at}");
        }
    }
}

#[test]
fn checksums_alone_reveal_a_flip_in_any_byte() {
    let matches = |bytes: Bytes| open(bytes.clone()).is_ok_and(|reader| reader.index().matches(&bytes));
    let good = small();
    assert!(matches(good.clone()));
    for at in 0..good.len() {
        let mut bad = good.to_vec();
        bad[at] ^= 1 << (at % 8);
        assert!(!matches(bad.into()), "byte {at}");
    }
}

/// A source that corrupts the byte at `at` the first time that it is read.
#[derive(Debug)]
struct CorruptOnceSource {
    object: BytesSource,
    at: u64,
    done: std::sync::atomic::AtomicBool,
}

impl RangeSource for CorruptOnceSource {
    fn name(&self) -> &str {
        self.object.name()
    }

    fn read(
        &self,
        range: std::ops::Range<u64>,
    ) -> futures::future::BoxFuture<'_, Result<Bytes, SegmentError>> {
        Box::pin(async move {
            let read = self.object.read(range.clone()).await?;
            if !range.contains(&self.at) || self.done.swap(true, std::sync::atomic::Ordering::Relaxed) {
                return Ok(read);
            }
            let mut altered = read.to_vec();
            altered[usize::try_from(self.at - range.start).unwrap()] ^= 1;
            Ok(altered.into())
        })
    }
}

#[test]
fn corruption_in_transit_is_not_cached() {
    if duramen_testing::needs_full_tier() {
        return;
    }
    let good = small();
    for at in 0..good.len() as u64 {
        let object = BytesSource::new("main/shard-0003/x", good.clone());
        let source = Arc::new(CorruptOnceSource { object, at, done: false.into() });
        let opened = || block_on(SegmentReader::open(source.clone(), good.len() as u64, &identity(1)));
        // Corruption in the trailer or the directories fails the first open, and nothing from that attempt is cached.
        let reader = opened().or_else(|_| opened()).unwrap();
        block_on(reader.verify_full()).unwrap_or_else(|error| panic!("byte {at}: {error}"));
    }
}

#[test]
fn every_truncation_of_a_segment_is_an_error() {
    let good = small();
    for len in 0..good.len() {
        assert!(open(good.slice(..len)).is_err(), "{len} bytes");
        assert!(
            open(good.slice(len + 1..)).and_then(|reader| block_on(reader.verify_full())).is_err(),
            "from {len}"
        );
    }
}

#[test]
fn segment_under_the_wrong_key_is_reported() {
    let bytes = small();
    let length = bytes.len() as u64;
    let source = || Arc::new(BytesSource::new("main/shard-0003/x", bytes.clone()));
    let other = ArchiveId::from_bytes([8; 16]);
    let cases = [
        (SegmentIdentity { archive: other, ..identity(1) }, "archive"),
        (SegmentIdentity { branch: BranchName::parse("other").unwrap(), ..identity(1) }, "branch"),
        (SegmentIdentity { shard: ShardId::new(4), ..identity(1) }, "shard"),
        (identity(2), "segment id"),
    ];
    for (expected, field) in cases {
        let error = block_on(SegmentReader::open(source(), length, &expected)).unwrap_err();
        assert!(matches!(&error, SegmentError::Swapped { field: found, .. } if *found == field), "{error}");
        assert!(error.to_string().contains("main/shard-0003/x"), "{error}");
    }
}

/// Builds a copy of a segment with modified parts and recomputed checksums.
struct Forger {
    bytes: Vec<u8>,
    trailer: Trailer,
    blocks: Vec<BlockEntry>,
    entries: Vec<EntryPageEntry>,
}

impl Forger {
    fn new(bytes: &Bytes) -> Self {
        let trailer = open(bytes.clone()).unwrap().index().trailer().clone();
        let directory = |extent: &Extent| bytes.slice(extent.position as usize..extent.end() as usize);
        let mut at = LEAD.len() as u64;
        let blocks = decode_directory(&directory(&trailer.blocks), &mut at).unwrap();
        let entries = decode_directory(&directory(&trailer.entries), &mut at).unwrap();
        Self { bytes: bytes.to_vec(), trailer, blocks, entries }
    }

    fn raw(&self, part: &Part) -> Vec<u8> {
        let stored = self.bytes[part.position as usize..part.end() as usize].to_vec();
        part.open("part", stored.into()).unwrap().to_vec()
    }

    /// Replaces a part with `raw`. The segment must have been written without compression.
    fn replace(&mut self, part: &mut Part, raw: &[u8]) {
        assert_eq!(part.stored as usize, raw.len());
        self.bytes[part.position as usize..part.end() as usize].copy_from_slice(raw);
        part.crc = crc32fast::hash(raw);
    }

    fn finish(mut self) -> Bytes {
        for (extent, directory) in [
            (&mut self.trailer.blocks, encode_directory(&self.blocks)),
            (&mut self.trailer.entries, encode_directory(&self.entries)),
        ] {
            self.bytes[extent.position as usize..extent.end() as usize].copy_from_slice(&directory);
            extent.crc = crc32fast::hash(&directory);
        }
        let at = self.bytes.len() - Trailer::LEN;
        self.bytes[at..].copy_from_slice(&self.trailer.encode());
        self.bytes.into()
    }
}

/// Builds a segment whose blocks are stored uncompressed.
fn stored() -> Bytes {
    let log = RandomLog::new(5).take(80);
    let mut writer = SegmentWriter::new(options(Index::ZERO, genesis(ShardId::new(3))));
    for logged in &log {
        writer.push(logged.id, logged.time, &logged.entry, &logged.outcomes).unwrap();
    }
    writer.finish(&|_| Compression::None).unwrap().chunks.concat().into()
}

#[test]
fn full_verification_detects_a_forged_batch() {
    let good = stored();
    let mut forger = Forger::new(&good);
    let mut entry = forger.blocks[0];
    let mut raw = forger.raw(&entry.part);
    *raw.last_mut().unwrap() ^= 1;
    forger.replace(&mut entry.part, &raw);
    forger.blocks[0] = entry;
    let reader = open(forger.finish()).unwrap();
    block_on(reader.verify_structure()).unwrap();
    let error = block_on(reader.verify_full()).unwrap_err();
    assert_altered(&error, "block 0", &["batch", "stream", "entry"]);
}

#[test]
fn full_verification_detects_a_forged_block_row() {
    // Fields of the first row: stream, index, time, base offset, records.
    for (at, len) in [(4, 8), (12, 8), (20, 8), (28, 8), (36, 4)] {
        let good = stored();
        let mut forger = Forger::new(&good);
        let mut entry = forger.blocks[0];
        let mut raw = forger.raw(&entry.part);
        raw[at + len - 1] ^= 1;
        forger.replace(&mut entry.part, &raw);
        forger.blocks[0] = entry;
        let error = block_on(open(forger.finish()).unwrap().verify_full()).unwrap_err();
        assert!(matches!(&error, SegmentError::Altered { part, .. } if part == "block 0"), "{error}");
    }
}

#[test]
fn structure_check_detects_a_forged_trailer() {
    let good = small();
    let mut forger = Forger::new(&good);
    forger.trailer.chain_after = genesis(ShardId::new(9));
    let error = block_on(open(forger.finish()).unwrap().verify_structure()).unwrap_err();
    assert_altered(&error, "entry table", &["chain"]);

    let mut forger = Forger::new(&good);
    forger.trailer.records += 1;
    let records = forger.trailer.records.to_string();
    let error = block_on(open(forger.finish()).unwrap().verify_structure()).unwrap_err();
    assert_altered(&error, "entry table", &["records", records.as_str()]);
}

#[test]
fn open_rejects_encryption_and_newer_versions() {
    let good = small();
    let mut forger = Forger::new(&good);
    forger.trailer.encryption = 1;
    let error = open(forger.finish()).unwrap_err();
    assert!(matches!(error, SegmentError::Encrypted { .. }), "{error}");

    let mut bytes = good.to_vec();
    let at = bytes.len() - Trailer::LEN;
    bytes[at + 8] = 2;
    let crc = crc32fast::hash(&bytes[at..good.len() - 12]);
    bytes[good.len() - 12..good.len() - 8].copy_from_slice(&crc.to_le_bytes());
    let error = open(bytes.into()).unwrap_err();
    assert!(
        matches!(
            error,
            SegmentError::Damaged { cause: DecodeError::Version { found: 2, supported: 1, .. }, .. }
        ),
        "{error}"
    );
}

#[test]
fn part_with_a_wrong_raw_length_is_rejected() {
    let bomb = zstd::bulk::compress(&vec![0; 32 << 20], 1).unwrap();
    let stated = |raw: u32| Part {
        position: 0,
        stored: bomb.len() as u32,
        raw,
        codec: part::PartCodec::Zstd,
        crc: crc32fast::hash(&bomb),
    };
    assert!(stated(1 << 20).open("block", bomb.clone().into()).is_err());
    assert!(stated((32 << 20) - 1).open("block", bomb.clone().into()).is_err());
    assert!(stated((32 << 20) + 1).open("block", bomb.clone().into()).is_err());
    assert_eq!(stated(32 << 20).open("block", bomb.clone().into()).unwrap().len(), 32 << 20);

    let mut too_large = duramen_types::Writer::new();
    stated(u32::MAX).encode(&mut too_large);
    let bytes = too_large.into_bytes();
    assert!(Part::decode(&mut duramen_types::Reader::new("part", &bytes)).is_err());
}

proptest! {
    #[test]
    fn open_rejects_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..2000)) {
        prop_assert!(open(bytes.into()).is_err());
    }
}

//! Decompression bombs are rejected at the limit, and memory use depends on the limit rather than on the bomb.
//!
//! This is a separate binary with a single test, because it measures the process's peak memory. That includes allocations by the codecs' C
//! code.

#![cfg(target_os = "linux")]

use std::io::Write;

use duramen_types::Offset;
use duramen_types::batch::{self, Batch, BatchBuilder, Codec, Error, Limits, Options, Record};

const UNCOMPRESSED_LIMIT: usize = 4 << 20;
const BOMB_BYTES: usize = 512 << 20;
/// Three times the limit while a buffer grows, plus the codecs' own buffers and memory that the allocator retains.
const MAX_MEMORY_GROWTH: usize = 40 << 20;

/// A batch with a valid header whose compressed records are `data`.
fn assemble(codec: Codec, data: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Limits::default());
    builder.push_record(&Record::default()).expect("an empty record is within the limits");
    let options = Options { compression: codec, ..Options::default() };
    let batch = builder.finish(options).expect("one record makes a batch");
    let mut bytes = batch.bytes()[..61].to_vec();
    bytes.extend_from_slice(data);
    let length = u32::try_from(bytes.len() - 12).expect("bombs are small");
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    let checksum = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&checksum.to_be_bytes());
    bytes
}

/// Compresses `BOMB_BYTES` zero bytes with `writer`.
fn zeros<W: Write>(mut writer: W, finish: impl FnOnce(W) -> Vec<u8>) -> Vec<u8> {
    let block = vec![0; 1 << 20];
    for _ in 0..BOMB_BYTES / block.len() {
        writer.write_all(&block).expect("memory takes all");
    }
    finish(writer)
}

/// A zstd frame without a declared size and with a window of 2^`log`. Each 4-byte run-length block expands to 128 KiB.
fn zstd_runs(log: u8) -> Vec<u8> {
    let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0, (log - 10) << 3];
    let run = |last: u32| (last | 1 << 1 | (128 << 10) << 3).to_le_bytes();
    for _ in 1..BOMB_BYTES / (128 << 10) {
        frame.extend_from_slice(&run(0)[..3]);
        frame.push(0);
    }
    frame.extend_from_slice(&run(1)[..3]);
    frame.push(0);
    frame
}

fn bombs() -> Vec<(&'static str, Codec, Vec<u8>)> {
    use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
    let gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let largest = FrameInfo::new().block_size(BlockSize::Max4MB);
    let lz4 = FrameEncoder::with_frame_info(largest, Vec::new());
    let mut zstd = zstd::stream::write::Encoder::new(Vec::new(), 1).expect("there is memory for it");
    zstd.set_pledged_src_size(Some(BOMB_BYTES as u64)).expect("nothing was written yet");

    let block = snap::raw::Encoder::new().compress_vec(&vec![0; 1 << 20]).expect("memory takes all");
    let mut xerial = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    for _ in 0..BOMB_BYTES >> 20 {
        xerial.extend(u32::try_from(block.len()).expect("it is small").to_be_bytes());
        xerial.extend_from_slice(&block);
    }
    vec![
        ("gzip of zeros", Codec::Gzip, zeros(gzip, |w| w.finish().expect("memory takes all"))),
        ("lz4 of zeros", Codec::Lz4, zeros(lz4, |w| w.finish().expect("memory takes all"))),
        ("zstd that states its size", Codec::Zstd, zeros(zstd, |w| w.finish().expect("memory takes all"))),
        ("zstd that states none", Codec::Zstd, zstd_runs(27)),
        ("zstd with a window of 2 GiB", Codec::Zstd, zstd_runs(31)),
        ("snappy in blocks", Codec::Snappy, xerial),
        ("snappy that states 4 GiB", Codec::Snappy, vec![0xff, 0xff, 0xff, 0xff, 0x0f, 0]),
    ]
}

/// The process's peak resident memory since the last reset, in bytes.
fn peak() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux has it");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("Linux reports it");
    line.trim().trim_end_matches(" kB").parse::<usize>().expect("it is a number") << 10
}

/// Resets the peak to the current memory use, and returns it.
fn reset_peak() -> usize {
    let mut file =
        std::fs::OpenOptions::new().write(true).open("/proc/self/clear_refs").expect("Linux has it");
    file.write_all(b"5").expect("a process may reset its own peak");
    peak()
}

#[test]
fn bombs_are_rejected_at_the_limit_in_bounded_memory() {
    let limits =
        Limits { max_batch_bytes: 64 << 20, max_uncompressed_bytes: UNCOMPRESSED_LIMIT, ..Limits::default() };
    let bombs = bombs();
    for (name, codec, data) in bombs {
        let bytes = bytes::Bytes::from(assemble(codec, &data));
        let before = reset_peak();
        let result = batch::validate(bytes.clone(), &limits);
        let grown = peak() - before;
        println!("{name}: {} bytes, {} KiB more memory", bytes.len(), grown >> 10);
        assert_eq!(result, Err(Error::UncompressedTooLarge { limit: UNCOMPRESSED_LIMIT }), "{name}");
        assert!(grown < MAX_MEMORY_GROWTH, "{name} took {grown} bytes");
        let trusted = Batch::from_trusted(bytes).expect("its header is sound");
        assert!(trusted.records(Offset::ZERO).is_err(), "{name} is more than any batch may be");
    }
}

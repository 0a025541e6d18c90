//! Bounds the allocations of appends and reads, to catch an extra copy or a per-record allocation.
//!
//! This is a separate test binary with a single test, because it counts every allocation in the process.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]
#![expect(unsafe_code, reason = "a global allocator that counts cannot be written without")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use duramen::Node;
use duramen::api::{AppendPayload, AppendRequest, ReadFrom, ReadRequest, StreamRef};
use duramen::config::Config;
use duramen_types::batch::{BatchBuilder, Limits, Options, Record};
use duramen_types::{HybridTime, StreamConfig, StreamName, TenantName};

struct CountingAllocator;

static CALLS: AtomicU64 = AtomicU64::new(0);
static BYTES: AtomicU64 = AtomicU64::new(0);

fn count(bytes: usize) {
    CALLS.fetch_add(1, Ordering::Relaxed);
    BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
}

// SAFETY: every call goes to the system's allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller keeps the contract of `alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size);
        // SAFETY: the caller keeps the contract of `realloc`.
        unsafe { System.realloc(at, layout, size) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of `dealloc`.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// The number of allocations and the allocated bytes, averaged per operation.
#[derive(Debug, Clone, Copy)]
struct Allocations {
    calls: f64,
    bytes: f64,
}

#[expect(clippy::cast_precision_loss, reason = "the counts are small")]
fn allocations_since(before: (u64, u64), per: u64) -> Allocations {
    let (calls, bytes) = now();
    Allocations {
        calls: (calls - before.0) as f64 / per as f64,
        bytes: (bytes - before.1) as f64 / per as f64,
    }
}

fn now() -> (u64, u64) {
    (CALLS.load(Ordering::Relaxed), BYTES.load(Ordering::Relaxed))
}

fn batch(records: usize, value: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Limits::default());
    let value = vec![b'x'; value];
    for _ in 0..records {
        builder.push(1_700_000_000_000, None, Some(&value), []).unwrap();
    }
    builder.finish(Options::default()).unwrap().into_bytes().to_vec()
}

async fn append(node: &Node, stream: &StreamRef, batch: Bytes) {
    let request = AppendRequest::new(stream.clone(), AppendPayload::Encoded(batch));
    node.append_and_wait(request).await.unwrap();
}

/// Reads a stream to its tail, and returns the total size of its batches.
async fn read(node: &Node, stream: &StreamRef) -> u64 {
    let request = ReadRequest {
        stream: stream.clone(),
        from: ReadFrom::Earliest,
        max_records: None,
        max_bytes: None,
        follow: false,
        as_of: None,
        seen: HybridTime::ZERO,
    };
    let mut session = node.read(request).await.unwrap();
    let mut bytes = 0;
    while let Some(batch) = session.next().await {
        bytes += batch.unwrap().batch.len() as u64;
    }
    bytes
}

/// The bounds leave some headroom above the measured values (in brackets) for the node's background work. Lower them after an improvement.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn append_and_read_allocations_stay_within_bounds() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.node.data = directory.path().to_owned();
    config.cluster.shards = Some(1);
    let node = Node::start(&config).await.unwrap();
    let stream = |name: &str| StreamRef {
        tenant: TenantName::parse("default").unwrap(),
        name: StreamName::parse(name).unwrap(),
    };
    let small = stream("small");
    let large = stream("large");
    for stream in [&small, &large] {
        node.create_stream(stream, StreamConfig::default()).await.unwrap();
    }

    const SMALL: u64 = 2_000;
    const RECORDS: usize = 1_000;
    let one = Bytes::from(batch(1, 1024));
    for _ in 0..100 {
        append(&node, &small, one.clone()).await;
    }
    let before = now();
    for _ in 0..SMALL {
        append(&node, &small, one.clone()).await;
    }
    let single = allocations_since(before, SMALL);

    let many = Bytes::from(batch(RECORDS, 1024));
    let bytes = many.len() as u64;
    append(&node, &large, many.clone()).await;
    const LARGE: u64 = 40;
    let before = now();
    for _ in 0..LARGE {
        append(&node, &large, many.clone()).await;
    }
    let batches = allocations_since(before, LARGE);
    let copies = allocations_since(before, LARGE * bytes);

    let before = now();
    assert_eq!(read(&node, &large).await, bytes * (LARGE + 1));
    let reads = allocations_since(before, LARGE + 1);
    let read_copies = allocations_since(before, bytes * (LARGE + 1));

    // Plain records, as HTTP and gRPC receive them from a client that doesn't encode batches.
    let plain = stream("plain");
    node.create_stream(&plain, StreamConfig::default()).await.unwrap();
    let value = Bytes::from(vec![b'x'; 1024]);
    let records =
        || (0..RECORDS).map(|_| Record { value: Some(value.clone()), ..Record::default() }).collect();
    let before = now();
    for _ in 0..LARGE {
        let request = AppendRequest::new(plain.clone(), AppendPayload::Records(records()));
        node.append_and_wait(request).await.unwrap();
    }
    let encoded = allocations_since(before, LARGE);
    let encoded_copies = allocations_since(before, LARGE * RECORDS as u64 * 1024);

    println!("an append of one record: {single:.1?}");
    println!("an append of {RECORDS} records: {batches:.1?}; for each byte {:.2}", copies.bytes);
    println!("the same as plain records: {encoded:.1?}; for each byte {:.2}", encoded_copies.bytes);
    println!("a read of a batch of {RECORDS} records: {reads:.1?}; for each byte {:.2}", read_copies.bytes);
    // [54, 12 KiB]: the session, the sequencer, Raft, the WAL's queue, the index and the acknowledgement.
    assert!(single.calls < 75.0 && single.bytes < 20_000.0, "an append of one record: {single:?}");
    // [59]: about the same for a thousand records, so there is no per-record allocation.
    assert!(batches.calls < 75.0, "an append of {RECORDS} records: {batches:?}");
    // [1.01]: the batch is copied once, into its entry. The WAL reuses its own buffer.
    assert!(copies.bytes < 1.25, "an append allocates {:.2} bytes for each of its own", copies.bytes);
    // [74, 3.3]: the batch grows as records are added, and is then copied into its entry.
    assert!(encoded.calls < 110.0 && encoded_copies.bytes < 4.0, "{RECORDS} plain records: {encoded:?}");
    // [6]
    assert!(reads.calls < 12.0, "a read of {RECORDS} records: {reads:?}");
    // [0.98]: the newest entries are in memory, and the batch is copied once to set its base offset.
    assert!(
        read_copies.bytes < 1.25,
        "a read allocates {:.2} bytes for each that it gives",
        read_copies.bytes
    );
    node.shutdown(std::time::Duration::from_secs(30)).await.unwrap();
}

//! Tunes the C library's allocator for a node.

/// The size of a Kafka fetch response together with its prefetched successor.
const REUSED_BYTES: usize = 16 << 20;

/// Makes glibc reuse freed buffers, instead of returning them to the kernel and faulting them in again for each response.
///
/// glibc keeps twice the size of the largest mapped block that was freed (`M_MMAP_THRESHOLD` in mallopt(3)). Unlike a call to `mallopt`,
/// freeing such a block leaves an operator's `MALLOC_TRIM_THRESHOLD_` in force. The block is never touched, so it takes no memory.
pub(crate) fn keep_large_buffers() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(REUSED_BYTES)));
}

//! Reuses the large buffers of reads.
//!
//! The allocator returns such buffers to the kernel, which must then map and clear every page of the next one.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// The allocator reuses smaller buffers by itself, and larger ones are rare.
const POOLED_BYTES: RangeInclusive<usize> = 64 << 10..=5 << 20;

/// The pool of the process. It has room for one fetch response and its prefetched successor.
pub static READ_BUFFERS: BufferPool = BufferPool::new(16 << 20);

/// Keeps unused buffers up to a total size. A buffer exceeds its content by at most an eighth.
pub struct BufferPool {
    max_bytes: usize,
    unused: Mutex<Unused>,
}

struct Unused {
    /// The most recently used one is last.
    buffers: VecDeque<Vec<u8>>,
    /// The total capacity of `buffers`.
    bytes: usize,
}

impl BufferPool {
    const fn new(max_bytes: usize) -> Self {
        Self { max_bytes, unused: Mutex::new(Unused { buffers: VecDeque::new(), bytes: 0 }) }
    }

    /// Returns what `write` appends to an empty buffer with room for at least `capacity` bytes. The buffer returns to the pool when its
    /// last slice is dropped.
    pub fn fill<E>(
        &'static self,
        capacity: usize,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<Bytes, E> {
        if !POOLED_BYTES.contains(&capacity) {
            let mut buffer = Vec::with_capacity(capacity);
            return write(&mut buffer).map(|()| buffer.into());
        }
        let allocate = || Vec::with_capacity(capacity.next_multiple_of(capacity.next_power_of_two() / 32));
        let mut lease = Lease { pool: self, buffer: self.take(capacity).unwrap_or_else(allocate) };
        write(&mut lease.buffer)?;
        Ok(Bytes::from_owner(lease))
    }

    /// Copies `parts` into one buffer.
    pub fn concat(&'static self, parts: &[Bytes]) -> Bytes {
        let Ok(bytes) = self.fill(parts.iter().map(Bytes::len).sum(), |buffer| {
            parts.iter().for_each(|part| buffer.extend_from_slice(part));
            Ok::<_, Infallible>(())
        });
        bytes
    }

    fn take(&self, capacity: usize) -> Option<Vec<u8>> {
        let suitable = capacity..=capacity + capacity / 8;
        let mut unused = self.unused();
        let position = unused.buffers.iter().rposition(|buffer| suitable.contains(&buffer.capacity()))?;
        unused.remove(position)
    }

    /// Evicts the oldest buffers, whose sizes may no longer be needed.
    fn put(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        // These are freed after the lock is released.
        let mut evicted = Vec::new();
        let mut unused = self.unused();
        unused.bytes += buffer.capacity();
        unused.buffers.push_back(buffer);
        while unused.bytes > self.max_bytes {
            evicted.push(unused.remove(0).expect("the bytes are those of the buffers"));
        }
    }

    fn unused(&self) -> MutexGuard<'_, Unused> {
        self.unused.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for BufferPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BufferPool").finish_non_exhaustive()
    }
}

impl Unused {
    fn remove(&mut self, position: usize) -> Option<Vec<u8>> {
        self.buffers.remove(position).inspect(|buffer| self.bytes -= buffer.capacity())
    }
}

struct Lease {
    pool: &'static BufferPool,
    buffer: Vec<u8>,
}

impl AsRef<[u8]> for Lease {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.pool.put(std::mem::take(&mut self.buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(pool: &'static BufferPool, kib: usize, byte: u8) -> Bytes {
        pool.concat(&[vec![byte; kib << 10].into()])
    }

    fn unused_kib(pool: &BufferPool) -> Vec<usize> {
        pool.unused().buffers.iter().map(|buffer| buffer.capacity() >> 10).collect()
    }

    #[test]
    fn buffer_is_reused_empty_after_its_last_slice() {
        static POOL: BufferPool = BufferPool::new(1 << 20);
        let slice = filled(&POOL, 128, 1).slice(..10);
        assert!(unused_kib(&POOL).is_empty());
        drop(slice);
        let _too_small_for_it = filled(&POOL, 100, 2);
        assert_eq!(unused_kib(&POOL), [128]);
        let reused = filled(&POOL, 120, 3);
        assert!(unused_kib(&POOL).is_empty());
        assert!(reused == vec![3; 120 << 10]);
    }

    #[test]
    fn full_pool_evicts_its_oldest_buffers() {
        static POOL: BufferPool = BufferPool::new(1 << 20);
        drop([128, 256, 384, 512, 1, 6000].map(|kib| filled(&POOL, kib, 0)));
        assert_eq!(unused_kib(&POOL), [384, 512]);
    }
}

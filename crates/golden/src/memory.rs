//! Measures the peak memory use of a closure.

#![expect(unsafe_code, reason = "implementing a global allocator requires unsafe code")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// Bytes that this thread has allocated and not freed. Memory that another thread frees stays counted.
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// The system allocator, with per-thread byte counters. It does not see allocations made by C libraries.
#[derive(Debug, Clone, Copy)]
pub struct Counting;

fn count(bytes: isize) {
    let live = LIVE_BYTES.get().saturating_add(bytes);
    LIVE_BYTES.set(live);
    PEAK_BYTES.set(PEAK_BYTES.get().max(live));
}

fn signed(size: usize) -> isize {
    isize::try_from(size).unwrap_or(isize::MAX)
}

// SAFETY: every call goes to the system's allocator unchanged; counting neither allocates nor panics, because the
// counters need no initialisation and no destructor.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(signed(layout.size()));
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(signed(layout.size()));
        // SAFETY: the caller keeps the contract of `alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        count(signed(layout.size()).saturating_neg());
        // SAFETY: the caller keeps the contract of `dealloc`.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // The old and the new allocation may briefly coexist.
        count(signed(size));
        count(signed(layout.size()).saturating_neg());
        // SAFETY: the caller keeps the contract of `realloc`.
        unsafe { System.realloc(at, layout, size) }
    }
}

/// Calls `run` and returns its result and the peak number of bytes that it had allocated on this thread, including the result.
///
/// Panics if [`Counting`] is not the global allocator.
pub fn peak_of<T>(run: impl FnOnce() -> T) -> (T, usize) {
    let before = LIVE_BYTES.get();
    drop(std::hint::black_box(Box::new(0_u64)));
    PEAK_BYTES.set(before);
    drop(std::hint::black_box(Box::new(0_u64)));
    assert!(PEAK_BYTES.get() > before, "make duramen_golden::Counting the global allocator of this test");
    PEAK_BYTES.set(before);
    let result = run();
    let peak = PEAK_BYTES.get().saturating_sub(before);
    (result, usize::try_from(peak).unwrap_or_default())
}

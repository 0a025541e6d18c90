//! A sampling heap profiler that shows where memory was allocated and not freed during an interval. The C library's allocator has no such
//! profiler.

#![expect(unsafe_code, reason = "a global allocator requires unsafe code")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, PoisonError};

use super::Stacks;

/// The bytes allocated per sample. It is a prime, so that sampling doesn't fall into lockstep with a loop.
const BYTES_PER_SAMPLE: usize = 131_071;
const MAX_STACK_DEPTH: usize = 128;

static IS_SAMPLING: AtomicBool = AtomicBool::new(false);
static ALLOCATED: AtomicUsize = AtomicUsize::new(0);
/// The live samples by address, each with the return addresses of its allocation and the bytes that it represents. This lock never
/// allocates.
static LIVE: Mutex<Samples> = Mutex::new(BTreeMap::new());

type Samples = BTreeMap<usize, (Vec<usize>, usize)>;

thread_local! {
    static IS_IN_PROFILER: Cell<bool> = const { Cell::new(false) };
}

/// The system allocator, with sampling while a heap profile is recorded. At other times it adds one atomic load to each call.
#[derive(Debug)]
pub struct Allocator;

/// Runs `work` on the samples. The allocations and frees that `work` itself makes are not sampled.
#[cold]
fn with_samples(work: impl FnOnce(&mut Samples)) {
    if !IS_IN_PROFILER.replace(true) {
        work(&mut LIVE.lock().unwrap_or_else(PoisonError::into_inner));
        IS_IN_PROFILER.set(false);
    }
}

#[inline]
fn allocated(at: *mut u8, size: usize) -> *mut u8 {
    if IS_SAMPLING.load(Relaxed) && !at.is_null() {
        sample(at.addr(), size);
    }
    at
}

#[cold]
fn sample(at: usize, size: usize) {
    let count = (ALLOCATED.fetch_add(size, Relaxed) % BYTES_PER_SAMPLE + size) / BYTES_PER_SAMPLE;
    if count > 0 {
        with_samples(|samples| {
            let mut stack = Vec::new();
            backtrace::trace(|frame| {
                stack.push(frame.ip().addr());
                stack.len() < MAX_STACK_DEPTH
            });
            samples.insert(at, (stack, count * BYTES_PER_SAMPLE));
        });
    }
}

#[inline]
fn freed(at: *mut u8) -> *mut u8 {
    if IS_SAMPLING.load(Relaxed) {
        with_samples(|samples| drop(samples.remove(&at.addr())));
    }
    at
}

// SAFETY: each method forwards its arguments unchanged to `System` and returns the result.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        allocated(unsafe { System.alloc(layout) }, layout.size())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        allocated(unsafe { System.alloc_zeroed(layout) }, layout.size())
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        allocated(unsafe { System.realloc(freed(at), layout, size) }, size)
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        unsafe { System.dealloc(freed(at), layout) }
    }
}

pub(super) fn watch(wait: &dyn Fn()) -> Result<Stacks, String> {
    with_samples(Samples::clear);
    IS_SAMPLING.store(true, Relaxed);
    drop(std::hint::black_box(Box::new(0)));
    wait();
    IS_SAMPLING.store(false, Relaxed);
    if ALLOCATED.load(Relaxed) == 0 {
        return Err("this binary does not use duramen::profile::Allocator".to_owned());
    }
    let mut left = Samples::new();
    with_samples(|samples| std::mem::swap(samples, &mut left));
    let mut by_stack = BTreeMap::<_, usize>::new();
    left.into_values().for_each(|(stack, bytes)| *by_stack.entry(stack).or_default() += bytes);
    Ok(by_stack.into_iter().map(|(stack, bytes)| (functions(stack), bytes)).collect())
}

fn functions(stack: Vec<usize>) -> Vec<String> {
    let mut names = Vec::new();
    for address in stack {
        let address = std::ptr::without_provenance_mut(address);
        backtrace::resolve(address, |symbol| names.extend(symbol.name().map(|name| format!("{name:#}"))));
    }
    let own = names.iter().rposition(|name| name.contains(module_path!()));
    names.split_off(own.map_or(0, |last| last + 1))
}

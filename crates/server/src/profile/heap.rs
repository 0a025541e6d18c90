//! Where the memory was allocated that a stretch of time leaves behind. The C library's allocator has no such profile.

#![expect(unsafe_code, reason = "a global allocator cannot be written without")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, PoisonError};

use super::Stacks;

/// One sample for so many bytes; a prime, so that it is not in step with any loop.
const EVERY: usize = 131_071;
const DEPTH: usize = 128;

static IS_ON: AtomicBool = AtomicBool::new(false);
static ALLOCATED: AtomicUsize = AtomicUsize::new(0);
/// By address: the return addresses of its allocation, and the bytes that it stands for. This lock never allocates.
static LIVE: Mutex<Samples> = Mutex::new(BTreeMap::new());

type Samples = BTreeMap<usize, (Vec<usize>, usize)>;

thread_local! {
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// The system's allocator, sampled while a profile is taken. Otherwise it adds one load to each call.
#[derive(Debug)]
pub struct Allocator;

/// What `work` itself allocates or frees is not looked at.
#[cold]
fn with_samples(work: impl FnOnce(&mut Samples)) {
    if !IS_INSIDE.replace(true) {
        work(&mut LIVE.lock().unwrap_or_else(PoisonError::into_inner));
        IS_INSIDE.set(false);
    }
}

#[inline]
fn allocated(at: *mut u8, size: usize) -> *mut u8 {
    if IS_ON.load(Relaxed) && !at.is_null() {
        sample(at.addr(), size);
    }
    at
}

#[cold]
fn sample(at: usize, size: usize) {
    let count = (ALLOCATED.fetch_add(size, Relaxed) % EVERY + size) / EVERY;
    if count > 0 {
        with_samples(|samples| {
            let mut stack = Vec::new();
            backtrace::trace(|frame| {
                stack.push(frame.ip().addr());
                stack.len() < DEPTH
            });
            samples.insert(at, (stack, count * EVERY));
        });
    }
}

#[inline]
fn freed(at: *mut u8) -> *mut u8 {
    if IS_ON.load(Relaxed) {
        with_samples(|samples| drop(samples.remove(&at.addr())));
    }
    at
}

// SAFETY: each call goes to `System` with its arguments unchanged, and gives that result.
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
    IS_ON.store(true, Relaxed);
    drop(std::hint::black_box(Box::new(0)));
    wait();
    IS_ON.store(false, Relaxed);
    if ALLOCATED.load(Relaxed) == 0 {
        return Err("this program does not use duramen::profile::Allocator".to_owned());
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

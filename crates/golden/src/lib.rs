//! Test support for golden files: the committed bytes of each format, and the properties that must hold for them.
//!
//! A format is frozen by a file in `tests/golden` of the crate that owns it. Its test builds a fixed value and checks that:
//!
//! - the encoder produces exactly the file ([`Golden::assert_golden`]);
//! - the decoder returns the original value;
//! - every truncation and every bit flip decodes to an error or to the same value, with memory use that does not depend on lengths stated
//!   in the corrupt bytes ([`assert_resists_damage`]).
//!
//! `DURAMEN_REGENERATE_GOLDEN=1` regenerates the files. Any difference in them is a format change: it needs a new format version, and a
//! decoder that still reads the old file.
//!
//! Measuring memory requires the test binary to install [`Counting`]:
//!
//! ```
//! #[global_allocator]
//! static ALLOCATOR: duramen_golden::Counting = duramen_golden::Counting;
//! ```

#![expect(
    clippy::panic,
    clippy::disallowed_methods,
    reason = "test support: it fails tests by panicking, and it regenerates the committed files"
)]

mod memory;

use std::fmt::{Debug, Write};
use std::path::PathBuf;

pub use memory::{Counting, peak_of};

/// Bytes that any decode may allocate regardless of its input: error messages, small tables and codec state.
const BASE_MEMORY_ALLOWANCE: usize = 256 << 10;

/// A crate's directory of golden files. Create it with [`golden!`].
#[derive(Debug, Clone, Copy)]
pub struct Golden {
    directory: &'static str,
}

/// Returns the [`Golden`] directory of the crate being compiled.
#[macro_export]
macro_rules! golden {
    () => {
        $crate::Golden::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden"))
    };
}

impl Golden {
    #[doc(hidden)]
    pub const fn new(directory: &'static str) -> Self {
        Self { directory }
    }

    fn path(self, name: &str) -> PathBuf {
        PathBuf::from(self.directory).join(name)
    }

    /// Returns the committed bytes of a file. When files are being regenerated, first writes `encoded` to it.
    ///
    /// Use this for formats whose bytes depend on a compression library, and compare the decoded values.
    #[track_caller]
    pub fn committed(self, name: &str, encoded: &[u8]) -> Vec<u8> {
        let path = self.path(name);
        if std::env::var_os("DURAMEN_REGENERATE_GOLDEN").is_some_and(|value| value == "1") {
            std::fs::create_dir_all(self.directory)
                .and_then(|()| std::fs::write(&path, encoded))
                .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        }
        std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    /// Asserts that `encoded` equals the committed file byte for byte, and returns the committed bytes.
    #[track_caller]
    pub fn assert_golden(self, name: &str, encoded: &[u8]) -> Vec<u8> {
        let committed = self.committed(name, encoded);
        if let Some(at) = first_difference(&committed, encoded) {
            panic!(
                "the encoder's output differs from {} at byte {at}:\ncommitted {}\nencoded   {}\nA format change \
                 needs a new format version",
                self.path(name).display(),
                hex_at(&committed, at),
                hex_at(encoded, at),
            );
        }
        committed
    }
}

fn first_difference(one: &[u8], other: &[u8]) -> Option<usize> {
    let common = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    (common < one.len().max(other.len())).then_some(common)
}

/// Formats up to 16 bytes starting at `at` as hexadecimal.
fn hex_at(bytes: &[u8], at: usize) -> String {
    let mut shown = String::new();
    for byte in bytes.iter().skip(at).take(16) {
        let _ = write!(shown, "{byte:02x} ");
    }
    shown
}

/// Asserts that every truncation and every single-bit flip of `bytes` decodes to an error or to the same value, without a panic and in
/// bounded memory. Returns the value.
#[track_caller]
pub fn assert_resists_damage<T, E>(bytes: &[u8], decode: impl Fn(&[u8]) -> Result<T, E>) -> T
where
    T: PartialEq + Debug,
    E: Debug,
{
    let (value, limit) = decode_intact(bytes, &decode);
    for_each_damage(bytes, |damaged, what| {
        if let Some(found) = decode_within_limit(damaged, limit, what, &decode) {
            assert_eq!(found, value, "{what} gives another value");
        }
    });
    value
}

/// Asserts that every truncation and every single-bit flip of `bytes` decodes without a panic and in bounded memory, even after
/// `fix_checksums` has recomputed the checksums. A decoder must not rely on checksums for its safety.
#[track_caller]
pub fn assert_total_behind_checksums<T, E>(
    bytes: &[u8],
    fix_checksums: impl Fn(&mut Vec<u8>),
    decode: impl Fn(&[u8]) -> Result<T, E>,
) where
    E: Debug,
{
    let (_, limit) = decode_intact(bytes, &decode);
    for_each_damage(bytes, |damaged, what| {
        let mut patched = damaged.to_vec();
        fix_checksums(&mut patched);
        drop(decode_within_limit(&patched, limit, what, &decode));
    });
}

/// Decodes the intact bytes. Returns the value and the memory limit for decoding corrupt variants of them.
#[track_caller]
fn decode_intact<T, E: Debug>(bytes: &[u8], decode: &impl Fn(&[u8]) -> Result<T, E>) -> (T, usize) {
    let (value, peak) = peak_of(|| decode(bytes));
    let value = value.unwrap_or_else(|error| panic!("the intact bytes can't be decoded: {error:?}"));
    (value, peak.saturating_mul(4).saturating_add(BASE_MEMORY_ALLOWANCE))
}

#[track_caller]
fn decode_within_limit<T, E>(
    bytes: &[u8],
    limit: usize,
    what: &str,
    decode: &impl Fn(&[u8]) -> Result<T, E>,
) -> Option<T> {
    let (found, peak) = peak_of(|| decode(bytes));
    assert!(peak <= limit, "{what}: decoding {} bytes took {peak} bytes of memory", bytes.len());
    found.ok()
}

/// Calls `check` with every truncation and every single-bit flip of `bytes`, along with a description of the change.
///
/// Long runs of zeros are padding, so only every 64th byte in them is tested.
pub fn for_each_damage(bytes: &[u8], mut check: impl FnMut(&[u8], &str)) {
    let offsets_to_corrupt = offsets_to_corrupt(bytes);
    for len in &offsets_to_corrupt {
        check(bytes.get(..*len).unwrap_or_default(), &format!("cut to {len} bytes"));
    }
    let mut flipped = bytes.to_vec();
    for at in offsets_to_corrupt {
        for bit in 0..8 {
            flip(&mut flipped, at, bit);
            check(&flipped, &format!("bit {bit} of byte {at} flipped"));
            flip(&mut flipped, at, bit);
        }
    }
}

fn offsets_to_corrupt(bytes: &[u8]) -> Vec<usize> {
    let is_padding = |at: usize| {
        let near = bytes.get(at.saturating_sub(64)..at.saturating_add(65).min(bytes.len()));
        near.is_some_and(|near| near.iter().all(|byte| *byte == 0))
    };
    (0..bytes.len()).filter(|at| !is_padding(*at) || at % 64 == 0).collect()
}

fn flip(bytes: &mut [u8], at: usize, bit: u8) {
    if let Some(byte) = bytes.get_mut(at) {
        *byte ^= 1 << bit;
    }
}

#[cfg(test)]
mod tests;

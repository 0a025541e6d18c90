//! A little-endian reader that never panics, and the matching writer, for Duramen's own binary formats.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use crate::{DecodeError, HybridTime};

/// Reads fields from the front of a byte slice. Every method fails with [`DecodeError`] instead of panicking.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    what: &'static str,
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// `what` names the format in errors.
    pub const fn new(what: &'static str, bytes: &'a [u8]) -> Self {
        Self { what, bytes, at: 0 }
    }

    pub const fn position(&self) -> usize {
        self.at
    }

    pub const fn remaining(&self) -> usize {
        self.bytes.len().saturating_sub(self.at)
    }

    #[inline]
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let end = self.at.saturating_add(len);
        match self.bytes.get(self.at..end) {
            Some(slice) => {
                self.at = end;
                Ok(slice)
            }
            None => Err(DecodeError::Truncated {
                what: self.what,
                at: self.at,
                needed: len.saturating_sub(self.remaining()),
            }),
        }
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let slice = self.take(N)?;
        Ok(slice.try_into().expect("take returns exactly the length asked for"))
    }

    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(u8::from_le_bytes(self.array()?))
    }

    #[inline]
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    #[inline]
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    /// A byte that must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::invalid(self.what, format!("a flag is {other} (expected 0 or 1)"))),
        }
    }

    /// `u16` length, then that many bytes.
    pub fn short_bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.u16()?;
        self.take(usize::from(len))
    }

    /// `u16` length, then that many bytes of UTF-8.
    pub fn short_text(&mut self) -> Result<&'a str, DecodeError> {
        let what = self.what;
        std::str::from_utf8(self.short_bytes()?)
            .map_err(|_| DecodeError::invalid(what, "a string is not valid UTF-8"))
    }

    /// `u32` length, then that many bytes.
    pub fn long_bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.u32()?;
        self.take(usize::try_from(len).unwrap_or(usize::MAX))
    }

    /// A flag byte, then the value if the flag is 1.
    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.bool()? { read(self).map(Some) } else { Ok(None) }
    }

    /// Reads a `u32` count, and checks that the remaining bytes can hold that many items of `min_size` bytes. The result is safe to size an
    /// allocation with.
    pub fn count(&mut self, min_size: usize) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.u32()?).unwrap_or(usize::MAX);
        let needed = count.saturating_mul(min_size.max(1));
        if needed > self.remaining() {
            return Err(DecodeError::Truncated {
                what: self.what,
                at: self.at,
                needed: needed.saturating_sub(self.remaining()),
            });
        }
        Ok(count)
    }

    pub fn time(&mut self) -> Result<HybridTime, DecodeError> {
        self.u64().map(HybridTime::from_micros)
    }

    /// A [short text](Self::short_text), as a name or a `String`.
    pub fn parsed<T: FromStr<Err: Display>>(&mut self) -> Result<T, DecodeError> {
        self.short_text()?.parse().or_else(|error: T::Err| self.invalid(error.to_string()))
    }

    /// A `u32` count, then that many items.
    pub fn list<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        (0..self.count(1)?).map(|_| read(self)).collect()
    }

    /// A [list](Self::list) whose keys are strictly ascending.
    pub fn sorted<K: Ord, V>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<(K, V), DecodeError>,
    ) -> Result<BTreeMap<K, V>, DecodeError> {
        let mut items = BTreeMap::new();
        for _ in 0..self.count(1)? {
            let (key, value) = read(self)?;
            if items.last_key_value().is_some_and(|(last, _)| *last >= key) {
                return self.invalid("a list is not sorted by key");
            }
            items.insert(key, value);
        }
        Ok(items)
    }

    /// A [list](Self::list) whose items are strictly ascending.
    pub fn set<T: Ord>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<BTreeSet<T>, DecodeError> {
        Ok(self.sorted(|reader| Ok((read(reader)?, ())))?.into_keys().collect())
    }

    /// Fails with [`DecodeError::Invalid`] for this format.
    pub fn invalid<T>(&self, reason: impl Into<String>) -> Result<T, DecodeError> {
        Err(DecodeError::invalid(self.what, reason))
    }

    /// Fails if bytes are left.
    pub fn finish(self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            extra => Err(DecodeError::Trailing { what: self.what, extra }),
        }
    }
}

/// Appends fields to a buffer in the form that [`Reader`] reads.
#[derive(Debug, Default)]
pub struct Writer {
    bytes: Vec<u8>,
}

impl Writer {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn with_capacity(capacity: usize) -> Self {
        Self { bytes: Vec::with_capacity(capacity) }
    }

    pub fn put(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    pub fn u8(&mut self, value: u8) -> &mut Self {
        self.put(&[value])
    }

    pub fn u16(&mut self, value: u16) -> &mut Self {
        self.put(&value.to_le_bytes())
    }

    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.put(&value.to_le_bytes())
    }

    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.put(&value.to_le_bytes())
    }

    pub fn i64(&mut self, value: i64) -> &mut Self {
        self.put(&value.to_le_bytes())
    }

    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.u8(u8::from(value))
    }

    /// `u16` length and bytes; the caller's types bound the length to 65,535.
    pub fn short_bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.u16(
            u16::try_from(bytes.len()).expect("short fields are bounded to 65,535 bytes by their types"),
        );
        self.put(bytes)
    }

    /// `u32` length and bytes; the caller's limits bound the length below 4 GiB.
    pub fn long_bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.count(bytes.len());
        self.put(bytes)
    }

    /// A `u32` count; the caller's limits bound it.
    pub fn count(&mut self, count: usize) -> &mut Self {
        self.u32(u32::try_from(count).expect("counts and lengths are bounded below 2^32 by their types"))
    }

    pub fn option<T>(&mut self, value: Option<&T>, write: impl FnOnce(&mut Self, &T)) -> &mut Self {
        self.bool(value.is_some());
        if let Some(value) = value {
            write(self, value);
        }
        self
    }

    pub fn time(&mut self, time: HybridTime) -> &mut Self {
        self.u64(time.as_micros())
    }

    /// Like [`Self::short_bytes`].
    pub fn text(&mut self, text: &str) -> &mut Self {
        self.short_bytes(text.as_bytes())
    }

    /// A `u32` count, then the items.
    pub fn list<I: IntoIterator<IntoIter: ExactSizeIterator>>(
        &mut self,
        items: I,
        write: impl Fn(&mut Self, I::Item) -> &mut Self,
    ) -> &mut Self {
        let items = items.into_iter();
        let count = items.len();
        items.fold(self.count(count), write)
    }

    pub const fn len(&self) -> usize {
        self.bytes.len()
    }

    pub const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

#[cfg(test)]
mod tests;

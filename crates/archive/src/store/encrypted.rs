//! Reads and writes one encrypted object, on top of the plain [`requests`]. Sizes and ranges refer to the plaintext.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_types::DecodeError;
use futures::future::BoxFuture;
use object_store::PutPayload;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{Store, requests};
use crate::encryption::cobblestone::{self, CHUNK_BYTES, HEADER_BYTES, Header};
use crate::encryption::{ArchiveKey, Secret};
use crate::{Blocking, Error, Operation, Result};

/// More bytes than this are encrypted or decrypted on a thread that may block.
const MAX_INLINE_BYTES: u64 = 256 << 10;
const HEADERS_PER_GENERATION: usize = 4096;

/// The headers of the objects that were read in ranges. Concurrent readers of an object share one request for its header.
///
/// It has two generations. When the recent one is full, the older one is dropped.
#[derive(Default)]
pub(super) struct HeaderCache(Mutex<[BTreeMap<String, HeaderSlot>; 2]>);

type HeaderSlot = Arc<OnceCell<Header>>;

impl HeaderCache {
    fn slot(&self, path: &str, is_stale: bool) -> HeaderSlot {
        let [recent, older] = &mut *self.0.lock();
        let cached = recent.remove(path).or_else(|| older.remove(path));
        let slot = if is_stale { HeaderSlot::default() } else { cached.unwrap_or_default() };
        if recent.len() >= HEADERS_PER_GENERATION {
            *older = std::mem::take(recent);
        }
        recent.insert(path.to_owned(), Arc::clone(&slot));
        slot
    }
}

pub(super) struct EncryptedObject<'a> {
    pub store: &'a Store,
    pub key: &'a ArchiveKey,
    pub path: &'a str,
}

impl EncryptedObject<'_> {
    pub(super) fn create(&self, plaintext: PutPayload) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let size = plaintext.content_length() as u64;
            let input = plaintext.clone();
            let stored = self
                .compute(size, move |key, context| Ok(cobblestone::encrypt(key, context, input.as_ref())))
                .await?;
            let at = match requests::create(self.store, &self.path, &stored.into_iter().collect()).await {
                Err(Error::Exists(at)) => at,
                created => return created,
            };
            // An earlier call or another writer may have stored the same plaintext with another salt.
            match self.get(size).await {
                Ok(found) if found.len() as u64 == size && requests::contains_at(&plaintext, 0, &found) => {
                    Ok(())
                }
                Ok(_) | Err(Error::TooLarge { .. } | Error::Damaged { .. }) => Err(Error::Exists(at)),
                Err(error) if error.is_retryable() || error.is_missing() => Err(Error::Unavailable {
                    at,
                    attempts: 1,
                    reason: format!("the existing object can't be compared: {error}"),
                }),
                Err(error) => Err(error),
            }
        })
    }

    pub(super) fn get(&self, limit: u64) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let stored = requests::get(self.store, &self.path, cobblestone::stored_size(limit))
                .await
                .map_err(|error| match error {
                    Error::TooLarge { at, size, .. } => {
                        Error::TooLarge { at, size: cobblestone::plaintext_size(size), limit }
                    }
                    error => error,
                })?;
            Ok(self
                .compute(stored.len() as u64, move |key, context| cobblestone::decrypt(key, context, &stored))
                .await?
                .into())
        })
    }

    /// Reads a range, which must not be empty.
    pub(super) fn get_range(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let headers = &self.store.inner.headers;
            let mut read = self.read_range(&range, &headers.slot(self.path, false)).await;
            if matches!(read, Err(Error::Damaged { .. })) {
                // The object may have been written again, with another salt, since its header was cached.
                read = self.read_range(&range, &headers.slot(self.path, true)).await;
            }
            read.map_err(|error| match error {
                Error::WrongSize { at, found, .. } => {
                    Error::WrongSize { at, expected: range.end, found: cobblestone::plaintext_size(found) }
                }
                error => error,
            })
        })
    }

    /// Reads and decrypts a range of the object's plaintext. An [`Error::WrongSize`] has the stored size.
    async fn read_range(&self, range: &Range<u64>, header: &HeaderSlot) -> Result<Bytes> {
        let (first, stored) = cobblestone::locate(range);
        let header = header.get_or_try_init(|| async {
            let bytes = requests::get_range(self.store, &self.path, 0..HEADER_BYTES as u64).await?.concat();
            Header::try_from(bytes).map_err(|_| self.corrupt(cobblestone::Error::Size))
        });
        // A read to the end also authenticates an empty last chunk, so that `verify --full` checks every stored byte.
        let size_if_last = cobblestone::stored_size(range.end);
        let chunks = requests::read_range(
            self.store,
            &self.path,
            stored.start..stored.end.max(size_if_last),
            size_if_last,
        );
        let (&header, (chunks, size)) = futures::try_join!(header, chunks)?;
        cobblestone::checked_plaintext_size(size).map_err(|error| self.corrupt(error))?;
        let skipped = (range.start % CHUNK_BYTES as u64) as usize;
        let length = range.end - range.start;
        let limit = (if size == size_if_last { size } else { stored.end } - stored.start) as usize;
        let decrypt = move |key: &Secret, context: &[u8]| {
            cobblestone::decrypt_chunks(key, context, &header, first, &chunks, limit)
        };
        let plaintext = Bytes::from(self.compute(length, decrypt).await?);
        let wanted = plaintext.slice(skipped..skipped + length as usize);
        // Caches weigh a buffer by its length, so a small slice must not keep whole chunks alive.
        Ok(if wanted.len() < 4 * CHUNK_BYTES { Bytes::copy_from_slice(&wanted) } else { wanted })
    }

    /// Runs `work` on `bytes` bytes, with the archive key and this object's context.
    async fn compute<T: Send + 'static>(
        &self,
        bytes: u64,
        work: impl FnOnce(&Secret, &[u8]) -> Result<T, cobblestone::Error> + Send + 'static,
    ) -> Result<T> {
        let key = self.key.secret.clone();
        let context = self.key.context(self.path);
        let blocking =
            if bytes <= MAX_INLINE_BYTES { Blocking::Inline } else { Blocking::for_current_runtime() };
        match blocking.run(move || work(&key, &context)).await {
            Ok(result) => result.map_err(|error| self.corrupt(error)),
            Err(error) => Err(Error::Unavailable {
                at: self.store.at(Operation::Read, self.path),
                attempts: 1,
                reason: error.to_string(),
            }),
        }
    }

    fn corrupt(&self, error: cobblestone::Error) -> Error {
        self.store.undecodable(
            self.path.to_owned(),
            DecodeError::invalid("encrypted object", error.to_string()).into(),
        )
    }
}

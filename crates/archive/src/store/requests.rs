//! The requests behind [`Store`], and their retry loop.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use bytes::Bytes;
use duramen_failpoint::Point;
use duramen_types::HybridTime;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    GetOptions, GetRange, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt, PutMode, PutOptions,
    PutPayload,
};
use tokio::time::timeout;

use super::classify::classify;
use super::create_only::{PROBE_CONTENT, PROBE_KEY};
use super::{Limits, Listed, Store};
use crate::descriptor::{Descriptor, Purpose};
use crate::document::MAX_DOCUMENT_BYTES;
use crate::second_archive::check_may_write;
use crate::{At, Error, Identity, ObjectKey, Operation, Result};

/// The interval between warnings while requests wait for an unavailable store.
const OUTAGE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// An [`ObjectKey`] or a [`DocumentKey`](crate::paths::DocumentKey).
type Key<'a> = &'a (dyn std::fmt::Display + Sync);

/// The retry state of one request.
struct RetryState {
    backoff: ExponentialBackoff,
    count: u32,
    /// The monotonic time of the first attempt.
    began: Duration,
    /// Whether the credentials have already been reloaded for this request.
    renewed: bool,
}

impl Store {
    fn objects(&self) -> &dyn ObjectStore {
        &*self.inner.objects
    }

    fn path(&self, at: &At, below: &str) -> Result<Path> {
        let prefix = self.inner.prefix.as_ref();
        let whole = if prefix.is_empty() { below.to_owned() } else { format!("{prefix}/{below}") };
        Path::parse(whole).map_err(|error| Error::Refused { at: at.clone(), reason: error.to_string() })
    }

    fn deadline(&self, bytes: u64) -> Duration {
        self.inner.limits.request_timeout.saturating_add(Duration::from_secs(bytes >> 20))
    }

    fn retry_state(&self) -> RetryState {
        let limits = self.inner.limits;
        let backoff = ExponentialBuilder::default()
            .with_min_delay(limits.min_backoff)
            .with_max_delay(limits.max_backoff)
            .without_max_times()
            .with_jitter()
            .with_jitter_seed(self.inner.random.u64())
            .build();
        RetryState { backoff, count: 1, began: self.inner.clock.monotonic(), renewed: false }
    }

    /// Waits until a failed request may be retried. Returns the error instead if there will be no further attempt.
    async fn again(&self, retry_state: &mut RetryState, error: Error) -> Result<()> {
        let Limits { attempts, patience, .. } = self.inner.limits;
        if error.is_about_credentials() && !retry_state.renewed {
            retry_state.renewed = true;
            if let Some(chain) = &self.inner.credentials
                && chain.renew().await
            {
                return Ok(());
            }
        }
        let waited = self.inner.clock.monotonic().saturating_sub(retry_state.began);
        let is_last = retry_state.count >= attempts;
        let outage = &self.inner.outage;
        let may_extend = waited < patience && !outage.retries_exhausted.load(Ordering::Relaxed);
        if !error.is_retryable() || (is_last && !may_extend) {
            outage.retries_exhausted.store(error.is_retryable(), Ordering::Relaxed);
            return Err(error.after(retry_state.count));
        }
        if is_last {
            self.warn_about_outage(&error.clone().after(retry_state.count), patience.saturating_sub(waited));
        }
        let pause = retry_state.backoff.next().unwrap_or(self.inner.limits.max_backoff);
        tracing::debug!(%error, attempt = retry_state.count, ?pause, "retrying a request to the object store");
        tokio::time::sleep(pause).await;
        retry_state.count = retry_state.count.saturating_add(1);
        Ok(())
    }

    /// Warns that requests are stalled, and why. Logs at most once a minute across all requests.
    fn warn_about_outage(&self, error: &Error, left: Duration) {
        let now = self.inner.clock.monotonic();
        let mut last_warning = self.inner.outage.last_warning.lock();
        if last_warning.is_none_or(|last_warning| now.saturating_sub(last_warning) >= OUTAGE_WARNING_INTERVAL)
        {
            *last_warning = Some(now);
            let left = humantime::format_duration(Duration::from_secs(left.as_secs()));
            let service = if error.access_problem().is_some() { "KMS" } else { "store" };
            tracing::warn!("waiting for the {service} for up to another {left}: {error}");
        }
    }

    /// Repeats `attempt` until it succeeds, fails permanently, or exhausts its attempts and its retry time.
    pub(super) async fn retry<'a, T>(
        &self,
        operation: Operation,
        mut attempt: impl FnMut() -> BoxFuture<'a, Result<T>> + Send,
    ) -> Result<T> {
        let mut retry_state = self.retry_state();
        loop {
            match attempt().await {
                Ok(value) => {
                    self.inner.outage.retries_exhausted.store(false, Ordering::Relaxed);
                    return Ok(value);
                }
                // Boxed, because this rarely used future would otherwise enlarge the future of every caller.
                Err(error) => self.again(&mut retry_state, error).boxed().await?,
            }
            self.inner.requests.record_retry(operation);
        }
    }

    /// Runs one attempt with its deadline, classifies its error, and counts it.
    pub(super) async fn counted_attempt<T>(
        &self,
        at: &At,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        let result = self.attempt(at, bytes, request).await;
        self.inner.requests.record(at.operation, &result);
        result
    }

    async fn attempt<T>(
        &self,
        at: &At,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        let deadline = self.deadline(bytes);
        let error = match timeout(deadline, request).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => classify(at.clone(), &error),
            Err(_) => {
                let reason = format!("no response within {}", humantime::format_duration(deadline));
                Error::Unavailable { at: at.clone(), attempts: 1, reason }
            }
        };
        if error.is_retryable() || matches!(error, Error::NoBucket(_)) {
            self.note_failure();
        }
        Err(error)
    }

    fn note_failure(&self) {
        if let Some(binding) = &self.inner.binding {
            binding.note_failure();
        }
    }

    /// Fails the write `at` if an outage has left the store without the archive that it is [bound to](Self::bound_to).
    async fn check_binding(&self, at: &At) -> Result<()> {
        let Some(binding) = &self.inner.binding else { return Ok(()) };
        let Some(failures) = binding.due_check() else { return Ok(()) };
        let identity = self.at(Operation::Read, &ObjectKey::Archive.to_string());
        let path = self.path(&identity, &identity.key)?;
        let bytes = match get_once(self, &identity, &path, MAX_DOCUMENT_BYTES).await {
            // These errors name the write, because an earlier attempt of it may have had an effect.
            Err(Error::Unavailable { attempts, reason, .. }) => {
                return Err(Error::Unavailable { at: at.clone(), attempts, reason });
            }
            Err(Error::Throttled { attempts, reason, .. }) => {
                return Err(Error::Throttled { at: at.clone(), attempts, reason });
            }
            Err(Error::Missing(_)) => None,
            read => Some(read?),
        };
        let descriptor = match bytes {
            Some(bytes) => {
                Descriptor::decode(&bytes).map_err(|error| self.unreadable(&ObjectKey::Archive, error))?
            }
            None => self.descriptor_of_attached_copy(at).await?,
        };
        let found = descriptor.identity.archive;
        if found != binding.archive {
            let reason = format!("archive {} was replaced by another archive, {found}", binding.archive);
            return Err(Error::Refused { at: at.clone(), reason });
        }
        self.keyring().check(self, descriptor)?;
        binding.note_checked(failures);
        Ok(())
    }

    /// Fails the write `at` unless the store is an attached copy, and the object doesn't belong to a copied branch.
    fn descriptor_of_attached_copy<'a>(&'a self, at: &'a At) -> BoxFuture<'a, Result<Descriptor>> {
        Box::pin(async move {
            let Some((descriptor, Purpose::Follow)) = Descriptor::read_pending_with_purpose(self).await?
            else {
                return Err(Error::NoArchive { url: at.url.clone() });
            };
            Identity::open(self).await?;
            if let Some(branch) = ObjectKey::parse(&at.key).as_ref().and_then(ObjectKey::branch) {
                check_may_write(self, branch).await?;
            }
            Ok(descriptor)
        })
    }
}

impl Error {
    /// Returns the error with its attempt count set to `count`.
    fn after(mut self, count: u32) -> Self {
        if let Self::Throttled { attempts, .. }
        | Self::Unavailable { attempts, .. }
        | Self::NoCredentialsNow { attempts, .. } = &mut self
        {
            *attempts = count;
        }
        self
    }
}

fn length(bytes: &[u8]) -> u64 {
    bytes.len() as u64
}

fn size_of(object: &PutPayload) -> u64 {
    object.content_length() as u64
}

/// The writer of the object found under a key that this writer tried to create.
enum ExistingObject {
    Identical,
    Different,
    Absent,
    /// The response ended early, but matched this writer's bytes up to that point.
    Truncated,
}

/// How many times an object is written if the store acknowledges it but does not have it.
const MAX_CREATE_ATTEMPTS: usize = 3;
/// How many bytes from an object's end are read back. Most objects fit entirely.
const READ_BACK_BYTES: u64 = 4096;

pub(super) fn create<'a>(
    store: &'a Store,
    key: Key<'a>,
    object: &'a PutPayload,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let at = store.at(Operation::Create, &key.to_string());
        let path = store.path(&at, &at.key)?;
        for attempt in 0..MAX_CREATE_ATTEMPTS {
            match store.retry(at.operation, || create_once(store, &at, &path, object).boxed()).await {
                // The store acknowledged our previous write, so these different bytes are its corrupted version of that write.
                Err(Error::Exists(at)) if attempt > 0 => return Err(Error::AlteredInStore(at)),
                created => created?,
            }
            if matches!(ObjectKey::parse(&at.key), Some(ObjectKey::Segment { .. })) {
                duramen_failpoint::reached(Point::UploadCreated);
            }
            let stored = is_stored(store, key, object).await.map_err(|error| {
                // Report this as a failed create. A read error would claim that the call had no effect.
                let reason = format!("the object was written, but can't be read back: {error}");
                if error.is_retryable() {
                    Error::Unavailable { at: at.clone(), attempts: 1, reason }
                } else {
                    error
                }
            })?;
            if stored {
                return Ok(());
            }
            store.note_failure();
        }
        Err(Error::AlteredInStore(at))
    })
}

/// Reads back the object's size and last bytes, because an acknowledgement alone does not prove that it was stored.
async fn is_stored(store: &Store, key: Key<'_>, object: &PutPayload) -> Result<bool> {
    let expected = size_of(object);
    let from = expected.saturating_sub(READ_BACK_BYTES);
    match read_range(store, key, from..expected, expected).await {
        Ok((found, size)) => Ok(size == expected && contains_at(object, from, &found.concat())),
        Err(Error::Missing(_) | Error::WrongSize { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn put_once(store: &Store, at: &At, path: &Path, object: PutPayload) -> Result<()> {
    let size = size_of(&object);
    let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
    store.counted_attempt(at, size, store.objects().put_opts(path, object, options)).await.map(drop)
}

async fn create_once(store: &Store, at: &At, path: &Path, object: &PutPayload) -> Result<()> {
    store.check_binding(at).await?;
    if let Some(check) = &store.inner.create_only
        && check.is_due(&at.key)
    {
        let probe = store.path(at, &PROBE_KEY.to_string())?;
        check.run(at, || put_once(store, at, &probe, PROBE_CONTENT.into())).await?;
    }
    let error = match put_once(store, at, path, object.clone()).await {
        Ok(()) => return Ok(()),
        Err(error) => error,
    };
    if !matches!(error, Error::Exists(_) | Error::Unavailable { .. }) {
        return Err(error);
    }
    let mut existing = compare_existing(store, at, path, object).await;
    // Some stores reset the connection after they reject a create. Repeating the create would only provoke another reset.
    if matches!((&error, &existing), (Error::Exists(_), Err(Error::Unavailable { .. }))) {
        store.inner.requests.record_retry(at.operation);
        existing = compare_existing(store, at, path, object).await;
    }
    match existing {
        Ok(ExistingObject::Identical) => Ok(()),
        Ok(ExistingObject::Different) => Err(Error::Exists(at.clone())),
        Ok(ExistingObject::Truncated) => {
            let reason = "the response was cut short while the object was being read back".to_owned();
            Err(Error::Unavailable { at: at.clone(), attempts: 1, reason })
        }
        Ok(ExistingObject::Absent) => Err(match error {
            Error::Exists(at) => {
                let reason =
                    "the store responded \"already exists\", but the object does not exist".to_owned();
                Error::Unavailable { at, attempts: 1, reason }
            }
            error => error,
        }),
        // The outcome is still unknown. If this attempt succeeded, the next one gets "already exists".
        Err(unknown) if matches!(error, Error::Exists(_)) => Err(unknown),
        Err(_) => Err(error),
    }
}

/// Compares the object at `path` with `object`, chunk by chunk.
async fn compare_existing(
    store: &Store,
    at: &At,
    path: &Path,
    object: &PutPayload,
) -> Result<ExistingObject> {
    let compare = async {
        let found = match store.objects().get_opts(path, GetOptions::default()).await {
            Ok(found) => found,
            Err(object_store::Error::NotFound { .. }) => return Ok(ExistingObject::Absent),
            Err(error) => return Err(error),
        };
        let size = size_of(object);
        if found.meta.size != size {
            return Ok(ExistingObject::Different);
        }
        let mut position = 0;
        let mut pieces = found.into_stream();
        while let Some(piece) = pieces.try_next().await? {
            if !contains_at(object, position, &piece) {
                return Ok(ExistingObject::Different);
            }
            position += length(&piece);
        }
        Ok(if position == size { ExistingObject::Identical } else { ExistingObject::Truncated })
    };
    store.counted_attempt(at, size_of(object), compare).await
}

/// Returns whether `object` contains exactly `bytes` at `position`.
pub(super) fn contains_at(object: &PutPayload, position: u64, mut bytes: &[u8]) -> bool {
    let mut skipped = usize::try_from(position).unwrap_or(usize::MAX);
    for chunk in object {
        let rest = chunk.get(skipped..).unwrap_or_default();
        skipped = skipped.saturating_sub(chunk.len());
        let (here, after) = bytes.split_at(bytes.len().min(rest.len()));
        if !rest.starts_with(here) {
            return false;
        }
        bytes = after;
        if bytes.is_empty() {
            return true;
        }
    }
    bytes.is_empty()
}

async fn get_once(store: &Store, at: &At, path: &Path, limit: u64) -> Result<Bytes> {
    let request = async {
        let found = store.objects().get_opts(path, GetOptions::default()).await?;
        let size = found.meta.size;
        if size > limit { Ok((None, size)) } else { found.bytes().await.map(|bytes| (Some(bytes), size)) }
    };
    match store.counted_attempt(at, limit, request).await? {
        (Some(bytes), size) if length(&bytes) == size => Ok(bytes),
        (Some(bytes), expected) => Err(truncated_response(at, length(&bytes), expected)),
        (None, size) => Err(Error::TooLarge { at: at.clone(), size, limit }),
    }
}

pub(super) fn get<'a>(store: &'a Store, key: Key<'a>, limit: u64) -> BoxFuture<'a, Result<Bytes>> {
    Box::pin(async move {
        let at = store.at(Operation::Read, &key.to_string());
        let path = store.path(&at, &at.key)?;
        let read = || get_once(store, &at, &path, limit);
        store.retry(at.operation, || read().boxed()).await
    })
}

pub(super) fn get_range<'a>(
    store: &'a Store,
    key: Key<'a>,
    range: Range<u64>,
) -> BoxFuture<'a, Result<Vec<Bytes>>> {
    Box::pin(async move { read_range(store, key, range.clone(), range.end).await.map(|(pieces, _)| pieces) })
}

/// Builds the error for a response that is shorter than its own declared size. The transfer failed, and the object may be intact.
fn truncated_response(at: &At, found: u64, expected: u64) -> Error {
    let reason = format!("the response was cut short after {found} of {expected} bytes");
    Error::Unavailable { at: at.clone(), attempts: 1, reason }
}

/// Returns the chunks of a response as they arrived, without joining them.
async fn pieces(found: GetResult) -> object_store::Result<Vec<Bytes>> {
    match found.payload {
        GetResultPayload::Stream(pieces) => pieces.try_collect().await,
        // Streaming a file would yield 8 KiB chunks, each read by a separate blocking task.
        GetResultPayload::File(..) => found.bytes().await.map(|bytes| vec![bytes]),
    }
}

/// Reads a range, and returns its chunks and the size of the whole object.
///
/// Fails with [`Error::WrongSize`] if the object is smaller than `min_size`. Otherwise the range is clipped at the object's end.
pub(super) async fn read_range(
    store: &Store,
    key: Key<'_>,
    range: Range<u64>,
    min_size: u64,
) -> Result<(Vec<Bytes>, u64)> {
    let at = store.at(Operation::Read, &key.to_string());
    let path = store.path(&at, &at.key)?;
    if range.is_empty() {
        // No store supports empty ranges, but the object must still exist.
        return head(store, key).await.map(|found| (Vec::new(), found.size));
    }
    let expected = range.end.saturating_sub(range.start);
    let read = || async {
        let request = async {
            let options =
                GetOptions { range: Some(GetRange::Bounded(range.clone())), ..GetOptions::default() };
            let found = store.objects().get_opts(&path, options).await?;
            let size = found.meta.size;
            pieces(found).await.map(|pieces| (pieces, size))
        };
        let (pieces, size) = store.counted_attempt(&at, expected, request).await?;
        let found = pieces.iter().map(|piece| length(piece)).sum();
        let available = range.end.min(size).saturating_sub(range.start);
        if size < min_size {
            Err(Error::WrongSize { at: at.clone(), expected: min_size, found: size })
        } else if found == available {
            Ok((pieces, size))
        } else {
            Err(truncated_response(&at, found, available))
        }
    };
    match store.retry(at.operation, || read().boxed()).await {
        // Each store reports a range past the end differently, so check the object's size.
        Err(error @ Error::Refused { .. }) => match head(store, key).await.map(|found| found.size) {
            Ok(found) if found < min_size => Err(Error::WrongSize { at, expected: min_size, found }),
            _ => Err(error),
        },
        other => other,
    }
}

pub(super) fn head<'a>(store: &'a Store, key: Key<'a>) -> BoxFuture<'a, Result<object_store::ObjectMeta>> {
    Box::pin(async move {
        let at = store.at(Operation::Stat, &key.to_string());
        let path = store.path(&at, &at.key)?;
        store.retry(at.operation, || store.counted_attempt(&at, 0, store.objects().head(&path)).boxed()).await
    })
}

pub(super) fn delete<'a>(store: &'a Store, key: Key<'a>) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let at = store.at(Operation::Delete, &key.to_string());
        let path = store.path(&at, &at.key)?;
        match store
            .retry(at.operation, || store.counted_attempt(&at, 0, store.objects().delete(&path)).boxed())
            .await
        {
            Err(Error::Missing(_)) => Ok(()),
            other => other,
        }
    })
}

pub(super) fn list(
    store: Store,
    folder: String,
    after: Option<String>,
) -> impl Stream<Item = Result<(Listed, Option<HybridTime>)>> + Send + Unpin + 'static {
    let stream = async_stream::try_stream! {
        let at = store.at(Operation::List, &folder);
        let folder = store.path(&at, &folder)?;
        let mut last = match &after {
            Some(after) => Some(store.path(&at, after)?),
            None => None,
        };
        let mut retry_state = store.retry_state();
        'again: loop {
            let mut page = match &last {
                Some(last) => store.inner.objects.list_with_offset(Some(&folder), last),
                None => store.inner.objects.list(Some(&folder)),
            };
            loop {
                let found = store.attempt(&at, 0, async { page.next().await.transpose() }).await;
                if !matches!(found, Ok(Some(_))) {
                    store.inner.requests.record(at.operation, &found);
                }
                let error = match found {
                    Ok(None) => break 'again,
                    Ok(Some(object)) if last.as_ref().is_none_or(|last| object.location > *last) => {
                        last = Some(object.location.clone());
                        retry_state = store.retry_state();
                        if !is_root_marker(&store, &object) {
                            yield (listed(&store, &object), modified(&object));
                        }
                        continue;
                    }
                    Ok(Some(object)) => {
                        let reason = format!(
                            "the store lists keys out of order, at {:?}. If that object is not part of the archive, move it \
                             elsewhere; otherwise use a store with sorted listings, which S3 directory buckets lack",
                            below(&store, &object.location)
                        );
                        Error::Unsupported { at: at.clone(), reason }
                    }
                    Err(error) => error,
                };
                store.again(&mut retry_state, error).boxed().await?;
                store.inner.requests.record_retry(at.operation);
                continue 'again;
            }
        }
    };
    Box::pin(stream)
}

/// Whether this is the empty object with which a store's console has created the archive's folder.
fn is_root_marker(store: &Store, object: &object_store::ObjectMeta) -> bool {
    object.size == 0 && object.location == store.inner.prefix
}

fn listed(store: &Store, object: &object_store::ObjectMeta) -> Listed {
    let path = below(store, &object.location);
    Listed { key: ObjectKey::parse(&path), bytes: store.content_size(&path, object.size), path }
}

pub(super) fn modified(object: &object_store::ObjectMeta) -> Option<HybridTime> {
    let micros = u64::try_from(object.last_modified.timestamp_micros()).ok();
    micros.filter(|micros| *micros > 0).map(HybridTime::from_micros)
}

fn below(store: &Store, location: &Path) -> String {
    let prefix = store.inner.prefix.as_ref();
    let whole = location.as_ref();
    match whole.strip_prefix(prefix) {
        Some(rest) => rest.trim_start_matches('/').to_owned(),
        None => whole.to_owned(),
    }
}

/// The entries directly below a folder, in no particular order.
pub(super) struct Children {
    /// Paths without a trailing slash.
    pub folders: Vec<String>,
    pub objects: Vec<Listed>,
}

pub(super) fn children<'a>(store: &'a Store, folder: &'a str) -> BoxFuture<'a, Result<Children>> {
    Box::pin(async move {
        let at = store.at(Operation::List, folder);
        let prefix = store.path(&at, folder)?;
        let list =
            || store.counted_attempt(&at, 0, store.objects().list_with_delimiter(Some(&prefix))).boxed();
        let found = store.retry(at.operation, list).await?;
        let objects = found.objects.iter().filter(|object| !is_root_marker(store, object));
        Ok(Children {
            folders: found.common_prefixes.iter().map(|path| below(store, path)).collect(),
            objects: objects.map(|object| listed(store, object)).collect(),
        })
    })
}

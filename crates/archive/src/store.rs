//! Access to the objects of one archive: verified create-only writes, bounded reads and ordered listings.
//!
//! Every request has a deadline, and is retried with exponential backoff and jitter while its error is retryable.
//!
//! If a write times out or the store responds "already exists", the object is read back to resolve the outcome. Identical bytes mean that
//! the write succeeded, because every object that writers can race for contains its writer's nonce. Different bytes belong to another
//! writer. If the object is absent, the write is retried.
//!
//! A store with a key [encrypts](crate::encryption) its objects. Callers see only plaintext bytes, sizes and ranges.

mod aws_endpoints;
mod binding;
mod check;
mod classify;
mod connector;
mod counters;
mod create_only;
mod credentials;
mod directory;
mod encrypted;
mod environment;
mod interrupted_uploads;
mod key_options;
pub(crate) mod kms;
mod location;
mod open;
mod options;
mod overlay;
mod profile;
mod requests;
mod response;
pub(crate) mod retention;
mod tls;
mod walk;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{ArchiveId, Clock, HybridTime, READ_BUFFERS, SegmentId};
use futures::stream::BoxStream;
use futures::{Stream, TryStreamExt as _};
use object_store::path::Path;
use object_store::{ObjectStore, PutPayload};
use parking_lot::Mutex;

pub use check::{CheckReport, Probe, ProbeOutcome};
pub use counters::RequestCount;
pub use credentials::LOG_DIRECTIVES;
pub use location::{LOCATION_HINT, LocationError, parse_location};
pub use options::{Checksum, StoreOptions, without_secrets};
pub use tls::check_ca_bundle;

use self::encrypted::{EncryptedObject, HeaderCache};
use crate::concurrency::RequestLimit;
use crate::encryption::{ExpectedKeyId, KeyId, KeySource, Keyring, cobblestone};
use crate::paths::{self, DocumentKey};
use crate::{At, Error, FormatError, ObjectKey, Operation, Random, Result, Rewritten, Usage};

/// The size limit of a single PUT. No archive object is larger.
pub const MAX_PUT_BYTES: u64 = 256 << 20;

/// An archive's object store below its prefix. Cheap to clone; all clones share connections and randomness.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

duramen_types::impl_send_and_sync!(Store { inner });

#[derive(Clone)]
struct Inner {
    objects: Arc<dyn ObjectStore>,
    prefix: Path,
    url: Arc<str>,
    clock: Arc<dyn Clock>,
    random: Random,
    limits: Limits,
    requests: Arc<counters::RequestCounters>,
    request_limit: RequestLimit,
    credentials: Option<Arc<credentials::CredentialChain>>,
    outage: Arc<Outage>,
    binding: Option<Arc<binding::Binding>>,
    /// `None` unless writes go to a remote store that was opened from a URL.
    create_only: Option<Arc<create_only::CreateOnlyCheck>>,
    ignores_floor: bool,
    opens_seed: bool,
    /// The rewritten segments in which a read has failed. `None` if readers must not fall back to replaced objects.
    suspects: Option<Arc<Mutex<BTreeSet<SegmentId>>>>,
    /// `None` if the store was not opened from a URL.
    location: Option<Arc<options::StoreUrl>>,
    keyring: Arc<Keyring>,
    headers: Arc<HeaderCache>,
}

/// Outage state that all requests to a store share.
#[derive(Debug, Default)]
struct Outage {
    /// The monotonic time of the last warning about the outage.
    last_warning: Mutex<Option<Duration>>,
    /// Set when a request exhausts its retries, and cleared by the next success or non-retryable error. While it is set, other requests
    /// don't extend their retries by `patience`.
    retries_exhausted: AtomicBool,
}

/// Timeouts and retry limits for store requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The timeout of one attempt. One second is added for each MiB transferred.
    pub request_timeout: Duration,
    /// The number of attempts per request, at least 1.
    pub attempts: u32,
    /// The delay between attempts starts at `min_backoff` and doubles up to `max_backoff`.
    pub min_backoff: Duration,
    pub max_backoff: Duration,
    /// The minimum time for which a request is retried, even if that exceeds `attempts`.
    pub patience: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self::from(&StoreOptions::default())
    }
}

impl From<&StoreOptions> for Limits {
    fn from(options: &StoreOptions) -> Self {
        Self {
            request_timeout: options.request_timeout,
            attempts: options.attempts,
            min_backoff: Duration::from_millis(100).min(options.max_backoff),
            max_backoff: options.max_backoff,
            patience: options.patience,
        }
    }
}

/// One object of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Relative to the archive's prefix.
    pub path: String,
    /// The parsed path, or `None` if it is not a valid archive key.
    pub key: Option<ObjectKey>,
    pub bytes: u64,
}

impl Store {
    /// Opens the archive's store at `url`, which may also be a directory path (see [`parse_location`] and [`StoreOptions`]). For `s3://`
    /// the credential chain is set up, but nothing is contacted: [`Store::check`] and the first request do that.
    ///
    /// `memory:` gives a new, empty store each time, which the clones of this one share.
    pub async fn open(
        url: &str,
        options: &StoreOptions,
        clock: Arc<dyn Clock>,
        random: Random,
    ) -> Result<Self> {
        let location = options::StoreUrl::parse(url, options)?;
        let open::OpenedStore { objects, prefix, credentials } = open::open(&location, &clock).await?;
        let new = Self::new(objects, prefix, clock, random);
        let url = Arc::clone(&location.display_url);
        let limits = Limits::from(&location.options);
        let keyring = Arc::new(Keyring::new(location.key.clone(), location.key_id));
        let is_remote = !matches!(location.scheme, options::Scheme::Memory | options::Scheme::File);
        let location = Some(Arc::new(location));
        Ok(Self {
            inner: Arc::new(Inner {
                url,
                limits,
                credentials,
                create_only: is_remote.then(Arc::default),
                location,
                keyring,
                ..Inner::clone(&new.inner)
            }),
        })
    }

    /// Creates a store in a local directory, without going through a URL.
    pub fn in_directory(root: PathBuf, clock: Arc<dyn Clock>, random: Random) -> Self {
        Self::new(Arc::new(directory::Directory::new(root)), Path::default(), clock, random)
    }

    /// A store over any [`ObjectStore`], whose listings must be in the order of keys: for simulations, and for
    /// wrappers that inject faults.
    pub fn new(objects: Arc<dyn ObjectStore>, prefix: Path, clock: Arc<dyn Clock>, random: Random) -> Self {
        let url = format!("{objects}/{prefix}").into();
        let inner = Inner {
            objects,
            prefix,
            url,
            clock,
            random,
            limits: Limits::default(),
            requests: Arc::default(),
            request_limit: RequestLimit::new(),
            credentials: None,
            outage: Arc::default(),
            binding: None,
            create_only: None,
            ignores_floor: false,
            opens_seed: false,
            suspects: Some(Arc::default()),
            location: None,
            keyring: Arc::new(Keyring::plain()),
            headers: Arc::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns a handle to this store with other limits.
    #[must_use]
    pub fn with_limits(&self, limits: Limits) -> Self {
        Self { inner: Arc::new(Inner { limits, ..Inner::clone(&self.inner) }) }
    }

    /// Returns a handle to this store with an encryption key, as if [`StoreOptions::key`] had named it.
    #[must_use]
    pub fn with_key(&self, key: KeySource) -> Self {
        self.with_keyring(Keyring::new(Some(key), self.keyring().expected))
    }

    /// Returns a handle to this store that requires the archive to have this key id, if one is given. [`StoreOptions::key_id`] takes
    /// precedence.
    #[must_use]
    pub fn expecting_key_id(&self, id: Option<ExpectedKeyId>) -> Self {
        if id.is_none() || self.keyring().expected.is_some() {
            return self.clone();
        }
        self.with_keyring(Keyring::new(self.key().cloned(), id))
    }

    fn with_keyring(&self, keyring: Keyring) -> Self {
        Self {
            inner: Arc::new(Inner {
                keyring: Arc::new(keyring),
                headers: Arc::default(),
                ..Inner::clone(&self.inner)
            }),
        }
    }

    pub(crate) fn keyring(&self) -> &Keyring {
        &self.inner.keyring
    }

    /// The configured encryption key.
    pub fn key(&self) -> Option<&KeySource> {
        self.keyring().source.as_ref()
    }

    /// The id of the archive key, once this store has opened an encrypted archive.
    pub fn key_id(&self) -> Option<KeyId> {
        self.keyring().cached().map(|key| key.id())
    }

    pub(crate) fn location(&self) -> Option<&options::StoreUrl> {
        self.inner.location.as_deref()
    }

    /// The directory of a store that was opened from a path or a `file:` URL.
    pub fn directory(&self) -> Option<PathBuf> {
        self.location()?.directory()
    }

    /// Returns a handle to this store whose writes after an outage first check that the store still holds `archive`.
    #[must_use]
    pub fn bound_to(&self, archive: ArchiveId) -> Self {
        let binding = Some(Arc::new(binding::Binding::new(archive)));
        Self { inner: Arc::new(Inner { binding, ..Inner::clone(&self.inner) }) }
    }

    /// Returns the same store, set to ignore the retention horizon. An expired point in time is then readable if all its objects still
    /// exist.
    #[must_use]
    pub fn ignoring_floor(&self) -> Self {
        Self { inner: Arc::new(Inner { ignores_floor: true, ..Inner::clone(&self.inner) }) }
    }

    pub fn ignores_floor(&self) -> bool {
        self.inner.ignores_floor
    }

    /// Returns a handle to this store that opens a second archive before its initial transfer has finished, so that it can be verified.
    pub(crate) fn opening_seed(&self) -> Self {
        Self { inner: Arc::new(Inner { opens_seed: true, ..Inner::clone(&self.inner) }) }
    }

    pub(crate) fn opens_seed(&self) -> bool {
        self.inner.opens_seed
    }

    /// Returns a handle to this store whose readers fail at an unusable base or rewritten segment, instead of reading the objects that it
    /// replaced.
    #[must_use]
    pub fn without_fallback(&self) -> Self {
        Self { inner: Arc::new(Inner { suspects: None, ..Inner::clone(&self.inner) }) }
    }

    pub(crate) fn falls_back(&self) -> bool {
        self.inner.suspects.is_some()
    }

    /// Makes this store's readers prefer the objects that a rewritten segment replaced, as long as those exist. Returns whether that is a
    /// change, so that a failed read is worth repeating.
    pub fn suspect(&self, key: &ObjectKey) -> bool {
        match (key, &self.inner.suspects) {
            (ObjectKey::Segment { id, .. }, Some(suspects)) => {
                Rewritten::of(*id).is_some() && suspects.lock().insert(*id)
            }
            _ => false,
        }
    }

    pub(crate) fn is_suspect(&self, id: SegmentId) -> bool {
        self.inner.suspects.as_ref().is_some_and(|suspects| suspects.lock().contains(&id))
    }

    /// Returns a handle to this store that keeps new objects in memory and never changes the archive. Reads and listings find those
    /// objects too.
    #[must_use]
    pub fn with_writes_in_memory(&self) -> Self {
        let objects = Arc::new(overlay::Overlay::new(Arc::clone(&self.inner.objects)));
        Self { inner: Arc::new(Inner { objects, create_only: None, ..Inner::clone(&self.inner) }) }
    }

    /// Returns a handle to this store with its object access wrapped, for fault injection or measuring.
    #[must_use]
    pub fn wrapped(&self, wrap: impl FnOnce(Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore>) -> Self {
        let objects = wrap(Arc::clone(&self.inner.objects));
        Self { inner: Arc::new(Inner { objects, ..Inner::clone(&self.inner) }) }
    }

    /// Returns the request and retry counts of this store and its clones, for each operation. Each attempt counts as a request. A listing
    /// counts once, however many pages it has.
    pub fn requests(&self) -> impl Iterator<Item = (Operation, RequestCount)> {
        self.inner.requests.snapshot()
    }

    pub(crate) fn request_limit(&self) -> RequestLimit {
        self.inner.request_limit.clone()
    }

    /// Returns the archive's URL without secrets, for use in messages.
    pub fn url(&self) -> &Arc<str> {
        &self.inner.url
    }

    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.inner.clock
    }

    pub fn random(&self) -> &Random {
        &self.inner.random
    }

    /// Writes an object that must not exist yet.
    ///
    /// On `Ok`, the object is durable, and its size and last bytes have been read back. The call also succeeds if an earlier attempt or
    /// another writer has written the same bytes.
    ///
    /// - [`Error::Exists`]: an object with different bytes exists, and is left unchanged.
    /// - [`Error::AlteredInStore`]: the store acknowledged the write but does not have these bytes.
    /// - [`Error::Unsupported`]: the store rejects or ignores create-only writes, and the object was not written.
    /// - After a retryable error, or if the future is dropped, the outcome is unknown. Call again with the same bytes to resolve it.
    pub async fn create(&self, key: &ObjectKey, object: impl Into<PutPayload>) -> Result<()> {
        self.create_at(&key.to_string(), object.into()).await
    }

    /// Reads the whole object, or fails if it is larger than `limit` bytes. Nothing is allocated before the size is known.
    pub async fn get(&self, key: &ObjectKey, limit: u64) -> Result<Bytes> {
        self.get_at(&key.to_string(), limit).await
    }

    /// Like [`Store::get`], but returns `None` if the object does not exist.
    pub async fn get_if_present(&self, key: &ObjectKey, limit: u64) -> Result<Option<Bytes>> {
        match self.get(key, limit).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads exactly the bytes in `range`. Fails with [`Error::WrongSize`] if the object is too short.
    pub async fn get_range(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes> {
        let mut pieces = self.get_pieces(key, range).await?;
        Ok(if pieces.len() == 1 { pieces.swap_remove(0) } else { READ_BUFFERS.concat(&pieces) })
    }

    /// Like [`Store::get_range`], but returns the chunks as they arrived. This saves a copy for callers that only forward the bytes.
    pub async fn get_pieces(&self, key: &ObjectKey, range: Range<u64>) -> Result<Vec<Bytes>> {
        match self.encrypted_for_read(&key.to_string()).await? {
            Some(object) if !range.is_empty() => Ok(vec![object.get_range(range).await?]),
            _ => requests::get_range(self, key, range).await,
        }
    }

    /// The object's size in bytes.
    pub async fn size(&self, key: &ObjectKey) -> Result<u64> {
        Ok(self.content_size(&key.to_string(), requests::head(self, key).await?.size))
    }

    /// Returns when the object was stored, by the store's clock and possibly rounded down to a second; `None` if the store doesn't report
    /// it.
    ///
    /// In a copy of an archive, this is the time at which the object was copied.
    pub async fn modified(&self, key: &ObjectKey) -> Result<Option<HybridTime>> {
        Ok(requests::modified(&requests::head(self, key).await?))
    }

    /// Returns whether the bucket had versioning enabled when the object was written. Deleting such an object frees no space.
    ///
    /// Returns `None` if the store may keep deleted objects without showing that. Google Cloud Storage gives every object a version, and
    /// Azure's soft delete needs none.
    pub async fn is_versioned(&self, key: &ObjectKey) -> Result<Option<bool>> {
        if self.url().starts_with("gs:") {
            return Ok(None);
        }
        let has_version = requests::head(self, key).await?.version.is_some_and(|version| version != "null");
        Ok(if !has_version && self.url().starts_with("az:") { None } else { Some(has_version) })
    }

    /// Lists the objects in `folder` whose paths sort after `after`, in path order.
    ///
    /// `folder` must consist of whole path components, such as `main/closed/`, or be empty to list everything. An interrupted listing
    /// resumes where it stopped. On a store that lists folder by folder, a listing that spans the folders of several branches may fail.
    pub fn list(
        &self,
        folder: &str,
        after: Option<&str>,
    ) -> impl Stream<Item = Result<Listed>> + Send + Unpin + 'static + use<> {
        requests::list(self.clone(), folder.to_owned(), after.map(str::to_owned)).map_ok(|(object, _)| object)
    }

    /// Like [`Store::list`], with the time that [`Store::modified`] returns for each object.
    pub fn list_modified(&self, folder: &str) -> BoxStream<'static, Result<(Listed, Option<HybridTime>)>> {
        Box::pin(requests::list(self.clone(), folder.to_owned(), None))
    }

    /// Counts all objects, with one request for each thousand.
    pub async fn usage(&self) -> Result<Usage> {
        let mut usage = Usage::default();
        let mut objects = self.list_all(None);
        while let Some(object) = objects.try_next().await? {
            usage.add(object.bytes);
        }
        Ok(usage)
    }

    /// Lists all objects whose paths sort after `after`, in path order on every store. Costs a few listings more per branch than
    /// [`Store::list`].
    pub(crate) fn list_all<'a>(&'a self, after: Option<&'a str>) -> BoxStream<'a, Result<Listed>> {
        walk::walk(self, after)
    }

    /// Returns the last valid archive key in a folder.
    pub(crate) async fn last(&self, folder: &str) -> Result<Option<ObjectKey>> {
        self.list(folder, None)
            .try_fold(None, |last, object| std::future::ready(Ok(object.key.or(last))))
            .await
    }

    /// Returns the paths of the direct subfolders of `folder`, in no particular order. An empty `folder` means the archive's root.
    ///
    /// Costs one request per thousand subfolders, however many objects they hold.
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        Ok(requests::children(self, folder).await?.folders)
    }

    /// Deletes an object. Deleting a missing object succeeds.
    pub async fn delete(&self, key: &ObjectKey) -> Result<()> {
        requests::delete(self, key).await
    }

    /// Like [`Store::create`], for any path.
    pub(crate) async fn create_at(&self, path: &str, object: PutPayload) -> Result<()> {
        let size = object.content_length() as u64;
        if size > MAX_PUT_BYTES {
            return Err(Error::TooLarge { at: self.at(Operation::Create, path), size, limit: MAX_PUT_BYTES });
        }
        match self.encrypted(path).await? {
            Some(encrypted) => encrypted.create(object).await,
            None => requests::create(self, &path, &object).await,
        }
    }

    /// Like [`Store::get`], for any path.
    pub(crate) async fn get_at(&self, path: &str, limit: u64) -> Result<Bytes> {
        match self.encrypted_for_read(path).await? {
            Some(encrypted) => encrypted.get(limit).await,
            None => requests::get(self, &path, limit).await,
        }
    }

    /// Returns `None` if the object is stored as it is.
    async fn encrypted<'a>(&'a self, path: &'a str) -> Result<Option<EncryptedObject<'a>>> {
        if paths::is_always_plain(path) {
            return Ok(None);
        }
        Ok(self.keyring().key(self).await?.map(|key| EncryptedObject { store: self, key, path }))
    }

    /// An object of an archive that doesn't exist yet is missing, as it is without a key.
    async fn encrypted_for_read<'a>(&'a self, path: &'a str) -> Result<Option<EncryptedObject<'a>>> {
        self.encrypted(path).await.map_err(|error| match error {
            Error::NoArchive { .. } => Error::Missing(self.at(Operation::Read, path)),
            error => error,
        })
    }

    /// The plaintext size of an object. It is not authenticated.
    fn content_size(&self, path: &str, stored: u64) -> u64 {
        if self.key().is_some() && !paths::is_always_plain(path) {
            cobblestone::plaintext_size(stored)
        } else {
            stored
        }
    }

    /// Like [`Store::create`].
    pub(crate) async fn create_document(&self, key: &DocumentKey, bytes: Bytes) -> Result<()> {
        self.create_at(&key.to_string(), bytes.into()).await
    }

    /// Like [`Self::create_document`], but keeps an existing object and succeeds.
    pub(crate) async fn ensure_document(&self, key: &DocumentKey, bytes: Bytes) -> Result<()> {
        match self.create_document(key, bytes).await {
            Err(Error::Exists(_)) => Ok(()),
            written => written,
        }
    }

    /// Reads and decodes an object of at most `limit` bytes; `None` if it does not exist.
    pub(crate) async fn read_document<T>(
        &self,
        key: &DocumentKey,
        limit: u64,
        decode: impl FnOnce(&[u8]) -> Result<T, FormatError>,
    ) -> Result<Option<T>> {
        match self.get_at(&key.to_string(), limit).await {
            Ok(bytes) => decode(&bytes).map(Some).map_err(|error| self.undecodable(key.to_string(), error)),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`Store::delete`].
    pub(crate) async fn delete_document(&self, key: &DocumentKey) -> Result<()> {
        requests::delete(self, key).await
    }

    /// Checks that the store supports what an archive needs: create-only PUT, reads, range reads and listings.
    ///
    /// Writes one small object under `checks/`, and deletes it again if the credentials allow that. See [`CheckReport`].
    pub async fn check(&self) -> CheckReport {
        check::check(self).await
    }

    fn at(&self, operation: Operation, key: &str) -> At {
        At { operation, key: key.into(), url: Arc::clone(&self.inner.url) }
    }

    /// Builds the error for an object at `key` that could not be decoded.
    pub fn unreadable(&self, key: &ObjectKey, error: impl Into<FormatError>) -> Error {
        self.undecodable(key.to_string(), error.into())
    }

    fn undecodable(&self, key: String, error: FormatError) -> Error {
        let key = key.into();
        let url = Arc::clone(&self.inner.url);
        match error {
            FormatError::Damaged(reason) if crate::relocation::is_marker_error(&reason) => {
                let reason = format!(
                    "it has moved, and {key} is a fence marker; `duramen-restore show moved.json` shows its new location. If that \
                     move was aborted, see \"Bucket lost\" in the runbook"
                );
                crate::AccessProblem::Moved.error(self, reason)
            }
            FormatError::Damaged(reason @ duramen_types::DecodeError::Version { .. }) => {
                Error::Newer { key, url, reason }
            }
            FormatError::Damaged(source) => Error::Damaged { key, url, source },
            FormatError::NotSupported(feature) => Error::NotSupported { key, url, feature },
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("url", &self.inner.url)
            .field("limits", &self.inner.limits)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(crate) mod tests;

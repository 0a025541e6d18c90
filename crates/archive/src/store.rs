//! Access to the objects of one archive: create-only writes whose outcome is certain, bounded reads, ordered listing.
//!
//! Every request has a deadline, and is tried again with growing, jittered pauses while its error is retryable.
//! A write that timed out, or that the store answered with "already exists", is settled by reading the object back:
//! identical bytes are ours (every object that can be raced for carries its writer's nonce), other bytes are another
//! writer's, and an absent object is written again.

mod answer;
mod check;
mod classify;
mod count;
mod credentials;
mod directory;
mod open;
mod options;
mod requests;
mod tls;

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::Clock;
use futures::{Stream, TryStreamExt as _};
use object_store::path::Path;
use object_store::{ObjectStore, PutPayload};
use parking_lot::Mutex;

pub use check::{CheckReport, Probe, ProbeOutcome};
pub use count::RequestCount;
pub use credentials::LOG_DIRECTIVES;
pub use options::{Checksum, StoreOptions, without_secrets};

use crate::{At, Error, FormatError, ObjectKey, Operation, Random, Result};

/// The largest object that one PUT creates: nothing in an archive is larger before merging.
pub const MAX_PUT_BYTES: u64 = 256 << 20;

/// An archive's object store below its prefix. Cheap to clone; all clones share connections and randomness.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

#[derive(Clone)]
struct Inner {
    objects: Arc<dyn ObjectStore>,
    prefix: Path,
    url: Arc<str>,
    clock: Arc<dyn Clock>,
    random: Random,
    limits: Limits,
    requests: Arc<count::Requests>,
    credentials: Option<Arc<credentials::Chain>>,
    waiting: Arc<Waiting>,
    ignores_floor: bool,
}

/// What is known of a store that is waited for.
#[derive(Debug, Default)]
struct Waiting {
    /// When somebody was last told; monotonic.
    told: Mutex<Option<Duration>>,
    /// A request has waited for as long as any may, and nothing was answered since: no other one begins to wait.
    in_vain: AtomicBool,
}

/// How long and how often requests are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// For one attempt, plus one second for each MiB that it moves.
    pub request_timeout: Duration,
    /// At least 1.
    pub attempts: u32,
    /// Pauses start at `min_backoff` and double up to `max_backoff`.
    pub min_backoff: Duration,
    pub max_backoff: Duration,
    /// A request is tried for so long, however many attempts that takes.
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
    /// What the path names, or `None` for an object that no archive has.
    pub key: Option<ObjectKey>,
    pub bytes: u64,
}

impl Store {
    /// Opens the archive's store at `url` (see [`StoreOptions`]). For `s3://` the credential chain is set up, but
    /// nothing is contacted: [`Store::check`] and the first request do that.
    ///
    /// `memory:` gives a new, empty store each time, which the clones of this one share.
    pub async fn open(
        url: &str,
        options: &StoreOptions,
        clock: Arc<dyn Clock>,
        random: Random,
    ) -> Result<Self> {
        let location = options::Location::parse(url, options)?;
        let open::Reached { objects, prefix, credentials } = open::open(&location, &clock).await?;
        let new = Self::new(objects, prefix, clock, random);
        let (url, limits) = (Arc::clone(&location.shown), Limits::from(&location.options));
        Ok(Self { inner: Arc::new(Inner { url, limits, credentials, ..Inner::clone(&new.inner) }) })
    }

    /// The store in a directory of this machine, without a URL.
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
            credentials: None,
            waiting: Arc::default(),
            ignores_floor: false,
        };
        Self { inner: Arc::new(inner) }
    }

    /// The same store with other limits.
    #[must_use]
    pub fn with_limits(&self, limits: Limits) -> Self {
        Self { inner: Arc::new(Inner { limits, ..Inner::clone(&self.inner) }) }
    }

    /// The same store for a reader that tries expired instants too: it gets one if all its objects are there.
    #[must_use]
    pub fn ignoring_floor(&self) -> Self {
        Self { inner: Arc::new(Inner { ignores_floor: true, ..Inner::clone(&self.inner) }) }
    }

    pub fn ignores_floor(&self) -> bool {
        self.inner.ignores_floor
    }

    /// The same store with its object access wrapped, for fault injection or measuring.
    #[must_use]
    pub fn wrapped(&self, wrap: impl FnOnce(Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore>) -> Self {
        let objects = wrap(Arc::clone(&self.inner.objects));
        Self { inner: Arc::new(Inner { objects, ..Inner::clone(&self.inner) }) }
    }

    /// How many requests were made so far through this store and its clones, for each operation: each attempt counts,
    /// and a listing counts once, however many pages it has. How many of them were tried again is counted beside it.
    pub fn requests(&self) -> impl Iterator<Item = (Operation, RequestCount)> {
        self.inner.requests.snapshot()
    }

    /// The archive as the user named it, without secrets: for messages.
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
    /// On `Ok` it is durable, and was read back: its size and its end. That is also so when an earlier attempt, or another
    /// writer, had written the same bytes. [`Error::Exists`] means that other bytes are there and stay there. After a
    /// retryable error the outcome is unknown, and calling again with the same bytes settles it. Dropping the future
    /// leaves the outcome unknown as well. [`Error::AlteredInStore`] means that the store acknowledged what it does not have.
    pub async fn create(&self, key: &ObjectKey, object: impl Into<PutPayload>) -> Result<()> {
        requests::create(self, key, &object.into()).await
    }

    /// The whole object, if it has at most `limit` bytes; nothing is allocated before its size is known.
    pub async fn get(&self, key: &ObjectKey, limit: u64) -> Result<Bytes> {
        requests::get(self, key, limit).await
    }

    /// Like [`Store::get`], with `None` for an object that is not there.
    pub async fn get_if_present(&self, key: &ObjectKey, limit: u64) -> Result<Option<Bytes>> {
        match self.get(key, limit).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Exactly the bytes `range` of an object; an object that is too short for it is [`Error::WrongSize`].
    pub async fn get_range(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes> {
        let mut pieces = self.get_pieces(key, range).await?;
        Ok(if pieces.len() == 1 { pieces.swap_remove(0) } else { pieces.concat().into() })
    }

    /// Like [`Store::get_range`], in the pieces in which the bytes came: for who passes them on, and would copy them only
    /// to have them in one.
    pub async fn get_pieces(&self, key: &ObjectKey, range: Range<u64>) -> Result<Vec<Bytes>> {
        requests::get_range(self, key, range).await
    }

    /// The object's size in bytes.
    pub async fn size(&self, key: &ObjectKey) -> Result<u64> {
        Ok(requests::head(self, key).await?.size)
    }

    /// When the object was stored, by the store's clock and possibly rounded down to a second; `None` if the store doesn't say.
    ///
    /// A copy of an archive has the time of the copying.
    pub async fn modified(&self, key: &ObjectKey) -> Result<Option<duramen_types::HybridTime>> {
        let micros = requests::head(self, key).await?.last_modified.timestamp_micros();
        Ok(u64::try_from(micros)
            .ok()
            .filter(|micros| *micros > 0)
            .map(duramen_types::HybridTime::from_micros))
    }

    /// The objects whose paths begin with `folder` (a prefix of whole segments, such as `main/closed/`; empty for
    /// all) and come after `after`, in the order of their paths. An interrupted listing goes on where it stopped.
    pub fn list(
        &self,
        folder: &str,
        after: Option<&str>,
    ) -> impl Stream<Item = Result<Listed>> + Send + Unpin + 'static + use<> {
        requests::list(self.clone(), folder.to_owned(), after.map(str::to_owned))
    }

    /// The last key of a folder.
    pub(crate) async fn last(&self, folder: &str) -> Result<Option<ObjectKey>> {
        self.list(folder, None)
            .try_fold(None, |last, object| std::future::ready(Ok(object.key.or(last))))
            .await
    }

    /// The paths of the folders directly in `folder` (empty for the archive's top), in no order. One request for a thousand, however
    /// much is in them.
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        requests::folders(self, folder).await
    }

    /// Removes an object; one that is not there is no error.
    pub async fn delete(&self, key: &ObjectKey) -> Result<()> {
        requests::delete(self, key).await
    }

    /// Proves that the store does what an archive needs: create-only PUT, reading, ranges, listing.
    ///
    /// Writes one small object under `checks/` and removes it again if it may; see [`CheckReport`].
    pub async fn check(&self) -> CheckReport {
        check::check(self).await
    }

    fn at(&self, operation: Operation, key: &str) -> At {
        At { operation, key: key.into(), url: Arc::clone(&self.inner.url) }
    }

    /// The error of an object that could not be read as what its key says.
    pub fn unreadable(&self, key: &ObjectKey, error: impl Into<FormatError>) -> Error {
        let (key, url) = (key.to_string().into(), Arc::clone(&self.inner.url));
        match error.into() {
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

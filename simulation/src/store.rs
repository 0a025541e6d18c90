//! An object store with seeded fault injection: errors, delays, lost responses and corrupt bodies.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use duramen_archive::{ObjectKey, Operation};
use duramen_types::ShardId;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::oneshot;

/// Fault injection settings. Each rate is the number of affected requests per thousand. Stored bytes are never corrupted, because no
/// guarantee could hold then. Finding such corruption is the job of `verify`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreFaults {
    /// Requests that fail with an internal error or a broken connection, without any effect.
    pub errors: u32,
    /// Requests that are rejected with `SlowDown` or `Too Many Requests`.
    pub throttled: u32,
    /// Requests that are rejected with access denied. 1000 rejects all of them.
    pub denied: u32,
    /// Requests that are rejected with status 400. 1000 rejects all of them.
    pub refused: u32,
    /// Writes that take effect but whose response is lost. The caller sees a timeout, or "already exists" from a retry inside the client.
    pub lost_answers: u32,
    /// Writes that are acknowledged but not stored.
    pub lies: u32,
    /// Requests that never get a response. They may or may not take effect.
    pub hangs: u32,
    /// Reads whose body arrives truncated or altered.
    pub damaged_bodies: u32,
    /// Listings that omit their last objects.
    pub stale_lists: u32,
    /// Maximum latency of a request.
    pub latency: Duration,
    /// Whether the store is completely unreachable.
    pub down: bool,
}

impl StoreFaults {
    /// No faults.
    pub const fn clear() -> Self {
        Self {
            errors: 0,
            throttled: 0,
            denied: 0,
            refused: 0,
            lost_answers: 0,
            lies: 0,
            hangs: 0,
            damaged_bodies: 0,
            stale_lists: 0,
            latency: Duration::from_millis(20),
            down: false,
        }
    }

    /// Draws random settings, ranging from occasional faults to a total outage.
    pub fn random(random: &mut StdRng) -> Self {
        let most = *[20, 100, 400].get(random.random_range(0..3)).unwrap_or(&20);
        let mut rate = || random.random_range(0..=most);
        let mut settings = Self {
            errors: rate(),
            throttled: rate(),
            denied: rate() / 8,
            lost_answers: rate(),
            lies: rate() / 4,
            hangs: rate() / 8,
            damaged_bodies: rate() / 4,
            stale_lists: rate(),
            ..Self::clear()
        };
        settings.latency = Duration::from_millis(random.random_range(1..2000));
        match random.random_range(0..10) {
            0 | 1 => settings.down = true,
            2 => settings.denied = 1000,
            _ => {}
        }
        settings
    }
}

/// An object store wrapper that injects the faults of its current [`StoreFaults`].
pub struct FaultyStore {
    inner: Arc<dyn ObjectStore>,
    state: Arc<Mutex<State>>,
}

struct State {
    random: StdRng,
    settings: StoreFaults,
    faults: u64,
    watcher: Watcher,
    awaited: Option<(Matcher, oneshot::Sender<()>)>,
    rejected_shard: Option<ShardId>,
}

type Matcher = Box<dyn FnMut(Operation, &str) -> bool + Send>;
type Watcher = Box<dyn FnMut(Operation, &Path) + Send>;

/// The fault that is injected into one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    Error,
    Throttled,
    Denied,
    BadRequest,
    LostResponse,
    AlreadyExists,
    AckedButDropped,
    HangsBefore,
    HangsAfter,
    CorruptBody,
}

impl FaultyStore {
    pub fn new(inner: Arc<dyn ObjectStore>, seed: u64) -> Self {
        let state = State {
            random: StdRng::seed_from_u64(seed),
            settings: StoreFaults::clear(),
            faults: 0,
            watcher: Box::new(|_, _| {}),
            awaited: None,
            rejected_shard: None,
        };
        Self { inner, state: Arc::new(Mutex::new(state)) }
    }

    pub fn set(&self, settings: StoreFaults) {
        self.state.lock().settings = settings;
    }

    /// Fails the writes of this shard's manifests, so that its archive falls behind those of the other shards.
    pub fn reject_writes_of(&self, shard: Option<ShardId>) {
        self.state.lock().rejected_shard = shard;
    }

    fn is_rejected(&self, path: &Path) -> bool {
        let Some(rejected) = self.state.lock().rejected_shard else { return false };
        matches!(ObjectKey::parse(path.as_ref()), Some(ObjectKey::Manifest { shard, .. }) if shard == rejected)
    }

    /// Calls `watcher` for each PUT and DELETE that reaches the store.
    pub fn watch(&self, watcher: impl FnMut(Operation, &Path) + Send + 'static) {
        self.state.lock().watcher = Box::new(watcher);
    }

    /// Notifies the result when the first request that `matches` is sent, before its latency has passed and it takes effect.
    pub fn notify_before(
        &self,
        matches: impl FnMut(Operation, &str) -> bool + Send + 'static,
    ) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().awaited = Some((Box::new(matches), sender));
        receiver
    }

    /// Whether the settings are those of [`StoreFaults::clear`].
    pub fn is_clear(&self) -> bool {
        self.state.lock().settings == StoreFaults::clear()
    }

    /// Returns how many faults have been injected.
    pub fn faults(&self) -> u64 {
        self.state.lock().faults
    }

    /// Waits for a random latency and returns the fault to inject.
    async fn fault(&self, access: Access) -> Fault {
        let (latency, fault) = self.state.lock().draw(access);
        tokio::time::sleep(latency).await;
        fault
    }

    fn random_below(&self, end: usize) -> usize {
        self.state.lock().random.random_range(0..end.max(1))
    }
}

/// Whether a request reads or writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

impl State {
    fn announce(&mut self, operation: Operation, path: &str) {
        if let Some((_, sender)) = self.awaited.take_if(|(matches, _)| matches(operation, path)) {
            let _ = sender.send(());
        }
    }

    fn draw(&mut self, access: Access) -> (Duration, Fault) {
        let writes = access == Access::Write;
        let StoreFaults { latency, down, .. } = self.settings;
        let longest = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let took = Duration::from_micros(self.random.random_range(0..=longest));
        let mut left = self.random.random_range(0..1000_u32);
        let mut hit = |rate: u32| {
            let hit = left < rate;
            left = left.saturating_sub(rate);
            hit
        };
        let settings = self.settings;
        let fault = if down || hit(settings.errors) {
            Fault::Error
        } else if hit(settings.denied) {
            Fault::Denied
        } else if hit(settings.refused) {
            Fault::BadRequest
        } else if hit(settings.throttled) {
            Fault::Throttled
        } else if hit(settings.hangs) {
            if self.random.random() { Fault::HangsBefore } else { Fault::HangsAfter }
        } else if writes && hit(settings.lost_answers) {
            if self.random.random() { Fault::LostResponse } else { Fault::AlreadyExists }
        } else if writes && hit(settings.lies) {
            Fault::AckedButDropped
        } else if !writes && hit(settings.damaged_bodies) {
            Fault::CorruptBody
        } else {
            Fault::None
        };
        self.faults += u64::from(fault != Fault::None);
        (took, fault)
    }
}

fn connection_error(kind: HttpErrorKind) -> Error {
    let cause = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
    Error::Generic { store: "simulated", source: Box::new(HttpError::new(kind, cause)) }
}

/// Returns the error for a fault that rejects the request without any effect.
fn rejection(fault: Fault, path: &str) -> Option<Error> {
    let generic = |message: &'static str| Error::Generic { store: "simulated", source: message.into() };
    match fault {
        Fault::Error => Some(connection_error(HttpErrorKind::Interrupted)),
        Fault::Throttled if path.len().is_multiple_of(2) => Some(generic("status code: 503, SlowDown")),
        Fault::Throttled => Some(generic("status code: 429, Too Many Requests")),
        Fault::BadRequest => Some(generic("status code: 400 Bad Request: it makes no sense")),
        Fault::Denied => Some(Error::PermissionDenied {
            path: path.to_owned(),
            source: "status code: 403, AccessDenied".into(),
        }),
        _ => None,
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "simulated store")
    }
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyStore").finish_non_exhaustive()
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.state.lock().announce(Operation::Create, path.as_ref());
        let fault = self.fault(Access::Write).await;
        let fault = if self.is_rejected(path) { Fault::Error } else { fault };
        if let Some(error) = rejection(fault, path.as_ref()) {
            return Err(error);
        }
        (self.state.lock().watcher)(Operation::Create, path);
        match fault {
            Fault::HangsBefore => std::future::pending().await,
            Fault::HangsAfter => {
                let _ = self.inner.put_opts(path, payload, options).await;
                std::future::pending().await
            }
            Fault::LostResponse => {
                let _ = self.inner.put_opts(path, payload, options).await;
                Err(connection_error(HttpErrorKind::Timeout))
            }
            Fault::AlreadyExists => {
                let _ = self.inner.put_opts(path, payload, options).await;
                Err(Error::AlreadyExists { path: path.to_string(), source: "status code: 412".into() })
            }
            Fault::AckedButDropped => {
                let response = self.inner.put_opts(path, payload, options).await?;
                self.inner.delete(path).await?;
                Ok(response)
            }
            _ => self.inner.put_opts(path, payload, options).await,
        }
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.state.lock().announce(Operation::Read, path.as_ref());
        let fault = self.fault(Access::Read).await;
        if let Some(error) = rejection(fault, path.as_ref()) {
            return Err(error);
        }
        if matches!(fault, Fault::HangsBefore | Fault::HangsAfter) {
            std::future::pending::<()>().await;
        }
        let found = self.inner.get_opts(path, options).await?;
        if fault != Fault::CorruptBody || found.range.is_empty() {
            return Ok(found);
        }
        let meta = found.meta.clone();
        let range = found.range.clone();
        let attributes = found.attributes.clone();
        let extensions = found.extensions.clone();
        let mut body = found.bytes().await?.to_vec();
        let at = self.random_below(body.len());
        if self.random_below(2) == 0 {
            body.truncate(at);
        } else if let Some(byte) = body.get_mut(at) {
            *byte ^= 1 << self.random_below(8);
        }
        let payload = GetResultPayload::Stream(stream::once(async { Ok(Bytes::from(body)) }).boxed());
        Ok(GetResult { payload, meta, range, attributes, extensions })
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        // Delete with one request per object, as the archive's store does.
        let inner = Arc::clone(&self.inner);
        let state = Arc::clone(&self.state);
        let delete = move |path: Result<Path>| {
            let inner = Arc::clone(&inner);
            let state = Arc::clone(&state);
            async move {
                let path = path?;
                state.lock().announce(Operation::Delete, path.as_ref());
                let (latency, fault) = state.lock().draw(Access::Write);
                tokio::time::sleep(latency).await;
                match (rejection(fault, path.as_ref()), fault) {
                    (Some(error), _) => return Err(error),
                    (None, Fault::HangsBefore) => std::future::pending().await,
                    _ => {}
                }
                (state.lock().watcher)(Operation::Delete, &path);
                inner.delete(&path).await?;
                match fault {
                    Fault::HangsAfter => std::future::pending().await,
                    Fault::LostResponse | Fault::AlreadyExists => {
                        Err(connection_error(HttpErrorKind::Timeout))
                    }
                    _ => Ok(path),
                }
            }
        };
        paths.then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.faulty_listing(prefix, self.inner.list(prefix))
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.faulty_listing(prefix, self.inner.list_with_offset(prefix, offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

impl FaultyStore {
    fn faulty_listing(
        &self,
        prefix: Option<&Path>,
        list: BoxStream<'static, Result<ObjectMeta>>,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let state = Arc::clone(&self.state);
        let prefix = prefix.map(ToString::to_string).unwrap_or_default();
        async move {
            state.lock().announce(Operation::List, &prefix);
            let (latency, fault) = state.lock().draw(Access::Read);
            tokio::time::sleep(latency).await;
            if let Some(error) = rejection(fault, &prefix) {
                return Err(error);
            }
            if matches!(fault, Fault::HangsBefore | Fault::HangsAfter) {
                std::future::pending::<()>().await;
            }
            let mut found: Vec<ObjectMeta> = list.try_collect().await?;
            let mut state = state.lock();
            if state.random.random_range(0..1000) < state.settings.stale_lists {
                let kept = state.random.random_range(0..=found.len());
                found.truncate(kept);
                state.faults += 1;
            }
            drop(state);
            Ok(stream::iter(found.into_iter().map(Ok)))
        }
        .into_stream()
        .try_flatten()
        .boxed()
    }
}

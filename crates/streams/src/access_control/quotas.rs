//! Quotas: the rates, streams and open calls of each tenant on this node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Code, Error, More, Result, StreamRef};
use duramen_shards::call::Call;
use duramen_shards::local::LocalNode;
use duramen_types::access::TokenHash;
use duramen_types::{HybridTime, TenantName};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::bucket::Bucket;
use super::log::ReservedLog;
use super::store::TokenStore;
use super::table::{Limit, Token};
use super::tenants::Tenants;

/// The retry delay for a client that is over a limit on open calls.
const CALL_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often a throttled call checks whether its limit has changed.
pub const LIMIT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A token that was presented within this time counts as in use.
const IN_USE_DURATION: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug)]
pub struct Quotas {
    local: Arc<LocalNode>,
    catalog: Arc<dyn Tenants>,
    store: Arc<TokenStore>,
    log: Arc<dyn ReservedLog>,
    calls: Mutex<Calls>,
    tenants: Mutex<HashMap<TenantName, Arc<Tenant>>>,
    /// When each expiring token was last presented.
    used: Mutex<HashMap<TokenHash, HybridTime>>,
}

/// The open calls on the client port.
#[derive(Debug, Default)]
struct Calls {
    next: u64,
    open: BTreeMap<u64, OpenCall>,
    by_tenant: HashMap<TenantName, u64>,
}

#[derive(Debug)]
struct OpenCall {
    call: Option<Arc<Call>>,
    /// The call is ended when this token becomes invalid.
    token: Option<TokenHash>,
    tenant: Option<TenantName>,
}

#[derive(Debug, Default)]
struct Tenant {
    /// Two buckets for each rate: one for all calls, and one for the calls that are rejected rather than throttled. The latter take
    /// priority, because one session could otherwise starve them.
    buckets: Mutex<BTreeMap<Limit, [Bucket; 2]>>,
    creating: Arc<tokio::sync::Mutex<()>>,
}

/// Counts as an open call until it is dropped.
#[derive(Debug)]
pub struct CallPermit(Arc<Quotas>, u64);

impl CallPermit {
    /// Assigns the call to a tenant, unless it has one already.
    pub fn assign(&self, tenant: &TenantName) -> Result<()> {
        let max = self.0.limit(tenant, Limit::Calls);
        let calls = &mut *self.0.calls.lock();
        let Some(open) = calls.open.get_mut(&self.1).filter(|open| open.tenant.is_none()) else {
            return Ok(());
        };
        let count = calls.by_tenant.entry(tenant.clone()).or_default();
        if let Some(max) = max.filter(|max| *count >= *max) {
            return Err(self.0.limit_error(tenant, Limit::Calls, max, Some(CALL_RETRY_DELAY)));
        }
        *count += 1;
        open.tenant = Some(tenant.clone());
        Ok(())
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let mut calls = self.0.calls.lock();
        if let Some(tenant) = calls.open.remove(&self.1).and_then(|open| open.tenant) {
            calls.by_tenant.entry(tenant).and_modify(|count| *count -= 1);
        }
    }
}

/// Throttles one call to a rate limit of its tenant.
#[derive(Debug, Clone)]
pub struct Throttle {
    quotas: Arc<Quotas>,
    pub name: TenantName,
    tenant: Arc<Tenant>,
    limit: Limit,
    mark: f64,
    /// The amount that the call may still use before it has to wait again.
    allowance: u64,
}

impl Throttle {
    /// `None` without a limit.
    fn with<T>(&self, work: impl FnOnce(&mut [Bucket; 2], u64) -> T) -> Option<T> {
        let rate = self.quotas.limit(&self.name, self.limit)?;
        let mut buckets = self.tenant.buckets.lock();
        let buckets = buckets.entry(self.limit).or_default();
        buckets.iter_mut().for_each(|bucket| _ = bucket.fill(rate, self.quotas.local.uptime()));
        Some(work(buckets, rate))
    }

    pub fn charge(&mut self, amount: u64) {
        self.mark = self.with(|[all, _], _| all.charge(amount)).unwrap_or_default();
        self.allowance = self.allowance.saturating_sub(amount);
    }

    /// Charges a call that is rejected rather than throttled.
    pub fn take(&self, amount: u64) -> Result<()> {
        let rejected = self.with(|[all, single], rate| {
            let wait = single.wait(None, rate);
            if wait.is_none() {
                all.charge(amount);
                single.charge(amount);
            }
            wait.map(|wait| self.quotas.limit_error(&self.name, self.limit, rate, Some(wait)))
        });
        rejected.flatten().map_or(Ok(()), Err)
    }

    pub fn refund(&self, amount: u64) {
        self.with(|buckets, _| buckets.iter_mut().for_each(|bucket| bucket.refund(amount)));
    }

    /// The limit per second, if there is one.
    pub fn rate(&self) -> Option<u64> {
        self.quotas.limit(&self.name, self.limit)
    }

    /// The time until all that the call has taken is paid, or `None` if it is paid already.
    pub fn left(&self) -> Option<Duration> {
        self.with(|[all, _], rate| all.wait(Some(self.mark), rate))?
    }

    /// Whether a read has to wait now. Waiting discards its read-ahead, so it gets an allowance between two waits.
    pub(crate) fn is_due(&self) -> bool {
        self.allowance == 0 && self.left().is_some()
    }

    /// Waits until all that the call has taken is paid. Cancel-safe.
    pub async fn wait(&mut self) {
        if self.left().is_none() {
            return;
        }
        self.quotas.local.metrics.access().limited(self.name.as_str(), self.limit.name());
        while let Some(left) = self.left() {
            tokio::time::sleep(left.min(LIMIT_POLL_INTERVAL)).await;
        }
        self.allowance = self.with(|_, rate| (rate / 4).min(1 << 20)).unwrap_or_default();
    }
}

impl Quotas {
    pub(super) fn new(
        local: Arc<LocalNode>,
        catalog: Arc<dyn Tenants>,
        store: Arc<TokenStore>,
        log: Arc<dyn ReservedLog>,
    ) -> Self {
        Self {
            local,
            catalog,
            store,
            log,
            calls: Mutex::default(),
            tenants: Mutex::default(),
            used: Mutex::default(),
        }
    }

    pub(super) fn limit(&self, tenant: &TenantName, limit: Limit) -> Option<u64> {
        let limit_override = self.store.known.read().stored.restrictions.limit_override(tenant, limit);
        let default = || {
            let limits = &self.store.config.load().limits;
            match limit {
                Limit::AppendRate => limits.append_rate.map(|rate| rate.as_u64()),
                Limit::ReadRate => limits.read_rate.map(|rate| rate.as_u64()),
                Limit::OperationRate => limits.operation_rate,
                Limit::Streams => limits.streams,
                Limit::Calls => limits.calls,
            }
        };
        limit_override
            .and_then(|limit_override| limit_override.value)
            .or_else(default)
            .filter(|max| *max < u64::MAX)
    }

    fn tenant(&self, name: &TenantName) -> Arc<Tenant> {
        Arc::clone(self.tenants.lock().entry(name.clone()).or_default())
    }

    /// A throttle for a new call, which queues after the tenant's current debt.
    pub fn throttle(self: &Arc<Self>, name: &TenantName, limit: Limit) -> Throttle {
        let mut throttle = Throttle {
            quotas: Arc::clone(self),
            name: name.clone(),
            tenant: self.tenant(name),
            limit,
            mark: 0.0,
            allowance: 0,
        };
        throttle.charge(0);
        throttle
    }

    /// Rejects a stream that would exceed its tenant's limit. Hold the returned guard until the stream is created.
    pub async fn reserve_stream(&self, stream: &StreamRef) -> Result<Option<OwnedMutexGuard<()>>> {
        let Some(max) = self.limit(&stream.tenant, Limit::Streams) else { return Ok(None) };
        if self.catalog.has_stream(stream).await? {
            return Ok(None);
        }
        let alone = Arc::clone(&self.tenant(&stream.tenant).creating).lock_owned().await;
        if self.catalog.count_streams(&stream.tenant).await? >= max && self.log.tail(stream).await?.is_none()
        {
            return Err(self.limit_error(&stream.tenant, Limit::Streams, max, None));
        }
        Ok(Some(alone))
    }

    /// Like [`Self::reserve_stream`], for `count` streams that don't exist yet.
    pub async fn reserve_streams(
        &self,
        tenant: &TenantName,
        count: u32,
    ) -> Result<Option<OwnedMutexGuard<()>>> {
        if count == 0 {
            return Ok(None);
        }
        let Some(max) = self.limit(tenant, Limit::Streams) else { return Ok(None) };
        let alone = Arc::clone(&self.tenant(tenant).creating).lock_owned().await;
        if self.catalog.count_streams(tenant).await? + u64::from(count) > max {
            return Err(self.limit_error(tenant, Limit::Streams, max, None));
        }
        Ok(Some(alone))
    }

    fn limit_error(&self, tenant: &TenantName, limit: Limit, max: u64, wait: Option<Duration>) -> Error {
        self.local.metrics.access().limited(tenant.as_str(), limit.name());
        let unit = match limit {
            Limit::AppendRate => "bytes appended per second",
            Limit::ReadRate => "bytes read per second",
            Limit::OperationRate => "operations per second",
            Limit::Streams => "streams",
            Limit::Calls => "open calls",
        };
        let retry_after = wait.map(|wait| Duration::from_millis((wait.as_secs_f64() * 1e3).ceil() as u64));
        let (code, advice) = match retry_after {
            Some(wait) => (Code::RateLimited, format!("try again in {wait:?}")),
            None => (Code::LimitReached, "delete a stream".to_owned()),
        };
        let message = format!(
            "tenant {tenant} is at its limit of {max} {unit}; {advice}, or ask an administrator to raise \
             the limit (`duramenctl tenant limit`)"
        );
        Error::new(code, message).with_more(More { limit: Some(max), retry_after, ..More::default() })
    }

    pub(super) fn open_call(self: &Arc<Self>, token: Option<TokenHash>) -> Result<CallPermit> {
        let max = self.store.config.load().listen.calls;
        let mut calls = self.calls.lock();
        if calls.open.len() >= max {
            let message = format!(
                "the node is at its limit of {max} open calls (listen.calls); try again in {CALL_RETRY_DELAY:?}"
            );
            return Err(Error::new(Code::RateLimited, message)
                .with_more(More { retry_after: Some(CALL_RETRY_DELAY), ..More::default() }));
        }
        calls.next += 1;
        let number = calls.next;
        calls.open.insert(number, OpenCall { call: Call::current(), token, tenant: None });
        Ok(CallPermit(Arc::clone(self), number))
    }

    pub(super) fn note_use(&self, token: &Token) {
        if token.expires.is_some() {
            self.used.lock().insert(token.hash, self.local.wall_time());
        }
    }

    /// Ends calls whose token is no longer valid, and a tenant's newest calls beyond its limit. Also drops unused state.
    pub(super) fn sweep(&self) {
        let now = self.local.wall_time();
        let mut calls = self.calls.lock();
        let mut valid = HashMap::new();
        let mut left = HashMap::new();
        for open in calls.open.values() {
            let is_valid = open.token.is_none_or(|hash| {
                *valid.entry(hash).or_insert_with(|| self.store.known.read().find(&hash, now).is_ok())
            });
            let fits = |tenant| {
                let left = left
                    .entry(tenant)
                    .or_insert_with(|| self.limit(tenant, Limit::Calls).unwrap_or(u64::MAX));
                left.checked_sub(1).map(|less| *left = less).is_some()
            };
            if !(is_valid && open.tenant.as_ref().is_none_or(fits)) {
                open.call.iter().for_each(|call| call.end());
            }
        }
        calls.by_tenant.retain(|_, count| *count > 0);
        drop(calls);
        self.tenants
            .lock()
            .retain(|name, tenant| Arc::strong_count(tenant) > 1 || self.catalog.exists_locally(name));

        let mut expiring = Vec::new();
        self.used.lock().retain(|hash, last| {
            if now.since(*last) >= IN_USE_DURATION {
                return false;
            }
            let token = self.store.known.read().find(hash, HybridTime::ZERO).ok();
            expiring.extend(token.as_ref().and_then(|token| Some((token.expires?, token.name.to_string()))));
            token.is_some()
        });
        let next = expiring.into_iter().min().map(|(time, name)| (name, time.since(now).as_secs_f64()));
        self.local.metrics.access().next_token_expires(next);
    }
}

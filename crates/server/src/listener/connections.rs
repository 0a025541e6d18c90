//! Tracks the open connections of a port. When the port is full, the most idle connection of the host with the most connections is evicted.
//! Idle connections that have never made a call go first, because they may not even be authenticated.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// A connection without open calls counts as idle after this long.
const IDLE_THRESHOLD: Duration = Duration::from_secs(1);
/// How long new connections wait for a slot, counted from when the port became full, and how often they check for one.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);
const ADMISSION_POLL_INTERVAL: Duration = Duration::from_millis(100);

type Hosts = Arc<Mutex<HashMap<IpAddr, HashMap<u64, Arc<Activity>>>>>;

pub(super) struct ConnectionTable {
    free: Arc<Semaphore>,
    hosts: Hosts,
    next: u64,
    /// A connection with open calls counts as idle after this long, which exceeds the heartbeat interval of tailing reads.
    stalled: Duration,
    full_since: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Activity {
    /// The number of open calls, and the last time that one made progress.
    state: Mutex<(usize, Instant)>,
    was_used: AtomicBool,
    evicted: Notify,
}

/// An open call.
#[derive(Debug)]
pub(super) struct OpenCall(Arc<Activity>);

pub(super) struct ConnectionSlot {
    pub(super) activity: Arc<Activity>,
    hosts: Hosts,
    key: (IpAddr, u64),
    _permit: OwnedSemaphorePermit,
}

impl ConnectionTable {
    pub(super) fn new(slots: usize, header_timeout: Duration) -> Self {
        Self {
            free: Arc::new(Semaphore::new(slots)),
            hosts: Hosts::default(),
            next: 0,
            stalled: 2 * header_timeout,
            full_since: None,
        }
    }

    /// Reserves a slot for a new connection, or returns `None` if no connection can be evicted. The wait is short, because connections from
    /// other hosts may be queued behind this one.
    pub(super) async fn admit(&mut self, host: IpAddr) -> Option<ConnectionSlot> {
        let permit = loop {
            let free = Arc::clone(&self.free).acquire_owned();
            if self.free.available_permits() > 0 || self.evict_for(host) {
                break free.await.ok()?;
            }
            if self.full_since.get_or_insert_with(Instant::now).elapsed() > ADMISSION_TIMEOUT {
                return None;
            }
            if let Ok(permit) = timeout(ADMISSION_POLL_INTERVAL, free).await {
                break permit.ok()?;
            }
        };
        self.next += 1;
        self.full_since = None;
        let activity = Arc::new(Activity {
            state: Mutex::new((0, Instant::now())),
            was_used: AtomicBool::new(false),
            evicted: Notify::new(),
        });
        self.hosts.lock().entry(host).or_default().insert(self.next, Arc::clone(&activity));
        Some(ConnectionSlot {
            activity,
            hosts: Arc::clone(&self.hosts),
            key: (host, self.next),
            _permit: permit,
        })
    }

    /// Evicts one connection if possible, and returns whether it did. An active connection is evicted only for a host that has fewer
    /// connections.
    fn evict_for(&self, newcomer: IpAddr) -> bool {
        let hosts = self.hosts.lock();
        let now = Instant::now();
        let fair = hosts.get(&newcomer).map_or(0, HashMap::len) + 1;
        let all =
            hosts.values().flat_map(|of_host| of_host.values().map(|activity| (of_host.len(), activity)));
        let spare = all.filter_map(|(count, activity)| {
            let (calls, last) = *activity.state.lock();
            let is_idle = now - last >= if calls == 0 { IDLE_THRESHOLD } else { self.stalled };
            let is_unused = is_idle && !activity.was_used.load(Ordering::Relaxed);
            (is_idle || count > fair)
                .then_some(((is_unused, is_idle, count, calls == 0, now - last), activity))
        });
        spare.max_by_key(|(rank, _)| *rank).inspect(|(_, activity)| activity.evicted.notify_one()).is_some()
    }
}

impl ConnectionSlot {
    /// Completes when the connection is evicted and must close.
    pub(super) async fn evicted(&self) {
        self.activity.evicted.notified().await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut hosts = self.hosts.lock();
        let (host, number) = self.key;
        let of_host = hosts.entry(host).or_default();
        of_host.remove(&number);
        if of_host.is_empty() {
            hosts.remove(&host);
        }
    }
}

impl Activity {
    pub(super) fn begin(self: Arc<Self>) -> OpenCall {
        self.state.lock().0 += 1;
        self.was_used.store(true, Ordering::Relaxed);
        let busy = OpenCall(self);
        busy.record_progress();
        busy
    }
}

impl OpenCall {
    pub(super) fn record_progress(&self) {
        self.0.state.lock().1 = Instant::now();
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.record_progress();
        self.0.state.lock().0 -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn active_connection_is_evicted_only_for_another_host() {
        let mut table = ConnectionTable::new(4, Duration::from_secs(10));
        let mut connect = async |host: u8| {
            let Some(slot) = table.admit([127, 0, 0, host].into()).await else { return false };
            let busy = Arc::clone(&slot.activity).begin();
            tokio::spawn(async move { (slot.evicted().await, busy) });
            true
        };
        for (host, gets_in) in
            [(1, true), (1, true), (1, true), (1, true), (1, false), (2, true), (2, true), (2, false)]
        {
            assert_eq!(connect(host).await, gets_in);
        }
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(connect(1).await);
    }
}

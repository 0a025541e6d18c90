//! Tracks the open connections of a port. When the port is full, the most idle connection of the host with the most connections is evicted.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// A connection without open calls counts as idle after this long.
const IDLE: Duration = Duration::from_secs(1);
/// How long new connections wait for a slot, counted from when the port became full, and how often they check for one.
const WAIT: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(100);

type Hosts = Arc<Mutex<HashMap<IpAddr, HashMap<u64, Arc<Activity>>>>>;

pub(super) struct Crowd {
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
    taken: Notify,
}

/// An open call.
#[derive(Debug)]
pub(super) struct Busy(Arc<Activity>);

pub(super) struct Place {
    pub(super) activity: Arc<Activity>,
    hosts: Hosts,
    key: (IpAddr, u64),
    _permit: OwnedSemaphorePermit,
}

impl Crowd {
    pub(super) fn new(places: usize, header_timeout: Duration) -> Self {
        Self {
            free: Arc::new(Semaphore::new(places)),
            hosts: Hosts::default(),
            next: 0,
            stalled: 2 * header_timeout,
            full_since: None,
        }
    }

    /// Reserves a slot for a new connection, or returns `None` if no connection can be evicted. The wait is short, because connections from
    /// other hosts may be queued behind this one.
    pub(super) async fn admit(&mut self, host: IpAddr) -> Option<Place> {
        let permit = loop {
            let free = Arc::clone(&self.free).acquire_owned();
            if self.free.available_permits() > 0 || self.make_room(host) {
                break free.await.ok()?;
            }
            if self.full_since.get_or_insert_with(Instant::now).elapsed() > WAIT {
                return None;
            }
            if let Ok(permit) = timeout(LOOK, free).await {
                break permit.ok()?;
            }
        };
        (self.next, self.full_since) = (self.next + 1, None);
        let activity = Arc::new(Activity { state: Mutex::new((0, Instant::now())), taken: Notify::new() });
        self.hosts.lock().entry(host).or_default().insert(self.next, Arc::clone(&activity));
        Some(Place { activity, hosts: Arc::clone(&self.hosts), key: (host, self.next), _permit: permit })
    }

    /// Evicts one connection if possible, and returns whether it did. An active connection is evicted only for a host that has fewer
    /// connections.
    fn make_room(&self, newcomer: IpAddr) -> bool {
        let (hosts, now) = (self.hosts.lock(), Instant::now());
        let fair = hosts.get(&newcomer).map_or(0, HashMap::len) + 1;
        let all =
            hosts.values().flat_map(|of_host| of_host.values().map(|activity| (of_host.len(), activity)));
        let spare = all.filter_map(|(count, activity)| {
            let (calls, last) = *activity.state.lock();
            let is_idle = now - last >= if calls == 0 { IDLE } else { self.stalled };
            (is_idle || count > fair).then_some(((is_idle, count, calls == 0, now - last), activity))
        });
        spare.max_by_key(|(rank, _)| *rank).inspect(|(_, activity)| activity.taken.notify_one()).is_some()
    }
}

impl Place {
    /// Completes when the connection is evicted and must close.
    pub(super) async fn taken(&self) {
        self.activity.taken.notified().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let (mut hosts, (host, number)) = (self.hosts.lock(), self.key);
        let of_host = hosts.entry(host).or_default();
        of_host.remove(&number);
        if of_host.is_empty() {
            hosts.remove(&host);
        }
    }
}

impl Activity {
    pub(super) fn begin(self: Arc<Self>) -> Busy {
        self.state.lock().0 += 1;
        let busy = Busy(self);
        busy.goes_on();
        busy
    }
}

impl Busy {
    pub(super) fn goes_on(&self) {
        self.0.state.lock().1 = Instant::now();
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.goes_on();
        self.0.state.lock().0 -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_host_gives_way_to_another_and_to_itself_only_once_it_stalls() {
        let mut crowd = Crowd::new(4, Duration::from_secs(10));
        let mut comes = async |host: u8| {
            let Some(place) = crowd.admit([127, 0, 0, host].into()).await else { return false };
            let busy = Arc::clone(&place.activity).begin();
            tokio::spawn(async move { (place.taken().await, busy) });
            true
        };
        for (host, gets_in) in
            [(1, true), (1, true), (1, true), (1, true), (1, false), (2, true), (2, true), (2, false)]
        {
            assert_eq!(comes(host).await, gets_in);
        }
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(comes(1).await);
    }
}

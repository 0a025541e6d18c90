//! The audit trail: a line in the log for each administrative act, and with tokens on a record in `duramen/audit~0`.
//!
//! No request waits for its record. Records wait in memory while the log takes none.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Result, StreamRef};
use duramen_config::Tokens;
use duramen_telemetry::Metrics;
use duramen_types::StreamConfig;
use duramen_types::access::{AUDIT_STREAM, redacted};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::PERIOD;
use crate::Node;
use crate::node::{WeakNode, reserved};

/// Records that may wait, and that go into one batch.
const WAITING: usize = 10_000;
const BATCH: usize = 200;
/// Refused logins are summed up this often, of so many hosts, of which the most frequent ones are named.
const SUMMED: Duration = Duration::from_secs(60);
const HOSTS: usize = 1000;
const NAMED: usize = 10;
/// So many refused acts of one token get a record each between two sums.
const SINGLY: u64 = 20;

#[derive(Debug, Default, Serialize)]
pub(super) struct Entry {
    pub(super) act: &'static str,
    /// The token's name.
    pub(super) actor: Option<String>,
    pub(super) from: Option<String>,
    pub(super) request_id: Option<String>,
    pub(super) outcome: &'static str,
    pub(super) tenant: Option<String>,
    pub(super) stream: Option<String>,
    pub(super) cursor: Option<String>,
    pub(super) restore_point: Option<String>,
    pub(super) token: Option<String>,
    pub(super) to: Option<u64>,
    pub(super) count: Option<u64>,
    pub(super) detail: Option<String>,
}

impl Entry {
    pub(super) fn of(act: &'static str) -> Self {
        Self { act, ..Self::default() }
    }

    pub(super) fn on(act: &'static str, stream: &StreamRef) -> Self {
        Self {
            tenant: Some(stream.tenant.to_string()),
            stream: Some(stream.name.to_string()),
            ..Self::of(act)
        }
    }

    /// What no request asked for.
    pub(super) fn of_node(act: &'static str, outcome: &'static str) -> Self {
        Self { outcome, ..Self::of(act) }
    }
}

#[derive(Debug)]
pub(super) struct Trail {
    metrics: Arc<Metrics>,
    waiting: Mutex<VecDeque<Bytes>>,
    news: Arc<Notify>,
    writing: tokio::sync::Mutex<()>,
    refused: Mutex<Refused>,
    /// The node's uptime at the next sum, and the counts by token.
    refused_acts: Mutex<(Duration, BTreeMap<Option<String>, u64>)>,
}

#[derive(Debug, Default)]
struct Refused {
    count: u64,
    hosts: BTreeMap<IpAddr, u64>,
    /// The node's uptime before which they are not summed up again.
    due: Duration,
}

impl Trail {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            metrics,
            waiting: Mutex::default(),
            news: Arc::default(),
            writing: tokio::sync::Mutex::default(),
            refused: Mutex::default(),
            refused_acts: Mutex::default(),
        }
    }

    pub(super) fn refused(&self, host: IpAddr) {
        let mut refused = self.refused.lock();
        refused.count += 1;
        if refused.hosts.len() < HOSTS || refused.hosts.contains_key(&host) {
            *refused.hosts.entry(host).or_default() += 1;
        }
    }
}

/// Appends records as they come, until the node stops.
pub(super) async fn write(node: &WeakNode) {
    while let Some(node) = node.running() {
        let mut news = Arc::clone(&node.access().trail.news);
        if let Err(error) = node.write_audit().await {
            node.metrics().access().audit_failed();
            tracing::debug!(%error, "the audit trail can't be written yet");
            news = Arc::default();
        }
        drop(node);
        let _ = timeout(PERIOD, news.notified()).await;
    }
}

impl Node {
    pub(super) fn audit(&self, entry: &Entry) {
        let Entry {
            act,
            actor,
            from,
            outcome,
            tenant,
            stream,
            cursor,
            restore_point,
            token,
            to,
            count,
            detail,
            ..
        } = entry;
        // The span of the request has its id, and the stream with its tenant.
        let tenant = tenant.as_ref().filter(|_| stream.is_none());
        tracing::info!(target: "audit", act, actor, tenant, cursor, restore_point, token, to, count, detail, from, outcome, "audit");
        let trail = &self.access().trail;
        if self.access().mode == Tokens::Off {
            return;
        }
        let mut record = serde_json::json!(entry);
        record["node"] = self.number().into();
        record["time"] = duramen_replication::time::rfc3339(self.wall_time()).into();
        record.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
        let mut waiting = trail.waiting.lock();
        // A flood of refusals must not crowd out what was done.
        if waiting.len() >= if *outcome == "ok" { WAITING } else { WAITING / 2 } {
            return trail.metrics.access().audit_failed();
        }
        waiting.push_back(redacted(&record.to_string()).into());
        trail.news.notify_one();
    }

    /// Audits a refused act, or only counts it if its token has had many.
    pub(super) fn audit_refused(&self, entry: &Entry) {
        let count = *self
            .access()
            .trail
            .refused_acts
            .lock()
            .1
            .entry(entry.actor.clone())
            .and_modify(|count| *count += 1)
            .or_insert(1);
        if count <= SINGLY {
            self.audit(entry);
        }
    }

    fn sum_up_refused_acts(&self) {
        let mut refused = self.access().trail.refused_acts.lock();
        if self.uptime() < refused.0 {
            return;
        }
        let (_, acts) = std::mem::replace(&mut *refused, (self.uptime() + SUMMED, BTreeMap::new()));
        drop(refused);
        for (actor, count) in acts.into_iter().filter(|(_, count)| *count > SINGLY) {
            self.audit(&Entry { actor, count: Some(count - SINGLY), ..Entry::of_node("more", "refused") });
        }
    }

    /// Sums up refused logins and acts, if that is due.
    pub(super) fn audit_refusals(&self) {
        self.sum_up_refused_acts();
        let mut refused = self.access().trail.refused.lock();
        if refused.count == 0 || self.uptime() < refused.due {
            return;
        }
        let Refused { count, hosts, .. } =
            std::mem::replace(&mut *refused, Refused { due: self.uptime() + SUMMED, ..Refused::default() });
        drop(refused);
        let mut hosts = Vec::from_iter(hosts);
        hosts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let hosts: Vec<_> =
            hosts.iter().take(NAMED).map(|(host, count)| format!("{count} from {host}")).collect();
        self.audit(&Entry {
            count: Some(count),
            detail: Some(hosts.join(", ")),
            ..Entry::of_node("login", "unauthenticated")
        });
    }

    /// Appends the records that wait. After an unknown outcome they may be there twice.
    async fn write_audit(&self) -> Result<()> {
        let trail = &self.access().trail;
        let _alone = trail.writing.lock().await;
        loop {
            let records: Vec<_> = trail.waiting.lock().iter().take(BATCH).cloned().collect();
            if records.is_empty() {
                return Ok(());
            }
            let mut config = StreamConfig::default();
            config.retention.age_seconds = Some(self.access().config.load().access.audit_retention.as_secs());
            self.append_reserved(&reserved(AUDIT_STREAM), config, &records, None).await?;
            trail.waiting.lock().drain(..records.len());
        }
    }

    /// Before the node stops.
    pub(crate) async fn finish_audit(&self) {
        self.access().trail.refused.lock().due = Duration::ZERO;
        self.access().trail.refused_acts.lock().0 = Duration::ZERO;
        self.audit_refusals();
        if !matches!(timeout(PERIOD * 2, self.write_audit()).await, Ok(Ok(()))) {
            tracing::warn!("the last audit records could not be appended: only their lines remain");
        }
    }
}

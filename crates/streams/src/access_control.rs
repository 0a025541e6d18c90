//! Authentication, quotas and the audit trail. See `docs/operations/security.md`, and ADR 20 for the design.
//!
//! The [`table`] says who may do what. [`store`] has this node's copy, which [`sync`] keeps up to date with the log. [`broadcast`] applies
//! revocations on all nodes ahead of the log. Each operation is authorised one layer up, by its request's `Guard`.
//!
//! This module reaches the log and the catalog only through [`ReservedLog`] and [`Tenants`].

mod audit;
mod authentication;
mod broadcast;
mod bucket;
#[cfg(test)]
mod golden;
mod log;
mod manage;
mod new_token;
mod quotas;
mod restored;
mod store;
mod sync;
mod table;
mod tenants;
mod trimmed;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_config::Config;
use duramen_replication::peers::Peers;
use duramen_shards::local::LocalNode;

use self::audit::AuditTrail;
pub use self::audit::Entry;
pub use self::authentication::Admission;
pub use self::authentication::{Caller, Entrance, Presented};
use self::broadcast::Broadcast;
pub(crate) use self::log::{ReservedLog, Tail, first_value};
pub use self::manage::LimitChange;
pub use self::new_token::NewToken;
use self::quotas::Quotas;
pub use self::quotas::{CallPermit, LIMIT_POLL_INTERVAL, Throttle};
pub use self::store::{Invalid, TokenStore};
use self::sync::TableSync;
pub use self::table::Limit;
use self::table::Restrictions;
pub use self::table::{Right, Token};
pub(crate) use self::tenants::Tenants;

/// How often expired tokens are swept, and failed steps are retried.
const JOB_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Access {
    local: Arc<LocalNode>,
    tenants: Arc<dyn Tenants>,
    pub log: Arc<dyn ReservedLog>,
    pub store: Arc<TokenStore>,
    pub quotas: Arc<Quotas>,
    pub trail: AuditTrail,
    sync: TableSync,
    broadcast: Broadcast,
}

impl Access {
    pub fn new(
        local: Arc<LocalNode>,
        peers: Option<Arc<Peers>>,
        tenants: Arc<dyn Tenants>,
        log: Arc<dyn ReservedLog>,
        store: TokenStore,
    ) -> Self {
        let store = Arc::new(store);
        let quotas = Arc::new(Quotas::new(local.clone(), tenants.clone(), store.clone(), log.clone()));
        let to_sweep = quotas.clone();
        Self {
            trail: AuditTrail::new(local.clone(), store.clone(), log.clone()),
            sync: TableSync::new(
                store.clone(),
                log.clone(),
                local.description.cluster,
                Box::new(move || to_sweep.sweep()),
            ),
            broadcast: Broadcast::new(local.clone(), peers, store.clone(), quotas.clone()),
            local,
            tenants,
            log,
            store,
            quotas,
        }
    }

    /// Runs the periodic jobs until the node shuts down. The log, the disk, the archive and the peers can each delay only one of them.
    pub async fn run(self: Arc<Self>) {
        futures::join!(
            self.sync.follow(&self.local.closing),
            self.trail.run(),
            self.repeat(|| async {
                self.quotas.sweep();
                self.trail.summarise_rejections();
            }),
            self.repeat(|| self.broadcast.save()),
            self.repeat(|| async {
                if self.store.known.read().stored.restrictions != Restrictions::default() {
                    self.broadcast.send_to_peers().await;
                }
            }),
            self.repeat(|| self.complete_table()),
            self.repeat(|| self.load_parent_tokens()),
        );
    }

    async fn repeat<F: Future>(&self, job: impl Fn() -> F) {
        while !self.local.closing.is_cancelled() {
            job().await;
            tokio::time::sleep(JOB_INTERVAL).await;
        }
    }

    /// A problem that an operator has to fix.
    pub fn problem(&self) -> Option<&'static str> {
        self.store.known.read().problem(self.store.config.load().access.tokens)
    }

    /// Handles a peer's `Restrict` request.
    pub async fn receive_restrictions(self: Arc<Self>, body: Bytes) -> serde_json::Result<Bytes> {
        self.broadcast.receive(&body).await
    }

    /// Reads the bootstrap token again, and takes the limits of `running`, which is `None` if the new configuration was rejected.
    pub fn reload(&self, running: Option<&Config>) {
        if let Some(config) = running {
            self.store.config.store(Arc::new(config.clone()));
        }
        match self.store.files.first_token() {
            Ok(hash) => self.store.known.write().set_bootstrap_token(hash),
            Err(error) => tracing::error!(
                reason = error.to_string(),
                "failed to reload the bootstrap token; keeping the current one"
            ),
        }
        self.quotas.sweep();
        self.trail.record(&Entry::of_node("reload", if running.is_some() { "ok" } else { "refused" }));
    }

    /// Commits this node's bootstrap token and restrictions if the table lacks them, and drops the bootstrap tokens of removed nodes.
    async fn complete_table(&self) {
        let meta = self.local.shards.meta();
        let members = meta.replica_set().replicas;
        let is_sure = meta.is_leader();
        let has_left = |node| is_sure && members.iter().all(|member| member.number() != node);
        let is_complete = {
            let known = self.store.known.read();
            let table = &known.stored.table;
            let restrictions = &known.stored.restrictions;
            table.restrictions == *restrictions
                && known
                    .own
                    .as_ref()
                    .is_none_or(|own| table.tokens.contains(own) || restrictions.revoked.contains(&own.hash))
                && !table.tokens.iter().any(|token| token.node.is_some_and(has_left))
        };
        if is_complete || !members.contains(&self.local.id()) {
            return;
        }
        let changed = self.sync.change_table(|table| {
            table.tokens.retain(|token| !token.node.is_some_and(has_left));
            Ok(())
        });
        if let Err(error) = changed.await {
            tracing::debug!(%error, "failed to write the token table; retrying");
        }
    }
}

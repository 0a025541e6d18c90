//! Creates and revokes tokens, and sets limits.

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;
use duramen_api::{Code, Error, Result};
use duramen_replication::time::rfc3339;
use duramen_types::access::ACCESS_STREAM;
use duramen_types::{FeatureLevel, TenantName, TokenName};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Access;
use super::log::reserved;
use super::new_token::add_token;
use super::table::{Limit, LimitOverride, Restrictions, Token, encode};

/// No token is created once the table has this size. Revoking a token makes the table smaller.
const MAX_TABLE_BYTES: u64 = 8 << 20;
/// How long to wait for the newest table when an older one is acceptable.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a response waits for the commit, and then for the archive.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// `"default"`, `"none"` or a number.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", expecting = "a limit must be a number, \"none\" or \"default\"")]
pub enum LimitChange {
    Default,
    None,
    #[serde(untagged)]
    To(u64),
}

pub(super) fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::new(Code::InvalidArgument, message))
}

impl Access {
    pub fn show_token(&self, token: &Token) -> Value {
        let Token { name, allow, tenant, streams, expires, certificate, scram, .. } = token;
        let expired = expires.is_some_and(|time| time <= self.local.wall_time());
        json!({
            "name": name, "allow": allow, "tenant": tenant, "streams": streams, "expires": expires.map(rfc3339), "expired": expired,
            "certificate": certificate, "scram": scram.is_some(),
        })
    }

    pub async fn tokens(&self) -> Value {
        let _ = timeout(REFRESH_TIMEOUT, self.sync.refresh()).await;
        self.broadcast.forget_responses();
        let table = self.store.known.read().effective();
        let nodes = self.nodes(&table.restrictions).await;
        let mut tokens = table.tokens;
        tokens.sort_by(|one, other| one.name.cmp(&other.name));
        let tokens = Vec::from_iter(tokens.iter().map(|token| self.show_token(token)));
        let scram = self.local.shards.meta().view.level() >= FeatureLevel::CREDENTIALS;
        json!({ "mode": self.store.mode, "nodes": nodes, "tokens": tokens, "scram": scram })
    }

    pub async fn create_token(&self, token: Token) -> Result<Value> {
        let name = &token.name;
        if let Some(tenant) = &token.tenant {
            self.tenants.check_exists(tenant).await?;
        }
        // A mapping's hash depends on the earlier revocations of its name, including those before a restore.
        if token.certificate.is_some()
            && self.store.known.read().may_wait()
            && let Some(parents) = self.parents_table().await?
        {
            self.broadcast
                .restrict(&Restrictions { revoked: parents.restrictions.revoked, ..Restrictions::default() });
        }
        let largest = MAX_TABLE_BYTES.min(self.store.config.load().wal.segment_size.as_u64() / 4);
        self.sync
            .change_table(|table| {
                add_token(table, token.clone(), self.local.wall_time())?;
                if encode(table).len() as u64 > largest {
                    return Err(Error::new(
                        Code::LimitReached,
                        "the token table is full; revoke unused tokens",
                    ));
                }
                Ok(())
            })
            .await?;
        self.archive_table().await;
        Ok(self.show_token(self.store.known.read().stored.table.named(name).unwrap_or(&token)))
    }

    pub async fn revoke_token(&self, name: &TokenName) -> Result<Value> {
        let known = &self.store.known;
        let _ = timeout(REFRESH_TIMEOUT, self.sync.refresh()).await;
        let find = || {
            Some(known.read()).and_then(|known| {
                known
                    .own
                    .as_deref()
                    .filter(|own| own.name == *name)
                    .or(known.stored.table.named(name))
                    .map(|token| token.hash)
            })
        };
        if find().is_none() {
            self.sync.refresh().await?;
        }
        let mut found = find();
        if found.is_none() && self.store.known.read().may_wait() {
            found = self.parents_table().await?.and_then(|table| table.named(name).map(|token| token.hash));
        }
        let Some(hash) = found else {
            return invalid(format!(
                "token {name} does not exist or is already revoked; see `duramenctl token list`"
            ));
        };
        if known.read().own.as_ref().is_some_and(|own| own.hash == hash) {
            return invalid(format!(
                "{name} is this node's bootstrap token and cannot be revoked here; replace or remove its \
                 file, then reload the node (SIGHUP)"
            ));
        }
        Ok(self.apply_restrictions(Restrictions { revoked: [hash].into(), ..Restrictions::default() }).await)
    }

    pub fn show_limits(&self, tenant: &TenantName) -> Value {
        json!({ "tenant": tenant, "limits": BTreeMap::from(Limit::ALL.map(|limit| (limit, self.quotas.limit(tenant, limit)))) })
    }

    pub async fn limit_tenant(
        &self,
        tenant: &TenantName,
        changes: BTreeMap<Limit, LimitChange>,
    ) -> Result<Value> {
        self.tenants.check_exists(tenant).await?;
        let mut limits = BTreeMap::new();
        let now = self.local.latest_time().max(self.local.wall_time());
        for (limit, change) in changes {
            let value = match (limit, change) {
                (_, LimitChange::Default) => None,
                (_, LimitChange::None) => Some(u64::MAX),
                (Limit::AppendRate | Limit::ReadRate | Limit::OperationRate, LimitChange::To(0)) => {
                    return invalid(
                        "a rate limit cannot be 0; to block a tenant, set its `calls` limit to 0",
                    );
                }
                (Limit::AppendRate, LimitChange::To(rate)) => {
                    self.store.config.load().check_append_rate(ByteSize(rate)).or_else(invalid)?;
                    Some(rate)
                }
                (_, LimitChange::To(most)) => Some(most),
            };
            let last = self.store.known.read().stored.restrictions.limit_override(tenant, limit);
            limits.insert(
                limit,
                LimitOverride { time: last.map_or(now, |last| now.max(last.time.next())), value },
            );
        }
        let mut response = self
            .apply_restrictions(Restrictions {
                limits: [(tenant.clone(), limits)].into(),
                ..Restrictions::default()
            })
            .await;
        response["limits"] = self.show_limits(tenant)["limits"].take();
        Ok(response)
    }

    /// Applies restrictions on all reachable nodes, and reports on which. Background tasks deliver them to the others.
    async fn apply_restrictions(&self, restrictions: Restrictions) -> Value {
        self.broadcast.restrict(&restrictions);
        let nodes = self.nodes(&restrictions).await;
        let committed =
            matches!(timeout(COMMIT_TIMEOUT, self.sync.change_table(|_| Ok(()))).await, Ok(Ok(())));
        let archived = committed && self.archive_table().await;
        json!({ "nodes": nodes, "committed": committed, "archived": self.local.has_archive().then_some(archived) })
    }

    /// The state of `restrictions` on each node.
    async fn nodes(&self, restrictions: &Restrictions) -> Vec<Value> {
        let (here, mut nodes) = futures::join!(self.broadcast.save(), self.broadcast.send_to_peers());
        nodes.insert(0, (self.local.number(), Some(here)));
        Vec::from_iter(nodes.into_iter().map(|(node, response)| {
            let state = match response {
                None => "unreachable",
                Some(response)
                    if response.first_token.is_some_and(|own| restrictions.revoked.contains(&own)) =>
                {
                    "first_token"
                }
                Some(response) if response.saved => "saved",
                Some(_) => "in_memory",
            };
            json!({ "node": node, "state": state, "mode": response.map(|response| response.mode) })
        }))
    }

    /// Waits until the current table is archived, so that a disaster recovery would find it. Returns whether it is.
    async fn archive_table(&self) -> bool {
        let stream = reserved(ACCESS_STREAM);
        self.local.has_archive()
            && timeout(COMMIT_TIMEOUT, self.log.wait_until_archived(&stream)).await.is_ok()
    }
}

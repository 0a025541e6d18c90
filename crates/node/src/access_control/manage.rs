//! Creates and revokes tokens, and sets limits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytesize::ByteSize;
use duramen_api::{Code, Error, Result};
use duramen_replication::time::rfc3339;
use duramen_types::access::{ACCESS_STREAM, Streams, TokenHash};
use duramen_types::{HybridTime, TenantName, TokenName};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Access;
use super::log::reserved;
use super::table::{Limit, LimitOverride, Restrictions, Right, Token, encode};

/// No token is created once the table has this size. Revoking a token makes the table smaller.
const MAX_TABLE_BYTES: u64 = 8 << 20;
/// How long to wait for the newest table when an older one is acceptable.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a response waits for the commit, and then for the archive.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_RETRY_AGE: Duration = Duration::from_secs(600);
const MAX_LIFETIME_SECONDS: u64 = 36_500 * 24 * 3600;

/// A token to create. The caller keeps the secret, so the request can be repeated if its response is lost.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    name: TokenName,
    hash: TokenHash,
    allow: BTreeSet<Right>,
    tenant: Option<TenantName>,
    streams: Option<Streams>,
    expires_in_seconds: Option<u64>,
}

impl NewToken {
    pub(crate) fn at(self, now: HybridTime) -> Token {
        let Self { name, hash, allow, tenant, streams, expires_in_seconds } = self;
        let expires = expires_in_seconds
            .map(|seconds| now.after(Duration::from_secs(seconds.min(MAX_LIFETIME_SECONDS))));
        Token { name, hash, allow, tenant, streams, expires, node: None }
    }
}

/// `"default"`, `"none"` or a number.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", expecting = "a limit must be a number, \"none\" or \"default\"")]
pub enum LimitChange {
    Default,
    None,
    #[serde(untagged)]
    To(u64),
}

fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::new(Code::InvalidArgument, message))
}

/// Whether `token` is a retry of the request that created `known`. A retry has a slightly later expiry.
fn repeats(token: &Token, known: &Token, now: HybridTime) -> bool {
    let expires_alike = match (known.expires, token.expires) {
        (Some(first), Some(second)) => {
            first > now && first.since(second).max(second.since(first)) < MAX_RETRY_AGE
        }
        (first, second) => first == second,
    };
    expires_alike && *known == Token { expires: known.expires, ..token.clone() }
}

impl Access {
    pub(crate) fn show_token(&self, token: &Token) -> Value {
        let Token { name, allow, tenant, streams, expires, .. } = token;
        let expired = expires.is_some_and(|time| time <= self.local.wall_time());
        json!({ "name": name, "allow": allow, "tenant": tenant, "streams": streams, "expires": expires.map(rfc3339), "expired": expired })
    }

    pub(crate) async fn tokens(&self) -> Value {
        let _ = timeout(REFRESH_TIMEOUT, self.sync.refresh()).await;
        self.broadcast.forget_responses();
        let table = self.store.known.read().effective();
        let nodes = self.nodes(&table.restrictions).await;
        let mut tokens = table.tokens;
        tokens.sort_by(|one, other| one.name.cmp(&other.name));
        json!({ "mode": self.store.mode, "nodes": nodes, "tokens": Vec::from_iter(tokens.iter().map(|token| self.show_token(token))) })
    }

    pub(crate) async fn create_token(&self, token: Token) -> Result<Value> {
        let name = &token.name;
        if token.allow.is_empty() {
            return invalid("a token needs at least one permission: read, append, admin or observe");
        }
        if token.allow.contains(&Right::Observe) && (token.tenant.is_some() || token.streams.is_some()) {
            return invalid(
                "the `observe` permission covers all tenants, so it cannot be restricted to a tenant or to \
                 streams; create a separate token for it",
            );
        }
        if name.as_str().strip_prefix("admin-").is_some_and(|rest| rest.parse::<u64>().is_ok()) {
            return invalid(format!(
                "the name {name} is reserved for a node's bootstrap token; choose another name"
            ));
        }
        if let Some(tenant) = &token.tenant {
            self.tenants.check_exists(tenant).await?;
        }
        let largest = MAX_TABLE_BYTES.min(self.store.config.load().wal.segment_size.as_u64() / 4);
        self.sync
            .change_table(|table| {
                match table.named(name) {
                    Some(known) if repeats(&token, known, self.local.wall_time()) => return Ok(()),
                    Some(_) => {
                        return invalid(format!(
                            "token {name} already exists and cannot be changed; create a token with \
                             another name, then revoke this one"
                        ));
                    }
                    None => {}
                }
                if table.restrictions.revoked.contains(&token.hash)
                    || table.tokens.iter().any(|known| known.hash == token.hash)
                {
                    return invalid("this token secret has been used before; generate a new one");
                }
                table.tokens.push(token.clone());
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

    pub(crate) async fn revoke_token(&self, name: &TokenName) -> Result<Value> {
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

    pub(crate) fn show_limits(&self, tenant: &TenantName) -> Value {
        json!({ "tenant": tenant, "limits": BTreeMap::from(Limit::ALL.map(|limit| (limit, self.quotas.limit(tenant, limit)))) })
    }

    pub(crate) async fn limit_tenant(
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

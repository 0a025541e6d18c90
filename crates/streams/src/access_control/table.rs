//! The table of tokens and limits, as JSON in the last record of `duramen/access~0`.

use std::collections::{BTreeMap, BTreeSet};

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_scram::Credential;
use duramen_tls::ClientName;
use duramen_types::access::{Streams, TokenHash};
use duramen_types::{ClusterId, HybridTime, TenantName, TokenName};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    Read,
    Append,
    Admin,
    Observe,
}

/// A stored access token with its rights. Unknown fields are rejected, because a later release may use one to narrow a token's rights.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    pub name: TokenName,
    pub(super) hash: TokenHash,
    pub(crate) allow: BTreeSet<Right>,
    /// `None` means all tenants. The same holds for `streams`.
    pub tenant: Option<TenantName>,
    pub streams: Option<Streams>,
    pub(crate) expires: Option<HybridTime>,
    /// The node whose bootstrap token this is.
    pub(super) node: Option<u64>,
    /// With this, the token has no secret, and belongs to the holders of such a client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<ClientName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scram: Option<Credential>,
}

impl Token {
    /// The rights of the mirror in a node's own process. No secret has its hash, so no client can present it.
    #[doc(hidden)]
    pub fn of_own_mirror() -> Self {
        Self {
            name: TokenName::parse("serve-mirror").expect("it keeps the rule of names"),
            allow: [Right::Read, Right::Append, Right::Admin].into(),
            tenant: TenantName::parse("default").ok(),
            node: None,
            ..Self::first(0, TokenHash::of_certificate("", 0))
        }
    }

    pub(super) fn first(node: u64, hash: TokenHash) -> Self {
        let name = TokenName::parse(&format!("admin-{node}")).expect("it keeps the rule of names");
        Self {
            name,
            hash,
            allow: [Right::Admin].into(),
            tenant: None,
            streams: None,
            expires: None,
            node: Some(node),
            certificate: None,
            scram: None,
        }
    }

    /// Whether the token has the `admin` permission for all tenants and streams. Such a token can create any other token, so it has all
    /// rights.
    pub fn is_full_admin(&self) -> bool {
        self.allow.contains(&Right::Admin) && self.tenant.is_none() && self.streams.is_none()
    }

    pub fn has_any(&self, rights: &[Right]) -> bool {
        self.is_full_admin() || rights.iter().any(|right| self.allow.contains(right))
    }

    pub fn has_tenant(&self, tenant: &TenantName) -> bool {
        self.tenant.as_ref().is_none_or(|own| own == tenant)
    }

    pub fn has_stream(&self, stream: &StreamRef) -> bool {
        self.has_tenant(&stream.tenant) && self.streams.as_ref().is_none_or(|own| own.contains(&stream.name))
    }
}

/// The kinds of tenant limit, which match the settings of `[limits]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    AppendRate,
    ReadRate,
    OperationRate,
    Streams,
    Calls,
}

impl Limit {
    pub(super) const ALL: [Self; 5] =
        [Self::AppendRate, Self::ReadRate, Self::OperationRate, Self::Streams, Self::Calls];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::AppendRate => "append_rate",
            Self::ReadRate => "read_rate",
            Self::OperationRate => "operation_rate",
            Self::Streams => "streams",
            Self::Calls => "calls",
        }
    }
}

/// An override of one limit for one tenant. The later of two overrides wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct LimitOverride {
    pub(super) time: HybridTime,
    /// `None` restores the default, and `u64::MAX` means no limit.
    pub(super) value: Option<u64>,
}

/// Revocations and limits, which take effect before they are committed. Copies merge to the same result in any order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Restrictions {
    pub(super) revoked: BTreeSet<TokenHash>,
    pub(super) limits: BTreeMap<TenantName, BTreeMap<Limit, LimitOverride>>,
}

impl Restrictions {
    pub(super) fn merge(&mut self, other: &Self) {
        self.revoked.extend(&other.revoked);
        for (tenant, limits) in &other.limits {
            for (limit, theirs) in limits {
                let ours = self.limits.entry(tenant.clone()).or_default().entry(*limit).or_insert(*theirs);
                *ours = *theirs.max(ours);
            }
        }
    }

    /// The hash that a valid mapping of this name has, or would have.
    pub(super) fn mapping_hash(&self, name: &ClientName) -> TokenHash {
        let name = name.to_string();
        let mut hashes = (0..).map(|revoked| TokenHash::of_certificate(&name, revoked));
        hashes.find(|hash| !self.revoked.contains(hash)).expect("only so many hashes are revoked")
    }

    pub(super) fn has_revoked(&self, name: &ClientName) -> bool {
        self.revoked.contains(&TokenHash::of_certificate(&name.to_string(), 0))
    }

    pub(super) fn limit_override(&self, tenant: &TenantName, limit: Limit) -> Option<LimitOverride> {
        self.limits.get(tenant)?.get(&limit).copied()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Table {
    /// The table is valid for this cluster only, and not for clusters that are restored from its history.
    pub(super) cluster: ClusterId,
    /// The table includes the tokens of the branch's parent.
    pub(super) accepted: bool,
    pub(super) tokens: Vec<Token>,
    pub(super) restrictions: Restrictions,
}

impl Table {
    pub(super) fn empty(cluster: ClusterId) -> Self {
        Self { cluster, accepted: false, tokens: Vec::new(), restrictions: Restrictions::default() }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        serde_json::from_slice(bytes).map_err(|error| {
            Error::new(
                Code::Unavailable,
                format!("cannot decode the token table, which needs a newer release: {error}"),
            )
        })
    }

    pub(super) fn named(&self, name: &TokenName) -> Option<&Token> {
        self.tokens.iter().find(|token| token.name == *name)
    }

    pub(super) fn restrict(&mut self, restrictions: &Restrictions) {
        self.restrictions.merge(restrictions);
        self.tokens.retain(|token| !self.restrictions.revoked.contains(&token.hash));
    }

    /// Removes what releases before feature level 3 can't decode, and returns the affected tokens.
    pub(super) fn remove_credentials(&mut self) -> Vec<TokenName> {
        let mut affected = Vec::new();
        self.tokens.retain_mut(|token| {
            if token.scram.take().is_some() || token.certificate.is_some() {
                affected.push(token.name.clone());
            }
            token.certificate.is_none()
        });
        affected
    }

    /// Merges an older table, except for the bootstrap tokens of its nodes. A duplicate name gets a suffix, so that no client is locked
    /// out.
    pub(super) fn inherit(&mut self, older: &Self) {
        let credentials = BTreeMap::from_iter(older.tokens.iter().map(|token| (token.hash, &token.scram)));
        for token in self.tokens.iter_mut().filter(|token| token.scram.is_none() && token.node.is_none()) {
            token.scram = credentials.get(&token.hash).copied().cloned().flatten();
        }
        let hashes: BTreeSet<_> = self.tokens.iter().map(|token| token.hash).collect();
        let mut names: BTreeSet<_> = self.tokens.iter().map(|token| token.name.clone()).collect();
        for token in older.tokens.iter().filter(|token| token.node.is_none() && !hashes.contains(&token.hash))
        {
            let numbered = (2_u32..)
                .flat_map(|number| TokenName::parse(&format!("{:.50}.{number}", token.name.as_str())));
            let name =
                std::iter::once(token.name.clone()).chain(numbered).find(|name| names.insert(name.clone()));
            self.tokens.extend(name.map(|name| Token { name, ..token.clone() }));
        }
        self.restrict(&older.restrictions);
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("names, numbers and texts are JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = include_str!("../../tests/access-table.json");

    #[test]
    fn stored_table_round_trips_unchanged() {
        assert_eq!(encode(&Table::decode(STORED.as_bytes()).unwrap()), STORED.trim().as_bytes());
    }

    #[test]
    fn restrictions_merge_in_any_order() {
        let with = |limit: &str| {
            Table::decode(STORED.replace(r#""time":5,"value":3"#, limit).as_bytes()).unwrap().restrictions
        };
        let earlier = with(r#""time":5,"value":3"#);
        let later = with(r#""time":6,"value":null"#);
        for (mut one, other) in [(earlier.clone(), &later), (later.clone(), &earlier)] {
            one.merge(other);
            assert_eq!(one, later);
        }
    }
}

//! The rules for a new token. There is no I/O here.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_api::Result;
use duramen_replication::time::rfc3339;
use duramen_scram::Credential;
use duramen_tls::ClientName;
use duramen_types::access::{Streams, TokenHash};
use duramen_types::{HybridTime, TenantName, TokenName};
use serde::Deserialize;
use serde_json::json;

use super::audit::Entry;
use super::manage::invalid;
use super::table::{Restrictions, Right, Table, Token};

const MAX_RETRY_AGE: Duration = Duration::from_secs(600);
const MAX_LIFETIME_SECONDS: u64 = 36_500 * 24 * 3600;

/// A token to create. The caller keeps the secret, so the request can be repeated if its response is lost.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    name: TokenName,
    hash: Option<TokenHash>,
    scram: Option<Credential>,
    certificate: Option<ClientName>,
    allow: BTreeSet<Right>,
    tenant: Option<TenantName>,
    streams: Option<Streams>,
    expires_in_seconds: Option<u64>,
}

impl NewToken {
    #[doc(hidden)]
    pub fn audit_entry(&self, now: HybridTime) -> Entry {
        let mut detail = json!({ "allow": self.allow, "streams": self.streams, "expires": self.expires(now).map(rfc3339) });
        if let Some(Ok(name)) = self.certificate.clone().map(ClientName::normalised) {
            detail["certificate"] = json!(name);
        }
        Entry {
            token: Some(self.name.to_string()),
            tenant: self.tenant.as_ref().map(ToString::to_string),
            detail: Some(detail.to_string()),
            ..Entry::of("create_token")
        }
    }

    fn expires(&self, now: HybridTime) -> Option<HybridTime> {
        Some(now.after(Duration::from_secs(self.expires_in_seconds?.min(MAX_LIFETIME_SECONDS))))
    }

    #[doc(hidden)]
    pub fn validate(self, now: HybridTime) -> Result<Token> {
        let expires = self.expires(now);
        let Self { name, hash, scram, certificate, allow, tenant, streams, .. } = self;
        if allow.is_empty() {
            return invalid("a token needs at least one permission: read, append, admin or observe");
        }
        if allow.contains(&Right::Observe) && (tenant.is_some() || streams.is_some()) {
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

        if scram.as_ref().is_some_and(|scram| hash.is_none() || !scram.is_valid_for(name.as_str())) {
            return invalid(
                "`scram` requires `hash`, and must have the token's name and keys of the right sizes",
            );
        }
        let certificate = certificate
            .map(ClientName::normalised)
            .transpose()
            .or_else(|error| invalid(error.to_string()))?;
        let hash = match (hash, &certificate) {
            (Some(hash), None) => hash,
            (None, Some(certificate)) => Restrictions::default().mapping_hash(certificate),
            _ => return invalid("a token needs either `hash` or `certificate`"),
        };
        Ok(Token { name, hash, allow, tenant, streams, expires, node: None, certificate, scram })
    }
}

/// A repeated request changes nothing, except that it may add a SCRAM credential.
pub(super) fn add_token(table: &mut Table, mut token: Token, now: HybridTime) -> Result<()> {
    if let Some(certificate) = &token.certificate {
        token.hash = table.restrictions.mapping_hash(certificate);
    }
    if let Some(known) = table.tokens.iter_mut().find(|known| known.name == token.name) {
        if !repeats(&token, known, now) {
            return invalid(format!(
                "token {} already exists and cannot be changed; create a token with another name, then revoke this one",
                known.name
            ));
        }
        known.scram = known.scram.take().or(token.scram);
        return Ok(());
    }
    let same = table.tokens.iter().find(|known| known.hash == token.hash);
    if let Some((known, certificate)) = same.zip(token.certificate.as_ref()) {
        return invalid(format!("the {certificate} already has the token {}; revoke that first", known.name));
    }
    if same.is_some() || table.restrictions.revoked.contains(&token.hash) {
        return invalid("this token secret has been used before; generate a new one");
    }
    table.tokens.push(token);
    Ok(())
}

/// Whether `token` is a retry of the request that created `known`. A retry has a slightly later expiry.
fn repeats(token: &Token, known: &Token, now: HybridTime) -> bool {
    let expires_alike = match (known.expires, token.expires) {
        (Some(first), Some(second)) => {
            first > now && first.since(second).max(second.since(first)) < MAX_RETRY_AGE
        }
        (first, second) => first == second,
    };
    expires_alike && *known == Token { expires: known.expires, scram: known.scram.clone(), ..token.clone() }
}

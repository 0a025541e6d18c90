//! Authentication: identifies the caller before the request's body is read.

use std::net::SocketAddr;
use std::sync::Arc;

use duramen_api::{Code, Error, Result};
use duramen_config::Tokens;
use duramen_replication::time::rfc3339;
use duramen_scram::Proof;
use duramen_shards::call::Call;
use duramen_tls::ClientName;
use duramen_types::access::{NotAToken, Secret, TokenHash};

use super::Access;
use super::quotas::CallPermit;
use super::store::Invalid;
use super::table::{Right, Token};

const NO_TLS: &str = "this port requires TLS; use https://";

/// The port or endpoint at which a request arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entrance {
    Clients,
    /// The admin port. No limit applies to it, so that operators have access when clients exhaust the node.
    Operators,
    /// A health probe, which needs no token.
    Probe,
}

#[derive(Debug)]
pub struct Caller {
    pub from: SocketAddr,
    pub request_id: String,
    pub entrance: Entrance,
    /// The request came without TLS to a port that has a certificate.
    pub lacks_tls: bool,
}

/// What a client has presented to identify itself. A token takes precedence over a certificate.
#[derive(Debug, Clone)]
pub struct Presented<'a> {
    token: std::result::Result<TokenHash, Invalid>,
    /// The names of a verified client certificate.
    certificate: Option<&'a [ClientName]>,
    selects_tenant: bool,
}

impl<'a> Presented<'a> {
    /// The credentials in a request's `authorization` header, which may be absent.
    pub fn header(authorization: Option<&[u8]>) -> Self {
        let token =
            authorization.ok_or(Invalid::Missing).and_then(|header| bearer(header).ok_or(Invalid::Malformed));
        Self { token, certificate: None, selects_tenant: false }
    }

    /// The credentials of a client that names no tenant, so that its certificate's mapping gives it one. An invalid mapping then fails even
    /// if tokens are optional, because the client's records would go to another tenant.
    pub fn without_tenant() -> Self {
        Self { selects_tenant: true, ..Self::header(None) }
    }

    #[must_use]
    pub fn with_certificate(self, names: Option<&'a [ClientName]>) -> Self {
        Self { certificate: names, ..self }
    }
}

/// A request that was admitted.
#[derive(Debug)]
pub struct Admission {
    /// An error only if tokens are not required.
    pub token: std::result::Result<Arc<Token>, Invalid>,
    /// Counts the request as an open call; `None` on the admin port.
    pub call_permit: Option<CallPermit>,
}

impl Access {
    /// Admits or rejects a request.
    pub async fn authenticate(&self, caller: &Caller, presented: &Presented<'_>) -> Result<Admission> {
        // With `accept`, clients can also move to TLS one by one.
        if caller.lacks_tls && caller.entrance != Entrance::Probe && self.store.mode != Tokens::Accept {
            return Err(Error::new(Code::InvalidArgument, NO_TLS));
        }
        let is_required = self.store.mode == Tokens::Require && caller.entrance != Entrance::Probe;
        let mut found = self.identify(caller, presented);
        let needs_mapping = presented.selects_tenant && presented.certificate.is_some();
        if is_required || needs_mapping {
            // Nobody tells a removed node of revocations.
            if found.as_ref().is_ok_and(|token| self.store.known.read().own.as_ref() != Some(token)) {
                self.log.check_not_removed()?;
            }
            if self.may_be_outdated(&found) {
                self.refresh_table().await?;
                found = self.identify(caller, presented);
            }
        }
        if let Ok(token) | Err(Invalid::Expired(token)) = &found {
            self.quotas.note_use(token);
        }
        if let Err(invalid) = &found
            && (is_required || (needs_mapping && !matches!(invalid, Invalid::Unmapped(_))))
        {
            return Err(self.rejection(invalid, caller.from));
        }
        let token = if is_required { found.as_ref().ok() } else { None };
        let mut call_permit = None;
        if caller.entrance == Entrance::Clients {
            let call_permit = call_permit.insert(self.quotas.open_call(token.map(|token| token.hash))?);
            let tenant = token.and_then(|token| token.tenant.as_ref());
            tenant.map(|tenant| call_permit.assign(tenant)).transpose()?;
            Call::current().iter().for_each(|call| *call.tenant.lock() = tenant.cloned());
        }
        Ok(Admission { token: found, call_permit })
    }

    fn identify(
        &self,
        caller: &Caller,
        presented: &Presented<'_>,
    ) -> std::result::Result<Arc<Token>, Invalid> {
        let known = self.store.known.read();
        let now = self.local.wall_time();
        // The machine's own commands and probes must keep working.
        let is_local_administrator = || {
            caller.from.ip().to_canonical().is_loopback()
                && presented
                    .token
                    .as_ref()
                    .is_ok_and(|hash| known.own.as_ref().is_some_and(|own| own.hash == *hash))
        };
        match (&presented.token, presented.certificate) {
            _ if caller.lacks_tls => Err(Invalid::NoTls),
            (_, None) if self.store.requires_certificates && !is_local_administrator() => {
                Err(Invalid::NoCertificate)
            }
            (Err(Invalid::Missing), Some(names)) => known.find_mapping(names, now),
            (token, _) => known.find(&token.clone()?, now),
        }
    }

    /// See `Node::verify_scram`.
    pub async fn verify_scram(
        &self,
        from: SocketAddr,
        proof: &Proof,
    ) -> Result<(Presented<'static>, String)> {
        let verify = || self.store.known.read().verify(proof);
        let mut found = verify();
        if found.is_err() {
            self.refresh_table().await?;
            found = verify();
        }
        let (hash, response) = found.map_err(|invalid| self.rejection(&invalid, from))?;
        Ok((Presented { token: Ok(hash), ..Presented::header(None) }, response))
    }

    /// Checks an admitted token against the cluster's latest table. A node that is cut off has missed any revocation, and may not know
    /// that it was removed. The bootstrap token is exempt, because it must work without a majority.
    pub async fn confirm_token(&self, token: &Token, from: SocketAddr) -> Result<()> {
        if self.store.known.read().own.as_ref().is_some_and(|own| own.hash == token.hash) {
            return Ok(());
        }
        self.sync.refresh().await.map_err(|_| {
            let message = "this node can't reach a majority, so it can't tell whether the token was revoked; use another node, or this \
                           node's bootstrap token";
            Error::new(Code::Unavailable, message)
        })?;
        let found = self.store.known.read().find(&token.hash, self.local.wall_time());
        found.map(drop).map_err(|invalid| self.rejection(&invalid, from))
    }

    async fn refresh_table(&self) -> Result<()> {
        let message = "this node cannot read the latest token table; try again, or use another node";
        self.sync.refresh().await.map_err(|_| Error::new(Code::Unavailable, message))
    }

    /// Whether the token may be newer than this node's table, or may have been revoked while the node was down. Monitoring tokens and the
    /// bootstrap token are exempt, because they must work without a majority.
    fn may_be_outdated(&self, found: &std::result::Result<Arc<Token>, Invalid>) -> bool {
        let known = self.store.known.read();
        match found {
            Ok(token) => {
                !known.has_caught_up
                    && known.own.as_ref() != Some(token)
                    && token.allow != [Right::Observe].into()
            }
            Err(invalid) => matches!(
                invalid,
                Invalid::Unknown | Invalid::Restored | Invalid::Unmapped(_) | Invalid::MappingRevoked(_)
            ),
        }
    }

    fn rejection(&self, invalid: &Invalid, from: SocketAddr) -> Error {
        let message = match invalid {
            Invalid::NoTls => NO_TLS.to_owned(),
            Invalid::NoCertificate => {
                "this node requires a client certificate that a CA in its listen.client_ca has signed"
                    .to_owned()
            }
            Invalid::Unmapped(names) => format!(
                "the client certificate ({}) is valid, but has no permissions; ask an administrator to map it with `duramenctl token create`",
                names.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
            ),
            Invalid::MappingRevoked(name) => {
                format!("the access of client certificates with the {name} was revoked")
            }
            Invalid::WrongProof => {
                "the SCRAM user name or password is wrong, or the token is revoked or doesn't support SCRAM"
                    .to_owned()
            }
            Invalid::Missing if self.store.config.load().listen.client_ca.is_some() => {
                "this node requires a client certificate, or a token in `Authorization: Bearer TOKEN`"
                    .to_owned()
            }
            Invalid::Missing => {
                "this node requires a token; send it as `Authorization: Bearer TOKEN`".to_owned()
            }
            Invalid::Malformed => {
                format!("invalid Authorization header (expected `Authorization: Bearer TOKEN`): {NotAToken}")
            }
            Invalid::Unknown => {
                "the token is unknown to this cluster; ask an administrator for a token".to_owned()
            }
            Invalid::Revoked => "the token was revoked; ask an administrator for a new one".to_owned(),
            Invalid::Expired(token) => format!(
                "token {} expired at {} (the node's time is {}); ask an administrator for a new one",
                token.name,
                rfc3339(token.expires.unwrap_or_default()),
                rfc3339(self.local.wall_time())
            ),
            Invalid::Restored => {
                let message = "this cluster was restored, and does not accept its earlier tokens yet; try \
                    again after an administrator has run `duramenctl token accept-restored`";
                return Error::new(Code::Unavailable, message);
            }
        };
        self.trail.count_rejected_login(from.ip());
        Error::new(Code::Unauthenticated, message)
    }
}

fn bearer(header: &[u8]) -> Option<TokenHash> {
    let (scheme, token) = std::str::from_utf8(header).ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }
    Secret::parse(token).ok().map(|secret| secret.hash())
}

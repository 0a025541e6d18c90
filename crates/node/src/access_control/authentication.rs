//! Authentication: identifies the caller before the request's body is read.

use std::net::SocketAddr;
use std::sync::Arc;

use duramen_api::{Code, Error, Result};
use duramen_config::Tokens;
use duramen_replication::time::rfc3339;
use duramen_types::access::{NotAToken, Secret, TokenHash};

use super::Access;
use super::quotas::CallPermit;
use super::store::Invalid;
use super::table::{Right, Token};
use crate::call::Call;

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

/// A request that was admitted.
#[derive(Debug)]
pub(crate) struct Admission {
    /// An error only if tokens are not required.
    pub(crate) token: std::result::Result<Arc<Token>, Invalid>,
    /// Counts the request as an open call; `None` on the admin port.
    pub(crate) call_permit: Option<CallPermit>,
}

impl Access {
    /// Admits or rejects a request. `authorization` is its header of that name.
    pub(crate) async fn authenticate(
        &self,
        caller: &Caller,
        authorization: Option<&[u8]>,
    ) -> Result<Admission> {
        let hash =
            authorization.ok_or(Invalid::Missing).and_then(|header| bearer(header).ok_or(Invalid::Malformed));
        // With `accept`, clients can also move to TLS one by one.
        if caller.lacks_tls && caller.entrance != Entrance::Probe && self.store.mode != Tokens::Accept {
            return Err(Error::new(Code::InvalidArgument, NO_TLS));
        }
        let hash = if caller.lacks_tls { Err(Invalid::NoTls) } else { hash };
        let find = || self.store.known.read().find(&hash.clone()?, self.local.wall_time());
        let is_required = self.store.mode == Tokens::Require && caller.entrance != Entrance::Probe;
        let mut found = find();
        if is_required && self.may_be_outdated(&found) {
            self.sync.refresh().await.map_err(|_| {
                Error::new(
                    Code::Unavailable,
                    "this node cannot read the latest token table; try again, or use another node",
                )
            })?;
            found = find();
        }
        if let Ok(token) | Err(Invalid::Expired(token)) = &found {
            self.quotas.note_use(token);
        }
        if let (Err(invalid), true) = (&found, is_required) {
            return Err(self.rejection(invalid, caller));
        }
        let token = found.as_ref().ok().filter(|_| is_required);
        let mut call_permit = None;
        if caller.entrance == Entrance::Clients {
            let call_permit = call_permit.insert(self.quotas.open_call(token.map(|token| token.hash))?);
            let tenant = token.and_then(|token| token.tenant.as_ref());
            tenant.map(|tenant| call_permit.assign(tenant)).transpose()?;
            Call::current().iter().for_each(|call| *call.tenant.lock() = tenant.cloned());
        }
        Ok(Admission { token: found, call_permit })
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
            Err(invalid) => matches!(invalid, Invalid::Unknown | Invalid::Restored),
        }
    }

    fn rejection(&self, invalid: &Invalid, caller: &Caller) -> Error {
        let message = match invalid {
            Invalid::NoTls => NO_TLS.to_owned(),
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
        self.trail.count_rejected_login(caller.from.ip());
        Error::new(Code::Unauthenticated, message)
    }
}

fn bearer(header: &[u8]) -> Option<TokenHash> {
    let (scheme, token) = std::str::from_utf8(header).ok()?.split_once(' ')?;
    Secret::parse(token).ok().filter(|_| scheme.eq_ignore_ascii_case("bearer")).map(|secret| secret.hash())
}

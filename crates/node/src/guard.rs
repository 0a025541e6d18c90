//! Authorisation: the node as one request may use it. Each operation checks its right, counts against quotas, and is audited.

mod admin;
mod catalog;
mod groups;
pub(crate) mod kafka;
mod mirrors;
mod records;
mod recovery_file;
mod restores;
mod search;
mod topics;
mod transactions;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_scram::Proof;
use duramen_streams::access_control::{
    Admission, CallPermit, Caller, Entrance, Entry, Invalid, Limit, Presented, Right, Token,
};
use duramen_types::TenantName;
use duramen_types::access::is_reserved;

use crate::node::Node;

pub use self::records::Session;
use duramen_api::{Code, Error, Result, StreamRef};
use duramen_config::Tokens;

/// An authenticated request. It counts as an open call until the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Guard(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node: Node,
    caller: Caller,
    token: std::result::Result<Arc<Token>, Invalid>,
    call_permit: Option<CallPermit>,
    /// The request was already counted as one that `require` would reject.
    is_counted: AtomicBool,
}

impl Inner {
    fn count_would_reject(&self, tenant: Option<&TenantName>) {
        if self.node.access().store.mode != Tokens::Accept || self.caller.entrance == Entrance::Probe {
            return;
        }
        let reason = match &self.token {
            Ok(_) => "not_allowed",
            Err(Invalid::NoTls) => "no_tls",
            Err(Invalid::Missing) => "no_token",
            Err(Invalid::Malformed | Invalid::Unknown | Invalid::Restored | Invalid::WrongProof) => {
                "unknown_token"
            }
            Err(Invalid::NoCertificate) => "no_certificate",
            Err(Invalid::Unmapped(_)) => "unmapped_certificate",
            Err(Invalid::Revoked | Invalid::MappingRevoked(_)) => "revoked",
            Err(Invalid::Expired(_)) => "expired",
        };
        self.is_counted.store(true, Ordering::Relaxed);
        let tenant = tenant.map_or("", TenantName::as_str);
        let host = self.caller.from.ip().to_string();
        self.node.metrics().access().would_refuse([reason, tenant, &host]);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // The request used no operation that needs a right. Reflection is an example.
        if self.token.is_err() && !*self.is_counted.get_mut() {
            self.count_would_reject(None);
        }
    }
}

/// An action in progress. It is audited when it ends, even if its request was cancelled.
struct Action<'a> {
    node: &'a Node,
    entry: Entry,
    failure: Option<Code>,
    /// The action has succeeded without changing anything.
    is_skipped: bool,
}

impl Drop for Action<'_> {
    fn drop(&mut self) {
        if self.is_skipped {
            return;
        }
        self.entry.outcome = self.failure.map_or("ok", Code::as_str);
        if self.failure.is_none_or(Code::may_have_had_effect) {
            self.node.access().trail.record(&self.entry);
        } else {
            self.node.access().trail.record_rejected(&self.entry);
        }
    }
}

impl Node {
    /// Admits or rejects a request. `authorization` is its header of that name.
    pub async fn enter(&self, caller: Caller, authorization: Option<&[u8]>) -> Result<Guard> {
        self.enter_as(caller, &Presented::header(authorization)).await
    }

    /// Returns the token that a SCRAM client has proved to know, and the final message of the exchange. A wrong proof fails even if tokens are
    /// optional, because the client checks that message.
    pub async fn verify_scram(
        &self,
        from: SocketAddr,
        proof: &Proof,
    ) -> Result<(Presented<'static>, String)> {
        self.access().verify_scram(from, proof).await
    }

    /// Admits a request of the mirror in this process, which has no token. It must never be called for a request from the network.
    #[doc(hidden)]
    pub fn enter_as_own_mirror(&self, request_id: String) -> Guard {
        let from = SocketAddr::from(([127, 0, 0, 1], 0));
        Guard(Arc::new(Inner {
            node: self.clone(),
            caller: Caller { from, request_id, entrance: Entrance::Clients, lacks_tls: false },
            token: Ok(Arc::new(Token::of_own_mirror())),
            call_permit: None,
            is_counted: AtomicBool::new(false),
        }))
    }

    /// Like [`Self::enter`], for any kind of identity.
    pub async fn enter_as(&self, caller: Caller, presented: &Presented<'_>) -> Result<Guard> {
        let Admission { token, call_permit } = self.access().authenticate(&caller, presented).await?;
        Ok(Guard(Arc::new(Inner {
            node: self.clone(),
            caller,
            token,
            call_permit,
            is_counted: AtomicBool::new(false),
        })))
    }
}

impl Guard {
    pub fn request_id(&self) -> &str {
        &self.0.caller.request_id
    }

    /// The only tenant that the caller's token can access, if it has that restriction.
    pub fn own_tenant(&self) -> Option<&TenantName> {
        self.token()?.tenant.as_ref()
    }

    /// Redacts an error for this caller, because some messages contain paths or the archive's URL.
    pub fn disclose(&self, mut error: Error) -> Error {
        let what = match error.code {
            _ if self.is(Token::is_full_admin) => return error,
            // Only a running restore sets a delay on this code, and its message names nothing but the stream.
            Code::Unavailable if error.more().retry_after.is_some() => return error,
            Code::Unavailable => "the node is temporarily unable to serve this request; try again",
            Code::DiskFull => "the node's disk is full; try again later",
            Code::Corruption => "stored data is corrupt; contact an operator",
            Code::Internal => "internal server error; contact an operator",
            _ => return error,
        };
        let id = self.request_id();
        tracing::info!(
            of_request = id,
            code = error.code.as_str(),
            reason = error.message,
            "hid the details of an error from the client"
        );
        error.message = format!("{what}. The details are in the server log, under request {id}");
        error
    }

    fn node(&self) -> &Node {
        &self.0.node
    }

    fn token(&self) -> Option<&Token> {
        self.0.token.as_deref().ok()
    }

    /// The token, if its restrictions are enforced.
    fn enforced(&self) -> Option<&Token> {
        if self.node().access().store.mode == Tokens::Require { self.token() } else { None }
    }

    /// Whether the caller's token satisfies `predicate`, or tokens are not enforced.
    fn is(&self, predicate: impl FnOnce(&Token) -> bool) -> bool {
        self.node().access().store.mode != Tokens::Require || self.token().is_some_and(predicate)
    }

    /// Rejects the request unless its token satisfies `predicate`. It doesn't check whether the resource exists.
    fn check(
        &self,
        tenant: Option<&TenantName>,
        predicate: impl FnOnce(&Token) -> bool,
        needed: impl FnOnce() -> String,
    ) -> Result<()> {
        if self.token().is_some_and(predicate) {
            return Ok(());
        }
        self.0.count_would_reject(tenant);
        if self.node().access().store.mode != Tokens::Require {
            return Ok(());
        }
        let name = self.token().map_or("", |token| token.name.as_str());
        Err(Error::new(
            Code::PermissionDenied,
            format!("token {name} is not authorised for this request, which requires {}", needed()),
        ))
    }

    fn check_full_admin(&self) -> Result<()> {
        self.check(None, Token::is_full_admin, || {
            "the permission `admin` without a tenant or stream restriction".to_owned()
        })
    }

    /// Requires one of these rights in the tenant, for any of its streams.
    fn check_tenant(&self, rights: &[Right], tenant: &TenantName) -> Result<()> {
        let needed = || format!("{} in tenant {tenant}", named(rights));
        self.check(Some(tenant), |token| token.has_any(rights) && token.has_tenant(tenant), needed)
    }

    /// Requires one of these rights on the stream, which must not be a reserved stream.
    fn check_stream(&self, rights: &[Right], stream: &StreamRef) -> Result<()> {
        if is_reserved(&stream.tenant, &stream.name) {
            let message = format!(
                "stream {stream} is reserved: it is read-only, and only full administrators can read it"
            );
            return Err(Error::new(Code::PermissionDenied, message));
        }
        let needed = || format!("{} on stream {stream}", named(rights));
        self.check(Some(&stream.tenant), |token| token.has_any(rights) && token.has_stream(stream), needed)
    }

    /// Authorises an operation that only reads a stream. With `as_of` it counts as an operation, because it may write a tick.
    fn check_read<T>(&self, rights: &[Right], stream: &StreamRef, as_of: Option<T>) -> Result<()> {
        if is_reserved(&stream.tenant, &stream.name) {
            return self.check_full_admin();
        }
        self.check_stream(rights, stream)?;
        if as_of.is_some() {
            self.count_operation(Some(&stream.tenant))
        } else {
            self.count_call(&stream.tenant)
        }
    }

    /// Counts the call against the tenant's limit. Full administrators are exempt, so they can reach a tenant that is locked out.
    fn count_call(&self, tenant: &TenantName) -> Result<()> {
        if self.token().is_some_and(Token::is_full_admin) {
            return Ok(());
        }
        self.0.call_permit.as_ref().map_or(Ok(()), |call_permit| call_permit.assign(tenant))
    }

    /// Counts a write other than an append. It is charged to the token's own tenant, whichever tenant the request names.
    fn count_operation(&self, named: Option<&TenantName>) -> Result<()> {
        if self.token().is_some_and(Token::is_full_admin) {
            return Ok(());
        }
        let Some(tenant) = self.enforced().and_then(|token| token.tenant.as_ref()).or(named) else {
            return Ok(());
        };
        self.count_call(tenant)?;
        self.node().access().quotas.throttle(tenant, Limit::OperationRate).take(1)
    }

    /// Runs an administrative action if it is `allowed`, and audits it in either case.
    async fn act<T>(
        &self,
        entry: Entry,
        tenant: Option<&TenantName>,
        allowed: Result<()>,
        run: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.act_with_detail(entry, tenant, allowed, run, |_| None).await
    }

    /// Like [`Self::act`], for an action whose details are known only from its result.
    async fn act_with_detail<T>(
        &self,
        entry: Entry,
        tenant: Option<&TenantName>,
        allowed: Result<()>,
        run: impl Future<Output = Result<T>>,
        detail: impl FnOnce(&T) -> Option<String>,
    ) -> Result<T> {
        let charged = if allowed.is_ok() { tenant } else { None };
        let allowed = self.count_operation(charged).and(allowed);
        let entry = self.attributed(entry);
        // If the request is cancelled, the action may still take effect.
        let mut act =
            Action { node: self.node(), entry, failure: Some(Code::UnknownOutcome), is_skipped: false };
        let result = match allowed {
            Ok(()) => run.await,
            Err(rejection) => Err(rejection),
        };
        act.failure = result.as_ref().err().map(|error| error.code);
        act.entry.detail = result.as_ref().ok().and_then(detail).or(act.entry.detail.take());
        result
    }

    /// Adds the caller to an audit entry.
    fn attributed(&self, entry: Entry) -> Entry {
        Entry {
            actor: self.token().map(|token| token.name.to_string()),
            certificate: self.token().and_then(|token| token.certificate.as_ref()).map(ToString::to_string),
            from: Some(self.0.caller.from.to_string()),
            request_id: Some(self.request_id().to_owned()),
            ..entry
        }
    }

    /// Runs an action that needs a full administrator.
    async fn administer<T>(&self, entry: Entry, run: impl Future<Output = Result<T>>) -> Result<T> {
        self.act(entry, None, self.check_full_admin(), run).await
    }
}

fn named(rights: &[Right]) -> String {
    let names: Vec<_> = rights.iter().map(|right| format!("`{right:?}`").to_lowercase()).collect();
    format!("the permission {}", names.join(" or "))
}

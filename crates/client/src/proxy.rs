//! What a client has learnt about a proxy that limits the size of requests.
//!
//! nginx applies `client_max_body_size` to the sum of all batches in an append session, and then resets the session. Behind such a proxy,
//! appenders send each batch in a unary call instead, which the proxy either forwards or rejects without any effect.

use std::time::Duration;

use tonic::metadata::MetadataMap;

/// The default of nginx's `client_max_body_size`.
const NGINX_DEFAULT_LIMIT: usize = 1 << 20;
/// The size of a batch that any proxy is assumed to forward.
const SAFE_BYTES: usize = 64 << 10;
/// How long idempotent appenders avoid sessions after a reset. nginx also resets a session if its node dies, so a reset proves nothing.
const RESET_MEMORY: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(crate) struct Proxy {
    /// Whether responses come from nginx, or `None` before the first response. nginx can be configured not to say so.
    is_nginx: Option<bool>,
    /// The monotonic time at which a proxy last reset a session.
    last_reset: Option<Duration>,
    /// The size of the smallest batch that was rejected as too large.
    rejected_bytes: Option<usize>,
}

impl Proxy {
    pub(crate) fn note_response(&mut self, headers: &MetadataMap) {
        let server = headers.get("server").and_then(|server| server.to_str().ok()).unwrap_or_default();
        *self.is_nginx.get_or_insert(false) |= server.starts_with("nginx") || server.starts_with("openresty");
    }

    pub(crate) fn note_reset(&mut self, now: Duration) {
        self.last_reset = Some(now);
    }

    pub(crate) fn note_rejection(&mut self, bytes: usize) {
        self.rejected_bytes = Some(self.rejected_bytes.map_or(bytes, |smallest| smallest.min(bytes)));
    }

    /// Whether a batch is so close to the size of a rejected one that it should be split without being tried.
    pub(crate) fn would_reject(&self, bytes: usize) -> bool {
        self.rejected_bytes.is_some_and(|rejected| bytes > rejected / 4 * 3)
    }

    /// Whether a batch of this size should be sent in a session.
    ///
    /// A reset leaves the outcome of a batch unknown, unless the batch can be sent again. So a batch that is not idempotent, or may be too
    /// large to be sent at all, avoids a session that is likely to be reset.
    pub(crate) fn allows_session(&self, bytes: usize, is_idempotent: bool, now: Duration) -> bool {
        let was_reset = self.last_reset.is_some_and(|reset| !is_idempotent || now < reset + RESET_MEMORY);
        match self.is_nginx {
            _ if was_reset || self.rejected_bytes.is_some() => false,
            None => bytes <= SAFE_BYTES,
            Some(true) => is_idempotent && bytes <= NGINX_DEFAULT_LIMIT,
            Some(false) => true,
        }
    }
}

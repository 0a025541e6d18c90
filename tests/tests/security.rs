//! TLS, tokens, quotas, and clients that exceed limits.

mod access;
mod limits;

//! What access control needs to know about tenants.

use std::fmt::Debug;

use duramen_api::{Result, StreamRef};
use duramen_types::TenantName;
use futures::future::BoxFuture;

/// A read-only view of the tenants, which the catalog implements.
pub trait Tenants: Debug + Send + Sync {
    /// Whether the tenant exists in this node's replica. There is no read barrier.
    fn exists_locally(&self, tenant: &TenantName) -> bool;

    /// Fails with `UnknownTenant` unless the tenant exists in the cluster.
    fn check_exists<'a>(&'a self, tenant: &'a TenantName) -> BoxFuture<'a, Result<()>>;

    /// The number of the tenant's streams, which may lack those that other nodes have just created.
    fn count_streams<'a>(&'a self, tenant: &'a TenantName) -> BoxFuture<'a, Result<u64>>;

    /// Whether the stream exists, or did a moment ago. It is cheap enough for every append.
    fn has_stream<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, Result<bool>>;
}

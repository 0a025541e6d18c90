//! Queries of shard 0.

use duramen_state::ShardState;
use duramen_types::{HybridTime, RestorePointName, TenantName};

use super::ShardQuery;

/// All tenants with their creation times, ordered by name.
pub(crate) struct Tenants;

impl ShardQuery for Tenants {
    type Response = Vec<(TenantName, HybridTime)>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        state.tenants().map(|(name, created)| (name.clone(), created)).collect()
    }
}

/// Whether the tenant exists.
#[derive(Debug)]
pub struct HasTenant<'a>(pub &'a TenantName);

impl ShardQuery for HasTenant<'_> {
    type Response = bool;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        state.has_tenant(self.0)
    }
}

/// When the tenant was created, if it exists.
#[derive(Debug)]
pub struct TenantCreation<'a>(pub &'a TenantName);

impl ShardQuery for TenantCreation<'_> {
    type Response = Option<HybridTime>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        state.tenants().find(|(name, _)| *name == self.0).map(|(_, created)| created)
    }
}

/// All restore points with their times, ordered by name.
pub(crate) struct RestorePoints;

impl ShardQuery for RestorePoints {
    type Response = Vec<(RestorePointName, HybridTime)>;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        state.restore_points().map(|(name, time)| (name.clone(), time)).collect()
    }
}

/// Whether the restore point exists.
#[derive(Debug)]
pub struct HasRestorePoint<'a>(pub &'a RestorePointName);

impl ShardQuery for HasRestorePoint<'_> {
    type Response = bool;

    fn evaluate(&self, state: &ShardState) -> Self::Response {
        state.restore_point(self.0).is_some()
    }
}

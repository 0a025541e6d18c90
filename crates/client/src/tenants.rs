//! Cluster-wide objects: tenants, restore points and producer ids.

use duramen_proto::v1;
use duramen_types::{HybridTime, ProducerId, RestorePointName, TenantName};

use crate::retry::Effect;
use crate::{Client, Error, Page, RestorePoint, TenantInfo};

impl Client {
    /// Creates a tenant. Fails with `tenant_exists` if the name is taken.
    pub async fn create_tenant(&self, tenant: &TenantName) -> Result<TenantInfo, Error> {
        let request = v1::CreateTenantRequest { tenant: tenant.to_string() };
        let info = self
            .call("creating a tenant", Effect::Once, request, |mut log, request| async move {
                log.create_tenant(request).await
            })
            .await?;
        Ok(info.into())
    }

    /// Lists one page of tenants, with at most `page_size` items. With 0, the node chooses the page size.
    pub async fn list_tenants(&self, page_size: u32, page: Option<&str>) -> Result<Page<TenantInfo>, Error> {
        let request = v1::ListTenantsRequest { page_size, page_token: page.unwrap_or_default().to_owned() };
        let list = self
            .call("listing tenants", Effect::None, request, |mut log, request| async move {
                log.list_tenants(request).await
            })
            .await?;
        Ok(Page::new(list.tenants.into_iter().map(Into::into).collect(), list.next_page_token))
    }

    /// Creates a named restore point at the current time.
    ///
    /// The restore point includes everything that was acknowledged to this client before the call.
    pub async fn create_restore_point(&self, name: &RestorePointName) -> Result<RestorePoint, Error> {
        self.create_restore_point_with_expiry(name).await.map(|(point, _)| point)
    }

    /// Like [`create_restore_point`](Self::create_restore_point), but also returns the time until which the point can at least be restored,
    /// if the archive is known to expire data.
    pub async fn create_restore_point_with_expiry(
        &self,
        name: &RestorePointName,
    ) -> Result<(RestorePoint, Option<HybridTime>), Error> {
        let request = v1::CreateRestorePointRequest { name: name.to_string() };
        let point = self
            .call("creating a restore point", Effect::Once, request, |mut log, request| async move {
                log.create_restore_point(request).await
            })
            .await?;
        let kept_until = point.kept_until.map(HybridTime::from_micros);
        Ok((point.into(), kept_until))
    }

    /// Lists one page of restore points, with at most `page_size` items. With 0, the node chooses the page size.
    pub async fn list_restore_points(
        &self,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<RestorePoint>, Error> {
        let list = self.request_restore_points(page_size, page).await?;
        Ok(Page::new(list.restore_points.into_iter().map(Into::into).collect(), list.next_page_token))
    }

    /// Like [`list_restore_points`](Self::list_restore_points), with the time until which each point can at least be restored, if the
    /// archive is known to expire data. For a point that has expired, that is the point's own time.
    pub async fn list_restore_points_with_expiry(
        &self,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<(RestorePoint, Option<HybridTime>)>, Error> {
        let list = self.request_restore_points(page_size, page).await?;
        let with_expiry = |point: v1::RestorePoint| {
            let kept_until = point.kept_until.map(HybridTime::from_micros);
            (point.into(), kept_until)
        };
        Ok(Page::new(list.restore_points.into_iter().map(with_expiry).collect(), list.next_page_token))
    }

    async fn request_restore_points(
        &self,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<v1::ListRestorePointsResponse, Error> {
        let request =
            v1::ListRestorePointsRequest { page_size, page_token: page.unwrap_or_default().to_owned() };
        self.call("listing restore points", Effect::None, request, |mut log, request| async move {
            log.list_restore_points(request).await
        })
        .await
    }

    /// Deletes a restore point, and returns the time of the deletion. Its point in time stays restorable.
    pub async fn delete_restore_point(&self, name: &RestorePointName) -> Result<HybridTime, Error> {
        let request = v1::DeleteRestorePointRequest { name: name.to_string() };
        let deleted = self
            .call("deleting a restore point", Effect::Once, request, |mut log, request| async move {
                log.delete_restore_point(request).await
            })
            .await?;
        Ok(HybridTime::from_micros(deleted.time))
    }

    /// Allocates an id for an idempotent producer, whose epoch starts at 0.
    pub async fn allocate_producer(&self) -> Result<ProducerId, Error> {
        // A retry may leave an allocated id unused, which is harmless.
        let allocated = self
            .call(
                "allocating a producer",
                Effect::Idempotent,
                v1::AllocateProducerRequest {},
                |mut log, request| async move { log.allocate_producer(request).await },
            )
            .await?;
        Ok(ProducerId::new(allocated.producer_id))
    }
}

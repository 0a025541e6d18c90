//! Stream restores and stream histories. All of these operations require feature level 2.

use duramen_api::{
    RestorePlan, RestoreRequest, Result, StreamEvents, StreamRef, StreamRestore, TenantRestorePage,
    TenantRestoreRequest, TopicRestorePlan,
};
use duramen_stream_restore::restore_tenant;
use duramen_types::{StreamId, TenantName};
use futures::future::BoxFuture;

use super::Node;

impl Node {
    /// Starts to restore a stream, and returns the plan. The cluster finishes the restore in the background.
    ///
    /// If the same restore is running already, this returns it.
    pub fn restore_stream<'a>(&'a self, request: &'a RestoreRequest) -> BoxFuture<'a, Result<RestorePlan>> {
        Box::pin(async move { Ok(self.restore_topic(request).await?.plan) })
    }

    /// Like [`Self::restore_stream`], but the plan has the cursors of every partition.
    pub fn restore_topic<'a>(
        &'a self,
        request: &'a RestoreRequest,
    ) -> BoxFuture<'a, Result<TopicRestorePlan>> {
        Box::pin(self.0.restores.restore(request))
    }

    /// Starts to undelete one page of a tenant's missing streams.
    pub fn restore_tenant<'a>(
        &'a self,
        request: &'a TenantRestoreRequest,
    ) -> BoxFuture<'a, Result<TenantRestorePage>> {
        Box::pin(restore_tenant(&self.0.restores, request, &|_| true, &|_| ()))
    }

    /// The restore of a stream with this id, or its latest restore.
    pub fn stream_restore<'a>(
        &'a self,
        stream: &'a StreamRef,
        id: Option<StreamId>,
    ) -> BoxFuture<'a, Result<StreamRestore>> {
        Box::pin(self.0.restores.jobs.status(stream, id))
    }

    /// Cancels the running restore of a stream. With `id`, any other restore is left running.
    pub fn cancel_stream_restore<'a>(
        &'a self,
        stream: &'a StreamRef,
        id: Option<StreamId>,
    ) -> BoxFuture<'a, Result<StreamRestore>> {
        Box::pin(self.0.restores.jobs.cancel(stream, id))
    }

    /// A tenant's running restores, by name.
    pub fn stream_restores<'a>(
        &'a self,
        tenant: &'a TenantName,
    ) -> BoxFuture<'a, Result<Vec<StreamRestore>>> {
        Box::pin(self.0.restores.list(tenant, &|_| true, usize::MAX))
    }

    /// One page of the events of a stream name within the recovery window, newest first.
    pub fn stream_history<'a>(
        &'a self,
        stream: &'a StreamRef,
        page: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<StreamEvents>> {
        Box::pin(self.0.restores.history().events(stream, page, limit))
    }

    /// The deletions within the recovery window that no restore has undone, by name.
    pub fn deleted_streams<'a>(&'a self, tenant: &'a TenantName) -> BoxFuture<'a, Result<StreamEvents>> {
        Box::pin(self.0.restores.history().deleted(tenant, &|_| true, usize::MAX))
    }
}

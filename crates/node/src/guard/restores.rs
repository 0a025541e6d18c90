//! Stream restores and stream histories.

use duramen_api::{
    Code, Error, RestorePlan, RestoreRequest, Result, StreamEvents, StreamRef, StreamRestore,
    TenantRestorePage, TenantRestoreRequest, Timeline, TopicRestorePlan,
};
use duramen_stream_restore::{audit_detail, restore_tenant};
use duramen_types::access::is_reserved;
use duramen_types::{Offset, StreamId, StreamName, TenantName};
use futures::future::BoxFuture;

use super::Right::{Admin, Append, Read};
use super::{Entry, Guard, Token};

impl Guard {
    /// A restore exposes old records and replaces current ones, so it needs both `read` and `admin`, on both names.
    pub async fn restore_stream(&self, request: &RestoreRequest) -> Result<RestorePlan> {
        Ok(self.restore_topic(request).await?.plan)
    }

    /// Like [`Self::restore_stream`], but the plan has the cursors of every partition.
    pub async fn restore_topic(&self, request: &RestoreRequest) -> Result<TopicRestorePlan> {
        let target = request.target();
        let allowed = [&request.stream, &target].into_iter().try_for_each(|stream| {
            self.check_stream(&[Read], stream).and_then(|()| self.check_stream(&[Admin], stream))
        });
        let allowed =
            allowed.and_then(|()| match request.linked && !self.is(|token| token.streams.is_none()) {
                true => Err(Error::new(
                    Code::PermissionDenied,
                    "a linked rollback needs a token that covers all of the tenant's streams",
                )),
                false => Ok(()),
            });
        let restore = self.node().restore_topic(request);
        let mut effects = if request.dry_run && allowed.is_ok() {
            self.count_operation(Some(&target.tenant))?;
            restore.await?
        } else {
            let detail = |effects: &TopicRestorePlan| {
                let options = [
                    (request.keep_new, " keep_new=true"),
                    (request.restore_cursors, " restore_cursors=true"),
                    (request.split_transactions, " split_transactions=true"),
                ];
                let mut detail = audit_detail(&effects.plan.restore);
                detail.extend(options.into_iter().filter_map(|(is_set, option)| is_set.then_some(option)));
                if request.linked {
                    detail += &format!(
                        " linked_topics={:.1000} linked_groups={:.1000}",
                        effects.linked_topics.join(","),
                        effects.linked_groups.join(",")
                    );
                }
                Some(detail)
            };
            self.act_with_detail(
                Entry::on("restore_stream", &target),
                Some(&target.tenant),
                allowed,
                restore,
                detail,
            )
            .await?
        };
        let plan = &mut effects.plan;
        plan.rescued.iter_mut().chain([&mut plan.restore]).for_each(|restore| self.redact(restore));
        Ok(effects)
    }

    /// Restores only the streams that the token covers.
    pub fn restore_tenant<'a>(
        &'a self,
        request: &'a TenantRestoreRequest,
    ) -> BoxFuture<'a, Result<TenantRestorePage>> {
        Box::pin(async move {
            let tenant = &request.tenant;
            let allowed =
                self.check_tenant(&[Read], tenant).and_then(|()| self.check_tenant(&[Admin], tenant));
            let names = |name: &StreamName| self.may_list(tenant, name);
            let audit = |restore: &StreamRestore| {
                let entry = Entry {
                    outcome: "ok",
                    detail: Some(audit_detail(restore)),
                    ..Entry::on("restore_stream", &restore.stream)
                };
                self.node().access().trail.record(&self.attributed(entry));
            };
            let restore = restore_tenant(&self.node().0.restores, request, &names, &audit);
            let mut page = if request.dry_run && allowed.is_ok() {
                self.count_operation(Some(tenant))?;
                restore.await?
            } else {
                self.act(
                    Entry { tenant: Some(tenant.to_string()), ..Entry::of("restore_tenant") },
                    Some(tenant),
                    allowed,
                    restore,
                )
                .await?
            };
            page.restores.iter_mut().for_each(|restore| self.redact(restore));
            page.skipped.iter_mut().for_each(|(_, error)| *error = self.disclose(error.clone()));
            Ok(page)
        })
    }

    pub async fn stream_restore(&self, stream: &StreamRef, id: Option<StreamId>) -> Result<StreamRestore> {
        self.check_read(&[Read, Admin], stream, Some(()))?;
        let mut restore = self.node().stream_restore(stream, id).await?;
        self.redact(&mut restore);
        Ok(restore)
    }

    pub async fn cancel_stream_restore(
        &self,
        stream: &StreamRef,
        id: Option<StreamId>,
    ) -> Result<StreamRestore> {
        let entry = Entry::on("cancel_restore", stream);
        let allowed = self.check_stream(&[Admin], stream);
        let cancel = self.node().cancel_stream_restore(stream, id);
        self.act_with_detail(entry, Some(&stream.tenant), allowed, cancel, |restore| {
            Some(audit_detail(restore))
        })
        .await
    }

    /// One page of the running restores whose names sort after `after`, and the value of `after` for the next page.
    pub async fn stream_restores(
        &self,
        tenant: &TenantName,
        after: &str,
        limit: usize,
    ) -> Result<(Vec<StreamRestore>, Option<String>)> {
        self.check_tenant(&[Read, Admin], tenant)?;
        self.count_call(tenant)?;
        let names = |name: &StreamName| name.as_str() > after && self.may_list(tenant, name);
        let mut restores = self.node().0.restores.list(tenant, &names, limit.saturating_add(1)).await?;
        let has_more = restores.len() > limit;
        restores.truncate(limit);
        restores.iter_mut().for_each(|restore| self.redact(restore));
        let next = if has_more { restores.last().map(|last| last.stream.name.to_string()) } else { None };
        Ok((restores, next))
    }

    pub async fn stream_history(
        &self,
        stream: &StreamRef,
        page: Option<&str>,
        limit: usize,
    ) -> Result<StreamEvents> {
        Ok(self.topic_history(stream, page, limit).await?.0)
    }

    /// Like [`Self::stream_history`], and also returns the tail of each event's own partition.
    #[doc(hidden)]
    pub fn topic_history<'a>(
        &'a self,
        stream: &'a StreamRef,
        page: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<(StreamEvents, Vec<Offset>)>> {
        Box::pin(async move {
            self.check_read(&[Read, Admin], stream, Some(()))?;
            let history = self.node().0.restores.history();
            let (mut page, tails) = history.events_with_tails(stream, page, limit).await?;
            page.events
                .iter_mut()
                .filter_map(|event| event.restore.as_mut())
                .for_each(|restore| self.redact(restore));
            Ok((page, tails))
        })
    }

    /// One page of the deleted streams whose names start with `prefix` and sort after `after`.
    pub fn deleted_streams<'a>(
        &'a self,
        tenant: &'a TenantName,
        prefix: &'a str,
        after: &'a str,
        limit: usize,
    ) -> BoxFuture<'a, Result<StreamEvents>> {
        Box::pin(async move {
            self.check_tenant(&[Read, Admin], tenant)?;
            self.count_operation(Some(tenant))?;
            let names = |name: &StreamName| {
                name.as_str().starts_with(prefix) && name.as_str() > after && self.may_list(tenant, name)
            };
            self.node().0.restores.history().deleted(tenant, &names, limit).await
        })
    }

    /// The time before which the archive's records have expired, or 0. A stream that was deleted earlier can't be restored.
    #[doc(hidden)]
    pub fn retention_horizon(&self) -> duramen_types::HybridTime {
        let archive = self.node().0.local.archive.as_ref();
        archive.and_then(|archive| archive.retention_horizon()).unwrap_or_default()
    }

    /// The timeline of all streams that the token covers, or of one stream and its partitions.
    pub fn timeline<'a>(
        &'a self,
        tenant: &'a TenantName,
        stream: Option<&'a StreamName>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Timeline>> {
        Box::pin(async move {
            self.check_tenant(&[Read, Admin], tenant)?;
            self.count_call(tenant)?;
            let names = |name: &_| self.is_on_timeline(tenant, stream, name);
            let mut timeline = self.node().0.restores.history().timeline(tenant, &names, limit).await?;
            timeline
                .events
                .iter_mut()
                .filter_map(|event| event.restore.as_mut())
                .for_each(|restore| self.redact(restore));
            Ok(timeline)
        })
    }

    pub(super) fn may_list(&self, tenant: &TenantName, name: &StreamName) -> bool {
        !is_reserved(tenant, name)
            && self.is(|token| token.streams.as_ref().is_none_or(|streams| streams.contains(name)))
    }

    pub(super) fn is_on_timeline(
        &self,
        tenant: &TenantName,
        stream: Option<&StreamName>,
        name: &StreamName,
    ) -> bool {
        let belongs_to = |stream: &StreamName| {
            name == stream || name.as_partition().is_some_and(|(topic, _)| topic == *stream)
        };
        stream.is_none_or(belongs_to) && self.may_list(tenant, name)
    }

    /// Hides an error's paths and URLs like [`Guard::disclose`], and hides the fencing token from readers.
    fn redact(&self, restore: &mut StreamRestore) {
        if let Some(error) = restore.error.as_mut()
            && !self.is(Token::is_full_admin)
        {
            "the node can't copy the records; a full administrator can see the details".clone_into(error);
        }
        restore.fencing_token.take_if(|_| !self.is(|token| token.has_any(&[Append, Admin])));
    }
}

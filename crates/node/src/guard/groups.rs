//! Consumer groups in the native interfaces. A token must cover all of a group's topics, except to list one topic's groups.

use std::collections::BTreeSet;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_kafka::{GroupDescription, GroupList, GroupQuery, GroupReset, ResetRequest};
use duramen_shards::call::attended;
use duramen_types::kafka::GroupId;
use duramen_types::{StreamName, TenantName};
use futures::future::BoxFuture;

use super::Right::{Admin, Read};
use super::{Entry, Guard};

impl Guard {
    /// Lists the groups of one topic, or all whose topics the token covers.
    pub fn list_groups(&self, tenant: TenantName, query: GroupQuery) -> BoxFuture<'_, Result<GroupList>> {
        Box::pin(async move {
            self.check_tenant(&[Read, Admin], &tenant)?;
            match query.topic.clone() {
                Some(name) => {
                    self.check_read(&[Read, Admin], &StreamRef { tenant: tenant.clone(), name }, query.since)?
                }
                None => self.count_call(&tenant)?,
            }
            attended(
                self.node()
                    .0
                    .kafka
                    .admin
                    .list(&tenant, &query, &|topics| self.check_group_topics(&tenant, topics)),
            )
            .await
        })
    }

    pub fn describe_group(&self, id: GroupId) -> BoxFuture<'_, Result<GroupDescription>> {
        Box::pin(async move {
            self.check_tenant(&[Read, Admin], &id.tenant)?;
            self.count_call(&id.tenant)?;
            self.node()
                .0
                .kafka
                .admin
                .describe(&id, &|topics| self.check_group_topics(&id.tenant, topics))
                .await
        })
    }

    /// Moves the offsets of a group without members. A dry run is not audited.
    pub fn reset_group(&self, id: GroupId, request: ResetRequest) -> BoxFuture<'_, Result<GroupReset>> {
        Box::pin(async move {
            let check = |topics: &_| self.check_group_topics(&id.tenant, topics);
            let allowed = self.check_tenant(&[Admin], &id.tenant).and_then(|()| check(&request.topics));
            let reset = attended(Box::pin(self.node().0.kafka.admin.reset(&id, &request, &check)));
            if request.dry_run {
                allowed?;
                self.count_operation(Some(&id.tenant))?;
                return reset.await;
            }
            let to = request.to.describe();
            let detail = |GroupReset { partitions, replayed_records, skipped_records, .. }: &GroupReset| {
                let mut topics = Vec::from_iter(partitions.iter().map(|change| change.topic.as_str()));
                topics.dedup();
                let effect = format!(
                    "partitions={} replayed={replayed_records} skipped={skipped_records}",
                    partitions.len()
                );
                Some(format!("{to} {effect} topics={:.1000}", topics.join(",")))
            };
            let entry = Entry { detail: Some(to.clone()), ..entry("reset_group", &id) };
            self.act_with_detail(entry, Some(&id.tenant), allowed, reset, detail).await
        })
    }

    /// Deletes a group without members. Returns a time at which it still had its offsets, in microseconds.
    pub fn delete_group(&self, id: GroupId) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let check = |topics: &_| self.check_group_topics(&id.tenant, topics);
            let delete = self.node().0.kafka.admin.delete(&id, &check);
            self.act(
                entry("delete_group", &id),
                Some(&id.tenant),
                self.check_tenant(&[Admin], &id.tenant),
                delete,
            )
            .await
        })
    }

    pub(super) fn check_group_topics(
        &self,
        tenant: &TenantName,
        topics: &BTreeSet<StreamName>,
    ) -> Result<()> {
        match topics.iter().all(|topic| self.may_list(tenant, topic)) {
            true => Ok(()),
            false => {
                Err(Error::new(Code::PermissionDenied, "the token doesn't cover all of the group's topics"))
            }
        }
    }
}

fn entry(action: &'static str, id: &GroupId) -> Entry {
    Entry { tenant: Some(id.tenant.to_string()), cursor: Some(id.name.to_string()), ..Entry::of(action) }
}

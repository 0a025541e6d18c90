//! Mirrors. A mirror creates and deletes topics of any name, so a token that changes one must cover its whole tenant.

use std::collections::BTreeMap;

use duramen_api::{MirrorArchive, MirrorList, Result, StreamRef, TopicFilter};
use duramen_types::access::RESERVED_TENANT;
use duramen_types::mirror::{CopiedBatches, MirrorName, MirrorOp, StatusStep, Step, TopicCopy, TopicStep};
use duramen_types::{HybridTime, StreamName, TenantName};
use futures::future::BoxFuture;

use super::Right::{Admin, Append, Read};
use super::{Code, Entry, Error, Guard, Limit, Right, named};
use crate::mirror;

impl Guard {
    pub fn describe_mirrors(
        &self,
        tenant: TenantName,
        as_of: Option<HybridTime>,
    ) -> BoxFuture<'_, Result<MirrorList>> {
        Box::pin(async move {
            self.check_mirror_read(&tenant, as_of)?;
            mirror::describe_mirrors(self.node().0.mirroring(), &tenant, as_of).await
        })
    }

    /// Returns `None` if the node has no archive.
    #[doc(hidden)]
    pub fn describe_mirror_archive(
        &self,
        tenant: TenantName,
        flush: bool,
    ) -> BoxFuture<'_, Result<Option<MirrorArchive>>> {
        Box::pin(async move {
            self.check_mirror_read(&tenant, None)?;
            mirror::describe_archive(self.node().0.mirroring(), &tenant, flush).await
        })
    }

    pub fn describe_topic_copies(
        &self,
        tenant: TenantName,
        filter: TopicFilter,
        as_of: Option<HybridTime>,
    ) -> BoxFuture<'_, Result<BTreeMap<StreamName, TopicCopy>>> {
        Box::pin(async move {
            match &filter {
                TopicFilter::Named(name) => self.check_read(
                    &[Read, Admin],
                    &StreamRef { tenant: tenant.clone(), name: name.clone() },
                    as_of,
                )?,
                TopicFilter::MirroredBy(_) => self.check_mirror_read(&tenant, as_of)?,
            }
            mirror::describe_topics(self.node().0.mirroring(), &tenant, &filter, as_of).await
        })
    }

    pub fn change_mirror(&self, op: MirrorOp) -> BoxFuture<'_, Result<HybridTime>> {
        Box::pin(async move {
            let allowed = self.check_mirror_write(Admin, &op.tenant);
            let change = Box::pin(mirror::change(self.node().0.mirroring(), &op));
            if let Some(entry) = audit_entry(&op) {
                return self.act(entry, Some(&op.tenant), allowed, change).await;
            }
            allowed?;
            self.count_operation(Some(&op.tenant))?;
            change.await
        })
    }

    /// Returns one result for each partition.
    pub fn append_mirrored(
        &self,
        tenant: TenantName,
        mirror: MirrorName,
        generation: HybridTime,
        partitions: Vec<CopiedBatches>,
    ) -> BoxFuture<'_, Result<Vec<Result<()>>>> {
        Box::pin(async move {
            self.check_mirror_write(Append, &tenant)?;
            self.check_mirror_write(Admin, &tenant)?;
            self.count_call(&tenant)?;
            let mut throttle = self.node().access().quotas.throttle(&tenant, Limit::AppendRate);
            throttle.wait().await;
            throttle.charge(
                partitions.iter().flat_map(|copied| &copied.batches).map(|batch| batch.len() as u64).sum(),
            );
            mirror::append(self.node().0.mirroring(), &tenant, &mirror, generation, &partitions).await
        })
    }

    fn check_whole_tenant(&self, rights: &[Right], tenant: &TenantName) -> Result<()> {
        let needed = || format!("{} on all streams of tenant {tenant}", named(rights));
        self.check(
            Some(tenant),
            |token| token.has_any(rights) && token.has_tenant(tenant) && token.streams.is_none(),
            needed,
        )
    }

    fn check_mirror_read(&self, tenant: &TenantName, as_of: Option<HybridTime>) -> Result<()> {
        self.check_whole_tenant(&[Read, Admin], tenant)?;
        if as_of.is_some() { self.count_operation(Some(tenant)) } else { self.count_call(tenant) }
    }

    fn check_mirror_write(&self, right: Right, tenant: &TenantName) -> Result<()> {
        if tenant.as_str() == RESERVED_TENANT {
            return Err(Error::new(
                Code::PermissionDenied,
                format!("tenant {tenant} is reserved, so it can't have a mirror"),
            ));
        }
        self.check_whole_tenant(&[right], tenant)
    }
}

/// The steps of operators are audited, and so is any change of a topic's definition.
fn audit_entry(op: &MirrorOp) -> Option<Entry> {
    let (act, stream) = match &op.step {
        Step::Topic(name, TopicStep::Define { existing: None, .. }) => ("create_stream", Some(name.clone())),
        Step::Topic(name, TopicStep::Define { .. }) => ("configure_stream", Some(name.clone())),
        Step::Topic(name, TopicStep::Delete(_)) => ("delete_stream", Some(name.clone())),
        Step::Topic(name, TopicStep::Promote) => ("promote_mirror", Some(name.clone())),
        _ if op.generation.is_some() => return None,
        Step::Sync(partitions) => {
            ("trim_stream", partitions.first().map(|partition| partition.stream.topic()))
        }
        Step::Status(StatusStep::Clear(name, _)) => ("accept_mirror_change", Some(name.clone())),
        Step::Status(StatusStep::Acquire(_)) => ("start_mirror", None),
        Step::Status(StatusStep::Resume) => ("resume_mirror", None),
        Step::Status(_) | Step::Claim => ("change_mirror", None),
    };
    let detail = Some(format!("mirror={}", op.mirror));
    Some(Entry {
        tenant: Some(op.tenant.to_string()),
        stream: stream.map(Into::into),
        detail,
        ..Entry::of(act)
    })
}

//! Where a restore reads the copies: from a node, or directly from an archive.

use std::collections::BTreeMap;
use std::fmt::Debug;

use async_trait::async_trait;
use duramen_client::{Client, ReadFrom, ReadOptions, Reader};
use duramen_types::batch::Batch;
use duramen_types::mirror::{MirrorName, TopicCopy};
use duramen_types::{HybridTime, Offset, ReadView, StreamName, TenantName};

use crate::{Mirrors, Result};

/// One tenant's mirrors, with their past.
#[async_trait(?Send)]
pub trait Backup: Debug {
    fn tenant(&self) -> &TenantName;

    /// The mirrors at a point in time, or else at the latest one.
    async fn mirrors(&self, as_of: Option<HybridTime>) -> Result<Mirrors>;

    /// A mirror's topics, including its ACL topic, with the cursors that they had at that time.
    async fn topics(&self, mirror: &MirrorName, as_of: HybridTime)
    -> Result<BTreeMap<StreamName, TopicCopy>>;

    /// Reads a partition from the batch that has the offset `from`, up to its end at that time.
    async fn read(
        &self,
        stream: &StreamName,
        as_of: HybridTime,
        from: Offset,
        view: ReadView,
    ) -> Result<Box<dyn Batches>>;

    /// The node, if this is one. Only a node has ordinary topics, and can store a change.
    fn node(&self) -> Option<&Client>;
}

#[async_trait(?Send)]
pub trait Batches {
    /// The next batch with its first offset, or `None` at the end.
    async fn next(&mut self) -> Result<Option<(Offset, Batch)>>;
}

#[async_trait(?Send)]
impl Backup for Client {
    fn tenant(&self) -> &TenantName {
        Self::tenant(self)
    }

    async fn mirrors(&self, as_of: Option<HybridTime>) -> Result<Mirrors> {
        Ok(self.describe_mirrors(as_of).await?.into())
    }

    async fn topics(
        &self,
        mirror: &MirrorName,
        as_of: HybridTime,
    ) -> Result<BTreeMap<StreamName, TopicCopy>> {
        Ok(self.mirrored_topics(mirror, Some(as_of)).await?)
    }

    async fn read(
        &self,
        stream: &StreamName,
        as_of: HybridTime,
        from: Offset,
        view: ReadView,
    ) -> Result<Box<dyn Batches>> {
        let options =
            ReadOptions { from: ReadFrom::Offset(from), as_of: Some(as_of), ..ReadOptions::default() };
        Ok(Box::new(self.reader(stream, options).with_view(view)))
    }

    fn node(&self) -> Option<&Client> {
        Some(self)
    }
}

#[async_trait(?Send)]
impl Batches for Reader {
    async fn next(&mut self) -> Result<Option<(Offset, Batch)>> {
        Ok(self.next_batch().await?.map(|read| (read.base(), read.batch().clone())))
    }
}

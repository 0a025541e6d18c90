//! Verifies manifest checkpoints and their pages. Readers start from them, so they must agree with the manifests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duramen_archive::{Branch, ManifestLog, ObjectKey, ViewRow, describe, paths::ShardFolder};
use duramen_types::{ManifestNumber, SegmentId};
use futures::TryStreamExt as _;

use super::ShardWalk;
use crate::Result;

/// The checkpoints that exist for a shard.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    found: BTreeSet<ManifestNumber>,
    /// The checkpoints up to this number were verified earlier.
    verified: Option<ManifestNumber>,
}

impl Checkpoints {
    pub(super) fn newest(&self) -> Option<ManifestNumber> {
        self.found.last().copied().max(self.verified)
    }

    pub(super) fn has(&self, number: ManifestNumber) -> bool {
        self.found.contains(&number) || self.verified.is_some_and(|verified| number <= verified)
    }
}

impl ShardWalk<'_> {
    /// Checks that every checkpoint after `verified` is readable, along with the pages that it references.
    pub(super) async fn checkpoints(
        &self,
        branch: &Branch,
        verified: Option<ManifestNumber>,
    ) -> Result<Checkpoints> {
        let context = self.context;
        let folder = ShardFolder::Checkpoint.prefix(&branch.name, self.shard);
        let after = verified.map(|number| self.checkpoint_key(branch, number));
        let known = match (verified, &after) {
            (Some(number), Some(key)) => self.referred(branch, key, number).await?,
            _ => Vec::new(),
        };
        let mut listed = context.store.list(&folder, after.map(|key| key.to_string()).as_deref());
        let mut checkpoints = Checkpoints { found: BTreeSet::new(), verified };
        let mut pages = BTreeMap::new();
        while let Some(object) = listed.try_next().await? {
            let Some(key @ ObjectKey::Checkpoint { number, .. }) = object.key else {
                context.add_finding(&object.path, "unexpected object that is not part of an archive");
                continue;
            };
            checkpoints.found.insert(number);
            pages.extend(self.referred(branch, &key, number).await?.into_iter().map(|page| (page, number)));
        }
        if verified.is_none() {
            self.every_page(branch, pages).await?;
            return Ok(checkpoints);
        }
        for id in pages.into_keys().filter(|id| !known.contains(id)) {
            self.page(branch, id).await?;
        }
        Ok(checkpoints)
    }

    fn checkpoint_key(&self, branch: &Branch, number: ManifestNumber) -> ObjectKey {
        ObjectKey::Checkpoint { branch: branch.name.clone(), shard: self.shard, number }
    }

    /// The pages that a checkpoint references. Empty if the checkpoint is unreadable.
    async fn referred(
        &self,
        branch: &Branch,
        key: &ObjectKey,
        number: ManifestNumber,
    ) -> Result<Vec<SegmentId>> {
        let replaced = self.base_of(branch).map(|base| base.tip.end).unwrap_or_default();
        let read =
            ManifestLog::checkpoint_pages_after(&self.context.store, branch, self.shard, number, replaced)
                .await;
        let Some(pages) = self.context.absorb(key, read)? else { return Ok(Vec::new()) };
        self.see(branch, key);
        self.context.count_object(0);
        Ok(pages)
    }

    /// Checks that every existing page is readable, and that every referenced page exists.
    async fn every_page(
        &self,
        branch: &Branch,
        mut referred: BTreeMap<SegmentId, ManifestNumber>,
    ) -> Result<()> {
        let mut listed = self.context.store.list(&ShardFolder::Pages.prefix(&branch.name, self.shard), None);
        while let Some(object) = listed.try_next().await? {
            let Some(ObjectKey::Page { id, .. }) = object.key else {
                self.context.add_finding(&object.path, "unexpected object that is not part of an archive");
                continue;
            };
            // A sweep may be deleting the other pages.
            if referred.remove(&id).is_some() || self.base_of(branch).is_none() {
                self.page(branch, id).await?;
            }
        }
        for (id, checkpoint) in referred {
            let key = ObjectKey::Page { branch: branch.name.clone(), shard: self.shard, id };
            let checkpoint = self.checkpoint_key(branch, checkpoint);
            self.context.add_finding(key, format!("missing, although {checkpoint} refers to it"));
        }
        Ok(())
    }

    /// Checks that the page is readable and that its id matches the hash of its content.
    async fn page(&self, branch: &Branch, id: SegmentId) -> Result<()> {
        let key = ObjectKey::Page { branch: branch.name.clone(), shard: self.shard, id };
        let named = |bytes: &Bytes| {
            let hash: [u8; 32] = blake3::hash(bytes).into();
            let mut name = [0; 16];
            name.copy_from_slice(hash.first_chunk::<16>().expect("a hash has more than 16 bytes"));
            describe(&key, bytes).map(|_| SegmentId::from_bytes(name))
        };
        if let Some(found) = self.read(&key, named).await?
            && found != id
        {
            self.context.add_finding(&key, "altered or swapped: its content doesn't match its key");
        }
        Ok(())
    }

    /// Checks that readers see the same row as the manifests state. Readers start from the newest checkpoint and its pages.
    pub(super) async fn compare_with_reader(&mut self, row: &ViewRow) -> Result<()> {
        let Some(cursor) = &mut self.reader_cursor else { return Ok(()) };
        let key = ObjectKey::Checkpoint {
            branch: row.branch.clone(),
            shard: self.shard,
            number: ManifestNumber::ZERO,
        };
        let reader_row = self.context.absorb(&key, cursor.next().await)?;
        match reader_row {
            Some(Some(reader_row)) if reader_row == *row => {}
            Some(None) if self.whole => {
                // Committed after the view was opened.
                self.reader_cursor = None;
            }
            Some(_) => {
                let folder = ShardFolder::Checkpoint.prefix(&row.branch, self.shard);
                self.context.add_finding(
                    folder,
                    format!(
                        "the newest checkpoint or its pages disagree with the manifests about {}",
                        row.key()
                    ),
                );
                self.reader_cursor = None;
            }
            None => self.reader_cursor = None,
        }
        Ok(())
    }
}

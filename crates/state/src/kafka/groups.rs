//! The consumer groups that a shard's leader coordinates.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::kafka::{GroupChange, GroupId, Membership};
use duramen_types::{DecodeError, HybridTime, Reader, StreamName, Writer};

use crate::catalog::check_limit;
use crate::{MAX_GROUP_BYTES_PER_SHARD, MAX_GROUPS_PER_SHARD, Rejection};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredGroup {
    /// The last generation whose assignments were complete.
    pub membership: Membership,
    /// The topics in which the group may have offsets.
    pub topics: BTreeSet<StreamName>,
    /// The time of the last change. The offsets of an empty group are retained from this time on.
    pub updated: HybridTime,
}

impl StoredGroup {
    fn size(&self) -> usize {
        self.membership.size() + self.topics.iter().map(|topic| topic.as_str().len()).sum::<usize>()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups {
    groups: BTreeMap<GroupId, StoredGroup>,
    /// The total size of `groups`.
    bytes: usize,
}

impl Groups {
    fn new(groups: BTreeMap<GroupId, StoredGroup>) -> Self {
        Self { bytes: groups.values().map(StoredGroup::size).sum(), groups }
    }

    pub fn get(&self, id: &GroupId) -> Option<&StoredGroup> {
        self.groups.get(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&GroupId, &StoredGroup)> {
        self.groups.iter()
    }

    pub(super) fn change(
        &mut self,
        id: &GroupId,
        change: &GroupChange,
        time: HybridTime,
    ) -> Result<(), Rejection> {
        let mut group = StoredGroup { updated: time, ..self.get(id).cloned().unwrap_or_default() };
        let others = self.bytes - group.size();
        match change {
            GroupChange::Save(membership) => group.membership = membership.clone(),
            GroupChange::SetTopics(topics) => group.topics = topics.clone(),
            GroupChange::Delete => {
                self.groups.remove(id);
                self.bytes = others;
                return Ok(());
            }
        }
        if !self.groups.contains_key(id) {
            check_limit(self.groups.len(), "consumer groups in the shard", MAX_GROUPS_PER_SHARD)?;
        }
        check_limit(
            others + group.size(),
            "bytes of consumer groups in the shard",
            MAX_GROUP_BYTES_PER_SHARD,
        )?;
        self.bytes = others + group.size();
        self.groups.insert(id.clone(), group);
        Ok(())
    }

    /// Makes all members rejoin. The retention starts again, so that restoring an old backup doesn't expire its offsets at once.
    pub(super) fn drop_members(&mut self, time: HybridTime) {
        for group in self.groups.values_mut() {
            group.membership.clear();
            group.updated = time;
        }
        *self = Self::new(std::mem::take(&mut self.groups));
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(&self.groups, |out, (id, group)| {
            group
                .membership
                .encode(id.encode(out))
                .list(&group.topics, |out, topic| out.text(topic.as_str()))
                .time(group.updated)
        });
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let groups = reader.sorted(|reader| {
            let id = GroupId::decode(reader)?;
            let membership = Membership::decode(reader)?;
            Ok((id, StoredGroup { membership, topics: reader.set(Reader::parsed)?, updated: reader.time()? }))
        });
        groups.map(Self::new)
    }
}

//! The consumer groups that a shard's leader coordinates.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::kafka::{GroupChange, GroupId, Membership};
use duramen_types::{DecodeError, FeatureLevel, HybridTime, Reader, StreamName, TenantName, Writer};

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
    /// When the group last got members after having none, if it has changed since and still has members. It needs feature level 3.
    activated: Option<HybridTime>,
}

impl StoredGroup {
    /// The time since which the group has had members without a break. Below feature level 3, it is that of the last change.
    pub fn active_since(&self) -> HybridTime {
        self.activated.unwrap_or(self.updated)
    }

    fn has_members(&self) -> bool {
        !self.membership.members.is_empty()
    }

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

    pub(super) fn excerpt(&self, tenant: &TenantName) -> Self {
        let selected = self.iter().filter(|(id, _)| id.tenant == *tenant);
        Self::new(selected.map(|(id, group)| (id.clone(), group.clone())).collect())
    }

    pub(super) fn change(
        &mut self,
        id: &GroupId,
        change: &GroupChange,
        level: FeatureLevel,
        time: HybridTime,
    ) -> Result<(), Rejection> {
        let mut group = StoredGroup { updated: time, ..self.get(id).cloned().unwrap_or_default() };
        let others = self.bytes - group.size();
        match change {
            GroupChange::Save(membership) => group.membership = membership.clone(),
            GroupChange::Update { changed, removed } => group.membership.update(changed, removed),
            GroupChange::SetTopics(topics) => group.topics = topics.clone(),
            GroupChange::Delete => {
                self.groups.remove(id);
                self.bytes = others;
                return Ok(());
            }
        }
        let is_tracked = level >= FeatureLevel::TOPIC_RECOVERY && group.has_members();
        group.activated =
            self.get(id).filter(|old| is_tracked && old.has_members()).map(StoredGroup::active_since);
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
            group.activated = None;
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

    pub(crate) fn has_activations(&self) -> bool {
        self.groups.values().any(|group| group.activated.is_some())
    }

    /// The part that only version 6 of the shard state has.
    pub(crate) fn encode_activations(&self, out: &mut Writer) {
        for group in self.groups.values() {
            out.option(group.activated.as_ref(), |out, time| _ = out.time(*time));
        }
    }

    pub(crate) fn decode_activations(&mut self, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        for group in self.groups.values_mut() {
            group.activated = reader.option(Reader::time)?;
        }
        Ok(())
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let groups = reader.sorted(|reader| {
            let id = GroupId::decode(reader)?;
            let membership = Membership::decode(reader)?;
            let topics = reader.set(Reader::parsed)?;
            Ok((id, StoredGroup { membership, topics, updated: reader.time()?, activated: None }))
        });
        groups.map(Self::new)
    }
}

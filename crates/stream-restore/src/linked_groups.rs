//! Takes the groups of a linked rollback back to their offsets of the restored time. Their input topics keep their records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_api::{Code, Error, Result, StreamRef};
use duramen_kafka::transactions::listing;
use duramen_shards::cluster::StateRef;
use duramen_state::{Selection, ShardState, Stream};
use duramen_streams::topics::lookup::Directory;
use duramen_streams::topics::settings;
use duramen_types::kafka::settings::DELETE_RETENTION_MS;
use duramen_types::kafka::{CommittedOffset, GroupId, KafkaOp};
use duramen_types::transaction::{Footprint, GroupOffsets, Step};
use duramen_types::{ControlOp, CursorName, HybridTime, Offset, RestoreMode, StreamId, StreamName, counted};
use futures::future::try_join_all;

use super::links::inputs_of;
use super::sources::Sources;

const OFFSETS_PER_ENTRY: usize = 100;
/// The root's job carries all offsets in one entry.
const MAX_OFFSET_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(super) struct OffsetPlan {
    pub(super) offsets: GroupOffsets,
    /// For each group, the input records that it will process again.
    replayed: BTreeMap<CursorName, u64>,
    /// The inputs from which compaction has removed some of those.
    pub(super) compacted: BTreeSet<StreamName>,
}

impl OffsetPlan {
    pub(super) fn describe(&self, group: &CursorName) -> String {
        let replay = match self.replayed.get(group) {
            None | Some(0) => String::new(),
            Some(count) => format!(", and processes up to {} again", counted(*count, "input record")),
        };
        let effect = format!("Group {:?} gets its offsets of that time{replay}.", group.as_str());
        match self.offsets.iter().filter(|((name, _), offset)| name == group && offset.is_none()).count() {
            0 => effect,
            count => format!(
                "{effect} It had no offset in {}, so it needs auto.offset.reset=earliest.",
                counted(count as u64, "partition")
            ),
        }
    }
}

pub(super) struct LinkedGroups<'a> {
    pub(super) sources: &'a Sources,
    pub(super) root: &'a StreamRef,
    pub(super) footprint: &'a Footprint,
}

impl LinkedGroups<'_> {
    fn ids(&self) -> Vec<GroupId> {
        self.footprint
            .groups
            .iter()
            .map(|name| GroupId { tenant: self.root.tenant.clone(), name: name.clone() })
            .collect()
    }

    /// Fails if an input lacks records that a group must process again.
    pub(super) async fn plan(&self, time: HybridTime) -> Result<OffsetPlan> {
        let mut plan = OffsetPlan::default();
        if self.footprint.groups.is_empty() {
            return Ok(plan);
        }
        let tenant = &self.root.tenant;
        let past = self.sources.reads.as_of.all_states(Selection::Tenant(tenant.clone()), time).await?;
        let present = self.sources.states().latest_of_all(Selection::Tenant(tenant.clone())).await?;
        for id in self.ids() {
            let topics = inputs_of(&self.state_of(&id).await?.get(), &id);
            for (past, present) in past.iter().zip(&present) {
                let present = present.get();
                self.check_inputs(&id.name, &topics, past, &present)?;
                self.plan_shard(&mut plan, &id.name, time, past, &present)?;
            }
        }
        let sizes = plan.offsets.iter().map(|((group, partition), offset)| {
            group.as_str().len()
                + partition.as_str().len()
                + offset.as_ref().map_or(0, |offset| offset.metadata.len())
        });
        if sizes.sum::<usize>() > MAX_OFFSET_BYTES {
            return Err(Error::new(
                Code::LimitReached,
                "the linked groups have too many offsets for one rollback",
            ));
        }
        Ok(plan)
    }

    async fn state_of(&self, id: &GroupId) -> Result<StateRef> {
        let shard = self.sources.directory.local.shards.route_group(id);
        self.sources.states().latest(shard, Selection::Groups(id.tenant.clone())).await
    }

    fn is_input(&self, stream: &Stream) -> bool {
        !self.footprint.topics.contains(&stream.name.topic())
    }

    /// Fails unless the group's inputs of that time still exist. It may have begun to read its `topics` only later.
    fn check_inputs(
        &self,
        group: &CursorName,
        topics: &[StreamName],
        past: &ShardState,
        present: &ShardState,
    ) -> Result<()> {
        for (former, stream) in
            past.list(&self.root.tenant, "", None).filter(|(_, stream)| self.is_input(stream))
        {
            let offset = stream.cursors.get(group).map(|cursor| cursor.offset);
            if offset.is_none() && !topics.contains(&stream.name.topic()) {
                continue;
            }
            let Some((id, _)) = present.find(&stream.tenant, &stream.name) else {
                return Err(lost_input(stream, group, "was deleted; undelete it first"));
            };
            if present.lineage().shared_end(former, id) < offset.max(Some(stream.trimmed)) {
                return Err(lost_input(
                    stream,
                    group,
                    "was replaced or created again; roll that topic back instead",
                ));
            }
        }
        Ok(())
    }

    fn plan_shard(
        &self,
        plan: &mut OffsetPlan,
        group: &CursorName,
        time: HybridTime,
        past: &ShardState,
        present: &ShardState,
    ) -> Result<()> {
        let tenant = &self.root.tenant;
        for (id, stream) in present.list(tenant, "", None) {
            let former = past.find(tenant, &stream.name);
            let restored = former.and_then(|(id, _)| cursor(past, id, group));
            let current = cursor(present, id, group);
            if restored.is_none() && current.is_none() {
                continue;
            }
            if self.is_input(stream) {
                let readable = former.map_or(Offset::ZERO, |(_, former)| former.trimmed);
                let start = restored.as_ref().map_or(readable, |restored| restored.offset.max(readable));
                if start < stream.trimmed {
                    return Err(lost_input(stream, group, "was trimmed; untrim it first"));
                }
                let finished = last_pass(present, id, stream);
                if present.layout(id).gaps_end() > start && finished > time {
                    let retention =
                        settings::number(&present.kafka().topics.of(id, stream).config, DELETE_RETENTION_MS);
                    if finished.since(time) >= Duration::from_millis(retention) {
                        return Err(lost_input(
                            stream,
                            group,
                            "may have lost tombstones to compaction; undo its compaction first",
                        ));
                    }
                    plan.compacted.insert(stream.name.topic());
                }
                *plan.replayed.entry(group.clone()).or_default() +=
                    current.map_or(0, |current| present.layout(id).count(start..current.offset));
            }
            plan.offsets.insert((group.clone(), stream.name.clone()), restored);
        }
        Ok(())
    }

    /// A group that has members.
    pub(super) async fn find_active(&self) -> Result<Option<CursorName>> {
        let local = &self.sources.directory.local;
        for id in self.ids() {
            let state = self.state_of(&id).await?;
            let state = state.get();
            // A restored shard is about to drop its members.
            if state.kafka().epochs.is_due(local.history.id()) {
                continue;
            }
            if state.kafka().groups.get(&id).is_some_and(|stored| !stored.membership.members.is_empty()) {
                return Ok(Some(id.name));
            }
        }
        Ok(None)
    }

    /// Makes the groups' clients wait while the root's job runs. A block that outlives the job only costs them a lookup.
    pub(super) async fn set_blocked(&self, is_blocked: bool) -> Result<()> {
        for group in self.ids() {
            let shard = self.sources.directory.local.shards.route_group(&group);
            let steps = vec![Step::BlockGroup { group, root: is_blocked.then(|| self.root.name.clone()) }];
            self.sources
                .directory
                .catalog
                .change_in(shard, ControlOp::Transactions { steps, is_cleanup: false }, self.root)
                .await?;
        }
        Ok(())
    }

    /// Aborts the transactions with pending offsets of the blocked groups. Returns whether there were none.
    pub(super) async fn end_transactions(&self) -> Result<bool> {
        let directory = &self.sources.directory;
        let mut open = listing::list(directory, &self.root.tenant).await?;
        open.retain(|found| self.footprint.groups.iter().any(|group| found.groups.contains(group.as_str())));
        for found in &open {
            match listing::abort(directory, found).await {
                // It is decided, so its markers are on their way.
                Err(error) if error.code == Code::InvalidArgument => {}
                result => result?,
            }
        }
        Ok(open.is_empty())
    }

    /// Adds the inputs to the stored groups, which may have been deleted since the restored time.
    pub(super) async fn store(&self, offsets: &GroupOffsets) -> Result<()> {
        let restored = offsets.iter().filter(|(_, offset)| offset.is_some());
        let inputs =
            BTreeSet::from_iter(restored.map(|((name, partition), _)| (name.clone(), partition.topic())));
        for (name, topic) in inputs {
            let group = GroupId { tenant: self.root.tenant.clone(), name };
            let shard = self.sources.directory.local.shards.route_group(&group);
            self.sources
                .directory
                .catalog
                .change_in(shard, KafkaOp::AddGroupTopic { group, topic }.into(), self.root)
                .await?;
        }
        Ok(())
    }

    /// Commits the offsets that differ. Returns whether none did.
    pub(super) async fn set_offsets(&self, offsets: &GroupOffsets, decided: HybridTime) -> Result<bool> {
        let Directory { catalog, local, .. } = &*self.sources.directory;
        let tenant = &self.root.tenant;
        let mut commits = Vec::new();
        for state in self.sources.states().latest_of_all(Selection::Tenant(tenant.clone())).await? {
            let state = state.get();
            let mut by_group = BTreeMap::<_, Vec<_>>::new();
            for ((group, partition), wanted) in offsets {
                let Some((id, stream)) = state.find(tenant, partition) else { continue };
                // A stream that doesn't continue the restored one gets its cursors from its own job.
                let fits = wanted.as_ref().is_none_or(|wanted| wanted.offset <= stream.next);
                // An earlier commit would yield to a pending cursor.
                let is_old = stream.cursors.get(group).is_some_and(|stored| stored.committed < decided);
                if fits && (is_old || cursor(&state, id, group) != *wanted) {
                    by_group.entry(group).or_default().push((id, wanted.clone()));
                }
            }
            for (group, changes) in by_group {
                for chunk in changes.chunks(OFFSETS_PER_ENTRY) {
                    let op = KafkaOp::CommitCursors { cursor: group.clone(), offsets: chunk.to_vec() };
                    commits.push((state.shard(), op));
                }
            }
        }
        let commits = Vec::from_iter(
            commits
                .into_iter()
                .map(|(shard, op)| catalog.change_in(local.shards.route(shard), op.into(), self.root)),
        );
        Ok(try_join_all(commits).await?.is_empty())
    }
}

fn cursor(state: &ShardState, id: StreamId, group: &CursorName) -> Option<CommittedOffset> {
    let offset = state.stream(id)?.cursors.get(group)?.offset;
    Some(CommittedOffset { offset, metadata: state.kafka().metadata.get(id, group).to_owned() })
}

/// An upper bound for the end of the last compaction pass. A restored stream may have the records of an image without its marks.
fn last_pass(state: &ShardState, id: StreamId, stream: &Stream) -> HybridTime {
    if let Some(image) = state.compaction().image(id) {
        return image.mark().finished;
    }
    // An untrim may take an image that is newer than its time.
    let restore = state.lineage().swap(id).filter(|swap| swap.mode != RestoreMode::Untrim);
    restore.map_or(stream.created, |swap| swap.as_of)
}

fn lost_input(stream: &Stream, group: &CursorName, problem: &str) -> Error {
    let message = format!(
        "group {:?} must process topic {} again, which {problem}",
        group.as_str(),
        stream.name.topic()
    );
    Error::new(Code::InvalidArgument, message)
}

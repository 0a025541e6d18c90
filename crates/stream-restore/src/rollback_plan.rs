//! Decides what a rollback does about the transactions that have committed since the restored time.

use std::collections::BTreeSet;

use duramen_api::{Code, Error, RestoreRequest, Result, StreamEvent, StreamRef, TopicRestorePlan};
use duramen_shards::query::StreamQuery as _;
use duramen_shards::query::stream::LiveId;
use duramen_streams::topics::consumers::subscribed_group;
use duramen_types::transaction::{Footprint, Rollback, RollbackRole};
use duramen_types::{HybridTime, RestoreMode, StreamEventKind, StreamName, counted};

use super::jobs::Jobs;
use super::linked_groups::LinkedGroups;
use super::links;
use super::plan::Source;
use super::planner::{Detail, before_swaps};
use super::sources::Sources;

#[derive(Default)]
pub(super) struct RollbackPlan {
    pub(super) role: Option<RollbackRole>,
    warnings: Vec<String>,
}

impl RollbackPlan {
    /// Finds and plans the linked topics and groups. Moves the source's time to before any earlier rollback that was swapping its topics in.
    pub(super) async fn new(jobs: &Jobs, request: &RestoreRequest, source: &mut Source) -> Result<Self> {
        let topic = &request.stream;
        let mode = request.effective_mode().released();
        if request.split_transactions || (mode == RestoreMode::Undelete && request.as_of.is_some()) {
            let found = links::find(&jobs.sources, topic, source.time).await;
            let may_split = found
                .map_or(request.split_transactions, |found| found.as_ref().is_some_and(links::has_others));
            let warning = "Transactions since that time have also changed other topics or groups, which keep their part.";
            let role = request.split_transactions.then_some(RollbackRole::Split);
            return Ok(Self { role, warnings: Vec::from_iter(may_split.then(|| warning.to_owned())) });
        }
        while mode == RestoreMode::Replace
            && let Some(footprint) = links::find(&jobs.sources, topic, source.time).await?
        {
            if links::has_others(&footprint) && !request.linked {
                return Err(would_split(topic, &footprint));
            }
            match before_any_swaps(&jobs.sources, topic, &footprint, source.time).await? {
                Some(earlier) => *source = jobs.sources.at_log_time(topic, earlier).await?,
                None => return Self::linked(jobs, request, source.time, footprint).await,
            }
        }
        let warning =
            "No transaction since that time links the topic to others, so only this topic is rolled back.";
        Ok(Self { role: None, warnings: Vec::from_iter(request.linked.then(|| warning.to_owned())) })
    }

    /// Plans every other topic and every group before anything changes.
    async fn linked(
        jobs: &Jobs,
        request: &RestoreRequest,
        time: HybridTime,
        footprint: Footprint,
    ) -> Result<Self> {
        let groups = LinkedGroups { sources: &jobs.sources, root: &request.stream, footprint: &footprint };
        let mut active = groups.find_active().await?;
        let mut warnings = Vec::new();
        for name in Vec::from_iter(footprint.topics.iter().filter(|name| **name != request.stream.name)) {
            let Some((mut member, source)) = member_request(&jobs.sources, request, name, time).await? else {
                continue;
            };
            if jobs.running(&member.stream).await?.is_some() {
                let message = format!(
                    "another restore of the linked topic {name} is running; wait for it, or cancel it"
                );
                return Err(Error::new(Code::StreamExists, message));
            }
            if member.effective_mode() == RestoreMode::Replace {
                active = active.or(subscribed_group(&jobs.sources.directory, &member.stream)
                    .await?
                    .map(|group| group.name));
            }
            member.dry_run = true;
            let discarded = jobs.start(&member, &source, Detail::Brief, None).await?.plan.restore.discarded;
            let discarded = counted(discarded.end.since(discarded.start), "record");
            warnings.push(match jobs.sources.states().query(&member.stream, LiveId).await? {
                Some(_) => format!("Topic {name} is rolled back too, and discards {discarded}."),
                None => format!("Topic {name} was deleted, and is brought back."),
            });
        }
        let offsets = groups.plan(time).await?;
        warnings.extend(footprint.groups.iter().map(|group| offsets.describe(group)));
        let read = BTreeSet::from_iter(offsets.offsets.keys().map(|(_, partition)| partition.topic()));
        warnings.extend(read.intersection(&footprint.topics).map(|name| {
            format!("Topic {name} is also an input. If other producers write to it, their later records are discarded, and not processed again.")
        }));
        warnings.extend(offsets.compacted.iter().map(|name| {
            format!("The input {name} was compacted since then, so only the latest record of each key is processed again.")
        }));
        if links::has_others(&footprint) {
            if request.effective_mode() == RestoreMode::Revert {
                warnings.push("Later trims of these topics are undone, and retention by age starts again in those partitions.".to_owned());
            }
            warnings.push(
                "Stop the applications first, because their transactional producers are fenced. Before they start again, delete the \
                 local state of Kafka Streams, and reset that of Flink.".to_owned(),
            );
        }
        if let Some(group) = active {
            let reason = format!("consumer group {:?} has members; stop them first", group.as_str());
            if !request.dry_run {
                return Err(Error::new(
                    Code::InvalidArgument,
                    format!("cannot roll the linked topics back, because {reason}"),
                ));
            }
            warnings.push(format!("The rollback can't begin now, because {reason}."));
        }
        let rollback = Rollback { footprint, offsets: offsets.offsets };
        Ok(Self { role: Some(RollbackRole::Root(Box::new(rollback))), warnings })
    }

    /// Whether other topics or groups are rolled back too.
    pub(super) fn has_others(&self) -> bool {
        matches!(&self.role, Some(RollbackRole::Root(rollback)) if links::has_others(&rollback.footprint))
    }

    pub(super) fn add_to(self, effects: &mut TopicRestorePlan) {
        effects.plan.warnings.splice(..0, self.warnings);
        if let Some(RollbackRole::Root(rollback)) = self.role {
            let Footprint { mut topics, groups } = rollback.footprint;
            topics.remove(&effects.plan.restore.stream.name);
            effects.linked_topics = topics.into_iter().map(String::from).collect();
            effects.linked_groups = groups.into_iter().map(String::from).collect();
        }
    }
}

/// The message names no topic, because the token may not cover them.
fn would_split(topic: &StreamRef, footprint: &Footprint) -> Error {
    let message = format!(
        "transactions since that time link topic {topic} to {} and {}; roll them all back with `linked` (--linked), or take back only \
         this part of each transaction with `split_transactions` (--split-transactions)",
        counted(footprint.topics.len() as u64 - 1, "other topic"),
        counted(footprint.groups.len() as u64, "group"),
    );
    Error::new(Code::InvalidArgument, message)
}

/// An earlier time, if a restore was swapping one of the topics in at `time`.
async fn before_any_swaps(
    sources: &Sources,
    root: &StreamRef,
    footprint: &Footprint,
    time: HybridTime,
) -> Result<Option<HybridTime>> {
    for name in &footprint.topics {
        let topic = StreamRef { tenant: root.tenant.clone(), name: name.clone() };
        let source = before_swaps(sources, &topic, sources.at_log_time(&topic, time).await?).await?;
        if source.time < time {
            return Ok(Some(source.time));
        }
    }
    Ok(None)
}

/// The rollback of another topic of the root's request. A topic that was created after `time` becomes empty, unless it is deleted.
pub(super) async fn member_request(
    sources: &Sources,
    root: &RestoreRequest,
    name: &StreamName,
    time: HybridTime,
) -> Result<Option<(RestoreRequest, Source)>> {
    let topic = StreamRef { tenant: root.stream.tenant.clone(), name: name.clone() };
    let mut source = sources.at_log_time(&topic, time).await?;
    if LiveId.evaluate(&source.state, &topic).is_none() {
        if sources.states().latest_of(&topic).await?.query(&topic, LiveId).is_none() {
            return Ok(None);
        }
        // The newest event comes first. If a restore has brought the topic back, it returns to its state before the deletion.
        let substitute = |event: StreamEvent| match event.kind {
            StreamEventKind::Created => Some(event.time),
            StreamEventKind::Deleted if event.time <= time => Some(event.just_before),
            _ => None,
        };
        let found = sources.history.find(&topic, substitute).await?;
        source = sources.at_log_time(&topic, found.unwrap_or(time)).await?;
    }
    let mut request = RestoreRequest::new(topic);
    request.mode = root.mode;
    request.linked = true;
    request.as_of = Some(source.time);
    request.rate = root.rate;
    request.restore_cursors = root.restore_cursors;
    Ok(Some((request, source)))
}

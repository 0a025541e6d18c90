//! Makes the mirrored topics follow the source's, and assigns their partitions. A change that would remove records becomes pending.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_client::ErrorCode;
use duramen_types::kafka::{MAX_PARTITIONS, TopicConfig};
use duramen_types::mirror::{
    Baseline, ChangeKind, MirrorStatus, PendingChange, StatusStep, Step, TopicCopy, TopicStep,
};
use duramen_types::{HybridTime, Offset, StreamName, counted};
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use kafka_protocol::ResponseError;
use tokio::time::Instant;

use super::Session;
use super::auto_accept::AutoAccept;
use super::deletions::Deletions;
use super::first_copy::store_baselines;
use super::positions::{Position, TopicFacts, Validation};
use super::promoted;
use super::restores::{self, Restores};
use super::uncopied::UncopiedTopics;
use crate::kafka::{Metadata, Partition, SourceTopic, is_same_id, topics};
use crate::settings::{self, DELETE_RETENTION_MS, Settings};
use crate::stored::pending_change;
use crate::{Error, Result, Status, baseline};

const CONCURRENT_TOPICS: usize = 8;
/// The number of sync intervals for which a topic must be unknown before it counts as deleted.
const INTERVALS_UNTIL_DELETED: u32 = 6;
const THEN_DELETED: &str = "; it was then deleted on Kafka";
const RECREATED: &str = "; Kafka now has a new topic of this name";

/// The source and the copy at one refresh.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) status: MirrorStatus,
    pub(super) metadata: Metadata,
    /// The topics that are being copied.
    pub(super) topics: BTreeMap<StreamName, TopicCopy>,
    pub(super) skipped: BTreeMap<String, String>,
    /// The topics that may have records which are not being copied, each with the reason.
    pub(super) obstacles: BTreeMap<StreamName, Error>,
    /// The topics that are deleted, excluded or skipped.
    pub(super) ended: BTreeSet<StreamName>,
    pub(super) restores: Restores,
    pub(super) has_topic_sync_points: bool,
}

impl View {
    /// Whether one of the copies was created after that time.
    pub(super) fn has_copy_after(&self, time: HybridTime) -> bool {
        self.topics.values().any(|copy| copy.partitions.values().all(|partition| partition.created > time))
    }
}

enum Outcome {
    /// The topic is copied. The baseline is present if it is newer than the view.
    Copied(TopicFacts, Option<Baseline>),
    Skipped(String),
    /// The topic's copy is frozen, and the mirror has nothing to copy under its name.
    Retained,
}

pub(super) struct Discovery<'a> {
    session: &'a Session<'a>,
    unknown_since: RefCell<BTreeMap<StreamName, Instant>>,
    /// The settings that Duramen has not stored, with their values.
    unsupported: RefCell<BTreeSet<(String, String)>>,
    auto_accept: AutoAccept,
    restores: Restores,
    has_defined: Cell<bool>,
    uncopied: UncopiedTopics,
    pub(super) deletions: Deletions,
}

impl<'a> Discovery<'a> {
    pub(super) fn new(session: &'a Session<'a>) -> Self {
        Self {
            session,
            unknown_since: RefCell::default(),
            unsupported: RefCell::default(),
            auto_accept: AutoAccept::default(),
            restores: Restores::default(),
            has_defined: Cell::default(),
            uncopied: UncopiedTopics::default(),
            deletions: Deletions::default(),
        }
    }

    pub(super) async fn refresh(&mut self) -> Result<View> {
        let Session { config, kafka, mirror, positions, .. } = self.session;
        positions.needs_refresh.set(false);
        if !positions.is_claimed.get() {
            mirror.change(Step::Claim).await?;
            positions.is_claimed.set(true);
        }
        let tails = positions.tails();
        // An acceptance deletes a copy before it ends the freeze, so this order never finds that copy without its freeze.
        let Status { stored: status, has_topic_sync_points, .. } = self.review_pending().await?;
        let topics = mirror.topics(None).await?;
        let metadata = kafka.metadata(None).await?;
        let mut view = View { status, topics, metadata, has_topic_sync_points, ..View::default() };
        self.unknown_since
            .get_mut()
            .retain(|name, _| view.topics.contains_key(name) && view.metadata.topic(name).is_err());

        let included = Vec::from_iter(
            view.metadata.topics.keys().filter(|name| config.includes_topic(name.as_str())).cloned(),
        );
        let without_baseline = store_baselines(self.session, &mut view, &included).await?;
        self.uncopied.review(mirror, &view).await?;
        let mut settings =
            topics::settings(kafka, &view.metadata.origin, &included, settings::is_copied).await?;
        // A restore stores its progress before it changes a setting. If it has ended, the settings may have been read too early.
        let mut restored = self.restores.reload(kafka, &view.metadata).await;
        restored.retain(|name| settings.contains_key(name));
        settings
            .extend(topics::settings(kafka, &view.metadata.origin, &restored, settings::is_copied).await?);
        view.restores = self.restores.clone();
        // A topic without settings is not copied.
        settings.extend(without_baseline.into_iter().map(|(name, error)| (name, Err(error))));
        let names = BTreeSet::from_iter(
            included.iter().chain(view.topics.keys()).chain(&view.status.promoted).cloned(),
        );
        let follow =
            async |name: &StreamName| (name.clone(), self.follow(&view, name, settings.get(name)).await);
        let outcomes: Vec<_> = stream::iter(names.difference(&view.status.promoted))
            .map(follow)
            .buffered(CONCURRENT_TOPICS)
            .collect()
            .await;
        if self.has_defined.take() {
            view.topics = mirror.topics(None).await?;
        }
        view.skipped = promoted::find_written(self.session, &view).await;
        for pattern in config.unused_patterns(&Vec::from_iter(names.iter().map(StreamName::as_str))) {
            view.skipped.insert(
                format!("topic {pattern:.300}"),
                "Kafka lists no such topic, or hides it for lack of the permission Describe".to_owned(),
            );
        }

        let mut copies = std::mem::take(&mut view.topics);
        let mut assigned = BTreeMap::new();
        for (name, outcome) in outcomes {
            match (outcome, copies.remove(&name).filter(TopicCopy::is_complete)) {
                (Ok(Outcome::Copied(facts, baseline)), Some(copy)) => {
                    view.status.baselines.extend(baseline.map(|baseline| (name.clone(), baseline)));
                    assigned.extend(positions_of(&view, &name, &copy, facts));
                    view.topics.insert(name, copy);
                }
                (Ok(Outcome::Copied(..)), None) => {
                    view.obstacles
                        .insert(name.clone(), Error::NotReady(format!("topic {name} is being created")));
                }
                (Ok(Outcome::Skipped(reason)), _) => {
                    view.skipped.insert(format!("topic {name}"), reason);
                    view.ended.insert(name);
                }
                (Ok(Outcome::Retained), _) => _ = view.ended.insert(name),
                (Err(error), _) => {
                    // A topic that is already behind doesn't justify extra refreshes.
                    if !view.status.cycles.behind.contains_key(&name) || matches!(error, Error::Duramen(_)) {
                        positions.note_error(&error);
                    }
                    view.obstacles.insert(name, error);
                }
            }
        }
        positions.assign(assigned, &tails);
        // The decisions about trims need the changes that were raised just now.
        view.status = mirror.status(None).await?.stored;
        Ok(view)
    }

    pub(super) async fn review_pending(&mut self) -> Result<Status> {
        self.auto_accept.review(self.session, &self.restores).await
    }

    async fn follow(
        &self,
        view: &View,
        name: &StreamName,
        settings: Option<&Result<Settings>>,
    ) -> Result<Outcome> {
        let mirror = &self.session.mirror;
        let freeze = view.status.freeze_of(name);
        let copy = view.topics.get(name);
        if !self.session.config.includes_topic(name.as_str()) {
            if freeze.is_none() {
                mirror
                    .set_pending(
                        &view.status,
                        name,
                        ChangeKind::Excluded,
                        Some(pending_change("the mirror's filters exclude it")),
                    )
                    .await?;
            }
            return Ok(Outcome::Retained);
        }
        let Some(settings) = settings else { return self.follow_missing(view, name).await };
        let source = view.metadata.topic(name)?;
        let is_unreadable = copy.is_none() && settings.as_ref().is_err_and(|error| !error.is_transient());
        if is_unreadable || matches!(freeze, Some(ChangeKind::Recreated | ChangeKind::Diverged)) {
            self.uncopied.watch(self.session, view, name).await?;
        }
        if let Some(copy) = copy {
            self.check_same_topic(view, name, copy, source).await?;
        }
        match freeze {
            // The same topic is back, and the last sync point may not cover it.
            Some(kind @ (ChangeKind::Deleted | ChangeKind::Excluded)) if copy.is_some() => {
                if view.has_topic_sync_points {
                    mirror.fall_behind([name.clone()].into()).await?;
                } else {
                    mirror.note(StatusStep::Reset).await?;
                }
                mirror.set_pending(&view.status, name, kind, None).await?
            }
            Some(kind) => return Err(self.frozen(name, kind)),
            None => {}
        }
        if source.partitions() > MAX_PARTITIONS {
            return Ok(Outcome::Skipped(format!("it has more than {MAX_PARTITIONS} partitions")));
        }
        let mut wanted = TopicConfig { partitions: source.partitions(), settings: settings.clone()? };
        let restore = view.restores.get(name);
        if settings::is_being_restored(&wanted.settings)
            || restore.is_some_and(|restore| restore.is_padding())
        {
            return Ok(Outcome::Skipped("a restore into it has not finished".to_owned()));
        }
        let mut baseline = None;
        if let Some(restore) = restore {
            restore.replace_temporary_settings(&mut wanted.settings);
            baseline = restores::prepare_copy(self.session, view, name, copy, restore).await?;
        }
        let may_be_compacted =
            wanted.is_compacted() || copy.is_some_and(|copy| copy.topic.config.is_or_was_compacted());
        let is_copy_compacted = copy.map_or(may_be_compacted, |copy| copy.topic.config.is_or_was_compacted());
        let is_first_copy = view.status.baselines.contains_key(name);
        let retention =
            Duration::from_millis(settings::limit(&wanted.settings, DELETE_RETENTION_MS).unwrap_or(u64::MAX));
        match self.define(view, name, source, wanted).await {
            Err(error) if error.has_code(ErrorCode::StreamExists) => {
                Ok(Outcome::Skipped("Duramen has another stream of this name".to_owned()))
            }
            result => result.map(|()| {
                let facts = TopicFacts {
                    id: source.id,
                    tombstone_retention: may_be_compacted.then_some(retention),
                    needs_every_record: !is_copy_compacted && !is_first_copy,
                };
                Outcome::Copied(facts, baseline)
            }),
        }
    }

    fn frozen(&self, name: &StreamName, kind: ChangeKind) -> Error {
        let what =
            format!("topic {name} is frozen ({kind}), so Kafka's topic of that name is not being copied");
        if self.session.config.accepts_changes_of(name.as_str()) && !self.auto_accept.keeps(name) {
            return Error::NotReady(what);
        }
        Error::rejected(what, "restore what you need from the copy, and then run `duramenctl mirror accept`")
    }

    /// What each reachable broker says about a topic. A single one may have stale metadata.
    async fn ask_all_brokers(&self, view: &View, name: &StreamName) -> Result<Vec<Result<SourceTopic>>> {
        let ask = async |broker: &String| {
            self.session.kafka.metadata_at(broker, Some(std::slice::from_ref(name))).await
        };
        let responses = join_all(view.metadata.brokers.iter().map(ask)).await.into_iter().flatten();
        let found = Vec::from_iter(responses.map(|metadata| metadata.topic(name).cloned()));
        if found.is_empty() { Err(Error::NotReady("no broker is reachable".to_owned())) } else { Ok(found) }
    }

    /// Decides what happens to a copy whose topic is not in the source's list. That list also omits the topics for which a permission is
    /// missing.
    async fn follow_missing(&self, view: &View, name: &StreamName) -> Result<Outcome> {
        let mirror = &self.session.mirror;
        // An operator must not accept a replacement that no longer exists.
        if let Some((kind @ (ChangeKind::Recreated | ChangeKind::Diverged), freeze)) =
            view.status.pending_of(name).find(|(kind, _)| kind.freezes())
        {
            let responses = self.ask_all_brokers(view, name).await?;
            if responses.iter().all(|found| {
                found.as_ref().is_err_and(|error| error.is(ResponseError::UnknownTopicOrPartition))
            }) {
                self.uncopied.report_deletion(mirror, view, name).await?;
                let earlier = freeze.detail.trim_end_matches(RECREATED);
                // A diverged copy keeps its kind, because it must not thaw if the same topic returns.
                let (kind, detail) = match kind {
                    ChangeKind::Diverged => {
                        (kind, format!("{}{THEN_DELETED}", earlier.trim_end_matches(THEN_DELETED)))
                    }
                    _ => (ChangeKind::Deleted, earlier.to_owned()),
                };
                let change = PendingChange { offsets: freeze.offsets.clone(), ..pending_change(detail) };
                mirror.set_pending(&view.status, name, kind, Some(change)).await?;
            }
        }
        if view.status.freeze_of(name).is_some_and(|kind| kind != ChangeKind::Excluded) {
            return Ok(Outcome::Retained);
        }
        let since = self.unknown_since.borrow_mut().remove(name).unwrap_or_else(Instant::now);
        for found in self.ask_all_brokers(view, name).await? {
            match found {
                Err(error) if error.is(ResponseError::UnknownTopicOrPartition) => {}
                found => return found.and(Err(disagreement(name))),
            }
        }
        self.unknown_since.borrow_mut().insert(name.clone(), since);
        if since.elapsed() < self.session.config.sync_interval * INTERVALS_UNTIL_DELETED {
            return Err(Error::NotReady(format!("topic {name} has disappeared from Kafka")));
        }
        let change = pending_change(self.deletions.report(mirror, view, name).await?);
        mirror
            .set_pending(&view.status, name, ChangeKind::Deleted, Some(change))
            .await
            .map(|()| Outcome::Retained)
    }

    async fn check_same_topic(
        &self,
        view: &View,
        name: &StreamName,
        copy: &TopicCopy,
        source: &SourceTopic,
    ) -> Result {
        let freeze = view.status.freeze_of(name);
        let has_shrunk = |found: &SourceTopic| found.partitions() < copy.topic.config.partitions;
        let is_new = |found: &SourceTopic| match found.id.is_nil() {
            true => has_shrunk(found) || freeze == Some(ChangeKind::Deleted),
            false => !is_same_id(found.id, settings::source_id(&copy.topic.config)),
        };
        if !is_new(source) {
            return if has_shrunk(source) { Err(disagreement(name)) } else { Ok(()) };
        }
        if freeze != Some(ChangeKind::Recreated) {
            if !self.ask_all_brokers(view, name).await?.iter().all(|found| found.as_ref().is_ok_and(is_new)) {
                return Err(disagreement(name));
            }
            let earlier = view
                .status
                .pending_of(name)
                .find(|(kind, _)| kind.freezes())
                .map(|(_, change)| change.detail.clone());
            let earlier = match earlier {
                Some(detail) => detail,
                None => self.deletions.report(&self.session.mirror, view, name).await?,
            };
            let change = pending_change(format!("{earlier}{RECREATED}"));
            self.session.mirror.set_pending(&view.status, name, ChangeKind::Recreated, Some(change)).await?;
        }
        Err(self.frozen(name, ChangeKind::Recreated))
    }

    /// Creates or changes the copy, unless it is up to date.
    async fn define(
        &self,
        view: &View,
        name: &StreamName,
        source: &SourceTopic,
        mut wanted: TopicConfig,
    ) -> Result {
        let mirror = &self.session.mirror;
        let copy = view.topics.get(name);
        wanted
            .settings
            .retain(|name, value| !self.unsupported.borrow().contains(&(name.clone(), value.clone())));
        let factor = source.replication_factor.max(1).to_string();
        if let Some(copy) = copy {
            let stored = &copy.topic.config;
            self.defer_settings(view, name, &stored.settings, &mut wanted.settings).await?;
            let is_current = wanted
                == TopicConfig { partitions: stored.partitions, settings: settings::of_kafka(stored) }
                && stored.settings.get(TopicConfig::REPLICATION_FACTOR) == Some(&factor)
                && settings::source_id(stored) == source.id;
            if is_current {
                return Ok(());
            }
        }
        wanted.settings.insert(TopicConfig::REPLICATION_FACTOR.to_owned(), factor);
        wanted.settings.insert(TopicConfig::MIRROR_SOURCE.to_owned(), source.id.to_string());
        let existing = copy.and_then(|copy| Some(copy.partitions.get(&0)?.id));
        mirror
            .change(Step::Topic(
                name.clone(),
                TopicStep::Define { existing, config: Default::default(), topic: wanted.clone() },
            ))
            .await?;
        self.has_defined.set(true);
        if copy.is_none() {
            self.session.notice(
                "topic",
                format!("copying topic {name} with {}", counted(u64::from(wanted.partitions), "partition")),
            );
        }
        if let Some(stored) = mirror.client.topic_copy(name, None).await? {
            for (setting, value) in wanted
                .settings
                .into_iter()
                .filter(|(setting, _)| !stored.topic.config.settings.contains_key(setting))
            {
                self.session.notice("setting", format!("topic {name}: {setting}={value:.200} is not copied, because Duramen doesn't support it"));
                self.unsupported.borrow_mut().insert((setting, value));
            }
        }
        Ok(())
    }

    /// Replaces the destructive ones of the `wanted` settings, and makes them pending.
    async fn defer_settings(
        &self,
        view: &View,
        name: &StreamName,
        ours: &Settings,
        wanted: &mut Settings,
    ) -> Result {
        let mut deferred = Settings::new();
        let mut changes = Vec::new();
        for (setting, substitute) in settings::substitutes(ours, wanted) {
            changes.push(format!("{setting} is {} on Kafka, but {substitute} in the copy", wanted[&setting]));
            deferred.extend(wanted.insert(setting.clone(), substitute).map(|value| (setting, value)));
        }
        let detail = format!("Kafka's retention or cleanup policy has changed; {}", changes.join("; "));
        let change = PendingChange { settings: deferred, ..pending_change(detail) };
        self.session
            .mirror
            .set_pending(&view.status, name, ChangeKind::Settings, (!changes.is_empty()).then_some(change))
            .await
    }
}

fn disagreement(name: &StreamName) -> Error {
    Error::NotReady(format!("the brokers disagree about topic {name}"))
}

/// The stored positions of the partitions that have a leader.
fn positions_of(
    view: &View,
    name: &StreamName,
    copy: &TopicCopy,
    topic: TopicFacts,
) -> Vec<(Partition, Position)> {
    let positions = copy.partitions.iter().filter_map(|(index, stored)| {
        let partition = Partition::new(name, *index);
        let position = Position {
            stream: stored.id,
            topic,
            leader: view.metadata.leader(&partition).ok()?.clone(),
            tail: stored.offsets.end,
            mark: stored.mark,
            baseline: view
                .status
                .baselines
                .get(name)
                .map_or(Offset::ZERO, |stored| baseline::first_uncopied(stored, topic.id, *index)),
            validation: Validation::Epoch,
            confirmed: None,
            caught_up: view.status.sync_point_of(name).unwrap_or_default().max(stored.created),
            is_suspended: false,
            error: None,
        };
        Some((partition, position))
    });
    positions.collect()
}

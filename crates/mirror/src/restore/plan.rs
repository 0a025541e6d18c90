//! Decides what a restore does, and rejects one that would lose or mix records. It changes nothing.

mod append;
mod groups;
mod settings;
mod source;
mod target;

use std::rc::Rc;

use duramen_types::mirror::{MirrorName, TopicCopy};
use duramen_types::{StreamName, listed};
use futures::{StreamExt as _, stream};
use uuid::Uuid;

use self::groups::KafkaGroups;
use super::acls::AclRestore;
use super::catalog::Catalog;
use super::job::{CONCURRENT_TOPICS, Job, TopicRestore};
use super::progress::{Mode, Phase, Progress, TopicProgress};
use super::request::Request;
use super::selection::{self, Existing, Selected};
use super::source::SourceTopic;
use super::target::Target;
use super::{RestorePlan, preflight};
use crate::coverage::MAX_LISTED_TOPICS;
use crate::kafka::Kafka;
use crate::{Backup, Config, Error, Result, Status};

/// What the plans of all topics share.
struct Context<'a> {
    config: &'a Config,
    request: &'a Request,
    catalog: Catalog<'a>,
    kafka: &'a Rc<Kafka>,
    groups: KafkaGroups<'a>,
    /// The request's description.
    description: String,
    producer_id: u64,
    producer_epoch: u16,
}

/// One topic's plan while it is being made.
struct Draft<'a> {
    context: &'a Context<'a>,
    restore: TopicRestore,
    copy: TopicCopy,
    /// The copy's mirror, with its status at the restored time.
    mirror: Option<(MirrorName, &'a Status)>,
    /// The id of the topic on Kafka, if that exists.
    topic_id: Option<Uuid>,
    /// The progress of an earlier restore into that topic, which this one doesn't continue.
    earlier: Option<Progress>,
}

pub(super) async fn prepare(backup: Rc<dyn Backup>, config: &Config, request: Request) -> Result<Job> {
    request.check()?;
    let kafka = Rc::new(Kafka::connect(&config.kafka).await?);
    preflight::check_apis(&kafka).await?;
    let mut existing = selection::on_kafka(&kafka, &request).await?;
    let description = request.describe(backup.tenant());
    let last_phase = if request.restores_acls { Phase::Acls } else { Phase::Verified };
    let stored = existing.values().filter_map(|topic| Some(&topic.progress.as_ref()?.topic));
    let interrupted = stored.filter(|stored| stored.request == description && stored.phase <= last_phase);
    let interrupted = interrupted.map(|stored| (stored.as_of, stored.producer_id)).max();

    let as_of = interrupted.map(|(time, _)| time).or(request.options.as_of.as_ref().map(|(time, _)| *time));
    let catalog = Catalog::open(&*backup, as_of).await?;
    let selected = selection::in_backup(&catalog, config, &request).await?;
    let producer = match interrupted {
        Some((_, producer_id)) => Ok((producer_id, 0)),
        None if request.only_groups.is_some() => Ok((0, 0)),
        None => preflight::new_producer(&kafka).await,
    };
    // Kafka denies a producer id to a user who may write no topic, so the errors of the topics come first.
    let (producer_id, producer_epoch) = match &producer {
        Err(error) if error.is_denied() => (0, 0),
        producer => producer.clone()?,
    };
    let groups = KafkaGroups::list(&kafka).await?;
    let context = Context {
        config,
        request: &request,
        catalog,
        kafka: &kafka,
        groups,
        description,
        producer_id,
        producer_epoch,
    };

    let plan = |(name, selected): (StreamName, Selected)| {
        let existing = existing.remove(request.target_of(&name));
        let context = &context;
        async move { (name.clone(), Box::pin(plan_topic(context, name, selected, existing)).await) }
    };
    let mut drafts =
        unless_rejected(stream::iter(selected).map(plan).buffered(CONCURRENT_TOPICS).collect().await)?;
    producer?;
    if request.only_groups.is_some() {
        drafts.retain(|draft| !draft.restore.groups.is_empty());
        if drafts.is_empty() {
            return Err(Error::rejected(
                "no such group has offsets in these topics",
                "check the pattern and the time",
            ));
        }
    }
    groups::check_no_output_is_missing(&drafts)?;
    let mirrors =
        Vec::from_iter(drafts.iter().map(|draft| draft.mirror.as_ref().map(|(name, _)| name.clone())));
    let topics = Vec::from_iter(drafts.into_iter().map(|draft| draft.restore));
    let mut acls = None;
    if request.restores_acls {
        acls = Some(Box::pin(AclRestore::plan(&context.catalog, &kafka, &request, &mirrors, &topics)).await?);
    }
    drop(context);
    Ok(Job { backup, kafka, request, topics, acls })
}

/// Returns the first error if there is any, with the names of the other rejected topics.
fn unless_rejected<'a>(results: Vec<(StreamName, Result<Draft<'a>>)>) -> Result<Vec<Draft<'a>>> {
    let rejected = results.iter().filter(|(_, result)| result.is_err());
    let others = listed(rejected.skip(1).map(|(name, _)| name), MAX_LISTED_TOPICS);
    let drafts: Result<Vec<_>> = results.into_iter().map(|(_, result)| result).collect();
    match (drafts, others) {
        (Err(Error::Rejected { what, advice }), Some(others)) => {
            Err(Error::rejected(format!("{what} (also rejected: {others})"), advice))
        }
        (drafts, _) => drafts,
    }
}

async fn plan_topic<'a>(
    context: &'a Context<'a>,
    name: StreamName,
    selected: Selected,
    existing: Option<Existing>,
) -> Result<Draft<'a>> {
    let mut draft = Draft::new(context, name, selected, existing)?;
    if context.request.only_groups.is_some() {
        target::find_follower(&mut draft).await?;
        groups::plan_only_groups(&mut draft).await?;
        return Ok(draft);
    }
    source::check(&mut draft).await?;
    target::find_follower(&mut draft).await?;
    if context.request.mode == Mode::Append {
        append::plan(&mut draft).await?;
    } else {
        groups::choose_cursors(&mut draft).await?;
        source::choose_records(&mut draft).await?;
        target::plan(&mut draft).await?;
        settings::choose(&mut draft).await?;
        groups::plan(&mut draft).await?;
    }
    preflight::check(&draft.restore).await?;
    Ok(draft)
}

impl<'a> Draft<'a> {
    fn new(
        context: &'a Context<'a>,
        source: StreamName,
        Selected { mirror, copy }: Selected,
        existing: Option<Existing>,
    ) -> Result<Self> {
        let Context { request, catalog, kafka, .. } = context;
        let target = Target::new(kafka, request.target_of(&source));
        let topic_id = existing.as_ref().map(|existing| existing.id);
        let mut earlier = existing.and_then(|existing| existing.progress);
        let own = earlier.take_if(|stored| {
            let TopicProgress { request, producer_id, phase, .. } = &stored.topic;
            *request == context.description
                && *producer_id == context.producer_id
                && *phase != Phase::Cancelled
        });
        if let Some(other) =
            earlier.as_ref().filter(|other| other.is_unfinished() && !request.options.truncate)
        {
            return Err(Error::rejected(
                format!("topic {} has an unfinished restore of {}", target.name, other.topic.request),
                "repeat that command to continue it, or abandon it with --cancel",
            ));
        }
        let plan = RestorePlan {
            source,
            topic: target.name.clone(),
            cluster_id: kafka.cluster_id().to_owned(),
            as_of: catalog.as_of,
            sync_point: None,
            partitions: copy.topic.config.partitions,
            offsets: 0,
            replication_factor: None,
            truncated_offsets: 0,
            is_resumed: own.is_some(),
            settings: Default::default(),
            groups: Vec::new(),
            warnings: Vec::new(),
            mirror_of_target: None,
        };
        let progress = own.unwrap_or_else(|| {
            let topic = TopicProgress {
                request: context.description.clone(),
                as_of: catalog.as_of,
                producer_id: context.producer_id,
                mode: request.mode,
                is_created: topic_id.is_none(),
                ..TopicProgress::default()
            };
            Progress { topic, ..Progress::default() }
        });
        let mirror = mirror.map(|name| {
            let status = &catalog.then[&name];
            (name, status)
        });
        Ok(Self {
            context,
            restore: TopicRestore::new(target, plan, progress),
            copy,
            mirror,
            topic_id,
            earlier,
        })
    }

    fn plan(&mut self) -> &mut RestorePlan {
        &mut self.restore.plan
    }

    fn progress(&mut self) -> &mut Progress {
        self.restore.progress.get_mut()
    }

    fn source(&self) -> SourceTopic<'_> {
        SourceTopic {
            backup: self.context.catalog.backup,
            name: &self.restore.plan.source,
            as_of: self.restore.plan.as_of,
            before_timestamp: self.context.request.options.before_timestamp,
        }
    }

    /// The epoch of each partition's first batch. A topic that was cancelled while the others continue has used this producer before.
    fn first_epoch(&self) -> u16 {
        let earlier =
            self.earlier.iter().filter(|earlier| earlier.topic.producer_id == self.context.producer_id);
        let used = earlier
            .flat_map(|earlier| earlier.partitions.values())
            .map(|partition| partition.checkpoint.epoch);
        used.max().map_or(self.context.producer_epoch, |epoch| epoch.saturating_add(1))
    }

    fn warn(&mut self, warning: impl Into<String>) {
        self.plan().warnings.push(warning.into());
    }

    /// Fails, unless the operator has accepted the risk.
    fn require_force(&mut self, what: String, advice: &'static str) -> Result {
        if !self.context.request.options.force && !self.restore.plan.is_resumed {
            return Err(Error::rejected(what, advice));
        }
        self.warn(what);
        Ok(())
    }
}

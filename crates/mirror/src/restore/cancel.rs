//! Abandons unfinished restores. It deletes no record that they have not written.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use duramen_types::Offset;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::job::CONCURRENT_TOPICS;
use super::progress::{Mode, Phase, Progress};
use super::request::Request;
use super::scanner::Scanner;
use super::selection;
use super::target::Target;
use super::topic_settings::TopicSettings;
use crate::kafka::Kafka;
use crate::settings::has_policy;
use crate::{Config, Error, Result};

/// The cancellation of one topic's restore.
#[derive(Debug)]
pub(super) struct Cancellation {
    pub(super) target: Target,
    /// The restore's progress, with each checkpoint moved past its last batch.
    pub(super) progress: Progress,
    /// The offsets between the restore's first and last record in each partition.
    pub(super) written: BTreeMap<u32, Range<Offset>>,
    pub(super) deletes_topic: bool,
    pub(super) warnings: Vec<String>,
}

pub(super) async fn plan(config: &Config, request: &Request) -> Result<Vec<Cancellation>> {
    request.check()?;
    let kafka = Rc::new(Kafka::connect(&config.kafka).await?);
    let existing = selection::on_kafka(&kafka, request).await?.into_iter();
    let unfinished =
        existing.filter_map(|(name, topic)| Some((name, topic.progress.filter(Progress::is_unfinished)?)));
    let plans = stream::iter(unfinished)
        .map(|(name, progress)| Cancellation::plan(Target::new(&kafka, &name), progress));
    let plans: Vec<_> = plans.buffered(CONCURRENT_TOPICS).try_collect().await?;
    if plans.is_empty() {
        return Err(Error::rejected(
            "none of these topics has an unfinished restore",
            "check the names, and --as",
        ));
    }
    Ok(plans)
}

impl Cancellation {
    async fn plan(target: Target, progress: Progress) -> Result<Self> {
        let mut cancellation =
            Self { target, progress, written: BTreeMap::new(), deletes_topic: false, warnings: Vec::new() };
        let has_foreign_records = cancellation.scan().await?;
        let Self { target, progress, written, .. } = &cancellation;
        let deletes_topic = progress.topic.is_created && !has_foreign_records;
        let mut warnings = Vec::new();
        if deletes_topic {
            target.check_may_delete().await?;
        } else {
            let settings = TopicSettings(target);
            settings.validate(progress.topic.original.clone()).await?;
            let mut later = settings.read().await?.effective;
            later.extend(
                progress
                    .topic
                    .original
                    .iter()
                    .filter_map(|(name, value)| Some((name.clone(), value.clone()?))),
            );
            if has_policy(&later, "compact") && !written.is_empty() {
                warnings.push(format!(
                    "compaction will replace newer values of {} with the restored ones; to avoid that, let the restore finish",
                    target.name
                ));
            }
            if progress.topic.mode == Mode::Replace && !progress.topic.is_created {
                warnings.push(format!(
                    "a mirror of {} keeps a pending trim for this restore; don't accept it before another restore has finished",
                    target.name
                ));
            }
        }
        Ok(Self { deletes_topic, warnings, ..cancellation })
    }

    /// Finds the restore's batches, and returns whether the topic has any other records behind the bases.
    async fn scan(&mut self) -> Result<bool> {
        let Progress { topic, partitions } = &mut self.progress;
        // A partition that was added since has only foreign records.
        let bounds = self.target.bounds().await?;
        let mut has_foreign =
            bounds.iter().any(|(index, offsets)| !partitions.contains_key(index) && !offsets.is_empty());
        let is_padding = topic.mode == Mode::KeepOffsets && topic.phase <= Phase::Padding;
        for (index, partition) in partitions {
            let start = if is_padding { Offset::ZERO } else { partition.base };
            if topic.is_created {
                let mut scanner = Scanner::open(&self.target, topic, *index, start..Offset::MAX).await?;
                while scanner.next_own().await?.is_some() {}
                has_foreign |= scanner.foreign.records > 0 || partition.first_foreign.is_some();
            }
            let mut end = bounds[index].end;
            if !is_padding {
                let unknown = partition.checkpoint.target..Offset::MAX;
                Scanner::open(&self.target, topic, *index, unknown)
                    .await?
                    .advance(&mut partition.checkpoint)
                    .await?;
                end = partition.checkpoint.target;
            }
            let written = start.max(bounds[index].start)..end;
            if !written.is_empty() {
                self.written.insert(*index, written);
            }
        }
        Ok(has_foreign)
    }

    pub(super) async fn apply(&mut self) -> Result {
        // A producer may have written while the operator read the plan.
        let has_foreign_records = self.scan().await?;
        self.deletes_topic &= !has_foreign_records;
        if self.deletes_topic {
            return self.target.delete().await;
        }
        TopicSettings(&self.target).apply(self.progress.topic.original.clone()).await?;
        self.progress.topic.phase = Phase::Cancelled;
        self.target.save(&self.progress).await
    }
}

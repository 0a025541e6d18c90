//! Reads a restored partition back, compares it with the copy, and maps the offsets.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::Offset;
use duramen_types::batch::{Record, TimestampType};

use super::MappedRange;
use super::job::TopicRestore;
use super::progress::{Mode, Phase};
use super::scanner::{Foreign, START_AGAIN, Scanner};
use super::source::{Source, SourceTopic};
use super::survey::{Survey, batch_bytes};
use crate::kafka::Partition;
use crate::settings::has_policy;
use crate::{Error, Result};

/// A longer run of records is reported in parts, so that the progress advances.
const MAX_RUN_RECORDS: u64 = 10_000;

/// A partition whose restored records are on Kafka.
#[derive(Debug, Default)]
pub(super) struct Verified {
    pub(super) survey: Survey,
    pub(super) foreign: Foreign,
    /// The offset after the last restored record on Kafka, or else the base.
    end: Offset,
    /// The translated offsets of the cursors that precede a restored record.
    cursors: BTreeMap<Offset, Offset>,
}

impl Verified {
    /// The offset on Kafka of a group's next restored record.
    pub(super) fn translate(&self, cursor: Offset) -> Offset {
        self.cursors.get(&cursor).copied().unwrap_or(self.end)
    }
}

pub(super) struct Verifier<'a> {
    partition: Partition,
    source: Source<'a>,
    report: &'a dyn Fn(MappedRange) -> Result,
    /// Compaction or retention may have removed restored records.
    allows_missing: bool,
    batch_bytes: usize,
    untranslated: BTreeSet<Offset>,
    /// The last matched records, which are not reported yet.
    run: Option<MappedRange>,
    verified: Verified,
}

impl<'a> Verifier<'a> {
    pub(super) async fn run(
        topic: &'a TopicRestore,
        source: SourceTopic<'a>,
        index: u32,
        report: &'a dyn Fn(MappedRange) -> Result,
    ) -> Result<Verified> {
        let (progress, stored) = {
            let progress = topic.progress.borrow();
            (progress.topic.clone(), progress.partitions[&index].clone())
        };
        let is_append = progress.mode == Mode::Append;
        let partition = topic.target.partition(index);
        let cursors = topic.groups.values().filter_map(|offsets| offsets.get(&partition));
        let mut verifier = Self {
            source: source.open(index, &stored, stored.first),
            report,
            allows_missing: progress.phase >= Phase::Verified
                || progress.keeps_compaction
                || (is_append && has_policy(&progress.settings, "compact")),
            batch_bytes: batch_bytes(&progress.settings),
            untranslated: cursors.map(|committed| committed.offset).collect(),
            run: None,
            verified: Verified { end: stored.base, ..Verified::default() },
            partition,
        };

        // Once the settings are back, the topic's producers may run again.
        let is_in_use =
            is_append || (progress.phase >= Phase::Verified && stored.checkpoint.target > stored.base);
        let end = if is_in_use { stored.checkpoint.target } else { Offset::MAX };
        let mut scanner = Scanner::open(&topic.target, &progress, index, stored.base..end).await?;
        while let Some((batch, _)) = scanner.next_own().await? {
            if batch.count == 0 {
                continue;
            }
            let opened = batch.open()?;
            let is_restamped = is_append && opened.timestamp_type() == TimestampType::Arrival;
            for record in &opened.records(batch.offsets.start)? {
                let record = record?;
                verifier.find(record.offset, record.to_record(), is_restamped).await?;
            }
        }
        verifier.finish(scanner.foreign).await
    }

    /// Advances the source to a record that Kafka has.
    async fn find(&mut self, offset: Offset, mut found: Record, is_restamped: bool) -> Result {
        while let Some(expected) = self.source.next().await? {
            self.verified.survey.add(&expected, self.batch_bytes);
            if is_restamped {
                found.timestamp = expected.record.timestamp;
            }
            if found == expected.record {
                return self.map(expected.offset, offset);
            } else if !self.allows_missing {
                break;
            }
        }
        Err(self.invalid(&format!("has a duplicate or a wrong record at offset {offset}")))
    }

    fn map(&mut self, source: Offset, target: Offset) -> Result {
        while let Some(cursor) = self.untranslated.first().copied().filter(|cursor| *cursor <= source) {
            self.untranslated.remove(&cursor);
            self.verified.cursors.insert(cursor, target);
        }
        let is_adjacent = std::mem::replace(&mut self.verified.end, target.next()) == target;
        if let Some(run) = &mut self.run
            && is_adjacent
            && run.source.end == source
            && source.since(run.source.start) < MAX_RUN_RECORDS
        {
            run.source.end = source.next();
            return Ok(());
        }
        let next = MappedRange { partition: self.partition.index, source: source..source.next(), target };
        self.run.replace(next).map_or(Ok(()), self.report)
    }

    async fn finish(mut self, foreign: Foreign) -> Result<Verified> {
        while let Some(missing) = self.source.next().await? {
            if !self.allows_missing {
                return Err(
                    self.invalid(&format!("lacks the record that has offset {} in the copy", missing.offset))
                );
            }
            self.verified.survey.add(&missing, self.batch_bytes);
        }
        self.run.take().map_or(Ok(()), self.report)?;
        let end = self.source.end();
        (self.report)(MappedRange {
            partition: self.partition.index,
            source: end..end,
            target: self.verified.end,
        })?;
        Ok(Verified { foreign, ..self.verified })
    }

    fn invalid(&self, problem: &str) -> Error {
        Error::rejected(format!("{} {problem}, so the restore is invalid", self.partition), START_AGAIN)
    }
}

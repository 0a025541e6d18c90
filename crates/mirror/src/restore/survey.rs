//! What one pass over a partition's restored records tells about them, and the retention that they need.

use std::ops::Range;

use duramen_types::{Clock as _, Offset, StreamName, SystemClock};

use super::source::{Source, SourceRecord};
use crate::Result;
use crate::settings::{MAX_MESSAGE_BYTES, RETENTION_BYTES, RETENTION_MS, Settings, has_policy, limit};

/// Before compression.
const MAX_BATCH_BYTES: u64 = 512 << 10;
/// How long Kafka keeps the oldest restored record at least.
const GRACE_MS: u64 = 24 * 3600 * 1000;

/// The size up to which a restore fills its batches. Compression can enlarge a batch.
pub(super) fn batch_bytes(settings: &Settings) -> usize {
    let limits =
        [MAX_MESSAGE_BYTES, "segment.bytes"].map(|name| limit(settings, name).map(|bytes| bytes / 2));
    limits.into_iter().flatten().fold(MAX_BATCH_BYTES, u64::min) as usize
}

pub(super) fn now_ms() -> u64 {
    SystemClock::new().now().as_micros() / 1000
}

#[derive(Debug, Clone, Default)]
pub(super) struct Survey {
    pub(super) records: u64,
    /// About their size before compression.
    pub(super) bytes: u64,
    /// The last records whose offsets are consecutive.
    pub(super) last_run: Range<Offset>,
    /// The smallest and the largest timestamp.
    pub(super) timestamps: Option<(u64, u64)>,
    /// The largest timestamp of the first batch. Kafka deletes segments in order, each by its largest timestamp.
    first_timestamp: Option<u64>,
}

impl Survey {
    pub(super) async fn of(source: &mut Source<'_>, batch_bytes: usize) -> Result<Self> {
        let mut survey = Self::default();
        while let Some(record) = source.next().await? {
            survey.add(&record, batch_bytes);
        }
        Ok(survey)
    }

    pub(super) fn add(&mut self, next: &SourceRecord, batch_bytes: usize) {
        self.records += 1;
        self.bytes += next.weight() as u64;
        if self.last_run.end != next.offset {
            self.last_run.start = next.offset;
        }
        self.last_run.end = next.offset.next();

        let Ok(timestamp) = u64::try_from(next.record.timestamp) else { return };
        let (smallest, largest) = self.timestamps.unwrap_or((timestamp, timestamp));
        self.timestamps = Some((smallest.min(timestamp), largest.max(timestamp)));
        if self.first_timestamp.is_none() || self.bytes <= batch_bytes as u64 {
            self.first_timestamp = self.first_timestamp.max(Some(timestamp));
        }
    }
}

/// Raises a topic's limits so that Kafka keeps the restored records. It only warns about a value that the operator has chosen.
pub(super) struct Retention<'a> {
    pub(super) topic: &'a StreamName,
    pub(super) settings: &'a mut Settings,
    pub(super) chosen: &'a Settings,
    pub(super) warnings: &'a mut Vec<String>,
}

impl Retention<'_> {
    /// With `is_shared`, the partitions have other records too, which may already take up the size limit.
    pub(super) fn fit<'s>(&mut self, surveys: impl Iterator<Item = &'s Survey> + Clone, is_shared: bool) {
        if !has_policy(self.settings, "delete") {
            return;
        }
        let oldest = surveys.clone().filter_map(|survey| survey.first_timestamp).min();
        if let Some((retention, oldest)) = limit(self.settings, RETENTION_MS).zip(oldest) {
            let age = now_ms().saturating_sub(oldest);
            if self.chosen.contains_key(RETENTION_MS) {
                if age > retention {
                    self.warn("Kafka will delete the restored records that are older than retention.ms");
                }
            } else if age + GRACE_MS > retention {
                self.raise(RETENTION_MS, retention, age + GRACE_MS, "the oldest records stay for a day");
            }
        }

        let largest = surveys.map(|survey| survey.bytes).max().unwrap_or_default();
        let Some(size_limit) = limit(self.settings, RETENTION_BYTES) else { return };
        if largest <= if is_shared { 0 } else { size_limit } {
            return;
        }
        if self.chosen.contains_key(RETENTION_BYTES) {
            self.warn("Kafka may delete the oldest restored records, because of retention.bytes");
        } else {
            self.raise(
                RETENTION_BYTES,
                size_limit,
                size_limit.saturating_add(largest),
                "all restored records stay",
            );
        }
    }

    fn raise(&mut self, name: &str, old: u64, new: u64, purpose: &str) {
        self.settings.insert(name.to_owned(), new.to_string());
        self.warn(&format!("{name} is raised to {new}, so that {purpose}; set it back to {old} later"));
    }

    fn warn(&mut self, text: &str) {
        self.warnings.push(format!("topic {}: {text}", self.topic));
    }
}

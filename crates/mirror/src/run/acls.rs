//! Copies the source's ACLs into the mirror's ACL topic.

use std::time::Duration;

use duramen_types::batch::{Batch, BatchBuilder, Limits, Options, Record};
use duramen_types::kafka::TopicConfig;
use duramen_types::mirror::{
    AclStatus, ChangeKind, CopiedBatches, CycleStep, SourceMark, Step, TopicCopy, TopicStep, acl_topic,
};
use duramen_types::{Clock as _, StreamName, SystemClock};
use tokio::time::Instant;

use super::Session;
use super::discovery::View;
use crate::acls::{self, Bindings};
use crate::settings::CLEANUP_POLICY;
use crate::{Error, Mirror, Result, kafka};

/// The ACLs are compared once in this many sync intervals, and at least once a minute.
const INTERVALS_PER_COMPARISON: u32 = 6;
const LONGEST_PERIOD: Duration = Duration::from_secs(60);
const MAX_BATCH_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct AclCopier {
    compared: Option<Instant>,
}

impl AclCopier {
    pub(super) async fn copy_if_due(&mut self, session: &Session<'_>, view: &View) -> Result {
        let Session { config, kafka, mirror, .. } = session;
        let period = (config.sync_interval * INTERVALS_PER_COMPARISON).min(LONGEST_PERIOD);
        if self.compared.is_some_and(|compared| compared.elapsed() < period) {
            return Ok(());
        }
        let topic = acl_topic(&mirror.name);
        // A process of release 0.4.0 takes it for a topic that the filters exclude.
        mirror.set_pending(&view.status, &topic, ChangeKind::Excluded, None).await?;

        let copy = mirror.client.topic_copy(&topic, None).await?;
        let stored = match &copy {
            Some(copy) if copy.topic.config.mirror() == Some(mirror.name.as_str()) => {
                acls::read(&mirror.client, &topic, copy, mirror.status(None).await?.time).await?
            }
            _ => Bindings::new(),
        };
        let copied = async {
            let found = kafka::acls::describe(kafka, &view.metadata.origin).await?;
            store(mirror, &topic, copy, &stored, &found).await.map(|()| found.len())
        };
        let status = match copied.await {
            Ok(bindings) => AclStatus { bindings: bindings as u64, problem: String::new() },
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => {
                AclStatus { bindings: stored.len() as u64, problem: format!("{:.500}", error.to_string()) }
            }
        };
        if view.status.cycles.acls.as_ref() != Some(&status) {
            mirror.note_cycle(CycleStep::Acls(status)).await?;
        }
        self.compared = Some(Instant::now());
        Ok(())
    }
}

/// Appends the differences. A prefix of them must never allow more than either side, so whatever restricts comes first.
async fn store(
    mirror: &Mirror,
    topic: &StreamName,
    copy: Option<TopicCopy>,
    stored: &Bindings,
    found: &Bindings,
) -> Result {
    let mut changes = Vec::from_iter(found.symmetric_difference(stored));
    if changes.is_empty() {
        return Ok(());
    }
    changes.sort_by_key(|binding| binding.is_denial() != found.contains(*binding));
    let now = (SystemClock::new().now().as_micros() / 1000).cast_signed();
    let records = changes.into_iter().map(|binding| binding.to_record(found.contains(binding), now));

    let copy = match copy.filter(|copy| copy.topic.config.mirror() == Some(mirror.name.as_str())) {
        Some(copy) => Some(copy),
        None => create(mirror, topic).await?,
    };
    let partition = copy.and_then(|mut copy| copy.partitions.remove(&0));
    let partition = partition.ok_or_else(|| Error::NotReady(format!("topic {topic} is being created")))?;
    let mut tail = partition.offsets.end;
    for batch in batches(records)? {
        let end = tail.plus(batch.count().into());
        let append = CopiedBatches {
            stream: topic.clone(),
            id: partition.id,
            offsets: tail..end,
            batches: vec![batch.with_base_offset(tail)],
            mark: SourceMark::default(),
        };
        let generation = mirror.generation.unwrap_or_default();
        for outcome in mirror.client.append_mirrored(&mirror.name, generation, vec![append]).await? {
            outcome?;
        }
        tail = end;
    }
    Ok(())
}

async fn create(mirror: &Mirror, name: &StreamName) -> Result<Option<TopicCopy>> {
    let settings = [(CLEANUP_POLICY.to_owned(), "compact".to_owned())].into();
    let topic = TopicConfig { partitions: 1, settings };
    let step = TopicStep::Define { existing: None, config: Default::default(), topic };
    mirror.change(Step::Topic(name.clone(), step)).await?;
    Ok(mirror.client.topic_copy(name, None).await?)
}

fn batches(records: impl Iterator<Item = Record>) -> Result<Vec<Batch>> {
    let mut batches = Vec::new();
    let mut builder = BatchBuilder::new(Limits::NONE);
    for record in records {
        if !builder.is_empty() && builder.size_with(&record) > MAX_BATCH_BYTES {
            let full = std::mem::replace(&mut builder, BatchBuilder::new(Limits::NONE));
            batches.push(full.finish(Options::default())?);
        }
        builder.push_record(&record)?;
    }
    batches.push(builder.finish(Options::default())?);
    Ok(batches)
}

//! Decides what a restore does, and rejects one that would lose or mix records.

use std::collections::BTreeMap;

use duramen_client::{Client, ErrorCode, ReadFrom, ReadOptions, when};
use duramen_types::kafka::{CommittedOffset, TopicConfig};
use duramen_types::mirror::{CursorCopy, MirrorName, TopicCopy};
use duramen_types::{Offset, ReadView, StreamName, counted};
use uuid::Uuid;

use super::target::{PROGRESS_GROUP_PREFIX, Phase, Progress, Target};
use super::{Restore, RestoreOptions, RestorePlan, preflight, source, truncation};
use crate::coverage::{Coverage, mirror_warnings, missed_tombstones};
use crate::error::retry;
use crate::kafka::groups::{self, GroupOffsets};
use crate::kafka::{Kafka, Partition, is_same_id};
use crate::settings::{self, CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS, Settings};
use crate::{Config, Error, Mirror, Result, Status};

const DEFAULT_REPLICATION_FACTOR: u64 = 3;
const TRANSACTIONS_PER_PAGE: u32 = 1000;
/// Duramen's defaults, where the target's might delete records.
const DEFAULTS: [(&str, &str); 3] =
    [(CLEANUP_POLICY, "delete"), (RETENTION_MS, "-1"), (RETENTION_BYTES, "-1")];
/// Kafka 4 rejects these, and they have no effect on restored records.
const OBSOLETE: [&str; 2] = ["message.format.version", "message.downconversion.enable"];

pub(super) async fn prepare(
    client: &Client,
    config: &Config,
    source: &StreamName,
    options: &RestoreOptions,
) -> Result<Restore> {
    let name = options.new_name.clone().unwrap_or_else(|| source.clone());
    if name.is_system() {
        return Err(Error::rejected(
            format!("{name} is not a valid name for a Kafka topic"),
            "name a whole topic, or use --as",
        ));
    }
    let target = Target { kafka: Kafka::connect(&config.kafka).await?, name };
    preflight::check_apis(&target).await?;
    let id = target.find().await?;
    let request = describe_request(client, source, options);
    let mut interrupted = if let Some(id) = id { target.load(id).await? } else { None };
    if let Some(other) = interrupted.as_ref().filter(|other| other.request != request && !options.truncate) {
        let what = format!("topic {} has an unfinished restore of {}", target.name, other.request);
        return Err(Error::rejected(
            what,
            "repeat that command to continue it, or add --truncate to start again",
        ));
    }
    // An interrupted restore has replaced the topic's own settings.
    let earlier_settings = interrupted.as_ref().map(|progress| progress.settings.clone());
    interrupted.take_if(|other| other.request != request);
    let is_resumed = interrupted.is_some();
    let as_of = match &options.as_of {
        Some((time, _)) => *time,
        None => client.describe_mirrors(None).await?.time,
    };
    let mut progress = interrupted.unwrap_or_else(|| Progress {
        request,
        as_of,
        keeps_unread_records: !options.skips_groups,
        ..Progress::default()
    });
    progress.skips_groups |= options.skips_groups;

    let missing = || {
        Error::rejected(
            format!("Duramen has no topic {source} at that time"),
            "see `duramenctl stream history`, and use --as-of",
        )
    };
    let copy = client
        .topic_copy(source, Some(progress.as_of))
        .await?
        .filter(TopicCopy::is_complete)
        .ok_or_else(missing)?;
    let plan = RestorePlan {
        source: source.clone(),
        topic: target.name.clone(),
        cluster_id: target.kafka.cluster_id().to_owned(),
        as_of: progress.as_of,
        sync_point: None,
        partitions: copy.topic.config.partitions,
        offsets: copy
            .partitions
            .values()
            .map(|partition| partition.offsets.end.since(partition.offsets.start))
            .sum(),
        replication_factor: None,
        truncated_offsets: 0,
        is_resumed,
        settings: earlier_settings.unwrap_or_default(),
        groups: Vec::new(),
        warnings: Vec::new(),
        mirror_of_target: None,
    };
    let restore = Restore {
        client: client.clone(),
        target,
        copy,
        records_as_of: progress.as_of,
        before_timestamp: options.before_timestamp,
        chosen_settings: options.settings.clone(),
        groups: BTreeMap::new(),
        progress,
        plan,
    };
    let mut planner = Planner { restore, config, options };
    planner.check_readable().await?;
    planner.check_mirror().await?;
    planner.check_records(id).await?;
    match id {
        Some(_) => planner.use_existing_topic().await?,
        None => planner.use_new_topic().await?,
    }
    planner.check_target_is_copied(if is_resumed { None } else { id }).await?;
    planner.warn_of_omitted_records().await?;
    planner.choose_settings()?;
    retry(async || planner.choose_groups().await).await?;
    retry(async || planner.check_other_groups().await).await?;
    let mut restore = planner.restore;
    preflight::check(&mut restore).await?;
    Ok(restore)
}

fn with_mirror(copy: TopicCopy) -> Option<(MirrorName, TopicCopy)> {
    Some((copy.topic.config.mirror()?.parse().ok()?, copy))
}

fn describe_request(client: &Client, source: &StreamName, options: &RestoreOptions) -> String {
    let as_of = options.as_of.as_ref().map(|(_, text)| format!(" --as-of {text}"));
    let before =
        options.before_timestamp.map(|millis| format!(" --before-timestamp {}", when::format_millis(millis)));
    format!("{}/{source}{}{}", client.tenant(), as_of.unwrap_or_default(), before.unwrap_or_default())
}

struct Planner<'a> {
    restore: Restore,
    config: &'a Config,
    options: &'a RestoreOptions,
}

impl Planner<'_> {
    /// Fails, unless the operator has accepted the risk.
    fn require_force(&mut self, what: String, advice: &'static str) -> Result {
        if !self.options.force && !self.restore.plan.is_resumed {
            return Err(Error::rejected(what, advice));
        }
        self.restore.plan.warnings.push(what);
        Ok(())
    }

    /// Fails if the token may not read the records. The rest of the plan needs only their description.
    async fn check_readable(&mut self) -> Result {
        let Restore { client, plan, .. } = &self.restore;
        let options = ReadOptions { from: ReadFrom::Tail, as_of: Some(plan.as_of), ..ReadOptions::default() };
        client.reader(&plan.source, options).start().await?;
        Ok(())
    }

    /// Checks that a mirrored topic is complete, and gives it only the cursors of Kafka's groups.
    async fn check_mirror(&mut self) -> Result {
        let Restore { client, copy, plan, .. } = &mut self.restore;
        if plan.source.as_str() == "_schemas" {
            plan.warnings.push("a schema registry reuses the ids of the schemas that are not restored, and Redpanda's ignores records whose offsets have changed".to_owned());
        }
        let Some(name) = copy.topic.config.mirror().and_then(|name| name.parse().ok()) else {
            self.warn_of_open_transactions().await?;
            return self.check_ordinary_source().await;
        };
        copy.partitions
            .values_mut()
            .for_each(|partition| partition.cursors.retain(|_, cursor| cursor.is_mirrored));
        let status = Mirror::new(client, &name).status(Some(plan.as_of)).await?;
        let coverage = Coverage { status: &status, name: &plan.source, copy };
        let defect = coverage.defect(client).await?;
        plan.sync_point = coverage.sync_point().ok();
        plan.warnings.extend(coverage.warnings().into_iter().chain(mirror_warnings(&status)));
        // Some shards may have lost more than the one that stores the sync point.
        let history_start = client.describe_mirrors(None).await?.history_start;
        if plan.as_of <= history_start {
            plan.warnings.push(format!(
                "Duramen was restored or repaired at {}; if that lost records from before --as-of, the copy lacks them despite its sync point",
                when::format(history_start)
            ));
        }
        let may_lack_tombstones = coverage.may_lack_tombstones();
        for ((index, group), committed) in coverage.missing_cursors() {
            copy.partitions.entry(index).and_modify(|partition| {
                _ = partition.cursors.insert(group, CursorCopy { committed, is_mirrored: true })
            });
        }
        if may_lack_tombstones && self.options.as_of.is_none() {
            self.rewind_compaction().await?;
        }
        self.check_source_cluster(&name, &status).await?;
        defect.map_or(Ok(()), |what| {
            self.require_force(what, "choose an earlier time with --as-of, or add --force")
        })
    }

    /// Takes the records from the time when the mirror last followed the topic. A repeated command finds the same time.
    async fn rewind_compaction(&mut self) -> Result {
        let Restore { client, copy, records_as_of, plan, .. } = &mut self.restore;
        let streams = client.as_of(plan.as_of).describe_topic(&plan.source).await?.streams;
        let appends = streams.iter().map(|stream| stream.last_append);
        let time = appends.chain(plan.sync_point).max().unwrap_or(plan.as_of);
        let then = match client.topic_copy(&plan.source, Some(time)).await {
            Err(error) if error.code() == ErrorCode::NotCovered => None,
            then => then?,
        };
        let offsets = |copy: &TopicCopy| {
            Vec::from_iter(copy.partitions.values().map(|stored| (stored.id, stored.offsets.clone())))
        };
        if then.is_some_and(|then| offsets(&then) == offsets(copy)) {
            *records_as_of = time;
        } else {
            plan.warnings.push(missed_tombstones(&plan.source));
        }
        Ok(())
    }

    /// Requires `--force` if the source is another mirror's copy from a different Kafka cluster. That copy may have kept the file's mirror
    /// from copying the topic of the same name.
    async fn check_source_cluster(&mut self, owner: &MirrorName, owner_status: &Status) -> Result {
        let Restore { client, plan, .. } = &self.restore;
        let Some(name) = self.config.name().ok().filter(|name| *name != owner) else { return Ok(()) };
        let cluster_id = &owner_status.stored.registration.cluster_id;
        let status = Mirror::new(client, name).find(None).await?;
        if status.is_none_or(|status| status.check_cluster(cluster_id).is_ok()) {
            return Ok(());
        }
        let what = format!(
            "{} is mirror {owner}'s copy from the Kafka cluster {cluster_id}, and not a copy that mirror {name} has made",
            plan.source
        );
        self.require_force(what, "choose another time with --as-of, or add --force")
    }

    /// The restored state lacks the records of a transaction that may still commit. A mirrored topic has no transactions.
    async fn warn_of_open_transactions(&mut self) -> Result {
        let Restore { client, plan, progress, .. } = &mut self.restore;
        let mut token = None;
        while !progress.omits_transaction {
            let page = client.list_transactions(TRANSACTIONS_PER_PAGE, token.as_deref()).await?;
            let earlier = page.items.iter().filter(|transaction| transaction.started <= plan.as_of);
            let mut partitions = earlier.flat_map(|transaction| &transaction.partitions);
            progress.omits_transaction = partitions.any(|partition| partition.topic == plan.source.as_str());
            let Some(next) = page.next else { break };
            token = Some(next);
        }
        if progress.omits_transaction {
            plan.warnings.push(format!(
                "a transaction in {} was still open at the restored time, so its records may be missing; see `duramenctl transaction list`",
                plan.source
            ));
        }
        Ok(())
    }

    /// Requires `--force` for an ordinary stream as the source, if the file's mirror exists and has not promoted it. The stream may have
    /// kept the mirror from copying Kafka's topic of the same name.
    async fn check_ordinary_source(&mut self) -> Result {
        let Restore { client, plan, .. } = &self.restore;
        let Ok(name) = self.config.name() else { return Ok(()) };
        let status = Mirror::new(client, name).find(None).await?;
        if status.is_none_or(|status| status.stored.promoted.contains(&plan.source)) {
            return Ok(());
        }
        let what =
            format!("{} is an ordinary stream, and not a copy that mirror {name} has made", plan.source);
        self.require_force(what, "choose another time with --as-of, or add --force")
    }

    /// Checks that the restore has records, because one without any is usually a mistake. `target` is the id of Kafka's topic, if that
    /// exists.
    async fn check_records(&mut self, target: Option<Uuid>) -> Result {
        let Restore { client, copy, plan, .. } = &mut self.restore;
        if plan.offsets == 0 {
            // The operator may have accepted the empty topic that a failed restore has left.
            let source = settings::source_id(&copy.topic.config);
            if self.options.as_of.is_none() && target == Some(source) {
                let what =
                    format!("the copy of {} is empty, and is that of Kafka's present topic", plan.source);
                return self.require_force(
                    what,
                    "find its records with `duramenctl stream history` and --as-of, or add --force",
                );
            }
            plan.warnings
                .push("the topic is empty at that time; an earlier --as-of may find its records".to_owned());
            return Ok(());
        }
        let Some(before) = self.options.before_timestamp else { return Ok(()) };
        if copy.topic.config.is_or_was_compacted() {
            plan.warnings.push("a key that was overwritten after --before-timestamp is missing if Kafka had compacted it before it was copied, or if the archive has expired it".to_owned());
        }
        for index in 0..plan.partitions {
            let options =
                ReadOptions { as_of: Some(plan.as_of), limit_records: Some(1), ..ReadOptions::default() };
            let first = client
                .reader(&plan.source.partition(index), options)
                .with_view(ReadView::Uncompacted)
                .next()
                .await?;
            if first.is_some_and(|first| first.record.timestamp < before) {
                return Ok(());
            }
        }
        let what =
            format!("no partition starts before {}, so no record is restored", when::format_millis(before));
        self.require_force(
            what,
            "correct --before-timestamp, where a number is in milliseconds, or add --force",
        )
    }

    async fn warn_of_omitted_records(&mut self) -> Result {
        let Restore { client, records_as_of, plan, .. } = &mut self.restore;
        let Some(before) = self.options.before_timestamp else { return Ok(()) };
        let mut omitted = 0;
        for index in 0..plan.partitions {
            omitted +=
                source::count_omitted(client, &plan.source.partition(index), *records_as_of, before).await?;
        }
        if omitted > 0 {
            plan.warnings.push(format!(
                "--before-timestamp also omits {} with an earlier timestamp, behind a later one",
                counted(omitted, "record")
            ));
        }
        Ok(())
    }

    /// Counts the records that a truncation deletes and doesn't write again. `present` is the copy that follows Kafka's topic.
    async fn warn_of_later_records(&mut self, present: &TopicCopy) -> Result {
        let Restore { client, copy, plan, .. } = &mut self.restore;
        let mut later = 0;
        for (index, partition) in &present.partitions {
            let first_later = match copy.partitions.get(index) {
                Some(restored) if plan.source == plan.topic && restored.id == partition.id => {
                    restored.offsets.end.max(partition.offsets.start)
                }
                _ => partition.offsets.start,
            };
            later += partition.offsets.end.since(first_later);
        }
        if later > 0 && plan.truncated_offsets > 0 {
            plan.warnings.push(format!(
                "--truncate discards up to {} of {}; `--as-of {}` still finds them within the recovery window",
                counted(later, "later record"),
                plan.topic,
                when::format(client.describe_mirrors(None).await?.time)
            ));
        }
        Ok(())
    }

    /// Notes the target's mirror, and returns its copy unless that is frozen.
    async fn find_copy_of_target(&mut self) -> Result<Option<TopicCopy>> {
        let Restore { client, plan, .. } = &mut self.restore;
        let copy = match client.topic_copy(&plan.topic, None).await {
            // A token may cover only the source's name.
            Err(error) if error.code() == ErrorCode::PermissionDenied => None,
            copy => copy?,
        };
        let Some((name, copy)) = copy.and_then(with_mirror) else { return Ok(None) };
        let status = Mirror::new(client, &name).status(None).await?;
        if status.check_cluster(&plan.cluster_id).is_err() {
            return Ok(None);
        }
        plan.mirror_of_target = Some(name);
        Ok(status.stored.freeze_of(&plan.topic).is_none().then_some(copy))
    }

    /// Requires `--force` if a truncation would delete the only copy of a record. `truncated` is the id of the topic to truncate.
    async fn check_target_is_copied(&mut self, truncated: Option<Uuid>) -> Result {
        let copy = self.find_copy_of_target().await?;
        let Some(id) = truncated else { return Ok(()) };
        let copy = copy.filter(|copy| is_same_id(id, settings::source_id(&copy.topic.config)));
        if let Some(present) = &copy {
            self.warn_of_later_records(present).await?;
        }
        let Restore { client, target, plan, .. } = &self.restore;
        let uncopied = match truncation::count_uncopied(client, target, copy.as_ref()).await {
            // The records that are being replaced may be unreadable.
            Err(_) if self.options.force => plan.truncated_offsets,
            count => count?,
        };
        if uncopied == 0 {
            return Ok(());
        }
        let what = format!(
            "--truncate deletes up to {} that the mirror has not copied",
            counted(uncopied, "offset")
        );
        self.require_force(
            what,
            "let the mirror catch up, restore under another name with --as, or add --force",
        )
    }

    async fn use_new_topic(&mut self) -> Result {
        let Restore { target, copy, plan, progress, .. } = &mut self.restore;
        let brokers = target.retry(async |metadata| Ok(metadata.brokers.len() as u64)).await?;
        let stored = settings::limit(&copy.topic.config.settings, TopicConfig::REPLICATION_FACTOR);
        if let Some(stored) =
            stored.filter(|stored| *stored > brokers && self.options.replication_factor.is_none())
        {
            let what = format!("the topic had {stored} replicas, but Kafka has only {brokers} brokers");
            return Err(Error::rejected(what, "start the other brokers, or use --replication-factor"));
        }
        let factor = stored.unwrap_or(DEFAULT_REPLICATION_FACTOR.min(brokers)).try_into().unwrap_or(u16::MAX);
        plan.replication_factor = Some(self.options.replication_factor.unwrap_or(factor));
        progress.bases =
            (0..plan.partitions).map(|index| (Partition::new(&plan.topic, index), Offset::ZERO)).collect();
        Ok(())
    }

    async fn use_existing_topic(&mut self) -> Result {
        let Restore { target, plan, progress, .. } = &mut self.restore;
        let bounds = target.bounds().await?;
        if bounds.len() != plan.partitions as usize
            || (plan.is_resumed && !bounds.keys().eq(progress.bases.keys()))
        {
            let what = format!(
                "topic {} has {} in {} on Kafka, but the restored one has {}",
                plan.topic,
                counted(
                    bounds.values().map(|offsets| offsets.end.since(offsets.start)).sum::<u64>(),
                    "offset"
                ),
                counted(bounds.len(), "partition"),
                counted(u64::from(plan.partitions), "partition")
            );
            return Err(Error::rejected(
                what,
                "restore under another name with --as, or let the mirror copy those records (`mirror accept` and `mirror check`), delete the topic on Kafka, and restore with --as-of",
            ));
        }
        let factor =
            target.retry(async |metadata| Ok(metadata.topic(&plan.topic)?.replication_factor)).await?;
        if self.options.replication_factor.is_some_and(|wanted| usize::from(wanted) != factor) {
            return Err(Error::rejected(
                format!("topic {} exists with {factor} replicas", plan.topic),
                "omit --replication-factor",
            ));
        }
        if plan.is_resumed {
            return Ok(());
        }
        plan.truncated_offsets = bounds.values().map(|offsets| offsets.end.since(offsets.start)).sum();
        if plan.truncated_offsets > 0 && !self.options.truncate {
            let what = format!("topic {} has records on Kafka", plan.topic);
            return Err(Error::rejected(
                what,
                "restore under another name with --as, or delete those records with --truncate",
            ));
        }
        if plan.truncated_offsets > 0 {
            target.check_may_delete().await?;
        }
        progress.bases = bounds.into_iter().map(|(partition, offsets)| (partition, offsets.end)).collect();
        if plan.settings.is_empty() {
            plan.settings = target
                .retry(async |metadata| target.settings_at(&metadata.origin, |_, is_own| is_own).await)
                .await?;
        }
        Ok(())
    }

    fn choose_settings(&mut self) -> Result {
        let Restore { copy, plan, progress, .. } = &mut self.restore;
        if !plan.is_resumed {
            let mut restored =
                Settings::from(DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())));
            restored.extend(
                settings::of_kafka(&copy.topic.config)
                    .into_iter()
                    .filter(|(name, _)| !OBSOLETE.contains(&name.as_str())),
            );
            plan.settings.extend(restored);
        }
        plan.settings.extend(self.options.settings.clone());
        plan.settings.retain(|name, _| self.options.settings.get(name).is_none_or(|value| !value.is_empty()));
        progress.settings = plan.settings.clone();
        match settings::limit(&plan.settings, "min.insync.replicas").zip(plan.replication_factor) {
            Some((required, factor)) if required > factor.into() => Err(Error::rejected(
                format!("min.insync.replicas is {required}, but the replication factor is {factor}"),
                "lower it with --set",
            )),
            _ => Ok(()),
        }
    }

    async fn choose_groups(&mut self) -> Result {
        let Restore { target, copy, plan, progress, groups: restored, .. } = &mut self.restore;
        let is_restored = |name: &str| self.config.includes_group(name) && !progress.skips_groups;
        *restored = BTreeMap::<_, GroupOffsets>::new();
        for (index, partition) in &copy.partitions {
            for (name, cursor) in partition.cursors.iter().filter(|(name, _)| is_restored(name.as_str())) {
                restored
                    .entry(name.to_string())
                    .or_default()
                    .insert(Partition::new(&plan.topic, *index), cursor.committed.clone());
            }
        }
        let mut listed = groups::list(&target.kafka, &target.kafka.metadata(Some(&[])).await?).await?;
        listed.retain(|group| is_restored(&group.name) && progress.phase == Phase::Records);
        if plan.replication_factor.is_none() {
            // The other offsets in the topic would be out of range, and their consumers might skip to the end.
            for (group, offsets) in listed.iter().zip(groups::offsets_of(&listed).await) {
                for partition in
                    offsets?.into_keys().filter(|partition| progress.bases.contains_key(partition))
                {
                    let start = CommittedOffset { offset: Offset::ZERO, metadata: String::new() };
                    restored.entry(group.name.clone()).or_default().entry(partition).or_insert(start);
                }
            }
        }
        for group in listed.iter().filter(|group| restored.contains_key(&group.name)) {
            if group.has_members().await? {
                let what =
                    format!("group {:?} has members on Kafka, so its offsets can't be restored", group.name);
                return Err(Error::rejected(what, "stop its consumers, or use --as with --no-groups"));
            }
        }
        plan.groups = restored.keys().cloned().collect();
        let overtaken = copy.partitions.values().find_map(|partition| {
            partition.cursors.iter().find(|(name, cursor)| {
                is_restored(name.as_str()) && cursor.committed.offset < partition.offsets.start
            })
        });
        plan.warnings.extend(overtaken.map(|(name, _)| {
            format!(
                "records were removed before group {name} had read them; an earlier --as-of may find them"
            )
        }));
        Ok(())
    }

    /// A truncation puts the offsets that are not restored out of range, and most consumers then skip to the end.
    async fn check_other_groups(&mut self) -> Result {
        let Restore { target, plan, progress, groups: restored, .. } = &self.restore;
        if progress.phase != Phase::Records || progress.bases.values().all(|base| *base == Offset::ZERO) {
            return Ok(());
        }
        let mut listed = groups::list(&target.kafka, &target.kafka.metadata(Some(&[])).await?).await?;
        listed.retain(|group| {
            !restored.contains_key(&group.name) && !group.name.starts_with(PROGRESS_GROUP_PREFIX)
        });
        let is_lost = |(partition, committed): (&Partition, &CommittedOffset)| {
            progress.bases.get(partition).is_some_and(|base| committed.offset < *base)
        };
        let mut lost = None;
        for (group, offsets) in listed.iter().zip(groups::offsets_of(&listed).await) {
            if offsets?.iter().any(is_lost) {
                lost = Some(group.name.clone());
            }
        }
        let Some(name) = lost else { return Ok(()) };
        let what = format!(
            "group {name:?} is not restored, so its offsets in {} will be out of range, and it may skip records",
            plan.topic
        );
        self.require_force(what, "omit --no-groups and the file's group filters, or add --force")
    }
}

//! Checks that no stored segment holds a batch that was dead at some time. It works from listings, so it also finds the objects that
//! nothing refers to. It writes nothing.

mod deletions;
mod partitions;
mod past;
mod records;
mod report;
mod rescues;
mod restores;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_archive::paths::{self, ShardFolder};
use duramen_archive::second_archive::SecondArchiveReport;
use duramen_archive::{
    Branch, EntryRow, Expired, Floor, HistoryError, Identity, ObjectKey, Rewritten, Rows, SegmentError,
    SegmentIdentity, SegmentReader, Store, StoreSource,
};
use duramen_state::{Change, ShardState, Stream};
use duramen_types::compaction::CompactionOp;
use duramen_types::{
    BranchName, ControlOp, EntryBody, HybridTime, Index, Offset, ShardId, StreamId, StreamName, TenantName,
    shard_of,
};
use futures::{StreamExt as _, TryStreamExt as _, future};

use self::deletions::{Deletions, deletes_keys};
use self::partitions::KeyedTopics;
pub use self::report::{ErasureCause, ErasureFinding, ErasureReport};
use self::restores::{RestoreCheck, later_restores};
use super::liveness::Root;
use super::{Observer, Progress, Result};
use crate::expiry::{
    AcceptedLosses, AttachedCopy, Error, HeldBack, Inventory, Reason, branch_positions, first_without_window,
    hold_positions,
};

const CONCURRENT_SEGMENTS: usize = 16;
/// A younger temporary file may belong to a running upload.
const LONGEST_UPLOAD: Duration = Duration::from_secs(60);

/// What an erasure check covers.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ErasureRequest {
    /// The time of the last deletion.
    pub before: HybridTime,
    /// The branch whose deletions are checked. It may be omitted if the archive has only one branch that is neither a copy nor deleted.
    pub branch: Option<BranchName>,
    /// The streams or topics that must have been deleted by then.
    pub deleted_streams: Vec<(TenantName, StreamName)>,
    /// The other branches whose own records may remain.
    pub ignored_branches: Vec<BranchName>,
    /// The topics whose tombstones count as deletions, even if they are not known to have been compacted.
    pub counted_tombstones: Vec<(TenantName, StreamName)>,
    /// The topics whose tombstones don't count as deletions.
    pub ignored_tombstones: Vec<(TenantName, StreamName)>,
    /// The topics whose tombstones are known to have reached every partition with their key.
    pub ignored_partitioning: Vec<(TenantName, StreamName)>,
}

impl ErasureRequest {
    pub const fn new(before: HybridTime) -> Self {
        Self {
            before,
            branch: None,
            deleted_streams: Vec::new(),
            ignored_branches: Vec::new(),
            counted_tombstones: Vec::new(),
            ignored_tombstones: Vec::new(),
            ignored_partitioning: Vec::new(),
        }
    }

    fn ignores(&self, stream: &Stream) -> bool {
        self.ignored_tombstones.contains(&topic_of(stream))
    }

    /// Rejects a stream that has neither existed at the checked time nor been deleted by then, because it is probably misspelled.
    fn check_deleted_streams(&self, is_known: impl Fn(&(TenantName, StreamName)) -> bool) -> Result<()> {
        match self.deleted_streams.iter().find(|topic| !is_known(topic)) {
            Some((tenant, name)) => Err(Error::Usage(format!(
                "the history at the checked time has no deletion of {tenant}/{name}; check the tenant and the name, or omit that --stream \
                 if the deletion is too old for the history"
            ))),
            None => Ok(()),
        }
    }

    /// Rejects a topic that belongs to this shard and doesn't exist, because it is probably misspelled.
    fn check_topics(&self, state: &ShardState, shards: u16) -> Result<()> {
        if let Some((tenant, name)) =
            self.counted_tombstones.iter().find(|topic| self.ignored_tombstones.contains(topic))
        {
            return Err(Error::Usage(format!(
                "the tombstones of {tenant}/{name} can't be both counted and ignored"
            )));
        }
        let named =
            self.counted_tombstones.iter().chain(&self.ignored_tombstones).chain(&self.ignored_partitioning);
        let mut own = named.filter(|(tenant, name)| shard_of(tenant, name, shards) == state.shard());
        match own.find(|(tenant, name)| state.find(tenant, name).is_none()) {
            Some((tenant, name)) => {
                Err(Error::Usage(format!("the archive has no topic {tenant}/{name} at the checked time")))
            }
            None => Ok(()),
        }
    }
}

fn topic_of(stream: &Stream) -> (TenantName, StreamName) {
    (stream.tenant.clone(), stream.name.topic())
}

/// Checks the deletions of one branch. The records of branches that had diverged by then, or that have restored deleted records since,
/// count as not erased.
pub async fn check_erasure(
    store: &Store,
    request: &ErasureRequest,
    observer: Observer<'_>,
) -> Result<ErasureReport> {
    let before = request.before;
    let branch = request.branch.as_ref();
    let ignored = &request.ignored_branches;
    Identity::open(store).await?;
    let last = Floor::newest(store).await?;
    let inventory =
        Inventory::take(store, last.as_ref(), AcceptedLosses::new(store, last.as_ref(), &[]).await?).await?;
    let floor = last.clone().unwrap_or_else(|| first_without_window(store));
    if let Some(unknown) = ignored.iter().chain(branch).find(|name| !inventory.branches.contains_key(*name)) {
        return Err(Error::Usage(format!("the archive has no branch {unknown}")));
    }
    let mut candidates = inventory
        .branches
        .iter()
        .filter(|(name, summary)| branch.map_or(summary.is_permanent(), |branch| branch == *name));
    let (Some((name, summary)), None) = (candidates.next(), candidates.next()) else {
        return Err(Error::Usage("select a branch with --branch".to_owned()));
    };
    let kept = floor
        .kept(summary.view.branch())
        .ok_or_else(|| Error::Usage(format!("branch {name} has lapsed; select another one")))?;

    let mut deletions = BTreeMap::new();
    let mut counted_topics = BTreeSet::new();
    let mut existing = BTreeSet::new();
    let mut deleted = BTreeSet::new();
    let mut topics = KeyedTopics::default();
    for shard in inventory.identity.shard_ids() {
        let rows = summary.view.shard(shard).await?;
        let history = &inventory.history;
        let retained = history.state_at(&rows, kept.end(shard)).await?;
        let state = Box::pin(past::state_from(history, &rows, before, kept.end(shard))).await?;
        request.check_topics(&state, inventory.identity.shards)?;
        let present = state.streams().map(|(_, stream)| topic_of(stream));
        existing.extend(present.filter(|topic| request.deleted_streams.contains(topic)));
        let events = state.journal().events().filter(|event| matches!(event.change, Change::Deleted));
        deleted.extend(events.map(|event| (event.tenant.clone(), event.name.topic())));
        let counted = state.streams().filter(|(id, stream)| {
            !stream.name.is_system() && deletes_keys(request, &state, *id) && !request.ignores(stream)
        });
        counted_topics.extend(counted.map(|(_, stream)| topic_of(stream)));
        let later = later_restores(&inventory, &rows, state.time().max(before), kept.end(shard)).await?;
        deletions
            .insert(shard, Box::pin(Deletions::at(history, &rows, request, &state, &retained, later)).await?);
        Box::pin(topics.add_shard(history, &rows, request, &state, &retained)).await?;
    }
    request.check_deleted_streams(|topic| existing.contains(topic) || deleted.contains(topic))?;
    let own_writer = writer_at(summary.view.branch(), before);
    let restores = RestoreCheck { inventory: &inventory, floor: &floor, before, deletions: &deletions };
    let mut diverged = BTreeSet::new();
    for (other, summary) in
        inventory.branches.iter().filter(|(other, _)| *other != name && !ignored.contains(other))
    {
        if writer_at(summary.view.branch(), before) != own_writer
            || !restores.causes_in(other).await?.is_empty()
        {
            diverged.insert(other);
        }
    }
    let mut report = ErasureReport {
        branch: name.clone(),
        before,
        judged_at: before,
        checked_segments: 0,
        findings: Vec::new(),
        deleted_streams: names(&request.deleted_streams),
        counted_tombstones: names(&Vec::from_iter(counted_topics)),
        ignored_tombstones: names(&request.ignored_tombstones),
        ignored_partitioning: names(&request.ignored_partitioning),
        second_archives: second_archives(store).await?,
    };
    topics.causes().for_each(|cause| report.add(cause, None));
    for stream in names(&Vec::from_iter(existing)) {
        report.add(ErasureCause::NotDeleted { stream }, None);
    }
    if let Some(restored) = summary.view.line().find(|member| skips(member, before)) {
        report.add(ErasureCause::Undone { branch: restored.name.clone(), restored: restored.created }, None);
    }
    if summary.latest < before {
        report.add(ErasureCause::NotArchived, None);
    }
    for (&shard, deletions) in &mut deletions {
        let check = ShardCheck {
            inventory: &inventory,
            floor: &floor,
            shard,
            before,
            diverged: &diverged,
            deletions,
            own: Root::at(&inventory, name, shard, kept.end(shard)).await?,
            others: other_roots(&inventory, &floor, name, shard).await?,
        };
        Box::pin(check.run(&mut report, observer)).await?;
    }
    // The shards' checks have found the images that these restores may have copied.
    let restores = RestoreCheck { inventory: &inventory, floor: &floor, before, deletions: &deletions };
    restores.causes_in(name).await?.into_iter().for_each(|cause| report.add(cause, None));
    for path in store.interrupted_uploads(before.max(store.clock().now().before(LONGEST_UPLOAD))).await? {
        report.add(ErasureCause::StrayFile, Some(path.display().to_string()));
    }
    if !report.findings.is_empty()
        && let Some(copy) = AttachedCopy::read(store).await?
        && let Some(HeldBack { limit, cause }) = copy.holds_back(before, store.clock().now())
    {
        report.add(ErasureCause::CopyLimit { limit, reason: cause }, None);
    }
    // A run could move a batch from a segment that was not listed yet to a folder that was.
    match Floor::newest(store).await? {
        newest if newest == last => Ok(report),
        _ => Err(Error::Usage(
            "a maintenance run has changed the archive during the check; run the check again".to_owned(),
        )),
    }
}

/// A detached copy is listed too, because it still has the records.
async fn second_archives(store: &Store) -> Result<BTreeMap<BranchName, String>> {
    let reports = SecondArchiveReport::newest(store, &BTreeMap::new()).await?;
    Ok(reports.into_iter().map(|(name, (_, report))| (name, report.url)).collect())
}

fn names(topics: &[(TenantName, StreamName)]) -> Vec<String> {
    topics.iter().map(|(tenant, name)| format!("{tenant}/{name}")).collect()
}

/// Whether `branch` was restored after `time` to an earlier point, which has undone any deletions in between.
fn skips(branch: &Branch, time: HybridTime) -> bool {
    branch.cut.as_ref().is_some_and(|cut| cut.time < time) && branch.created > time
}

/// The branch that was writing this branch's history at `time`.
fn writer_at(branch: &Branch, time: HybridTime) -> &BranchName {
    branch
        .ancestry
        .iter()
        .find(|ancestor| time <= ancestor.time)
        .map_or(&branch.name, |ancestor| &ancestor.branch)
}

async fn other_roots(
    inventory: &Inventory,
    floor: &Floor,
    own: &BranchName,
    shard: ShardId,
) -> Result<Vec<(ErasureCause, Root)>> {
    let branches =
        branch_positions(inventory, floor, shard).into_iter().filter(|(_, branch, _)| *branch != own);
    let mut roots = Vec::new();
    for (reason, branch, cut) in branches.chain(hold_positions(inventory, floor, shard).await?) {
        let cause = match reason {
            Some(Reason::Hold { id, .. }) => ErasureCause::Hold { hold: id },
            _ => ErasureCause::Branch { branch: branch.clone() },
        };
        roots.push((cause, Root::at(inventory, branch, shard, cut).await?));
    }
    Ok(roots)
}

struct ShardCheck<'a> {
    inventory: &'a Inventory,
    floor: &'a Floor,
    shard: ShardId,
    before: HybridTime,
    /// The branches whose own batches may hold deleted records.
    diverged: &'a BTreeSet<&'a BranchName>,
    deletions: &'a mut Deletions,
    /// The checked branch at its horizon.
    own: Root,
    others: Vec<(ErasureCause, Root)>,
}

/// What one segment holds.
#[derive(Default)]
struct Contents {
    /// `NotThinned` stands for any batch that nothing retains.
    causes: BTreeSet<ErasureCause>,
    /// The images that have batches here, each with the offset of the first one, and whether the horizon still retains that.
    images: BTreeMap<StreamId, (Offset, bool)>,
    /// The images that begin here, with their source and end.
    begun: Vec<(StreamId, (StreamId, Offset))>,
}

impl ShardCheck<'_> {
    async fn run(self, report: &mut ErasureReport, observer: Observer<'_>) -> Result<()> {
        let store = self.inventory.history.store();
        let mut images = Vec::new();
        let mut begun = Vec::new();
        for (writer, summary) in &self.inventory.branches {
            let rows = summary.view.log(self.shard).await?.rows_at(self.floor);
            let note = Expired::of(store, writer, self.shard).await?;
            let mut strays = Vec::new();
            let segments = store
                .list(&ShardFolder::Segments.prefix(writer, self.shard), None)
                .chain(store.list(&paths::merged_prefix(writer, self.shard), None))
                .try_filter_map(|object| {
                    if object.key.is_none() {
                        strays.push(object.path);
                    }
                    future::ok(object.key.filter(ObjectKey::is_segment).map(|key| (key, object.bytes)))
                });
            let mut results = segments
                .err_into()
                .map_ok(|(key, bytes)| self.inspect(key, bytes))
                .try_buffered(CONCURRENT_SEGMENTS);
            while let Some((key, contents)) = results.try_next().await? {
                report.checked_segments += 1;
                observer(Progress::Read(0));
                let unretained = self.unretained_cause(&key, &rows, &note).await?;
                for cause in contents.causes {
                    report.add(
                        if cause == ErasureCause::NotThinned { unretained.clone() } else { cause },
                        Some(key.to_string()),
                    );
                }
                for (image, (base, is_retained)) in contents.images {
                    images.push((image, base, key.clone(), (!is_retained).then(|| unretained.clone())));
                }
                begun.extend(contents.begun);
            }
            drop(results);
            strays.into_iter().for_each(|path| report.add(ErasureCause::StrayFile, Some(path)));
        }
        self.deletions.images.extend(begun);
        for (image, base, key, unretained) in images {
            for cause in self.deletions.in_image(image, base) {
                report.add(unretained.clone().unwrap_or(cause), Some(key.to_string()));
            }
        }
        report.judged_at = report.judged_at.max(self.deletions.time);
        Ok(())
    }

    async fn inspect(&self, key: ObjectKey, bytes: u64) -> Result<(ObjectKey, Contents)> {
        let mut contents = Contents::default();
        let ObjectKey::Segment { branch, id, .. } = &key else { return Ok((key, contents)) };
        let read = async {
            let identity = SegmentIdentity {
                archive: self.inventory.identity.archive,
                branch: branch.clone(),
                shard: self.shard,
                segment: *id,
            };
            let source = Arc::new(StoreSource::new(self.inventory.history.store(), key.clone()));
            let reader = SegmentReader::open(source, bytes, &identity).await?;
            for page in 0..reader.index().entry_pages() {
                reader
                    .entry_page(page)
                    .await?
                    .iter()
                    .for_each(|entry| self.inspect_entry(branch, entry, &mut contents));
            }
            Ok::<_, SegmentError>(())
        };
        match read.await {
            Err(error) if error.is_damage() => _ = contents.causes.insert(ErasureCause::Unreadable),
            read => read.map_err(HistoryError::from)?,
        }
        Ok((key, contents))
    }

    fn inspect_entry(&self, writer: &BranchName, entry: &EntryRow, contents: &mut Contents) {
        let index = entry.id.index;
        let is_own = self.own.includes(writer, index);
        if let EntryBody::Control(ControlOp::Compaction(CompactionOp::Begin { stream, end, .. })) =
            entry.head.body
            && is_own
        {
            contents.begun.push((StreamId::new(index.get()), (stream, end)));
        }
        for (header, batch) in
            entry.head.body.batches().iter().zip(&entry.batches).filter(|(_, batch)| batch.location.is_some())
        {
            let place = batch.fate.offsets(header);
            let is_retained = is_own && self.own.keeps(index, place.as_ref());
            if is_own && header.is_image && self.deletions.await_a_pass() {
                contents
                    .images
                    .entry(header.stream)
                    .or_insert((header.match_offset.unwrap_or_default(), is_retained));
            }
            let is_later = entry.time > self.before;
            let late_rescue =
                if is_later { self.deletions.rescues.in_later_batch(header, batch.fate) } else { None };
            let awaited =
                place.as_ref().and_then(|(stream, offsets)| self.deletions.in_batch(*stream, offsets.start));
            // Another branch's later image or restored copy may hold the records that it has inherited.
            let must_be_gone = match is_own {
                // The records of an image are older than the entry that began it.
                true if header.is_image => {
                    awaited.is_some()
                        || !self.deletions.needs.reads(Index::new(header.stream.get()), place.as_ref())
                }
                true if is_later => {
                    late_rescue.is_some() || self.deletions.are_repeated_by(header, batch.fate)
                }
                true => awaited.is_some() || !self.deletions.needs.reads(index, place.as_ref()),
                false => self.diverged.contains(writer),
            };
            if !must_be_gone {
                continue;
            }
            let own_cause =
                is_retained.then(|| late_rescue.or(awaited).unwrap_or(ErasureCause::RetentionWindow));
            let others = self
                .others
                .iter()
                .filter(|(_, root)| root.includes(writer, index) && root.keeps(index, place.as_ref()));
            let mut causes = own_cause.into_iter().chain(others.map(|(cause, _)| cause.clone()));
            contents.causes.insert(causes.next().unwrap_or(ErasureCause::NotThinned));
            contents.causes.extend(causes);
        }
    }

    /// Why a segment still has batches that nothing retains.
    async fn unretained_cause(&self, key: &ObjectKey, rows: &Rows, note: &Expired) -> Result<ErasureCause> {
        let ObjectKey::Segment { first, end, .. } = *key else { return Ok(ErasureCause::Unreadable) };
        let is_noted = note.due(first..end).is_some_and(|due| due != Expired::NEVER_DUE);
        let is_swept =
            Rewritten::at(key).is_some() || first < rows.base().map_or(Index::ZERO, |base| base.tip.end);
        let delaying_hold = self.floor.holds.iter().find(|(_, number)| **number <= self.floor.swept());
        Ok(match rows.lists(key).await? {
            true if is_noted => ErasureCause::AwaitingDeletion,
            true => ErasureCause::NotThinned,
            false if is_swept => delaying_hold
                .map_or(ErasureCause::AwaitingDeletion, |(hold, _)| ErasureCause::Hold { hold: *hold }),
            false => ErasureCause::Orphan,
        })
    }
}

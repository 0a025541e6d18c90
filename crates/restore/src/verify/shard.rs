//! Verifies one shard: the inherited part of each ancestor, oldest first, and then the branch itself.

mod checkpoints;
mod expired;
mod merged;
mod missing;
mod objects;
mod prefetch;
mod rows;

use std::sync::Arc;

use bytes::Bytes;
use duramen_archive::paths::ShardFolder;
use duramen_archive::{
    Branch, BranchView, History, HistoryError, HistoryPoint, Manifest, Needs, ObjectKey, SegmentRow,
    ShardView, VerifiedShard, ViewCursor, ViewRow,
};
use duramen_state::ShardState;
use duramen_text::when;
use duramen_types::{Index, ManifestNumber, ShardId};
use futures::TryStreamExt;

use super::base::VerifiedPrefix;
use super::replay::Replay;
use super::{VerifyContext, identity};
use crate::expiry::ExpiryRecords;
use crate::{Result, plan, point};
use checkpoints::Checkpoints;
use prefetch::SegmentPrefetch;

/// The size limit for a manifest, page or checkpoint.
const MAX_METADATA_BYTES: u64 = 64 << 20;

pub(super) async fn verify_shard(
    context: &VerifyContext,
    view: &BranchView,
    shard: ShardId,
) -> Result<VerifiedShard> {
    let since = context.base.as_ref().and_then(|base| VerifiedPrefix::of(base, shard));
    let own = ObjectKey::Manifest { branch: context.branch.clone(), shard, number: ManifestNumber::ZERO };
    let rows = context.absorb(&own, view.readable(shard).await)?;
    // If the state to continue from can't be loaded, previously verified data has become corrupt. Verify the shard from the start, so that
    // the corruption is found.
    let (since, state) = match (since, &rows) {
        (since, _) if !context.is_full() => (since, None),
        (Some(since), Some(rows)) => match state_before(&plan::history(view), rows, since.end).await {
            Ok(state) => (Some(since), Some(state)),
            Err(error) if error.is_retryable() => return Err(error.into()),
            Err(_) => (None, Some(ShardState::new(shard))),
        },
        _ => (None, Some(ShardState::new(shard))),
    };
    let mut walk = ShardWalk {
        context,
        view,
        shard,
        since,
        replay: Replay::new(state),
        // Readers start from a checkpoint.
        reader_cursor: rows
            .clone()
            .map(|rows| rows.cursor(since.map_or(Index::ZERO, |since| since.end), None)),
        prefetch: SegmentPrefetch::new(context.store.clone(), rows.clone(), context.is_full()),
        rows,
        tip: HistoryPoint::genesis(shard),
        whole: true,
        notes: Some(ExpiryRecords::default()),
        needs: None,
    };
    let ancestry = &view.branch().ancestry;
    let at = usize::from(shard.get());
    let mut from = Index::ZERO;
    for (number, member) in view.line().enumerate() {
        let end = ancestry.get(number).map(|ancestor| ancestor.ends.get(at).copied().unwrap_or_default());
        if end.is_none_or(|end| end > from) {
            let is_verified = end.is_some_and(|end| since.is_some_and(|since| end <= since.end));
            if is_verified {
                walk.base(member, end).await?;
            } else {
                walk.member(member, end).await?;
            }
            from = end.unwrap_or(from);
        }
    }
    walk.dropped_batches().await?;
    if let Some(state) = walk.replay.at(walk.tip.end) {
        identity::check_shards(context, state);
    }
    Ok(VerifiedShard { shard, first: Index::ZERO, end: walk.tip.end, chain: walk.tip.chain })
}

/// Loads the state before `end` from the nearest snapshot. Fails if that snapshot is corrupt, instead of using an earlier one.
async fn state_before(history: &History, rows: &ShardView, end: Index) -> Result<ShardState, HistoryError> {
    let mut state = match rows.snapshot_at(end).await? {
        Some(snapshot) => history.snapshot(&snapshot).await?,
        None => ShardState::new(rows.shard()),
    };
    history.advance(rows, &mut state, end).await?;
    Ok(state)
}

struct ShardWalk<'a> {
    context: &'a VerifyContext,
    view: &'a BranchView,
    shard: ShardId,
    /// The previously verified prefix, which is skipped.
    since: Option<VerifiedPrefix>,
    replay: Replay,
    /// The rows as readers see them, starting from a checkpoint. They must match the manifests.
    rows: Option<ShardView>,
    /// The cursor over `rows`, which advances with the manifests.
    reader_cursor: Option<ViewCursor>,
    prefetch: SegmentPrefetch,
    tip: HistoryPoint,
    /// Whether the history has no gap before the tip.
    whole: bool,
    /// The shard's expiry records, or `None` once one of them was found corrupt.
    notes: Option<ExpiryRecords>,
    /// The segments that the retention horizon retains. Computed at the first expired segment.
    needs: Option<Needs>,
}

impl ShardWalk<'_> {
    /// Verifies the part of `branch` that the history includes: the rows that begin before `end`, or all of them if `end` is `None`.
    async fn member(&mut self, branch: &Branch, end: Option<Index>) -> Result<()> {
        let context = self.context;
        let since = if end.is_none() { self.since } else { None };
        let checkpoints = self.checkpoints(branch, since.and_then(|since| since.checkpoint)).await?;
        let newest = checkpoints.newest();
        let base = self.base_of(branch).cloned();
        let resumed = match since
            .filter(|since| base.as_ref().is_none_or(|base| since.manifest > Some(base.manifest)))
        {
            Some(since) => self.resume_after(branch, since).await?,
            None => None,
        };
        if resumed.is_none() {
            self.begin(branch).await?;
        }
        self.base(branch, end).await?;
        if let Some(base) = base.as_ref()
            && resumed.is_none()
        {
            self.tip = base.tip;
            let next = base.tip.end.min(end.unwrap_or(Index::MAX));
            self.reader_cursor = self.rows.as_ref().map(|rows| rows.cursor(next, None));
            if Some(next) == end {
                return Ok(());
            }
        }
        let verified = resumed.or(base.map(|base| base.manifest));
        let folder = ShardFolder::Manifest.prefix(&branch.name, self.shard);
        let after = verified.map(|last| self.manifest_key(branch, last).to_string());
        let mut listed = prefetch::manifests(&context.store, &folder, after.as_deref());
        let mut next = verified.map_or(ManifestNumber::ZERO, ManifestNumber::next);
        while let Some((object, prefetched)) = listed.try_next().await? {
            let Some(key @ ObjectKey::Manifest { number, .. }) = object.key else {
                context.add_finding(&object.path, "unexpected object that is not part of an archive");
                continue;
            };
            let manifest = match prefetched {
                Some(bytes) => self.decode(&key, &bytes, Manifest::decode)?,
                None => self.read(&key, Manifest::decode).await?,
            };
            if number > next {
                if let Some(problem) = self.stray(next, number, manifest.as_ref()) {
                    context.add_finding(&key, problem);
                    continue;
                }
                self.missing(branch, next, number);
            }
            next = number.next();
            self.see(branch, &key);
            match manifest {
                Some(manifest) => self.manifest(branch, number, manifest, end, &checkpoints).await?,
                None => {
                    self.whole = false;
                    self.replay.lose();
                }
            }
            if end.is_some_and(|end| self.tip.end >= end) {
                return Ok(());
            }
        }
        if let Some(newest) = newest {
            self.missing(branch, next, newest.next());
        }
        match end {
            Some(end) if self.tip.end < end => {
                let reason = format!(
                    "missing: the branch needs the history up to index {end}, but the history ends at index {}",
                    self.tip.end
                );
                context.add_finding(
                    self.manifest_key(branch, next.max(newest.map_or(next, ManifestNumber::next))),
                    reason,
                );
                self.whole = false;
            }
            Some(_) => {}
            // After an unreadable manifest, the end of the history is unknown.
            None if self.whole => self.check_lost_tail(branch, next).await?,
            None => {}
        }
        Ok(())
    }

    /// Starts at the branch's first manifest, and checks its fork point against the parent's history.
    async fn begin(&mut self, branch: &Branch) -> Result<()> {
        let start = branch.start(self.shard).unwrap_or(self.tip);
        if let (Some(cut), Some(rows)) = (&branch.cut, &self.rows)
            && self.whole
        {
            let key = ObjectKey::Branch(branch.name.clone());
            // Corruption in the segment that contains the fork point is reported when that segment is verified.
            let found = match point::from_preceding_entry(self.view, rows, start.end).await {
                Err(error) if !error.is_damage() => return Err(error),
                found => found.ok(),
            };
            if found.is_some_and(|found| found != start) {
                self.context
                    .add_finding(&key, "its restore position doesn't match the history of its parent");
            }
            if cut.time < start.time {
                let time = when::format(cut.time);
                let last = when::format(start.time);
                self.context.add_finding(
                    &key,
                    format!("its restore position has time {time}, but includes entries up to {last}"),
                );
            }
        }
        self.tip = start;
        Ok(())
    }

    /// Resumes after the last manifest of an earlier verification, and returns its number. Returns `None` if that manifest is missing or
    /// has changed, in which case the branch is verified from its start.
    async fn resume_after(
        &mut self,
        branch: &Branch,
        since: VerifiedPrefix,
    ) -> Result<Option<ManifestNumber>> {
        let Some(number) = since.manifest else { return Ok(None) };
        let key = self.manifest_key(branch, number);
        let Some(manifest) = self.read(&key, Manifest::decode).await? else { return Ok(None) };
        if (manifest.number, manifest.end()) != (number, (since.end, since.chain)) {
            let problem =
                format!("the history at index {} has changed since it was last verified", since.end);
            self.context.add_finding(&key, problem);
            return Ok(None);
        }
        self.see(branch, &key);
        let unknown =
            HistoryPoint { end: since.end, chain: since.chain, ..HistoryPoint::genesis(self.shard) };
        self.tip = manifest.rows.last().map_or(unknown, |row| HistoryPoint::after(row));
        Ok(Some(number))
    }

    /// Segments that end at or before this index were verified earlier.
    fn skip(&self) -> Index {
        self.since.map_or(Index::ZERO, |since| since.end)
    }

    fn manifest_key(&self, branch: &Branch, number: ManifestNumber) -> ObjectKey {
        ObjectKey::Manifest { branch: branch.name.clone(), shard: self.shard, number }
    }

    /// Records that an object of the verified branch exists. The objects of its ancestors are tracked by their own reports.
    fn see(&self, branch: &Branch, key: &ObjectKey) {
        if branch.name == self.context.branch {
            self.context.newest.see(key);
        }
    }

    async fn manifest(
        &mut self,
        branch: &Branch,
        number: ManifestNumber,
        manifest: Manifest,
        end: Option<Index>,
        checkpoints: &Checkpoints,
    ) -> Result<()> {
        let context = self.context;
        let key = self.manifest_key(branch, number);
        if manifest.number != number {
            context.add_finding(&key, format!("swapped: it contains manifest {}", manifest.number));
        }
        if branch.name == context.branch {
            match &context.owner {
                Some(owner) if owner.cluster == manifest.committer.cluster => {}
                Some(owner) => {
                    let found = manifest.committer.cluster;
                    let expected = owner.cluster;
                    context.add_finding(
                        &key,
                        format!("committed by cluster {found}, but the branch belongs to cluster {expected}"),
                    );
                    // Either object may be the one that was replaced, so report both.
                    let problem = format!(
                        "names cluster {expected} as the owner, but cluster {found} has committed manifests"
                    );
                    context.add_finding(ObjectKey::Owner(branch.name.clone()), problem);
                }
                None => context.add_finding(
                    ObjectKey::Owner(branch.name.clone()),
                    "missing, although the branch has been written to",
                ),
            }
        }
        let joins = (manifest.previous_end, manifest.previous_chain) == (self.tip.end, self.tip.chain);
        if self.whole && !joins {
            let reason = format!(
                "doesn't continue the history: it follows index {}, the history ends at {}, and both the index and the chain value must \
                 match",
                manifest.previous_end, self.tip.end
            );
            context.add_finding(&key, reason);
        }
        // After a gap, resume at the position that the manifest states.
        self.tip = HistoryPoint { end: manifest.previous_end, chain: manifest.previous_chain, ..self.tip };
        self.whole = true;
        if let Some(checkpoint) = manifest.checkpoint
            && !checkpoints.has(checkpoint)
        {
            let missing =
                ObjectKey::Checkpoint { branch: branch.name.clone(), shard: self.shard, number: checkpoint };
            if !context.may_be_swept(&missing) {
                context.add_finding(missing, format!("missing, although {key} refers to it"));
            }
        }
        for row in &manifest.rows {
            if end.is_some_and(|end| row.first >= end) {
                return Ok(());
            }
            self.join(&key, row);
            self.row(branch, row, end, &key).await?;
        }
        for snapshot in &manifest.snapshots {
            if end.is_none_or(|end| snapshot.index <= end) {
                self.snapshot(&branch.name, snapshot, &key, self.tip.end).await?;
                context.name_referrer(&snapshot.key(&branch.name, self.shard), &key);
            }
        }
        Ok(())
    }

    fn join(&mut self, key: &ObjectKey, row: &SegmentRow) {
        let tip = self.tip;
        let joins = row.first == tip.end
            && row.chain_before == tip.chain
            && row.first_time >= tip.time
            && row.last_term >= tip.term;
        if !joins {
            let first = row.first;
            let end = row.end;
            self.context.add_finding(
                key,
                format!("its segment {first}..{end} doesn't continue the history at index {}", tip.end),
            );
        }
        self.tip = HistoryPoint::after(row);
        self.check_unchanged(key, row);
    }

    fn check_unchanged(&self, key: &ObjectKey, row: &SegmentRow) {
        if let Some(since) = self.since
            && since.end == row.end
            && since.chain != row.chain_after
        {
            let problem = format!("the history at index {} has changed since it was last verified", row.end);
            self.context.add_finding(key, problem);
        }
    }

    async fn row(
        &mut self,
        branch: &Branch,
        row: &Arc<SegmentRow>,
        end: Option<Index>,
        manifest: &ObjectKey,
    ) -> Result<()> {
        let visible = row.first..end.map_or(row.end, |end| row.end.min(end));
        let row = ViewRow { shard: self.shard, branch: branch.name.clone(), row: Arc::clone(row), visible };
        self.compare_with_reader(&row).await?;
        if row.row.end <= self.skip() {
            return Ok(());
        }
        let key = row.key();
        if self.has_expired(&row).await? {
            self.prefetch.reset();
            self.replay.lose();
        } else if !self.segment(&key, &row, manifest, &[]).await? {
            self.context.name_referrer(&key, manifest);
            self.replay.lose();
        }
        Ok(())
    }

    async fn read<T>(
        &self,
        key: &ObjectKey,
        decode: impl Fn(&Bytes) -> Result<T, duramen_archive::FormatError>,
    ) -> Result<Option<T>> {
        let bytes = self.context.store.get(key, MAX_METADATA_BYTES).await;
        let Some(bytes) = self.context.absorb(key, bytes)? else { return Ok(None) };
        self.decode(key, &bytes, decode)
    }

    fn decode<T>(
        &self,
        key: &ObjectKey,
        bytes: &Bytes,
        decode: impl Fn(&Bytes) -> Result<T, duramen_archive::FormatError>,
    ) -> Result<Option<T>> {
        self.context.count_object(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
        self.context.decoded(key, decode(bytes))
    }
}

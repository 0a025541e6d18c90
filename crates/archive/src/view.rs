//! A branch with its ancestors, as one history for each shard.
//!
//! A shard's history consists of parts, oldest first: each ancestor's rows up to the start of the next part, then the branch's own rows. An
//! ancestor's manifest log is read in its current state and clipped at the restore position, so segments that were merged after the branch
//! was created are used too.

mod lost_end;
mod outline;
mod rows;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use duramen_types::{BranchName, DecodeError, FeatureLevel, Index, ShardId};
use tokio::sync::OnceCell;

use crate::retention_horizon::HorizonTracker;
use crate::{
    Branch, Floor, HistoryPoint, Identity, LogOptions, ManifestLog, ObjectKey, Result, SegmentError,
    SegmentReader, Store, for_shards,
};

pub use outline::Outline;
pub use rows::{ShardView, ViewCursor, ViewRow, ViewSnapshot};

/// A branch opened for reading, or by its owner for writing. Clones are cheap and share the same view.
///
/// Manifest logs are opened on first use, so opening a view reads only the identity and one branch file per ancestor.
#[derive(Clone)]
pub struct BranchView {
    inner: Arc<Inner>,
}

duramen_types::impl_send_and_sync!(BranchView { inner });

struct Inner {
    store: Store,
    identity: Identity,
    /// The ancestors, oldest first, then the branch itself.
    line: Vec<Arc<Branch>>,
    options: LogOptions,
    horizons: Arc<HorizonTracker>,
    /// The manifest logs, indexed by position in `line` and then by shard.
    logs: Vec<Arc<[OnceCell<ManifestLog>]>>,
}

/// The entries that one branch of a view's line contributes to a shard's history.
#[derive(Clone, Copy)]
struct Span {
    /// The branch's position in the line.
    member: usize,
    from: Index,
    /// `None` for the view's own branch.
    end: Option<Index>,
}

impl BranchView {
    /// Opens `branch` and reads the branch files of its ancestors.
    pub async fn open(store: &Store, branch: &BranchName) -> Result<Self> {
        Self::open_with(store, branch, LogOptions::default()).await
    }

    /// Like [`BranchView::open`], with non-default manifest log options.
    pub async fn open_with(store: &Store, branch: &BranchName, options: LogOptions) -> Result<Self> {
        let identity = Identity::open(store).await?;
        let own = Branch::open(store, branch).await?;
        let mut line = Vec::with_capacity(own.ancestry.len().saturating_add(1));
        for ancestor in &own.ancestry {
            line.push(Arc::new(Branch::open(store, &ancestor.branch).await?));
        }
        line.push(Arc::new(own));
        let shards = usize::from(identity.shards).saturating_add(1);
        for branch in &line {
            if branch.cut.as_ref().is_some_and(|cut| cut.shards.len() != shards) {
                let reason = format!("its restore position doesn't cover the archive's {shards} shards");
                let key = ObjectKey::Branch(branch.name.clone());
                return Err(store.unreadable(&key, DecodeError::invalid("duramen-branch", reason)));
            }
        }
        let logs = line.iter().map(|_| (0..shards).map(|_| OnceCell::new()).collect()).collect();
        Ok(Self {
            inner: Arc::new(Inner {
                store: store.clone(),
                identity,
                line,
                options,
                horizons: Arc::default(),
                logs,
            }),
        })
    }

    /// Opens several branches, whose views share the manifest logs that they have in common.
    pub async fn open_all(store: &Store, branches: &[BranchName]) -> Result<Vec<Self>> {
        let mut views = Vec::new();
        let mut logs = BTreeMap::new();
        let horizons = Arc::default();
        for branch in branches {
            let mut inner =
                Arc::into_inner(Self::open(store, branch).await?.inner).expect("it was not cloned");
            for (member, own) in inner.line.iter().zip(&mut inner.logs) {
                *own = Arc::clone(logs.entry(member.name.clone()).or_insert_with(|| Arc::clone(own)));
            }
            inner.horizons = Arc::clone(&horizons);
            views.push(Self { inner: Arc::new(inner) });
        }
        Ok(views)
    }

    /// Opens a branch that was forked from this view, without reading their common manifests again.
    ///
    /// This view must already reach the child's restore position, as it does if that position was planned with it.
    pub async fn open_child(&self, branch: &BranchName) -> Result<Self> {
        let child = Self::open_with(self.store(), branch, self.inner.options).await?;
        let mut inner = Arc::into_inner(child.inner).expect("it was not cloned");
        inner.horizons = Arc::clone(&self.inner.horizons);
        for (member, logs) in inner.line.iter().zip(&mut inner.logs) {
            if let Some((_, known)) =
                self.line().zip(&self.inner.logs).find(|(own, _)| own.name == member.name)
            {
                *logs = Arc::clone(known);
            }
        }
        Ok(Self { inner: Arc::new(inner) })
    }

    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    pub fn identity(&self) -> &Identity {
        &self.inner.identity
    }

    pub fn branch(&self) -> &Branch {
        self.inner.line.last().expect("the ancestry ends with the branch itself")
    }

    /// The ancestors, oldest first, then the branch itself.
    pub fn line(&self) -> impl ExactSizeIterator<Item = &Branch> {
        self.inner.line.iter().map(|branch| &**branch)
    }

    /// The shards of the archive, the meta shard first.
    pub fn shard_ids(&self) -> impl DoubleEndedIterator<Item = ShardId> + use<> {
        self.inner.identity.shard_ids()
    }

    /// Returns the branch's own manifest log for `shard`, to which its owner commits. Fails if that log cannot be read to its end.
    pub async fn log(&self, shard: ShardId) -> Result<&ManifestLog> {
        let log = self.member_log(self.inner.line.len().saturating_sub(1), shard).await?;
        if log.check_whole().is_err() {
            log.reopen().await;
        }
        log.check_whole()?;
        Ok(log)
    }

    /// Returns an immutable view of a shard's whole history as currently known, opening manifest logs as needed. Fails if the history
    /// cannot be read to its end.
    pub async fn shard(&self, shard: ShardId) -> Result<ShardView> {
        self.reopen_incomplete_logs(shard).await;
        let view = self.readable(shard).await?;
        view.obstacle().cloned().map_or(Ok(view), Err)
    }

    /// Opens the manifest logs of the ancestors, and fails unless they reach the start of the branch.
    #[doc(hidden)]
    pub async fn check_ancestors(&self, shard: ShardId) -> Result<()> {
        let mut spans = self.spans(shard);
        spans.pop();
        if spans.is_empty() {
            return Ok(());
        }
        self.reopen_incomplete_logs(shard).await;
        self.join(shard, &spans).await?.obstacle().cloned().map_or(Ok(()), Err)
    }

    /// Returns the latest snapshot at or before `index`, and a view that has at least the entries after it. Older ancestors stay unopened.
    /// `None` if there is no such snapshot, or if the history after it is incomplete.
    ///
    /// The view would silently skip earlier entries, so it must only be used to replay from the snapshot.
    pub(crate) async fn since_snapshot(
        &self,
        shard: ShardId,
        index: Index,
    ) -> Result<Option<(ViewSnapshot, ShardView)>> {
        let spans = self.spans(shard);
        for first in (0..spans.len()).rev() {
            let view = self.join(shard, &spans[first..]).await?;
            if view.obstacle().is_some() {
                break;
            }
            if let Some(snapshot) = view.snapshot_at(index).await? {
                return Ok(Some((snapshot, view)));
            }
        }
        Ok(None)
    }

    /// Reads the open manifest logs again that end too early, because an operator may have put an object back.
    async fn reopen_incomplete_logs(&self, shard: ShardId) {
        for (logs, end) in self.inner.logs.iter().zip(self.ends(shard)) {
            let ends_early = |log: &&ManifestLog| {
                end.map_or_else(|| log.check_whole().is_err(), |end| log.tip().end < end)
            };
            if let Some(log) = logs.get(usize::from(shard.get())).and_then(OnceCell::get).filter(ends_early) {
                log.reopen().await;
            }
        }
    }

    /// Like [`BranchView::shard`], but returns the readable prefix of the history. [`ShardView::obstacle`] holds the error that ends it
    /// early.
    pub async fn readable(&self, shard: ShardId) -> Result<ShardView> {
        self.join(shard, &self.spans(shard)).await
    }

    /// The parts of a shard's history, oldest first. The last one is the branch's own.
    fn spans(&self, shard: ShardId) -> Vec<Span> {
        let mut spans = Vec::new();
        let mut from = Index::ZERO;
        for (member, end) in self.ends(shard).enumerate() {
            if end.is_none_or(|end| end > from) {
                spans.push(Span { member, from, end });
                from = end.unwrap_or(from);
            }
        }
        spans
    }

    async fn join(&self, shard: ShardId, spans: &[Span]) -> Result<ShardView> {
        let mut parts = Vec::new();
        for span in spans {
            parts.push((self.member_log(span.member, shard).await?.rows(), span.from, span.end));
        }
        ShardView::new(shard, parts)
    }

    /// Finds a row's segment in the store, and opens it without a cache.
    pub async fn open_segment(&self, row: &ViewRow) -> Result<SegmentReader, SegmentError> {
        row.open_from(row.source(self.store()), self.identity().archive).await
    }

    /// An upper bound for the shard's feature level anywhere in this history. An ancestor may have reached it only after the fork.
    pub async fn highest_level(&self, shard: ShardId) -> Result<FeatureLevel> {
        let mut level = FeatureLevel::BASE;
        for (member, _) in self.ends(shard).enumerate().filter(|(_, end)| *end != Some(Index::ZERO)) {
            level = level.max(self.member_log(member, shard).await?.level());
        }
        Ok(level)
    }

    /// Where the archived history of a shard ends.
    pub async fn end(&self, shard: ShardId) -> Result<HistoryPoint> {
        Ok(self.log(shard).await?.tip())
    }

    /// Where each shard's archived history ends, the meta shard first. Opens only the branch's own manifest logs.
    pub(crate) async fn tips(&self) -> Result<Vec<HistoryPoint>> {
        for_shards(self.shard_ids().map(|shard| self.end(shard))).await
    }

    /// Applies the manifests that the branch's owner has committed since the last read, and returns their number.
    pub async fn refresh(&self) -> Result<u64> {
        let refresh = |shard| async move { self.log(shard).await?.refresh().await };
        Ok(for_shards(self.shard_ids().map(refresh)).await?.into_iter().fold(0, u64::saturating_add))
    }

    /// Whether the last manifest that this view has read of its own branch is missing from the store, or was replaced, or if the view ends
    /// at a missing manifest or uses a lost base. Costs two requests, and a few more if the shard has a base.
    #[doc(hidden)]
    pub async fn has_lost_end(&self, shard: ShardId) -> Result<bool> {
        let own = self.inner.logs.last().and_then(|logs| logs.get(usize::from(shard.get())));
        let Some(log) = own.and_then(OnceCell::get) else { return Ok(false) };
        if matches!(log.check_whole(), Err(crate::Error::MissingManifest { .. }))
            || log.has_lost_base().await?
            || log.is_end_rewritten().await?
        {
            return Ok(true);
        }
        match log.check_end().await {
            Err(crate::Error::Gap { .. }) => Ok(true),
            checked => checked.map(|()| false),
        }
    }

    /// Returns where the shard ends in the store. If that is at least `required_end`, the view continues from there, and forgets the
    /// manifests that have disappeared. The caller must know that the store holds the same archive, and that they won't return.
    #[doc(hidden)]
    pub async fn rewind(&self, shard: ShardId, required_end: Index) -> Result<Index> {
        self.member_log(self.inner.line.len().saturating_sub(1), shard).await?.reread(required_end).await
    }

    /// The newest readable retention horizon that the view has seen, whether or not it has a window.
    pub async fn horizon(&self) -> Result<Option<Arc<Floor>>> {
        self.inner.horizons.known(self.store()).await
    }

    /// Switches the open manifest logs to the bases of `newest`, which was just read. A long-lived reader should call it daily.
    pub async fn follow_horizon(&self, newest: &Floor) -> Result<()> {
        self.inner.horizons.forget_unless(newest);
        let open: Vec<_> =
            self.inner.logs.iter().flat_map(|logs| logs.iter()).filter_map(OnceCell::get).collect();
        for log in open {
            log.follow(Some(newest)).await?;
        }
        Ok(())
    }

    /// Returns where each branch's part of the history ends, oldest first. The last item is `None`, because the branch itself is
    /// open-ended.
    fn ends(&self, shard: ShardId) -> impl Iterator<Item = Option<Index>> {
        let at = usize::from(shard.get());
        let ancestry = self.branch().ancestry.iter();
        ancestry.map(move |ancestor| ancestor.ends.get(at).copied().or(Some(Index::ZERO))).chain([None])
    }

    async fn member_log(&self, member: usize, shard: ShardId) -> Result<&ManifestLog> {
        let inner = &self.inner;
        let unknown = || crate::Error::Config {
            url: Arc::clone(inner.store.url()),
            problems: vec![format!(
                "there is no shard {shard}; the shards are 0 to {}",
                inner.identity.shards
            )],
        };
        let log =
            inner.logs.get(member).and_then(|logs| logs.get(usize::from(shard.get()))).ok_or_else(unknown)?;
        let branch = inner.line.get(member).ok_or_else(unknown)?;
        let start = branch.start(shard).ok_or_else(unknown)?;
        log.get_or_try_init(|| {
            ManifestLog::at_start(
                &inner.store,
                &branch.name,
                shard,
                start,
                inner.options,
                Arc::clone(&inner.horizons),
            )
            .opened()
        })
        .await
    }
}

impl fmt::Debug for BranchView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BranchView").field("branch", &self.branch().name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

//! Verifies every object in a branch's history, including the parts inherited from its ancestors.
//!
//! Verification walks the manifests in order from the first, so that one corrupt object does not hide problems in others. The findings are
//! written to the archive as a verification report ([`Verdict`]).
//!
//! Some objects are referenced by no other object: the newest manifests, checkpoints and closed-timestamp objects, and the reports
//! themselves. A report lists them, so that the next verification notices their loss (see `newest`). A missing hold can't be distinguished
//! from a released one.

mod base;
mod closed;
mod closed_claims;
mod global_objects;
mod identity;
mod lost_branch;
mod newest;
pub(crate) mod replay;
mod shard;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use duramen_archive::{
    Branch, BranchView, Depth, Floor, FormatError, Identity, ObjectKey, Owner, Rewritten, SegmentError,
    Store, Verdict, VerifiedShard,
};
use duramen_failpoint::Point;
use duramen_types::{BranchName, Index, ShardId};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
use serde::Serialize;
use uuid::Uuid;

use crate::{Error, MAX_PARALLELISM, Observer, Result, Step, expiry};
use newest::UnreferencedObjects;

/// Options for [`verify`].
#[derive(Debug, Clone)]
pub struct VerifyOptions {
    /// [`Depth::Quick`] checks manifests, checkpoints, pages, closed-timestamp objects, and the entry tables of all segments, which verify
    /// the history chain. Any greater depth checks every byte of every object, and the state that replaying produces.
    pub depth: Depth,
    /// Skip what the newest clean report of at least this depth covers, so that the cost depends only on new data. Nothing is skipped after
    /// a report that found corruption.
    pub since: bool,
    /// How many shards are verified at once, 1 to [`MAX_PARALLELISM`]; each holds up to about 70 MiB.
    pub parallelism: usize,
    /// Whether the report is written to the archive.
    pub record: bool,
    pub observer: Observer,
}

impl VerifyOptions {
    /// The default options for `depth`.
    pub fn new(depth: Depth) -> Self {
        Self { depth, since: false, parallelism: 2, record: true, observer: Observer::default() }
    }
}

/// The limit on verification passes if the findings differ from pass to pass.
const MAX_PASSES: usize = 4;

/// The finding for an object that doesn't exist.
const MISSING: &str = "missing";

/// The result of a verification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct VerifyReport {
    pub verdict: Verdict,
    /// The id of the earlier report that this verification continued from.
    pub since: Option<Uuid>,
    /// The key under which the report was written.
    pub recorded: Option<String>,
}

impl VerifyReport {
    /// Whether there are no findings.
    pub fn is_clean(&self) -> bool {
        self.verdict.is_clean()
    }
}

/// The state of one verification pass, shared by all shards.
pub(crate) struct VerifyContext {
    pub store: Store,
    pub identity: Identity,
    pub branch: BranchName,
    pub owner: Option<Owner>,
    pub floor: Option<Floor>,
    pub options: VerifyOptions,
    /// The clean report that this verification continues from.
    pub base: Option<Verdict>,
    /// For each shard, the largest end that an earlier report saw, and that report's key.
    pub verdict_claims: BTreeMap<ShardId, (Index, String)>,
    /// For each shard, the largest end that a closed-timestamp object claims, and that object's key. It may be briefly ahead of the
    /// manifests.
    pub closed_claims: BTreeMap<ShardId, (Index, String)>,
    /// The unreferenced objects that earlier reports list, and those that this report will list.
    pub newest: UnreferencedObjects,
    found: Mutex<BTreeSet<(String, String)>>,
    objects: AtomicU64,
    bytes: AtomicU64,
}

impl VerifyContext {
    pub(crate) fn is_full(&self) -> bool {
        self.options.depth > Depth::Quick
    }

    pub(crate) fn add_finding(&self, key: impl ToString, problem: impl Into<String>) {
        self.found.lock().insert((key.to_string(), problem.into()));
    }

    /// Whether `key` was found missing, and nothing is known to refer to it.
    pub(crate) fn lacks(&self, key: &ObjectKey) -> bool {
        self.found.lock().contains(&(key.to_string(), MISSING.to_owned()))
    }

    /// If `key` was found missing, adds the object that refers to it to the finding.
    pub(crate) fn name_referrer(&self, key: &ObjectKey, referrer: &ObjectKey) {
        let mut found = self.found.lock();
        if found.remove(&(key.to_string(), MISSING.to_owned())) {
            found.insert((key.to_string(), format!("{MISSING}, although {referrer} refers to it")));
        }
    }

    /// Names the horizon of each missing object under `merged/`, if the archive is complete without that horizon because no sweep has
    /// followed it.
    fn name_unswept_horizons(&self) {
        let Some(floor) = &self.floor else { return };
        for key in self.keys_found().iter().filter_map(|key| ObjectKey::parse(key)) {
            if let Some(Rewritten { horizon, .. }) = Rewritten::at(&key)
                && horizon > floor.swept()
            {
                self.name_referrer(&key, &ObjectKey::Floor { number: horizon });
            }
        }
    }

    /// Whether the key is of a manifest, checkpoint or closed-timestamp object that is no longer needed.
    pub(crate) fn may_be_swept(&self, key: &ObjectKey) -> bool {
        self.floor.as_ref().is_some_and(|floor| floor.supersedes(key))
    }

    fn keys_found(&self) -> BTreeSet<String> {
        self.found.lock().iter().map(|(key, _)| key.clone()).collect()
    }

    /// Reports objects that earlier reports listed and that are now missing. Must run after everything else.
    async fn find_missing(&self) -> Result<()> {
        let mut found = self.keys_found();
        found.extend(self.floor.iter().flat_map(|floor| floor.lost.iter().cloned()));
        for (name, verdict) in self.newest.missing() {
            if found.contains(&name) {
                continue;
            }
            let Some(key) = ObjectKey::parse(&name) else { continue };
            // An operator may delete a corrupt horizon.
            if self.may_be_swept(&key) || matches!(key, ObjectKey::Floor { .. }) {
                continue;
            }
            // The listing may have been stale, so check the object directly.
            match self.store.size(&key).await {
                Ok(_) => {}
                Err(duramen_archive::Error::Missing(_)) => {
                    self.add_finding(name, format!("missing, although {verdict} lists it"));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    pub(crate) fn count_object(&self, bytes: u64) {
        self.objects.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.options.observer.tell(Step::Done { objects: 1, bytes });
    }

    /// Turns an error that indicates corruption into a finding. Any other error aborts the verification.
    pub(crate) fn absorb<T>(&self, key: &ObjectKey, result: duramen_archive::Result<T>) -> Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error)
                if error.is_missing()
                    && error
                        .object()
                        .and_then(ObjectKey::parse)
                        .is_some_and(|key| self.may_be_swept(&key)) =>
            {
                Ok(None)
            }
            Err(error) if error.is_damage() || is_newer_document(&error) => {
                self.add_finding(
                    error.object().map_or_else(|| key.to_string(), str::to_owned),
                    describe_error(&error),
                );
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn absorb_segment<T>(
        &self,
        key: &ObjectKey,
        result: Result<T, SegmentError>,
    ) -> Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(SegmentError::Store(error)) => self.absorb(key, Err(error)),
            Err(error) if !error.is_damage() => Err(error.into()),
            Err(error) => {
                self.add_finding(key, error.to_string());
                Ok(None)
            }
        }
    }

    /// Unwraps the result of decoding an object, like [`Self::absorb`].
    pub(crate) fn decoded<T>(&self, key: &ObjectKey, result: Result<T, FormatError>) -> Result<Option<T>> {
        self.absorb(key, result.map_err(|error| self.store.unreadable(key, error)))
    }
}

/// Whether the error is about the version of a JSON object, which no checksum covers.
///
/// That is corruption if the verification completes, because a newer archive also has newer manifests, and those abort it.
fn is_newer_document(error: &duramen_archive::Error) -> bool {
    use ObjectKey as Key;
    let key = if error.is_newer() { error.object().and_then(Key::parse) } else { None };
    matches!(
        key,
        Some(
            Key::Branch(_)
                | Key::Owner(_)
                | Key::Hold { .. }
                | Key::Verdict { .. }
                | Key::Floor { .. }
                | Key::Expired { .. }
        )
    )
}

/// Describes an error without its key and archive URL, which are clear from the finding.
fn describe_error(error: &duramen_archive::Error) -> String {
    use duramen_archive::Error as E;
    match error {
        E::Missing(_) => MISSING.to_owned(),
        E::MissingManifest { later, .. } => format!("missing, although {later} exists"),
        E::WrongSize { expected, found, .. } => {
            format!("truncated or replaced: it has {found} bytes instead of {expected}")
        }
        E::Damaged { source, .. } => format!("corrupt: {source}"),
        other => other.to_string(),
    }
}

/// Verifies `branch` and its ancestors, and stores a report in the archive.
///
/// Corruption is not an error: the report lists each finding with the object that it concerns. An error means that the archive could not be
/// read, needs a newer release, or has neither the branch nor any evidence of it. No report is stored then. Writes only the report and a
/// hold, and is safe while nodes are writing.
///
/// A pass with findings is repeated, because data may have been corrupted in transit. Verification ends when two passes have the same
/// findings, or when a pass has none, which is the only way to a clean report. After four differing passes, the report lists the objects
/// that all passes flagged. If there are none, the result is [`Error::Inconclusive`].
pub async fn verify(store: &Store, branch: &BranchName, options: &VerifyOptions) -> Result<VerifyReport> {
    // The objects that readers could fall back to are about to be deleted.
    let store = &store.without_fallback();
    let verify = verify_until_stable(store, branch, options);
    if options.record {
        expiry::read_under_hold(store, branch, "being verified", verify).await
    } else {
        verify.await
    }
}

fn verify_until_stable<'a>(
    store: &'a Store,
    branch: &'a BranchName,
    options: &'a VerifyOptions,
) -> BoxFuture<'a, Result<VerifyReport>> {
    Box::pin(async move {
        let start = store.clock().monotonic();
        let mut passes = Vec::new();
        loop {
            let (context, shards, since) = run_pass(store, branch, options).await?;
            let found = context.found.lock().clone();
            if found.is_empty() || passes.contains(&found) {
                return report(&context, shards, since, start).await;
            }
            passes.push(found);
            if passes.len() < MAX_PASSES {
                continue;
            }
            let in_all = |key: &String| passes.iter().all(|pass| pass.iter().any(|(found, _)| found == key));
            context.found.lock().retain(|(key, _)| in_all(key));
            if context.found.lock().is_empty() {
                let found: BTreeSet<_> = passes.into_iter().flatten().map(|(key, _)| key).collect();
                let url = Arc::clone(store.url());
                let branch = branch.clone();
                return Err(Error::Inconclusive { url, branch, found: found.into_iter().collect() });
            }
            return report(&context, shards, since, start).await;
        }
    })
}

/// Runs one verification pass. Returns its context with the findings, the verified shards, and the id of the report that it continued from.
async fn run_pass(
    store: &Store,
    branch: &BranchName,
    options: &VerifyOptions,
) -> Result<(Arc<VerifyContext>, Vec<VerifiedShard>, Option<Uuid>)> {
    let identity = Identity::open(store).await?;
    let mut context = VerifyContext {
        store: store.clone(),
        identity,
        branch: branch.clone(),
        owner: None,
        floor: None,
        options: options.clone(),
        base: None,
        verdict_claims: BTreeMap::new(),
        closed_claims: BTreeMap::new(),
        newest: UnreferencedObjects::default(),
        found: Mutex::default(),
        objects: AtomicU64::new(0),
        bytes: AtomicU64::new(0),
    };
    context.floor = match context.absorb(&ObjectKey::Archive, Floor::newest(store).await)? {
        Some(newest) => newest,
        None => Floor::newest_readable(store).await?,
    };
    if let Some(floor) = context.floor.as_ref().filter(|floor| floor.merging.is_some()) {
        // The next incremental verification reads the segments that later horizons commit.
        context.newest.see(&ObjectKey::Floor { number: floor.number });
    }
    global_objects::holds(&context).await?;
    global_objects::branches(&context).await?;
    let (earlier, all) = global_objects::verdicts(&context).await?;
    // If a later report has findings, nothing is skipped, so that they are rechecked until they are fixed. An unreadable report may have
    // had findings, so it has the same effect.
    let since = earlier
        .iter()
        .rev()
        .take_while(|verdict| all && verdict.is_clean())
        .find(|verdict| options.since && verdict.depth >= options.depth.min(Depth::Full))
        .cloned();
    if let Some(base) = &since {
        context.newest.resume_from(base);
    }
    context.verdict_claims = verdict_claims(&earlier);
    context.base = since;
    let view = open(&context).await?;
    if let Some(view) = &view {
        if context.floor.as_ref().is_some_and(|floor| floor.kept(view.branch()).is_none()) {
            tracing::warn!(%branch, "this branch has expired and can't be restored; verifying only its remaining objects");
        }
        let key = ObjectKey::Owner(branch.clone());
        context.owner = context.absorb(&key, Owner::read(store, branch).await)?.flatten();
        identity::check_archive_id(&mut context, view).await?;
        closed::verify(&mut context, view).await?;
    }
    let since = context.base.as_ref().map(|verdict| verdict.id);
    let context = Arc::new(context);
    let shards = match view {
        Some(view) => {
            let shards = verify_shards(&context, &view).await?;
            context.name_unswept_horizons();
            context.find_missing().await?;
            shards
        }
        None => Vec::new(),
    };
    Ok((context, shards, since))
}

/// Opens the branch and its ancestors. If one is missing or corrupt, records a finding and returns `None`.
async fn open(context: &VerifyContext) -> Result<Option<BranchView>> {
    let key = ObjectKey::Branch(context.branch.clone());
    let own = match Branch::open(&context.store, &context.branch).await {
        Err(error @ duramen_archive::Error::UnknownBranch { .. }) => {
            let Some(trace) = lost_branch::evidence(context).await? else { return Err(error.into()) };
            context.add_finding(
                &key,
                format!("missing, although {trace}; put it back from a copy of the archive"),
            );
            return Ok(None);
        }
        // Without the branch, no manifest would be read that could confirm this.
        Err(error) if error.is_newer() => return Err(error.into()),
        opened => opened,
    };
    let Some(own) = context.absorb(&key, own)? else { return Ok(None) };
    for ancestor in &own.ancestry {
        let key = ObjectKey::Branch(ancestor.branch.clone());
        let found = match Branch::open_if_present(&context.store, &ancestor.branch).await {
            Err(error) if error.is_newer() => return Err(error.into()),
            found => context.absorb(&key, found)?,
        };
        match found {
            Some(Some(_)) => context.count_object(0),
            Some(None) => {
                context.add_finding(&key, format!("missing, although branch {} descends from it", own.name));
                return Ok(None);
            }
            None => return Ok(None),
        }
    }
    context.count_object(0);
    context.absorb(&key, BranchView::open(&context.store, &context.branch).await)
}

async fn verify_shards(context: &Arc<VerifyContext>, view: &BranchView) -> Result<Vec<VerifiedShard>> {
    let tasks = view.shard_ids().map(|shard| {
        let context = Arc::clone(context);
        let view = view.clone();
        async move {
            // Spawn a task, so that hashing and decompression can use every core.
            let task = tokio::spawn(async move { shard::verify_shard(&context, &view, shard).await });
            task.await.map_err(|error| Error::Interrupted(error.to_string()))?
        }
    });
    let mut done = stream::iter(tasks).buffered(context.options.parallelism.clamp(1, MAX_PARALLELISM));
    let mut shards = Vec::new();
    while let Some(shard) = done.next().await {
        shards.push(shard?);
        duramen_failpoint::reached(Point::VerifyShard);
    }
    Ok(shards)
}

/// The largest end that any report saw for each shard. The history must still reach that far.
fn verdict_claims(verdicts: &[Verdict]) -> BTreeMap<ShardId, (Index, String)> {
    let mut claims: BTreeMap<ShardId, (Index, String)> = BTreeMap::new();
    for verdict in verdicts {
        for shard in &verdict.shards {
            let claim = claims.entry(shard.shard).or_insert((Index::ZERO, String::new()));
            if shard.end > claim.0 {
                *claim = (shard.end, verdict.key().to_string());
            }
        }
    }
    claims
}

/// The printed report covers its `base` too. The stored one leaves that part out, so that a node can tell what was really read.
fn stored_report(verdict: &Verdict, base: Option<&Verdict>) -> Verdict {
    let mut stored = verdict.clone();
    for (shard, skipped) in stored.shards.iter_mut().zip(base.iter().flat_map(|base| &base.shards)) {
        shard.first = skipped.end.min(shard.end);
    }
    stored
}

async fn report(
    context: &VerifyContext,
    shards: Vec<VerifiedShard>,
    since: Option<Uuid>,
    start: std::time::Duration,
) -> Result<VerifyReport> {
    let store = &context.store;
    let found = context.found.lock().clone();
    let took = store.clock().monotonic().saturating_sub(start);
    let verdict = Verdict {
        id: Uuid::from_bytes(store.random().bytes16()),
        time: store.clock().now(),
        depth: context.options.depth.min(Depth::Full),
        branch: context.branch.clone(),
        shards,
        objects: context.objects.load(Ordering::Relaxed),
        bytes: context.bytes.load(Ordering::Relaxed),
        took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        findings: found.into_iter().map(|(key, problem)| duramen_archive::Finding { key, problem }).collect(),
        newest: context.newest.keys(),
    };
    let mut recorded = None;
    if context.options.record {
        duramen_failpoint::reached(Point::VerifyDue);
        stored_report(&verdict, context.base.as_ref()).write(store).await?;
        duramen_failpoint::reached(Point::VerifyCreated);
        recorded = Some(verdict.key().to_string());
    }
    Ok(VerifyReport { verdict, since, recorded })
}

//! Failpoints: named places at which a test can kill the process, as `kill -9` would at that exact moment.
//!
//! Without the `enabled` feature, [`reached`] is empty and compiles to nothing. With the feature, the `FAILPOINTS` environment variable
//! configures the points in the syntax of the `fail` crate, and the `return` action kills the process. For example,
//! `upload.created=2*off->return` kills it after the third successful PUT of a segment.
//!
//! The same variable removes a safety `Rule`, or turns a `Tuning` on. [`applies`] and the `wants_…` functions are their older forms, which
//! remain for compatibility.

mod rule;
mod tuning;

#[doc(hidden)]
pub use rule::Rule;
#[doc(hidden)]
pub use tuning::Tuning;

/// Declares the failpoints, each with its description and its name in `FAILPOINTS`.
macro_rules! points {
    ($($(#[$doc:meta])+ $point:ident = $name:literal,)*) => {
        /// A place in the code at which a test can kill the process.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Point { $($(#[$doc])+ $point,)* }

        impl Point {
            /// All failpoints.
            pub const ALL: &[Self] = &[$(Self::$point,)*];

            /// The failpoint's name in `FAILPOINTS`.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$point => $name,)* }
            }
        }
    };
}

points! {
    /// A new node has created the archive's identity.
    ClaimCreated = "claim.created",
    /// The node's directory records its cluster, archive and branch, and the branch has no owner yet.
    ClaimKept = "claim.kept",
    /// The branch has an owner.
    ClaimOwned = "claim.owned",
    /// A segment is built, in memory only.
    CutBuilt = "cut.built",
    /// The store has accepted a segment, which has not been read back yet.
    UploadCreated = "upload.created",
    /// The segment has been read back, and no manifest references it yet.
    UploadVerified = "upload.verified",
    /// A manifest is stored, and its writer has not recorded that yet.
    ManifestCreated = "manifest.created",
    /// A page of rows is stored, and no manifest checkpoint references it yet.
    CheckpointPage = "checkpoint.page",
    /// A manifest checkpoint is stored, and its writer has not recorded that yet.
    CheckpointCreated = "checkpoint.created",
    /// A snapshot is stored, and no manifest references it yet.
    SnapshotCreated = "snapshot.created",
    /// A manifest references the snapshot.
    SnapshotCommitted = "snapshot.committed",
    /// A closed timestamp is about to be written for some shards.
    CloseDue = "close.due",
    /// The closed timestamp is stored.
    CloseCreated = "close.created",
    /// The manifest that covers the entries to be purged locally has been read back.
    PurgeConfirmed = "purge.confirmed",
    /// The purge is recorded in the WAL, and the purged files still exist.
    PurgeNoted = "purge.noted",
    /// A WAL segment is about to be reclaimed.
    ReclaimDue = "reclaim.due",
    /// The WAL segment has been deleted or renamed to a spare.
    ReclaimDone = "reclaim.done",
    /// One orphan has been deleted, and others remain.
    OrphanDeleted = "orphan.deleted",
    /// A hold has been placed for a restore.
    BranchHeld = "branch.held",
    /// The restore position of a branch is chosen, and the branch has not been created yet.
    BranchPlanned = "branch.planned",
    /// The branch is stored.
    BranchCreated = "branch.created",
    /// `restore.json` records the restore that will fill this directory.
    HydrateNoted = "hydrate.noted",
    /// An object is downloaded and verified, under its temporary name.
    HydrateVerified = "hydrate.verified",
    /// The object has been renamed to its final name.
    HydrateStored = "hydrate.stored",
    /// `node.json` binds the directory to its branch.
    HydrateBound = "hydrate.bound",
    /// The directory is activated.
    HydrateActivated = "hydrate.activated",
    /// One shard has been verified, and others remain.
    VerifyShard = "verify.shard",
    /// The verification report is about to be written.
    VerifyDue = "verify.due",
    /// The verification report is stored.
    VerifyCreated = "verify.created",
    /// The new WAL of a repair is written, and `restore.json` records that the repair has begun.
    RepairNoted = "repair.noted",
    /// The corrupt WAL has been moved aside, and the new one has not replaced it yet.
    RepairAside = "repair.aside",
    /// The new WAL is in place.
    RepairReplaced = "repair.replaced",
    /// Local checkpoints and index files have been removed.
    RepairCleared = "repair.cleared",
}

/// Marks that execution has reached `point`. Does nothing, because failpoints are disabled in this build.
#[cfg(not(feature = "enabled"))]
#[inline(always)]
pub const fn reached(_point: Point) {}

/// Like [`reached`], for a failpoint that is newer than the exhaustive [`Point`].
#[cfg(not(feature = "enabled"))]
#[inline(always)]
pub const fn reached_named(_name: &str) {}

/// Whether a test has requested very small manifest checkpoints and pages, so that a few manifests fill them.
#[cfg(not(feature = "enabled"))]
#[inline(always)]
pub const fn wants_small_pages() -> bool {
    false
}

/// Whether a test has requested that only segments of a few kilobytes are merged.
#[cfg(not(feature = "enabled"))]
#[inline(always)]
pub const fn wants_small_merges() -> bool {
    false
}

/// Whether a test has requested that compaction starts quickly, spills after a few keys, and writes tiny batches.
#[cfg(not(feature = "enabled"))]
#[inline(always)]
pub const fn wants_small_images() -> bool {
    false
}

/// Whether a test has requested pages of four aborted ranges, and a new producer id after epoch 3.
#[cfg(not(feature = "enabled"))]
pub const fn wants_small_transaction_limits() -> bool {
    false
}

/// Whether a test has requested that a node treats every data shard as one that it lacks.
#[cfg(not(feature = "enabled"))]
#[inline(always)]
pub const fn wants_remote_shards() -> bool {
    false
}

/// Whether a safety rule applies, which is always so in this build.
#[cfg(not(feature = "enabled"))]
#[inline(always)]
pub const fn applies(_rule: &str) -> bool {
    true
}

#[cfg(not(feature = "enabled"))]
#[inline(always)]
const fn is_set(_name: &str) -> bool {
    false
}

#[cfg(feature = "enabled")]
use enabled::is_set;
#[cfg(feature = "enabled")]
pub use enabled::{
    applies, reached, reached_named, set, wants_remote_shards, wants_small_images, wants_small_merges,
    wants_small_pages, wants_small_transaction_limits,
};

#[cfg(feature = "enabled")]
mod enabled {
    use std::sync::Once;

    use super::{Point, Tuning};

    /// Marks that execution has reached `point`. Kills the process if `FAILPOINTS` triggers that point.
    pub fn reached(point: Point) {
        reached_named(point.name());
    }

    /// Like [`reached`], for a failpoint that is newer than the exhaustive [`Point`].
    pub fn reached_named(name: &str) {
        if is_set(name) {
            eprintln!("failpoint {name}: killing this process");
            // SIGKILL runs no destructor, flushes no buffer and lets no other task run.
            let killed =
                rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
            killed.expect("a process may kill itself");
        }
    }

    /// Whether a test has requested very small manifest checkpoints and pages, so that a few manifests fill them.
    pub fn wants_small_pages() -> bool {
        Tuning::SmallCheckpoints.is_on()
    }

    /// Whether the safety rule with this name in `FAILPOINTS` applies.
    pub fn applies(rule: &str) -> bool {
        !is_set(rule)
    }

    /// Whether a test has requested that only segments of a few kilobytes are merged.
    pub fn wants_small_merges() -> bool {
        Tuning::SmallMerges.is_on()
    }

    /// Whether a test has requested that compaction starts quickly, spills after a few keys, and writes tiny batches.
    pub fn wants_small_images() -> bool {
        Tuning::SmallImages.is_on()
    }

    /// Whether a test has requested pages of four aborted ranges, and a new producer id after epoch 3.
    pub fn wants_small_transaction_limits() -> bool {
        Tuning::SmallTransactionLimits.is_on()
    }

    /// Whether a test has requested that a node treats every data shard as one that it lacks.
    pub fn wants_remote_shards() -> bool {
        Tuning::RemoteShards.is_on()
    }

    /// Sets a failpoint for this process, as `FAILPOINTS` would.
    pub fn set(name: &str) {
        if !is_set(name) {
            fail::cfg(name, "return").expect("that action exists");
        }
    }

    pub(crate) fn is_set(name: &str) -> bool {
        static CONFIGURED: Once = Once::new();
        // Leak the scenario: dropping it would clear every failpoint.
        CONFIGURED.call_once(|| std::mem::forget(fail::FailScenario::setup()));
        fail::fail_point!(name, |_| true);
        false
    }
}

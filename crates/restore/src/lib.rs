//! Restores a log from its archive: first plans the restore without writing anything, then executes the plan.
//!
//! It needs only the archive, not a running node. A restore never overwrites data: it starts a new branch at a restore position (a *cut*)
//! of its parent, either in the archive only ([`branch()`]) or with the history downloaded as well ([`hydrate()`]). [`salvage()`] adds what
//! the surviving nodes of a cluster hold beyond the archive.

mod branch;
mod clock_jump;
#[doc(hidden)]
pub mod cluster;
mod content;
mod continuation;
#[doc(hidden)]
pub mod copy_service;
mod deletion;
mod drill;
mod error;
mod expiry;
mod export;
mod hydrate;
mod listing;
mod manage;
mod new_wal;
mod object;
#[doc(hidden)]
pub mod past;
mod plan;
mod point;
mod progress;
mod repair;
mod restored;
mod salvage;
mod tail_writer;
mod target;
mod topics;
mod transactions;
mod verify;

pub use branch::{BranchOptions, BranchReport, branch, branch_and_parent};
pub use clock_jump::{ClockJump, clock_jump};
pub use content::{Content, Later, content, left_out};
pub use continuation::name::default_name;
pub use continuation::{Candidate, Meant, Unused, meant, meant_with_all_unused, meant_without_last_record};
pub use deletion::{DeletedBranch, DeletionError, DeletionPlan, deleted_branch, undelete_branch};
pub use drill::{DrillError, DrillOptions, DrillOutcome, drill, plan_drill};
pub use error::{Error, Result};
pub use export::{
    ExportFormat, ExportOptions, ExportReport, ParquetOptions, Streams, export, export_parquet, export_view,
    export_with,
};
pub use hydrate::{
    HydrateOptions, HydrateReport, MAX_PARALLELISM, begun, hydrate, hydrate_and_parent, resume,
};
pub use listing::{BranchListing, Listing, NamedPoint, ShardWindow, list};
pub use manage::{CheckedStore, check, holds, release_hold, show};
pub use plan::{Plan, PlannedShard, Reach, plan};
pub use progress::{Observer, Step};
pub use repair::hydrated::damaged as damaged_hydrated;
pub use repair::{Gone, RepairOptions, RepairReport, RepairedShard, repair, repair_splitting_transactions};
pub use restored::Restored;
pub use salvage::{SalvageError, SalvageOptions, SalvageReport, SalvagedShard, SurvivorReport, salvage};
pub use target::{Position, PositionShard, Target};
pub use topics::{TopicDisagreement, topic_disagreements};
pub use verify::{VerifyOptions, VerifyReport, verify};

#[cfg(test)]
mod tests;

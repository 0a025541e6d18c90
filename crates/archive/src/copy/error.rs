//! Why a move stopped.

use duramen_types::{BranchName, LevelTooLow, ShardId, counted};
use uuid::Uuid;

/// Why a step of an archive copy has failed. Running the same step again is always safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    #[error(transparent)]
    Archive(#[from] crate::Error),
    #[error("the source and the destination must be separate locations, and neither may be inside the other")]
    Overlapping,
    #[error(
        "the destination has {found:?}, and is not a copy of this archive in progress; choose an empty prefix"
    )]
    Occupied { found: String },
    #[error(
        "the copy at the destination was begun {} a key; use the same --to-key as before, or an empty prefix",
        if *.is_encrypted { "with" } else { "without" }
    )]
    OtherEncryption { is_encrypted: bool },
    #[error(
        "the source was fenced for this destination, but the copy is not there; check the endpoint or the mount. \
         If the copy is lost for good, reopen the source with --abort --destination-lost"
    )]
    Vanished,
    #[error("the destination can't hold an archive: the check \"{probe}\" failed: {reason}")]
    Unsuitable { probe: &'static str, reason: String },
    #[error("cannot encrypt the archive: {0} and `duramenctl archive flush`")]
    Level(LevelTooLow),
    #[error(
        "hold {id} ({reason:?}) shows that another command is using the source; wait for it to end, or add \
         --ignore-holds if it is no longer running"
    )]
    Held { id: Uuid, reason: String },
    #[error(
        "the writer of shard {shard} of branch {branch} commits faster than it can be fenced; run this command \
         closer to the object store, or pause the producers"
    )]
    Outpaced { branch: BranchName, shard: ShardId },
    #[error("the source has changed since it was fenced; run the command again")]
    SourceChanged,
    #[error(
        "{path:?} differs between the source and the destination. If no node has used the destination, delete \
         the object there, and run the command again"
    )]
    Conflict { path: String },
    #[error("the move has not finished, so the source is still needed; run the command with --finish")]
    Unfinished,
    #[error(
        "shard {shard} of branch {branch} is not fenced, so the source may hold records that the destination \
         lacks; run the command with --finish again"
    )]
    Unfenced { branch: BranchName, shard: ShardId },
    #[error("the destination lacks {}, such as {first:?}; run the command with --finish again", counted(.count, "object"))]
    Incomplete { count: u64, first: String },
    #[error(
        "the move has finished, so the destination may have newer records; to go back, copy it to an empty prefix"
    )]
    AlreadyFinished,
    #[error(
        "abort {number} has not finished, and a second one could delete archived records; wait for it. If its \
         process exited at least 15 minutes ago, add --take-over {number}"
    )]
    AbortRunning { number: u64 },
    #[error("another abort has taken over from this one; once it has finished, run `duramen-restore verify`")]
    AbortTakenOver,
    #[doc(hidden)]
    #[error(
        "the destination is a second archive; continue it with --follow, or choose an empty prefix for a move"
    )]
    SecondArchive,
}

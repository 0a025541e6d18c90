//! Why a salvage fails.

use std::path::PathBuf;

use duramen_types::{ArchiveId, Index, ShardId};
use duramen_wal::datadir;

use crate::Error;

pub(super) type Result<T, E = SalvageError> = std::result::Result<T, E>;

/// Why a cluster could not be salvaged. The survivors and the old branch are unchanged in every case.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SalvageError {
    /// The archive, a disk or the new directory failed. The inner error says whether a retry can help.
    #[error(transparent)]
    Restore(#[from] Error),
    #[error("no surviving directory was given; name each one with --from")]
    NoSurvivors,
    #[error("{dir} is not a node's data directory, because it has no node.json: check --from")]
    NotADataDirectory { dir: PathBuf },
    #[error("{dir} contains an unfinished restore or repair; finish it, or remove the directory from --from")]
    UnfinishedSurvivor { dir: PathBuf },
    #[error("{dir} was given twice; name each surviving directory once")]
    DuplicateSurvivor { dir: PathBuf },
    #[error(
        "writing to {to} would change the surviving directory {dir}; --to needs a new or empty directory"
    )]
    TargetInSurvivor { to: PathBuf, dir: PathBuf },
    /// Two directories differ in their cluster, archive, branch or number of shards.
    #[error(
        "{dir} belongs to {what} {found}, but {other} belongs to {what} {expected}; give only directories from one cluster. If they are \
         from one cluster, a node.json is corrupt: rename the file with the wrong value, and run the command again"
    )]
    Mismatch { dir: PathBuf, other: PathBuf, what: &'static str, found: String, expected: String },
    #[error(
        "node.json in {dir} specifies {named} shards, but {witness} has {found}; the file is corrupt, so correct the number in it"
    )]
    ShardCount { dir: PathBuf, named: u16, witness: &'static str, found: u16 },
    #[error(
        "the surviving directories belong to archive {archive}{}, which holds their older records; give its URL with --archive",
        url.as_ref().map(|url| format!(" (last used at {url})")).unwrap_or_default()
    )]
    ArchiveRequired { archive: ArchiveId, url: Option<String> },
    #[error(
        "{dir} has no readable node.json, so its branch must be looked up in its archive (last used at {url}); give that archive's URL \
         with --archive"
    )]
    BranchNotFound { dir: PathBuf, url: String },
    #[error("the surviving directories have no archive, so no branch can be created; remove --new-branch")]
    BranchWithoutArchive,
    /// Two histories were committed. `other` is `None` if the second history is the archive's.
    #[error(
        "shard {shard}: the committed entry at index {index} in {dir} contradicts {}. Each history may hold the only copy of \
         acknowledged records, so keep every directory. Salvage without {dir} (with no directory left, use `hydrate --latest`), \
         and export its records from a copy: `duramen-restore salvage --copy --from {dir} --to ANOTHER`",
        other.as_ref().map_or_else(|| "the archive".to_owned(), |other| other.display().to_string())
    )]
    Conflict { shard: ShardId, index: Index, dir: PathBuf, other: Option<PathBuf> },
    #[error(
        "{file} changed at byte {offset} while it was being read: check the disk, copy the directory to a healthy disk, and \
         salvage from there"
    )]
    SurvivorChanged { file: PathBuf, offset: u64 },
    #[error(
        "{dir} contains an unfinished salvage with different --from directories or options; repeat that command exactly, or choose a \
         new directory with --to"
    )]
    OtherSalvage { dir: PathBuf },
    #[error("{dir} is already salvaged; start a node on it")]
    AlreadySalvaged { dir: PathBuf },
}

impl SalvageError {
    /// Whether the arguments alone are wrong.
    pub const fn is_usage(&self) -> bool {
        matches!(
            self,
            Self::NoSurvivors
                | Self::DuplicateSurvivor { .. }
                | Self::TargetInSurvivor { .. }
                | Self::ArchiveRequired { .. }
                | Self::BranchNotFound { .. }
                | Self::BranchWithoutArchive
        )
    }
}

impl From<datadir::Error> for SalvageError {
    fn from(error: datadir::Error) -> Self {
        Self::Restore(error.into())
    }
}

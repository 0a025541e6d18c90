//! The object keys of an archive. No other module knows the layout.
//!
//! ```text
//! archive.json
//! pending.json
//! moved.json
//! _aborts/{number:020}
//! _copy/{number:020}
//! _keys/{id}
//! _locks/{number:020}
//! branches/{branch}.json
//! {branch}/owner.json
//! {branch}/founded.json
//! {branch}/deleted.json
//! {branch}/undeleted/{nonce}.json
//! {branch}/closed/{time:020}-{node}
//! {branch}/shard-{shard:04}/manifest/{number:020}
//! {branch}/shard-{shard:04}/checkpoint/{number:020}
//! {branch}/shard-{shard:04}/pages/{id}
//! {branch}/shard-{shard:04}/segments/{first:020}-{end:020}-{id}
//! {branch}/shard-{shard:04}/merged/{first:020}-{end:020}-{horizon:020}-{id}
//! {branch}/shard-{shard:04}/snapshots/{index:020}
//! {branch}/shard-{shard:04}/expired/{number:020}
//! _floors/{number:020}
//! holds/{id}-{deadline:020}.json
//! verdicts/{time:020}-{id}.json
//! verdicts/abandoned/{branch}/{successor}.json
//! verdicts/copies/{name}/{number:020}.json
//! verdicts/drills/{branch}/{number:020}.json
//! verdicts/restores/{branch}/{number:020}.json
//! verdicts/samples/{branch}/{number:020}.json
//! checks/{id}
//! ```
//!
//! Keys are relative to the archive's prefix. Numbers are zero-padded, so that keys sort in numeric order. Each key has exactly one
//! spelling, and [`ObjectKey::parse`] rejects all others.

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::cast_possible_truncation, clippy::arithmetic_side_effects)
)]

use std::fmt;

use duramen_types::{BranchName, HybridTime, Index, ManifestNumber, NodeId, SegmentId, ShardId};
use uuid::Uuid;

use crate::Rewritten;

/// The key of one object of an archive.
///
/// `Segment` stands for every object under `merged/` too, including bases; see [`Rewritten`] and [`ObjectKey::is_segment`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ObjectKey {
    Archive,
    Branch(BranchName),
    Owner(BranchName),
    Closed { branch: BranchName, time: HybridTime, node: NodeId },
    Manifest { branch: BranchName, shard: ShardId, number: ManifestNumber },
    Checkpoint { branch: BranchName, shard: ShardId, number: ManifestNumber },
    Page { branch: BranchName, shard: ShardId, id: SegmentId },
    Segment { branch: BranchName, shard: ShardId, first: Index, end: Index, id: SegmentId },
    Snapshot { branch: BranchName, shard: ShardId, index: Index },
    Hold { id: Uuid, deadline: HybridTime },
    Verdict { time: HybridTime, id: Uuid },
    Check { id: Uuid },
    Floor { number: u64 },
    Expired { branch: BranchName, shard: ShardId, number: u64 },
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Archive => f.write_str("archive.json"),
            Self::Branch(branch) => write!(f, "branches/{branch}.json"),
            Self::Owner(branch) => write!(f, "{branch}/owner.json"),
            Self::Closed { branch, time, node } => write!(f, "{}{time:020}-{node}", closed_prefix(branch)),
            Self::Manifest { branch, shard, number } => {
                write!(f, "{}{number:020}", ShardFolder::Manifest.prefix(branch, *shard))
            }
            Self::Checkpoint { branch, shard, number } => {
                write!(f, "{}{number:020}", ShardFolder::Checkpoint.prefix(branch, *shard))
            }
            Self::Page { branch, shard, id } => {
                write!(f, "{}{id}", ShardFolder::Pages.prefix(branch, *shard))
            }
            Self::Segment { branch, shard, first, end, id } => match Rewritten::of(*id) {
                Some(Rewritten { horizon, .. }) => {
                    write!(f, "{}{first:020}-{end:020}-{horizon:020}-{id}", merged_prefix(branch, *shard))
                }
                None => {
                    write!(f, "{}{first:020}-{end:020}-{id}", ShardFolder::Segments.prefix(branch, *shard))
                }
            },
            Self::Snapshot { branch, shard, index } => {
                write!(f, "{}{index:020}", ShardFolder::Snapshots.prefix(branch, *shard))
            }
            Self::Hold { id, deadline } => write!(f, "{HOLDS}{id}-{deadline:020}.json"),
            Self::Verdict { time, id } => write!(f, "{VERDICTS}{time:020}-{id}.json"),
            Self::Check { id } => write!(f, "{CHECKS}{id}"),
            Self::Floor { number } => write!(f, "{FLOORS}{number:020}"),
            Self::Expired { branch, shard, number } => {
                write!(f, "{}{number:020}", ShardFolder::Expired.prefix(branch, *shard))
            }
        }
    }
}

/// The key of an object that release 0.2.0 does not know. [`ObjectKey`] is exhaustive, so it can't get further variants.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DocumentKey {
    DeletionMarker(BranchName),
    DrillReport {
        branch: BranchName,
        number: u64,
    },
    /// An acquisition or a release of the lock that `copy --abort` takes.
    AbortLock(u64),
    /// The future `archive.json` of an unfinished copy.
    Pending,
    /// The new location of an archive that was moved.
    Relocation,
    Wrapping(Uuid),
    /// The record that cancels the deletion marker with this nonce.
    #[doc(hidden)]
    Undeletion {
        branch: BranchName,
        nonce: Uuid,
    },
    #[doc(hidden)]
    Founding(BranchName),
    #[doc(hidden)]
    Abandonment {
        branch: BranchName,
        successor: BranchName,
    },
    #[doc(hidden)]
    RestoreReport {
        branch: BranchName,
        number: u64,
    },
    #[doc(hidden)]
    SampleReport {
        branch: BranchName,
        number: u64,
    },
    #[doc(hidden)]
    CopyState(u64),
    #[doc(hidden)]
    CopyReport {
        name: BranchName,
        number: u64,
    },
    #[doc(hidden)]
    LockExtension(u64),
}

impl DocumentKey {
    /// Parses a key; `None` if it is not the exact spelling of one.
    pub fn parse(key: &str) -> Option<Self> {
        let parsed = match key.strip_suffix(".json").unwrap_or(key).split('/').collect::<Vec<_>>().as_slice()
        {
            ["_aborts", number] => Self::AbortLock(number.parse().ok()?),
            ["_copy", number] => Self::CopyState(number.parse().ok()?),
            ["_locks", number] => Self::LockExtension(number.parse().ok()?),
            ["verdicts", "copies", name, number] => {
                Self::CopyReport { name: BranchName::parse(name).ok()?, number: number.parse().ok()? }
            }
            ["pending"] => Self::Pending,
            ["moved"] => Self::Relocation,
            ["_keys", id] => Self::Wrapping(id.parse().ok()?),
            [branch, "deleted"] => Self::DeletionMarker(BranchName::parse(branch).ok()?),
            [branch, "founded"] => Self::Founding(BranchName::parse(branch).ok()?),
            ["verdicts", "abandoned", branch, successor] => Self::Abandonment {
                branch: BranchName::parse(branch).ok()?,
                successor: BranchName::parse(successor).ok()?,
            },
            ["verdicts", "restores", branch, number] => {
                Self::RestoreReport { branch: BranchName::parse(branch).ok()?, number: number.parse().ok()? }
            }
            [branch, "undeleted", nonce] => {
                Self::Undeletion { branch: BranchName::parse(branch).ok()?, nonce: nonce.parse().ok()? }
            }
            ["verdicts", "samples", branch, number] => {
                Self::SampleReport { branch: BranchName::parse(branch).ok()?, number: number.parse().ok()? }
            }
            ["verdicts", "drills", branch, number] => {
                Self::DrillReport { branch: BranchName::parse(branch).ok()?, number: number.parse().ok()? }
            }
            _ => return None,
        };
        (parsed.to_string() == key).then_some(parsed)
    }
}

impl fmt::Display for DocumentKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AbortLock(number) => write!(f, "{ABORTS}{number:020}"),
            Self::CopyState(number) => write!(f, "{COPY_STATES}{number:020}"),
            Self::CopyReport { name, number } => write!(f, "{COPY_REPORTS}{name}/{number:020}.json"),
            Self::LockExtension(number) => write!(f, "{LOCKS}{number:020}"),
            Self::Pending => f.write_str("pending.json"),
            Self::Relocation => f.write_str("moved.json"),
            Self::Wrapping(id) => write!(f, "{KEYS}{id}"),
            Self::DeletionMarker(branch) => write!(f, "{branch}/deleted.json"),
            Self::Founding(branch) => write!(f, "{branch}/founded.json"),
            Self::Abandonment { branch, successor } => write!(f, "{ABANDONED}{branch}/{successor}.json"),
            Self::RestoreReport { branch, number } => {
                write!(f, "{}{number:020}.json", restores_prefix(branch))
            }
            Self::Undeletion { branch, nonce } => write!(f, "{branch}/undeleted/{nonce}.json"),
            Self::DrillReport { branch, number } => write!(f, "{}{number:020}.json", drills_prefix(branch)),
            Self::SampleReport { branch, number } => write!(f, "{}{number:020}.json", samples_prefix(branch)),
        }
    }
}

/// Returns the prefix of a branch's drill reports.
pub(crate) fn drills_prefix(branch: &BranchName) -> String {
    format!("{DRILLS}{branch}/")
}

/// Returns the prefix of the reports of a branch's sample drills.
pub(crate) fn samples_prefix(branch: &BranchName) -> String {
    format!("{SAMPLES}{branch}/")
}

/// Returns the prefix of the reports on a restore branch.
pub(crate) fn restores_prefix(branch: &BranchName) -> String {
    format!("{RESTORES}{branch}/")
}

/// The prefix of all branch files.
pub const BRANCHES: &str = "branches/";
/// The prefix of the records of the abort lock. It is not a valid branch name.
pub(crate) const ABORTS: &str = "_aborts/";
/// The prefix of the copy service's records. It is not a valid branch name.
pub(crate) const COPY_STATES: &str = "_copy/";
/// The prefix of the reports of all second archives.
pub(crate) const COPY_REPORTS: &str = "verdicts/copies/";
/// The prefix of the records of lock extensions. It is not a valid branch name.
pub(crate) const LOCKS: &str = "_locks/";
/// The prefix of all holds.
pub const HOLDS: &str = "holds/";
/// The prefix of all verification reports.
pub const VERDICTS: &str = "verdicts/";
/// The prefix of all drill reports. It sorts after every verification report.
pub(crate) const DRILLS: &str = "verdicts/drills/";
/// The prefix of all abandonments.
pub(crate) const ABANDONED: &str = "verdicts/abandoned/";
const RESTORES: &str = "verdicts/restores/";
const SAMPLES: &str = "verdicts/samples/";
/// The prefix of the temporary objects that [`crate::Store::check`] writes.
pub const CHECKS: &str = "checks/";
/// The prefix of all retention horizons. It is not a valid branch name.
pub const FLOORS: &str = "_floors/";
/// The prefix of the wrappings of an encrypted archive's key. It is not a valid branch name.
pub const KEYS: &str = "_keys/";

/// Returns whether an object stays plain in an encrypted archive, because it is needed before the archive key is known.
pub(crate) fn is_always_plain(path: &str) -> bool {
    matches!(path, "archive.json" | "pending.json") || path.starts_with(KEYS) || path.starts_with(CHECKS)
}

/// Returns whether there are folders below `folder` that are named after branches.
pub(crate) fn spans_branches(folder: &str) -> bool {
    matches!(folder, "" | VERDICTS | ABANDONED | COPY_REPORTS | DRILLS | RESTORES | SAMPLES)
}

/// Returns the prefix of a branch's own objects. Its branch file, holds and verification reports are elsewhere.
pub fn branch_prefix(branch: &BranchName) -> String {
    format!("{branch}/")
}

/// Returns the prefix of a branch's closed-timestamp objects.
pub fn closed_prefix(branch: &BranchName) -> String {
    format!("{branch}/closed/")
}

/// Returns the prefix of a shard's rewritten segments and bases.
pub fn merged_prefix(branch: &BranchName, shard: ShardId) -> String {
    format!("{branch}/shard-{shard:04}/merged/")
}

/// Returns the shard of a folder such as `main/shard-0003`.
pub(crate) fn shard_of_folder(folder: &str) -> Option<ShardId> {
    folder.split_once("/shard-")?.1.parse().ok()
}

/// A folder of one shard of one branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ShardFolder {
    Manifest,
    Checkpoint,
    Pages,
    Segments,
    Snapshots,
    Expired,
}

impl ShardFolder {
    const ALL: [Self; 6] =
        [Self::Manifest, Self::Checkpoint, Self::Pages, Self::Segments, Self::Snapshots, Self::Expired];

    const fn name(self) -> &'static str {
        match self {
            Self::Manifest => "manifest",
            Self::Checkpoint => "checkpoint",
            Self::Pages => "pages",
            Self::Segments => "segments",
            Self::Snapshots => "snapshots",
            Self::Expired => "expired",
        }
    }

    /// The prefix of the folder's keys, with its trailing slash.
    pub fn prefix(self, branch: &BranchName, shard: ShardId) -> String {
        format!("{branch}/shard-{shard:04}/{}/", self.name())
    }
}

impl ObjectKey {
    /// Parses a key; `None` if it is not a valid archive key.
    pub fn parse(key: &str) -> Option<Self> {
        let parsed = Self::parse_loosely(key)?;
        // Reject unpadded numbers and other id notations, which would be aliases of the same object.
        (parsed.to_string() == key).then_some(parsed)
    }

    fn parse_loosely(key: &str) -> Option<Self> {
        if key == "archive.json" {
            return Some(Self::Archive);
        }
        let (folder, rest) = key.split_once('/')?;
        match folder {
            "branches" => BranchName::parse(rest.strip_suffix(".json")?).ok().map(Self::Branch),
            "holds" => {
                let (id, deadline) = rest.strip_suffix(".json")?.rsplit_once('-')?;
                Some(Self::Hold { id: id.parse().ok()?, deadline: time(deadline)? })
            }
            "verdicts" => {
                let (at, id) = rest.strip_suffix(".json")?.split_once('-')?;
                Some(Self::Verdict { time: time(at)?, id: id.parse().ok()? })
            }
            "checks" => Some(Self::Check { id: rest.parse().ok()? }),
            "_floors" => Some(Self::Floor { number: rest.parse().ok()? }),
            branch => Self::parse_in_branch(BranchName::parse(branch).ok()?, rest),
        }
    }

    fn parse_in_branch(branch: BranchName, rest: &str) -> Option<Self> {
        if rest == "owner.json" {
            return Some(Self::Owner(branch));
        }
        let (folder, rest) = rest.split_once('/')?;
        if folder == "closed" {
            let (at, node) = rest.split_once('-')?;
            return Some(Self::Closed { branch, time: time(at)?, node: node.parse().ok()? });
        }
        let shard = folder.strip_prefix("shard-")?.parse().ok()?;
        let (folder, name) = rest.split_once('/')?;
        if folder == "merged" {
            let [first, end, _horizon, id] = *name.splitn(4, '-').collect::<Vec<_>>() else { return None };
            return Some(Self::Segment {
                branch,
                shard,
                first: first.parse().ok()?,
                end: end.parse().ok()?,
                id: id.parse().ok()?,
            });
        }
        let folder = ShardFolder::ALL.into_iter().find(|candidate| candidate.name() == folder)?;
        Some(match folder {
            ShardFolder::Manifest => Self::Manifest { branch, shard, number: name.parse().ok()? },
            ShardFolder::Checkpoint => Self::Checkpoint { branch, shard, number: name.parse().ok()? },
            ShardFolder::Pages => Self::Page { branch, shard, id: name.parse().ok()? },
            ShardFolder::Snapshots => Self::Snapshot { branch, shard, index: name.parse().ok()? },
            ShardFolder::Expired => Self::Expired { branch, shard, number: name.parse().ok()? },
            ShardFolder::Segments => {
                let (first, rest) = name.split_once('-')?;
                let (end, id) = rest.split_once('-')?;
                let first = first.parse().ok()?;
                let end = end.parse().ok()?;
                let id = id.parse().ok()?;
                Self::Segment { branch, shard, first, end, id }
            }
        })
    }

    /// Whether the object holds entries, unlike a base or its page.
    pub fn is_segment(&self) -> bool {
        matches!(self, Self::Segment { .. }) && Rewritten::at(self).is_none_or(Rewritten::is_segment)
    }

    /// The branch that the object belongs to, if it belongs to one.
    pub const fn branch(&self) -> Option<&BranchName> {
        match self {
            Self::Branch(branch)
            | Self::Owner(branch)
            | Self::Closed { branch, .. }
            | Self::Manifest { branch, .. }
            | Self::Checkpoint { branch, .. }
            | Self::Page { branch, .. }
            | Self::Segment { branch, .. }
            | Self::Expired { branch, .. }
            | Self::Snapshot { branch, .. } => Some(branch),
            Self::Archive
            | Self::Hold { .. }
            | Self::Verdict { .. }
            | Self::Check { .. }
            | Self::Floor { .. } => None,
        }
    }
}

fn time(text: &str) -> Option<HybridTime> {
    text.parse().ok().map(HybridTime::from_micros)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn keys() -> impl Strategy<Value = ObjectKey> {
        let id = || any::<[u8; 16]>().prop_map(SegmentId::from_random);
        let uuid = || any::<[u8; 16]>().prop_map(Uuid::from_bytes);
        let number = || any::<u64>();
        let branch = "[a-z0-9-]{1,63}"
            .prop_filter_map("a folder of the archive", |name| BranchName::parse(&name).ok());
        (branch, any::<u16>().prop_map(ShardId::new), number(), number(), id(), uuid(), 0..12).prop_map(
            |(branch, shard, a, b, id, uuid, kind)| match kind {
                0 => ObjectKey::Archive,
                1 => ObjectKey::Branch(branch),
                2 => ObjectKey::Owner(branch),
                3 => ObjectKey::Closed { branch, time: HybridTime::from_micros(a), node: NodeId::new(b) },
                4 => ObjectKey::Manifest { branch, shard, number: ManifestNumber::new(a) },
                5 => ObjectKey::Checkpoint { branch, shard, number: ManifestNumber::new(a) },
                6 => ObjectKey::Page { branch, shard, id },
                7 => ObjectKey::Segment { branch, shard, first: Index::new(a), end: Index::new(b), id },
                8 => ObjectKey::Snapshot { branch, shard, index: Index::new(a) },
                9 => ObjectKey::Hold { id: uuid, deadline: HybridTime::from_micros(a) },
                10 => ObjectKey::Verdict { time: HybridTime::from_micros(a), id: uuid },
                _ => ObjectKey::Check { id: uuid },
            },
        )
    }

    proptest! {
        #[test]
        fn every_key_round_trips(key in keys()) {
            prop_assert_eq!(ObjectKey::parse(&key.to_string()), Some(key));
        }

        #[test]
        fn parsed_keys_are_canonical(text in "[a-z0-9/.-]{0,80}") {
            if let Some(key) = ObjectKey::parse(&text) {
                prop_assert_eq!(key.to_string(), text);
            }
        }

        #[test]
        fn keys_sort_in_numeric_order(a: u64, b: u64) {
            let key = |number| ObjectKey::Manifest {
                branch: BranchName::parse("main").unwrap(),
                shard: ShardId::new(3),
                number: ManifestNumber::new(number),
            };
            prop_assert_eq!(key(a).to_string().cmp(&key(b).to_string()), a.cmp(&b));
        }
    }

    #[test]
    fn parse_rejects_non_canonical_and_unknown_keys() {
        for key in [
            "",
            "archive.json ",
            "branches/Main.json",
            "main/shard-3/manifest/00000000000000000001",
            "main/shard-0003/manifest/1",
            "main/shard-0003/manifest/",
            "main/shard-0003/other/00000000000000000001",
            "main/closed/00000000000000000001",
            "holds/x-00000000000000000001.json",
            "checks/../archive.json",
        ] {
            assert_eq!(ObjectKey::parse(key), None, "{key}");
        }
    }
}

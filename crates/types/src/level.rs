//! Feature levels, which decide the formats and operations that a cluster may use (ADR 25).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::DecodeError;

/// A set of formats and operations. Each level includes the lower ones, and never changes once it is released.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(u16);

impl FeatureLevel {
    /// The level of release 0.2.0 and earlier, which don't know about levels.
    pub const BASE: Self = Self(1);
    /// The level from which shards record the history of their streams, and can restore a stream.
    pub const STREAM_RESTORE: Self = Self(2);
    /// The level from which shards store topics, consumer groups and leader epochs.
    pub const KAFKA: Self = Self(2);
    /// The level from which an archive may be encrypted.
    pub const ENCRYPTION: Self = Self(2);
    /// The level from which a restore may keep newer records and reset cursors, and shards record the time that a cluster restore skips.
    pub const TOPIC_RECOVERY: Self = Self(3);
    /// The level from which the segments of an archive may be merged.
    pub const MERGING: Self = Self(3);
    /// The level from which streams may be compacted.
    pub const COMPACTION: Self = Self(3);
    /// The level from which a cluster may have a replication factor.
    pub const PLACEMENT: Self = Self(3);
    /// The level from which the token table may hold certificate mappings and SCRAM credentials.
    pub const CREDENTIALS: Self = Self(3);
    /// The level from which Kafka clients may use transactions.
    pub const TRANSACTIONS: Self = Self(3);
    /// The level from which groups may use the consumer protocol of KIP-848.
    pub const CONSUMER_PROTOCOL: Self = Self(3);
    /// The level from which a restored stream may refer to the records of its predecessors.
    pub const INSTANT_RESTORE: Self = Self(3);
    /// The level from which topics may mirror those of a Kafka cluster.
    pub const MIRRORING: Self = Self(3);
    /// The level from which a revert keeps the time of the last append, and the ages of compacted records.
    #[doc(hidden)]
    pub const REVERT_KEEPS_TIMES: Self = Self(4);
    /// The level from which a coordinator remembers what each transactional id has changed.
    #[doc(hidden)]
    pub const COMMIT_HISTORY: Self = Self(4);
    /// The level from which a shard stores the origin of each restored stream.
    #[doc(hidden)]
    pub const LINEAGE: Self = Self(4);
    /// Running nodes follow a cluster restore.
    #[doc(hidden)]
    pub const CLUSTER_RESTORES: Self = Self(4);
    /// The level from which each topic of a mirror has its own sync point, and a mirror copies ACLs.
    #[doc(hidden)]
    pub const TOPIC_SYNC_POINTS: Self = Self(4);
    /// The highest level that this release supports.
    pub const NEWEST: Self = Self(4);

    /// A level that this release may not support, such as one that a peer announces.
    pub const fn new(level: u16) -> Self {
        Self(level)
    }

    pub const fn get(self) -> u16 {
        self.0
    }

    /// Validates the level in a stored format that exists only above [`Self::BASE`].
    ///
    /// A level above [`Self::NEWEST`] is a [`DecodeError::Version`], because only a newer release knows its rules.
    pub fn stored(what: &'static str, level: u32) -> Result<Self, DecodeError> {
        match u16::try_from(level).map(Self) {
            Ok(level) if level <= Self::BASE => {
                Err(DecodeError::invalid(what, format!("feature level {level} is never stored")))
            }
            Ok(level) if level <= Self::NEWEST => Ok(level),
            _ => Err(DecodeError::Version {
                what: "the feature level",
                found: level,
                supported: Self::NEWEST.0.into(),
            }),
        }
    }

    /// Describes the releases that support this level, for messages.
    pub const fn releases(self) -> &'static str {
        match self.0 {
            0 | 1 => "any release",
            2 => "release 0.3.0 or newer",
            3 => "release 0.4.0 or newer",
            4 => "release 0.5.0 or newer",
            _ => "a release that is newer than 0.5.0",
        }
    }

    /// Fails unless this level, which is the active one, includes `required`.
    pub fn require(self, required: Self) -> Result<(), LevelTooLow> {
        if required <= self { Ok(()) } else { Err(LevelTooLow { required, active: self }) }
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// An operation needs a higher level than the active one. It had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this operation requires feature level {required}, but the cluster is at level {active}; upgrade every \
     node, and then run `duramenctl cluster finalize`"
)]
#[non_exhaustive]
pub struct LevelTooLow {
    pub required: FeatureLevel,
    pub active: FeatureLevel,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_level_is_valid_invalid_or_newer() {
        let newest = u32::from(FeatureLevel::NEWEST.get());
        assert_eq!(FeatureLevel::stored("test", newest), Ok(FeatureLevel::NEWEST));
        for level in [0, 1] {
            assert!(matches!(FeatureLevel::stored("test", level), Err(DecodeError::Invalid { .. })));
        }
        for level in [newest + 1, 0x1_0002] {
            assert!(matches!(FeatureLevel::stored("test", level), Err(DecodeError::Version { .. })));
        }
    }
}

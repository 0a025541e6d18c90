//! The mirrors of a tenant.

use std::collections::BTreeMap;

use duramen_types::mirror::{MirrorName, MirrorStatus};
use duramen_types::{HybridTime, StreamName};

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct MirrorList {
    pub mirrors: BTreeMap<MirrorName, MirrorStatus>,
    /// The cluster's present time, or the requested one.
    pub time: HybridTime,
    /// The time to which the cluster was last restored or repaired, or zero.
    pub history_start: HybridTime,
    /// Whether the feature level gives each topic its own sync point.
    #[doc(hidden)]
    pub has_topic_sync_points: bool,
}

/// What the archive has of one mirror.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorRecovery {
    /// The last sync point that a restore from the archive would have.
    pub point: Option<HybridTime>,
    /// When that was stored, or else since when this node knows of none.
    pub since: HybridTime,
}

/// What the archive has of a tenant's mirrors.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct MirrorArchive {
    pub recovery_points: BTreeMap<MirrorName, HybridTime>,
    /// Why the archive doesn't advance.
    pub error: Option<crate::Error>,
}

#[derive(Debug, Clone)]
pub enum TopicFilter {
    Named(StreamName),
    MirroredBy(MirrorName),
}

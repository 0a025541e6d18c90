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
}

#[derive(Debug, Clone)]
pub enum TopicFilter {
    Named(StreamName),
    MirroredBy(MirrorName),
}

//! The settings that only tests can change.

/// A setting with which a short test reaches code that otherwise needs much data, many nodes or rare timing.
///
/// The product must be correct with any combination of them.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Tuning {
    /// A few manifests fill a manifest checkpoint and its pages.
    SmallCheckpoints,
    /// Only segments of a few kilobytes are merged.
    SmallMerges,
    /// Compaction starts quickly, spills after a few keys, and writes tiny batches.
    SmallImages,
    /// A page has four aborted ranges, and a producer gets a new id after epoch 3.
    SmallTransactionLimits,
    /// A node treats every data shard as one that it lacks.
    RemoteShards,
    /// Only the background job brings a topic's change to its partitions, as if the request's own attempt had failed.
    DeferredPropagation,
}

impl Tuning {
    /// The name in `FAILPOINTS` that turns the setting on.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SmallCheckpoints => "checkpoint.small",
            Self::SmallMerges => "merge.small",
            Self::SmallImages => "compaction.small",
            Self::SmallTransactionLimits => "transactions.small",
            Self::RemoteShards => "shards.remote",
            Self::DeferredPropagation => "topics.propagate",
        }
    }

    /// Whether a test has turned the setting on. Without the `enabled` feature, this is always false.
    #[inline(always)]
    pub fn is_on(self) -> bool {
        crate::is_set(self.name())
    }

    /// Turns the setting on for this process.
    #[cfg(feature = "enabled")]
    pub fn turn_on(self) {
        crate::set(self.name());
    }
}

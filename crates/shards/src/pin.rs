//! This node's feature levels: the one that its release supports, the one that its directory is pinned at, and the active one.

use std::sync::Arc;

use duramen_replication::peers::Levels;
use duramen_types::FeatureLevel;
use duramen_wal::datadir;
use parking_lot::Mutex;

use crate::local::LocalNode;

/// Why the node could not pin its data directory. The new pin may still have reached the disk.
#[derive(Debug, thiserror::Error)]
pub enum PinError {
    #[error("this node's release doesn't support feature level {0}; install {releases}", releases = .0.releases())]
    Unsupported(FeatureLevel),
    #[error("the node is shutting down")]
    ShuttingDown,
    #[error("{0}; check the node's disk and its free space")]
    Directory(#[from] datadir::Error),
}

#[derive(Debug)]
pub struct LevelPin {
    local: Arc<LocalNode>,
    supported: FeatureLevel,
    /// Raised only after the new level is durable, because peers rely on it.
    pinned: Mutex<FeatureLevel>,
}

impl LevelPin {
    pub const fn new(local: Arc<LocalNode>, supported: FeatureLevel, pinned: FeatureLevel) -> Self {
        Self { local, supported, pinned: Mutex::new(pinned) }
    }

    pub const fn supported(&self) -> FeatureLevel {
        self.supported
    }

    pub(crate) fn pinned(&self) -> FeatureLevel {
        *self.pinned.lock()
    }

    pub(crate) fn levels(&self) -> Levels {
        let active = self.local.shards.replicas().iter().map(|shard| shard.view.level()).max();
        Levels::new(self.supported, self.pinned(), active.unwrap_or(FeatureLevel::BASE))
    }

    /// Pins the directory at `level` or higher. When it returns, no release below that level can start on it, even after a power cut.
    pub(crate) async fn raise(&self, level: FeatureLevel) -> Result<(), PinError> {
        if level <= self.pinned() {
            return Ok(());
        }
        if level > self.supported {
            return Err(PinError::Unsupported(level));
        }
        let directory = self.local.directory.lock().clone().ok_or(PinError::ShuttingDown)?;
        self.local.blocking.run(move || directory.pin(level)).await.map_err(|_| PinError::ShuttingDown)??;
        let mut pinned = self.pinned.lock();
        *pinned = level.max(*pinned);
        tracing::info!(
            level = level.get(),
            "pinned the data directory at a new feature level; releases below it can't open it"
        );
        Ok(())
    }
}

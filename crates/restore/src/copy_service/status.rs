//! What a running copy service shows to its monitoring.

use std::sync::Arc;
use std::time::Duration;

use duramen_archive::second_archive::CopyState;
use duramen_types::HybridTime;
use parking_lot::Mutex;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyStatus {
    /// The state with the current recovery points. `None` during the initial transfer.
    pub state: Option<CopyState>,
    /// When the service started, or later when its last complete pass began.
    pub complete_since: HybridTime,
    /// Whether any pass of this process has been complete.
    pub has_caught_up: bool,
    /// The bytes that this process has copied.
    pub bytes: u64,
    /// Why the last pass couldn't use the copy.
    pub error: Option<String>,
}

impl CopyStatus {
    /// The copy has everything that the source had this long ago. Before the first complete pass, it is the age of the process.
    pub fn lag(&self, now: HybridTime) -> Duration {
        now.since(self.complete_since)
    }

    /// Describes each thing that needs an operator.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.error.clone());
        problems.extend(self.state.iter().flat_map(CopyState::problems));
        problems
    }
}

/// The service's current [`CopyStatus`]. Clones share it.
#[derive(Debug, Clone)]
pub struct CopyMonitor(Arc<Mutex<CopyStatus>>);

impl CopyMonitor {
    pub fn new(started: HybridTime) -> Self {
        Self(Arc::new(Mutex::new(CopyStatus { complete_since: started, ..CopyStatus::default() })))
    }

    pub fn status(&self) -> CopyStatus {
        self.0.lock().clone()
    }

    pub(super) fn set_state(&self, state: &CopyState) {
        self.0.lock().state = Some(state.clone());
    }

    pub(super) fn set_error(&self, error: Option<String>) {
        self.0.lock().error = error;
    }

    pub(super) fn note_complete_pass(&self, began: HybridTime) {
        let mut status = self.0.lock();
        status.complete_since = began;
        status.has_caught_up = true;
    }

    pub(super) fn add_bytes(&self, bytes: u64) {
        self.0.lock().bytes += bytes;
    }
}

//! Progress reporting for long-running operations.

use std::fmt;
use std::sync::Arc;

/// A progress event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The total work, as currently known. May be sent again with larger numbers.
    Planned { objects: u64, bytes: u64 },
    /// The work completed since the previous event.
    Done { objects: u64, bytes: u64 },
}

/// Receives the progress of an operation. The default observer ignores it. Cheap to clone.
#[derive(Clone, Default)]
pub struct Observer(Option<Arc<dyn Fn(Step) + Send + Sync>>);

impl Observer {
    /// Creates an observer that calls `tell` for every step, from any thread. `tell` must not block.
    pub fn new(tell: impl Fn(Step) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(tell)))
    }

    pub(crate) fn tell(&self, step: Step) {
        if let Some(tell) = &self.0 {
            tell(step);
        }
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Observer").field(&self.0.is_some()).finish()
    }
}

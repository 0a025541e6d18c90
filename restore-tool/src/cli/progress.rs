//! Connects the progress of an operation to its display.

use std::sync::Arc;

use duramen_restore::{Observer, Step};
use duramen_text::progress::ProgressDisplay;

/// Shows the progress of one command on standard error. Dropping it clears the bar.
pub(crate) struct Progress {
    display: Arc<ProgressDisplay>,
    pub observer: Observer,
}

impl Progress {
    pub(crate) fn new(what: &'static str) -> Self {
        let display = Arc::new(ProgressDisplay::new(what));
        let shown = Arc::clone(&display);
        let observer = Observer::new(move |step| match step {
            Step::Planned { objects, bytes } => shown.plan(objects, bytes),
            Step::Done { objects, bytes } => shown.advance(objects, bytes),
        });
        Self { display, observer }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.display.clear();
    }
}

//! The span of a client's read.

use duramen_api::{ReadBatch, StreamRef};
use duramen_telemetry::{number, traced_step};
use tracing::{Span, field};

/// Counts what a read serves, and records the totals when it is dropped.
#[derive(Debug)]
pub struct ReadTrace {
    pub span: Span,
    offsets: Option<(u64, u64)>,
    bytes: u64,
}

impl ReadTrace {
    pub fn start(stream: &StreamRef) -> Self {
        let StreamRef { tenant, name } = stream;
        Self::with(
            traced_step!("read", %tenant, stream = %name, offset = field::Empty, end = field::Empty, bytes = field::Empty),
        )
    }

    pub(super) const fn with(span: Span) -> Self {
        Self { span, offsets: None, bytes: 0 }
    }

    pub(super) fn count(&mut self, batch: &ReadBatch) {
        let first = self.offsets.map_or(batch.from.get(), |(first, _)| first);
        self.offsets = Some((first, batch.end.get()));
        self.bytes += batch.batch.len() as u64;
    }
}

impl Drop for ReadTrace {
    fn drop(&mut self) {
        self.span.record("bytes", number(self.bytes));
        if let Some((first, end)) = self.offsets {
            self.span.record("offset", number(first)).record("end", number(end));
        }
    }
}

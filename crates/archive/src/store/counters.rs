//! Counts of requests, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::{Error, Operation};

/// The outcomes of the requests for one operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestCount {
    /// Requests that received a definite response, including "already exists" and "not found".
    pub answered: u64,
    /// Requests that timed out, or were rejected or throttled.
    pub failed: u64,
    /// The number of retries after a failed attempt.
    pub retried: u64,
}

const OPERATIONS: [Operation; 5] =
    [Operation::Create, Operation::Read, Operation::Stat, Operation::List, Operation::Delete];

/// The request counters of a store, one set per operation.
#[derive(Debug, Default)]
pub(super) struct RequestCounters {
    kinds: [OperationCounters; OPERATIONS.len()],
}

#[derive(Debug, Default)]
struct OperationCounters {
    answered: AtomicU64,
    failed: AtomicU64,
    retried: AtomicU64,
}

impl RequestCounters {
    pub(super) fn record<T>(&self, operation: Operation, result: &Result<T, Error>) {
        let count = self.of(operation);
        let answered = matches!(result, Ok(_) | Err(Error::Exists(_) | Error::Missing(_)));
        let counter = if answered { &count.answered } else { &count.failed };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_retry(&self, operation: Operation) {
        self.of(operation).retried.fetch_add(1, Ordering::Relaxed);
    }

    fn of(&self, operation: Operation) -> &OperationCounters {
        match operation {
            Operation::Create => &self.kinds[0],
            Operation::Read => &self.kinds[1],
            Operation::Stat => &self.kinds[2],
            Operation::List => &self.kinds[3],
            Operation::Delete => &self.kinds[4],
        }
    }

    pub(super) fn snapshot(&self) -> impl Iterator<Item = (Operation, RequestCount)> {
        OPERATIONS.into_iter().zip(&self.kinds).map(|(operation, count)| {
            let count = RequestCount {
                answered: count.answered.load(Ordering::Relaxed),
                failed: count.failed.load(Ordering::Relaxed),
                retried: count.retried.load(Ordering::Relaxed),
            };
            (operation, count)
        })
    }
}

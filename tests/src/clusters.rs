//! Keeps the load of other tests from looking like a fault to a cluster of unoptimised nodes.

use std::cell::OnceCell;
use std::sync::{Condvar, Mutex, PoisonError};

/// The `cluster.lease` of a test that is not about failover. It outlasts the stalls of a busy machine.
pub const LEASE: &str = "3s";
/// The `cluster.lease` of a test that waits for several elections.
pub const FAILOVER_LEASE: &str = "1s";

const MAX_CONCURRENT_TESTS: usize = 3;

static RUNNING: Mutex<usize> = Mutex::new(0);
static FINISHED: Condvar = Condvar::new();

thread_local! {
    static PERMIT: OnceCell<Permit> = const { OnceCell::new() };
}

struct Permit;

impl Permit {
    fn acquire() -> Self {
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let running = FINISHED.wait_while(running, |running| *running >= MAX_CONCURRENT_TESTS);
        *running.unwrap_or_else(PoisonError::into_inner) += 1;
        Self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        FINISHED.notify_one();
    }
}

/// Waits until few other tests run a cluster. The calling thread counts as one of them until it exits, however many clusters it starts.
pub fn wait_for_cluster_permit() {
    PERMIT.with(|permit| _ = permit.get_or_init(Permit::acquire));
}

//! The WAL's own threads: how they start and stop, and the writer's loop.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::Error;
use crate::options::Fsync;
use crate::shared::Shared;
use crate::spin::Spin;
use crate::writer::{Progress, Writer};

/// How long the writer thread waits for more records before it publishes its sync position.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the writer thread waits for more records once there was nothing to publish. Only records that nobody waits for can arrive
/// without waking the thread.
const DORMANT_TIMEOUT: Duration = Duration::from_secs(1);
/// After a larger frame, waking a thread is cheap compared with the write. The writer then neither spins nor does other work.
const SMALL_FRAME_BYTES: u64 = 32 << 10;

/// See [`crate::Wal::spawn_writer_with`].
type Turn = dyn Fn(&mut dyn FnMut() -> bool);

/// Starts a thread whose panic stops the WAL.
pub(crate) fn spawn(
    shared: &Arc<Shared>,
    name: &str,
    body: impl FnOnce(&Arc<Shared>) + Send + 'static,
) -> Result<(), Error> {
    shared.state.lock().threads += 1;
    let own = Arc::clone(shared);
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        if catch_unwind(AssertUnwindSafe(|| body(&own))).is_err() {
            own.writer.lock().stop(&own, panicked(&own));
        }
        own.state.lock().threads -= 1;
        own.work.notify_all();
    });
    spawned.map(drop).map_err(|source| {
        shared.state.lock().threads -= 1;
        Error::io("start a thread for", &shared.dir, source)
    })
}

/// Tells the threads to exit, without waiting for them.
pub(crate) fn stop(shared: &Shared) {
    shared.state.lock().stop_threads = true;
    shared.work.notify_all();
    shared.spare_wanted.notify_all();
}

fn panicked(shared: &Shared) -> Error {
    Error::io("write to", &shared.dir, std::io::Error::other("a WAL thread has panicked"))
}

/// Runs one step of the writer. A failure counts as idle, because it has already stopped the WAL and notified all waiters.
fn step(shared: &Shared, work: fn(&mut Writer, &Shared) -> Result<Progress, Error>) -> Progress {
    let mut writer = shared.writer.lock();
    // After a panic, stop before the lock is released. A shutdown could otherwise seal the segment from a half-updated writer.
    catch_unwind(AssertUnwindSafe(|| work(&mut writer, shared)))
        .unwrap_or_else(|_| Err(writer.stop(shared, panicked(shared))))
        .unwrap_or(Progress::Idle)
}

/// The body of the writer thread.
pub(crate) fn write_until_stopped(shared: &Shared, turn: &Turn) {
    let (idle, dormant) = match shared.options.fsync {
        Fsync::Always => (IDLE_TIMEOUT, DORMANT_TIMEOUT),
        Fsync::Interval(interval) => (interval.min(IDLE_TIMEOUT), interval.min(IDLE_TIMEOUT)),
    };
    let written = || shared.counters.frame_bytes.load(Ordering::Relaxed);
    let mut spin = Spin::default();
    let mut timeout = idle;
    loop {
        let timed_out = {
            let mut state = shared.state.lock();
            if state.stopped.is_some() || (state.stop_threads && state.urgent == 0) {
                return;
            }
            state.urgent == 0 && !state.reclaim && shared.work.wait_for(&mut state, timeout).timed_out()
        };
        let before = written();
        let mut progress = Progress::Idle;
        let is_small = || written() - before <= SMALL_FRAME_BYTES;
        turn(&mut || {
            progress = step(shared, Writer::write_queued);
            is_small()
        });
        timeout = idle;
        match progress.then(step(shared, Writer::maintain)) {
            Progress::Wrote if is_small() => spin.after_frame(shared),
            Progress::Idle if timed_out => {
                let has_published = step(shared, Writer::publish) != Progress::Idle;
                timeout = if has_published { idle } else { dormant };
            }
            Progress::Blocked => {
                let mut state = shared.state.lock();
                if state.stop_threads {
                    return;
                }
                shared.work.wait_for(&mut state, IDLE_TIMEOUT);
            }
            Progress::Wrote | Progress::Idle => {}
        }
    }
}

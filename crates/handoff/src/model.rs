//! Checks the real [`WakeState`] with `loom`, which runs the interleavings and reorderings that the memory model allows.

use loom::cell::UnsafeCell;
use loom::sync::Arc;
use loom::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use loom::thread;

use self::wake_state::WakeState;

#[expect(clippy::duplicate_mod, reason = "this copy is compiled with loom's atomics")]
#[path = "wake_state.rs"]
mod wake_state;

struct Task {
    state: WakeState,
    /// What the wakers have published. Only the state orders these accesses.
    events: [AtomicBool; 2],
    /// The events that the last poll saw. `loom` fails if two polls overlap.
    seen: UnsafeCell<[bool; 2]>,
    is_host_woken: AtomicBool,
}

impl Task {
    fn run(&self, hands_off: bool) {
        if self.state.begin_poll() {
            let events = self.events.each_ref().map(|event| event.load(Ordering::Relaxed));
            #[expect(unsafe_code, reason = "loom checks that the access is exclusive")]
            self.seen.with_mut(|seen| unsafe { *seen = events });
            if self.state.end_poll() {
                self.schedule(hands_off);
            }
        }
    }

    fn schedule(&self, hands_off: bool) {
        if hands_off { self.run(true) } else { self.is_host_woken.store(true, Ordering::Release) }
    }
}

#[test]
fn polls_never_overlap_and_no_wakeup_is_lost() {
    for hands_off in [[true, true], [true, false], [false, false]] {
        let mut model = loom::model::Builder::new();
        // An unbounded search takes a quarter of an hour. `LOOM_MAX_PREEMPTIONS` raises the bound.
        model.preemption_bound.get_or_insert(2);
        model.check(move || {
            let task = Arc::new(Task {
                state: WakeState::new(),
                events: [AtomicBool::new(false), AtomicBool::new(false)],
                seen: UnsafeCell::new([false; 2]),
                is_host_woken: AtomicBool::new(false),
            });
            let wakers = [0, 1].map(|event| {
                let task = Arc::clone(&task);
                thread::spawn(move || {
                    task.events[event].store(true, Ordering::Relaxed);
                    if task.state.wake() {
                        task.schedule(hands_off[event]);
                    }
                })
            });
            // The host's first poll, and one that a timer causes without a wakeup.
            task.run(false);
            task.run(false);
            wakers.into_iter().for_each(|waker| waker.join().unwrap());
            while task.is_host_woken.swap(false, Ordering::Acquire) {
                task.run(false);
            }
            #[expect(unsafe_code, reason = "all other threads have finished")]
            let seen = task.seen.with(|seen| unsafe { *seen });
            assert_eq!(seen, [true; 2]);
        });
    }
}

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::thread;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

use super::*;

fn runtime(workers: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(workers).enable_time().build().unwrap()
}

/// Spawns a task on a runtime with one worker. When this returns, the task is waiting for a signal to run `then`.
fn waiting<T: Send + 'static>(
    runtime: &Runtime,
    then: impl Future<Output = T> + Send + 'static,
) -> (oneshot::Sender<()>, JoinHandle<T>) {
    let (signal, signalled) = oneshot::channel();
    let task = runtime.spawn(host(signalled.then(|_| then)));
    runtime.block_on(runtime.spawn(async {})).unwrap();
    (signal, task)
}

#[test]
fn woken_task_runs_on_the_waking_thread_only_if_allowed() {
    let own = runtime(1);
    let other = runtime(1);
    for (entered, is_allowed, yields, runs_here) in [
        (&own, true, false, true),
        (&own, false, false, false),
        (&other, true, false, false),
        (&own, true, true, false),
    ] {
        let (signal, task) = waiting(&own, async move {
            if yields {
                yield_to_runtime().await;
            }
            (thread::current().id(), Handle::current().id())
        });
        run_woken(entered.handle(), || signal.send(()).is_ok() && is_allowed);
        let (thread, runtime) = own.block_on(task).unwrap();
        assert_eq!((thread == thread::current().id(), runtime), (runs_here, own.handle().id()));
    }
}

#[test]
fn task_runs_in_the_host_of_the_task_that_woke_it() {
    let runtime = runtime(1);
    let (signal, woken) = waiting(&runtime, async { tokio::task::id() });
    let waking = runtime.spawn(host(async { signal.send(()) }));
    assert_eq!(runtime.block_on(woken).unwrap(), waking.id());
}

#[test]
fn panic_ends_only_its_own_task() {
    let runtime = runtime(1);
    let (signal, woken) = waiting::<()>(&runtime, async { panic!("expected") });
    assert!(runtime.block_on(runtime.spawn(host(async { signal.send(()) }))).is_ok());
    assert!(runtime.block_on(woken).unwrap_err().is_panic());
}

#[test]
fn aborted_task_is_dropped_even_while_it_is_queued() {
    let runtime = runtime(1);
    let resource = Arc::new(());
    let (signal, task) = waiting(&runtime, std::future::ready(Arc::clone(&resource)));
    run_woken(runtime.handle(), || {
        signal.send(()).unwrap();
        task.abort();
        assert!(runtime.block_on(task).unwrap_err().is_cancelled());
        assert_eq!(Arc::strong_count(&resource), 1);
        true
    });
}

#[test]
fn busy_task_gives_the_waking_thread_back() {
    let runtime = runtime(1);
    let is_back = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&is_back);
    let mut polls_here = 0;
    let here = thread::current().id();
    let busy = std::future::poll_fn(move |context| {
        polls_here += u32::from(thread::current().id() == here);
        assert!(polls_here < 1_000_000);
        context.waker().wake_by_ref();
        if seen.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending }
    });
    let (signal, task) = waiting(&runtime, busy);
    run_woken(runtime.handle(), || signal.send(()).is_ok());
    is_back.store(true, Ordering::Relaxed);
    runtime.block_on(task).unwrap();
}

#[test]
fn wake_up_during_a_poll_causes_another_poll() {
    let runtime = runtime(1);
    let (done, finished) = std::sync::mpsc::channel();
    let mut is_first = true;
    runtime.spawn(host(std::future::poll_fn(move |context| {
        if std::mem::take(&mut is_first) {
            let waker = context.waker().clone();
            thread::spawn(|| waker.wake()).join().unwrap();
            return Poll::Pending;
        }
        Poll::Ready(done.send(()))
    })));
    finished.recv_timeout(std::time::Duration::from_secs(60)).unwrap();
}

#[test]
fn no_wake_up_is_lost_between_workers_and_outside_threads() {
    const MESSAGES: u64 = 2000;
    let runtime = runtime(4);
    let (first, mut last) = mpsc::unbounded_channel::<u64>();
    for _ in 0..50 {
        let (to, next) = mpsc::unbounded_channel();
        let mut from = std::mem::replace(&mut last, next);
        runtime.spawn(host(async move {
            while let Some(number) = from.recv().await {
                to.send(number).unwrap();
                // Another thread may wake the task before this poll has returned.
                if number % 100 == 0 {
                    tokio::task::spawn_blocking(|| ()).await.unwrap();
                    tokio::task::yield_now().await;
                }
            }
        }));
    }
    let receive = async {
        for _ in 0..2 * MESSAGES {
            tokio::time::timeout(std::time::Duration::from_secs(60), last.recv()).await.unwrap().unwrap();
        }
    };
    let send = || {
        (0..MESSAGES)
            .for_each(|number| run_woken(runtime.handle(), || first.send(number).is_ok() && number % 3 > 0))
    };
    thread::scope(|scope| {
        scope.spawn(send);
        scope.spawn(send);
        runtime.block_on(receive);
    });
}

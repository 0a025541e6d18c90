//! Reports the node's metrics to CloudWatch as lines on standard output.

use std::io::{self, Write as _};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use crate::Node;
use crate::config::Config;
use crate::telemetry::EmfLines;

/// The most lines that are queued while standard output is blocked.
const MAX_QUEUED_LINES: usize = 4;

/// Writes one line every `cloudwatch.interval`. It returns immediately if `cloudwatch.emf` is off, and logs an error and returns if
/// standard output becomes unwritable.
pub async fn report(node: Node, config: &Config) {
    if !config.cloudwatch.emf {
        return;
    }
    let (lines, queued) = sync_channel(MAX_QUEUED_LINES);
    // The thread is detached, so a blocked standard output delays neither requests nor the exit of the process.
    let writer = std::thread::Builder::new().name("cloudwatch".to_owned()).spawn(move || write(queued));
    if let Err(error) = writer {
        tracing::error!(%error, "cannot start the thread that writes CloudWatch metrics, so none will be reported");
        return;
    }
    let mut emf = EmfLines::new(config.cloudwatch.clone(), config.node.id);
    let mut interval = tokio::time::interval(config.cloudwatch.interval);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Skip the immediate first tick, because each line covers the preceding interval.
    interval.tick().await;
    loop {
        interval.tick().await;
        let health = node.health().await;
        let now = Duration::from_micros(node.clock().wall().now().as_micros());
        let mut line = emf.next(&node.metrics().render(), health.condition, now);
        line.push('\n');
        if !enqueue(&lines, line) {
            return;
        }
    }
}

/// Queues a line, or drops it if the queue is full. Returns `false` if the writer thread has exited.
fn enqueue(lines: &SyncSender<String>, line: String) -> bool {
    match lines.try_send(line) {
        Ok(()) => true,
        Err(TrySendError::Full(_)) => {
            tracing::warn!("dropping CloudWatch metrics, because nothing is reading standard output");
            true
        }
        Err(TrySendError::Disconnected(_)) => false,
    }
}

fn write(lines: Receiver<String>) {
    for line in lines {
        // Write the whole line at once, so that the server log can't interleave with it if both share a pipe or file.
        let mut output = io::stdout().lock();
        if let Err(error) = output.write_all(line.as_bytes()).and_then(|()| output.flush()) {
            tracing::error!(%error, "cannot write to standard output, so no more CloudWatch metrics will be reported");
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_the_line_and_closed_queue_stops() {
        let (lines, queued) = sync_channel(1);
        assert!(enqueue(&lines, "first".to_owned()));
        assert!(enqueue(&lines, "dropped".to_owned()), "the next one may find a reader again");
        assert_eq!(queued.recv().unwrap(), "first");
        assert!(enqueue(&lines, "second".to_owned()));
        assert_eq!(queued.recv().unwrap(), "second");
        drop(queued);
        assert!(!enqueue(&lines, "third".to_owned()));
    }
}

//! Checks that the data directory is writable. The result is cached, because many clients ask for it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::status::{Check, Condition};
use duramen_shards::errors::is_full;
use duramen_shards::local::LocalNode;
use duramen_wal::{Disk, durable};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::timed;

/// How long a result is reused. Each probe costs the WAL's disk two fsyncs.
const MAX_RESULT_AGE: Duration = Duration::from_secs(1);
/// How long the disk may take for the write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The latest probe of the data directory.
#[derive(Debug, Default)]
pub(super) struct Probe(Mutex<ProbeState>);

#[derive(Debug, Default)]
struct ProbeState {
    /// When the last probe ended (on the monotonic clock), and its result.
    last: Option<(Duration, Check)>,
    /// A slow probe that is still running. No other probe starts in the meantime.
    in_progress: Option<JoinHandle<(Condition, String)>>,
}

impl Probe {
    /// Writes a file to the data directory, or returns the result of a recent write.
    pub(super) async fn check(&self, local: &LocalNode) -> Check {
        let clock = local.clock.wall();
        let mut state = self.0.lock().await;
        let start = clock.monotonic();
        if let Some((at, check)) = &state.last
            && start.saturating_sub(*at) < MAX_RESULT_AGE
        {
            return check.clone();
        }
        let in_progress = state.in_progress.get_or_insert_with(|| {
            let disk = Arc::clone(&local.disk);
            let data = local.root.clone();
            let blocking = local.blocking;
            tokio::spawn(async move {
                let written = blocking.run(move || write(&*disk, data)).await;
                written.unwrap_or_else(|error| (Condition::Unhealthy, error.to_string()))
            })
        });
        let (condition, detail) = match tokio::time::timeout(WRITE_TIMEOUT, in_progress).await {
            Ok(done) => {
                state.in_progress = None;
                done.unwrap_or_else(|error| (Condition::Unhealthy, error.to_string()))
            }
            Err(_) => {
                let data = local.root.display();
                let detail =
                    format!("a test write to {data} did not finish within {WRITE_TIMEOUT:?}; check the disk");
                (Condition::Unhealthy, detail)
            }
        };
        let check = timed(local, "data_directory", start, condition, detail);
        state.last = Some((clock.monotonic(), check.clone()));
        check
    }
}

fn write(disk: &dyn Disk, data: PathBuf) -> (Condition, String) {
    match durable::write_file(disk, &data.join("health.probe"), b"ok") {
        Ok(()) => (Condition::Ok, format!("{} is writable", data.display())),
        Err(error) if is_full(&error) => {
            (Condition::Degraded, format!("{} has no space left ({error})", data.display()))
        }
        Err(error) => {
            (Condition::Unhealthy, format!("{} is not writable ({error}); check the disk", data.display()))
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_config::Config;
    use duramen_wal::sim::SimDisk;

    use super::*;
    use crate::{Environment, Node};

    #[tokio::test(flavor = "multi_thread")]
    async fn repeated_health_checks_share_one_write() {
        let disk = SimDisk::new(1);
        let mut config = Config::default();
        config.node.data = PathBuf::from("/data");
        config.cluster.shards = Some(1);
        config.wal.segment_size = bytesize::ByteSize::mib(1);
        let environment = Environment { disk: Arc::new(disk.clone()), ..Environment::machine() };
        let node = Node::start_in(environment, &config).await.unwrap();
        assert_eq!(node.health().await.condition, Condition::Ok);
        let before = disk.operations();
        let start = tokio::time::Instant::now();
        for _ in 0..1000 {
            node.health().await;
        }
        // Each write takes several operations, and the WAL may add a few of its own.
        let seconds = 1 + start.elapsed().as_secs();
        let operations = disk.operations() - before;
        assert!(operations < 50 * seconds + 50, "{operations} operations in {seconds} seconds");
    }
}

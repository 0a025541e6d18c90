//! `serve --mirror`: the backup of a Kafka cluster, as a client of the node in the same process.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use duramen_client::Client;
use duramen_mirror::{Config, Event};
use duramen_text::escape::escaped;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::server::InProcess;

/// The mirror needs the node to release its lease, so the node waits this long for it before it stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the mirror's file, and the files that it names.
pub(crate) fn read_config(file: &Path, node: &crate::config::Config) -> anyhow::Result<Config> {
    anyhow::ensure!(
        node.cluster.join.is_none(),
        "a cluster's node can't run a mirror; run `duramenctl mirror run` as a separate process"
    );
    let config = Config::read(file)?;
    config.name()?;
    config.check_files()?;
    Ok(config)
}

/// The mirror's thread. Its futures are not `Send`, so it has its own runtime.
pub(crate) struct MirrorThread {
    stop: CancellationToken,
    ended: oneshot::Receiver<anyhow::Result<()>>,
}

impl MirrorThread {
    pub(crate) fn spawn(config: Config, node: InProcess) -> anyhow::Result<Self> {
        let stop = CancellationToken::new();
        let (report_end, ended) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let stopped = stop.clone();
        let body = move || _ = report_end.send(runtime.block_on(Box::pin(run(&config, node, &stopped))));
        // Unoptimised builds need more than the default stack.
        std::thread::Builder::new().name("mirror".to_owned()).stack_size(8 << 20).spawn(body)?;
        Ok(Self { stop, ended })
    }

    /// Waits until the thread has ended unexpectedly. The process must exit then.
    pub(crate) async fn failed(&mut self) -> anyhow::Error {
        match (&mut self.ended).await {
            Ok(Err(error)) => error,
            _ => anyhow::anyhow!("its thread has panicked"),
        }
    }

    pub(crate) async fn stop(self) {
        self.stop.cancel();
        // If it takes longer, the next start waits for the lease to end.
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.ended).await;
    }
}

/// No error of Kafka stops the node, whose records and archive may be needed for a restore just then.
async fn run(config: &Config, node: InProcess, stop: &CancellationToken) -> anyhow::Result<()> {
    let client = Client::in_process(move || node.connect()).context("cannot connect to the node")?;
    let has_sync_point = Cell::new(false);
    let log = |event| match event {
        Event::Notice { kind: kind @ ("pending" | "skipped" | "warning"), message } => {
            tracing::warn!(event = kind, "mirror: {}", escaped(&message));
        }
        Event::Notice { kind, message } => tracing::info!(event = kind, "mirror: {}", escaped(&message)),
        Event::SyncPoint { partitions, .. } if !has_sync_point.replace(true) => {
            tracing::info!(event = "sync_point", partitions, "mirror: the copy has caught up with Kafka");
        }
        Event::SyncPoint { .. } => {}
    };
    let mut last_error = String::new();
    while !stop.is_cancelled() {
        if let Err(error) = duramen_mirror::run(&client, config, false, &log, stop.cancelled()).await {
            let message = format!("{error}; {}", error.code_and_advice().1);
            if message != last_error {
                tracing::warn!(event = "error", "mirror: {}", escaped(&message));
                last_error = message;
            }
            // This fails if the mirror is paused or promoted, which its status shows anyway.
            let _ = duramen_mirror::report_failure(&client, config, &error).await;
        }
        stop.run_until_cancelled(tokio::time::sleep(config.sync_interval())).await;
    }
    Ok(())
}

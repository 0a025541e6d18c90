//! The recovery tools on a topic that is only in a slow archive. Their time must not depend on its number of partitions.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use duramen_types::StreamName;

use super::kafka::{History, PARTITIONS, TOPIC};
use super::{Bench, Workload};
use crate::ceiling::store::download_segments;
use crate::report::{Measurement, Meter, Totals};

/// The name of each job, its binary and its arguments. It runs in an empty directory.
const JOBS: [(&str, &str, &[&str]); 5] = [
    ("export", "duramen-restore", &["export", TOPIC, "--latest-per-shard", "--output", "records.jsonl"]),
    ("drill", "duramen-restore", &["drill", "--latest", "--scratch", "."]),
    ("hydrate", "duramen-restore", &["hydrate", "--latest-per-shard", "--to", "data"]),
    ("table", "duramenctl", &["table", "follow", "table.db", "--stream", TOPIC, "--once"]),
    ("undelete", "duramenctl", &["stream", "restore", TOPIC, "--rate", "1TiB"]),
];

pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let mut all: Vec<Measurement> = Vec::new();
    for partitions in [1, PARTITIONS] {
        let history = History::write(bench, partitions).await?;
        let (stored, _) = download_segments(&history.archive).await?;
        let records = (history.records_per_partition * i64::from(partitions)).cast_unsigned();
        let totals = Totals { records, bytes: records * bench.record_bytes as u64, latency: None };
        for (number, (job, binary, arguments)) in JOBS.into_iter().enumerate() {
            let directory = tempfile::tempdir_in(&bench.factory.directory)?;
            let mut command = tool(binary, &history, directory.path())?;
            let broker = (binary == "duramenctl").then(|| history.restore(bench, job)).transpose()?;
            let target = broker.as_ref().map(|broker| &broker.target);
            if let Some(target) = target {
                command.env("DURAMEN_ENDPOINT", &target.url);
                if job == "undelete" {
                    target.connect().await?.delete_stream(&StreamName::parse(TOPIC)?).await?;
                }
            }
            history.relay().take_received();
            let running = Meter::begin(target);
            let output = command.args(arguments).output()?;
            anyhow::ensure!(output.status.success(), "{job}: {}", String::from_utf8_lossy(&output.stderr));
            let measured = running.end(&workload.name(), format!("{job}, {partitions} partitions"), totals);
            let speed = measured.mib_per_second;
            let downloaded = history.relay().take_received() as f64 / stored as f64;
            let single = all.get(number).map(|single| single.mib_per_second);
            all.push(measured.with("downloaded per needed byte", downloaded).share(
                "of one partition",
                speed,
                single,
            ));
        }
    }
    Ok(all)
}

fn tool(binary: &str, history: &History, directory: &Path) -> Result<Command> {
    let path = std::env::current_exe()?.with_file_name(binary);
    anyhow::ensure!(
        path.exists(),
        "{} is missing; run `cargo build --release --workspace --bins`",
        path.display()
    );
    let mut command = Command::new(path);
    command
        .current_dir(directory)
        .envs(history.archive.environment())
        .env("DURAMEN_ARCHIVE", history.archive.url());
    Ok(command)
}

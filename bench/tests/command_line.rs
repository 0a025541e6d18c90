//! The load generator's command line: usage errors, signal handling and cleanup.

use std::io::Read as _;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use duramen_tests::{Deadline, Process, Signal};

fn bench(line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_duramen-bench"));
    command.args(line.split_whitespace());
    command
}

#[test]
fn usage_errors_are_reported_before_measuring() -> Result<()> {
    // Each command line is paired with the words that its error must contain.
    for (line, words) in [
        ("--seconds=-1 append-1", "--seconds 0.1 86400"),
        ("--seconds nan append-1", "--seconds 0.1 86400"),
        ("--soak-seconds 0 soak", "--soak-seconds 0.1 86400"),
        ("--in-flight 0 batches", "--in-flight"),
        ("--producers 0 batches", "--producers"),
        ("append-2", "workload append-2 append-1"),
        ("--svg /tmp/none.svg append-1", "--svg sweep"),
        ("--json /nonexistent/x.json append-1", "/nonexistent/x.json"),
        ("--node http://127.0.0.1:1 idle", "idle --node"),
        ("--node http://127.0.0.1:1 append-1", "http://127.0.0.1:1 7700"),
        ("--node http://127.0.0.1:1 --set log.shards=1 append-1", "--set"),
        ("--program /nonexistent append-1", "/nonexistent"),
        ("--record-bytes 99999999999 append-1", "--record-bytes"),
    ] {
        let ran = bench(line).output()?;
        let stderr = String::from_utf8_lossy(&ran.stderr);
        ensure!(matches!(ran.status.code(), Some(1 | 2)), "{line}: {} {stderr}", ran.status);
        ensure!(
            words.split(' ').all(|word| stderr.contains(word)) && ran.stdout.is_empty(),
            "{line}: {stderr}"
        );
    }
    Ok(())
}

#[test]
fn interrupted_run_removes_its_files() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let is_empty = || Ok::<_, std::io::Error>(directory.path().read_dir()?.next().is_none());
    for signal in [Signal::Interrupt, Signal::Terminate, Signal::HangUp] {
        // The test itself may run under nohup, in which case the child would inherit an ignored SIGHUP.
        let mut command = Command::new("env");
        command.args(["--default-signal=HUP", env!("CARGO_BIN_EXE_duramen-bench")]);
        command.args(["--no-ceilings", "--seconds=3600", "append-1", "--directory"]).arg(directory.path());
        let mut process = Process::start("duramen-bench", &mut command)?;
        let deadline = Deadline::after_secs(120);
        process.wait_until(deadline, || {
            ensure!(!is_empty()?, "no node is begun");
            Ok(())
        })?;
        process.signal(signal)?;
        let status = process.wait(deadline)?;
        ensure!(!status.success() && is_empty()?, "{status}: {}", process.output());
    }
    Ok(())
}

#[test]
fn run_under_nohup_survives_sighup() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut command = Command::new("nohup");
    command.arg(env!("CARGO_BIN_EXE_duramen-bench")).args(["--no-ceilings", "--seconds=1", "append-1"]);
    let mut process = Process::start("duramen-bench", command.arg("--directory").arg(directory.path()))?;
    let deadline = Deadline::after_secs(120);
    process.wait_until(deadline, || {
        ensure!(directory.path().read_dir()?.next().is_some(), "no node is begun");
        Ok(())
    })?;
    process.signal(Signal::HangUp)?;
    let status = process.wait(deadline)?;
    ensure!(status.success(), "{status}: {}", process.output());
    Ok(())
}

#[test]
fn closed_stdout_is_not_an_error() -> Result<()> {
    let mut running = bench("--list").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    drop(running.stdout.take());
    let mut stderr = String::new();
    if let Some(mut pipe) = running.stderr.take() {
        pipe.read_to_string(&mut stderr)?;
    }
    let status = running.wait()?;
    ensure!(status.success() && stderr.is_empty(), "{status}: {stderr}");
    Ok(())
}

#[test]
fn each_load_is_measured_without_and_with_tls_and_tokens() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let json = tempfile::NamedTempFile::new()?;
    let ran = bench("--no-ceilings --seconds 0.1 --record-bytes 16 tls-and-tokens --json")
        .arg(json.path())
        .output()?;
    ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    let report: serde_json::Value = serde_json::from_reader(json)?;
    let rate = |row: usize| report["measurements"][row]["records_per_second"].as_f64().unwrap_or(f64::NAN);
    for row in [1, 3, 5, 7, 9] {
        let ratio = report["measurements"][row]["found"]["records/s against the row above"].as_f64();
        ensure!(ratio.is_some_and(|ratio| (ratio - rate(row) / rate(row - 1)).abs() < 1e-9), "{report:#}");
    }
    Ok(())
}

#[test]
fn version_command_matches_the_version_flag() -> Result<()> {
    let command = bench("version").output()?;
    let flag = bench("--version").output()?;
    ensure!(
        command.status.success() && !flag.stdout.is_empty() && command.stdout == flag.stdout,
        "{command:?}"
    );
    Ok(())
}

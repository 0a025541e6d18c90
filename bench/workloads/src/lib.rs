//! The load generator of `duramen-bench`, and the measurements of the machine's ceilings.
//!
//! It doesn't depend on the node, so a change there doesn't recompile it.

mod archive;
mod ceiling;
mod cli;
mod content;
mod kafka;
mod latency;
mod node;
mod pace;
mod plot;
mod produce;
mod relay;
mod report;
mod restore;
mod secure;
mod turns;
mod usage;
mod workload;

use std::io::{self, Write as _};
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{CommandFactory as _, FromArgMatches as _};
use tokio::signal::unix::{SignalKind, signal};

use crate::archive::Archive;
use crate::ceiling::Ceilings;
use crate::cli::Cli;
use crate::node::{NodeFactory, Target};
use crate::report::{Machine, Report};
use crate::workload::{Bench, Workload};

/// Runs the command line. `version` is that of the embedded node, which the binary must start for the argument `serve`.
pub fn run(version: &'static str) -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.first().map(String::as_str) {
        Some("version") => return finish(print_line(&format!("duramen-bench {version}")).map(drop)),
        Some(ceiling::echo::ARGUMENT) => return finish(ceiling::echo::serve()),
        Some(restore::BRANCH | restore::HYDRATE | restore::VERIFY) => {
            return finish(restore::main(&arguments));
        }
        _ => {}
    }
    let cli = Cli::from_arg_matches(&Cli::command().version(version).get_matches());
    finish(measure(&cli.unwrap_or_else(|error| error.exit()), version))
}

fn finish(result: Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("duramen-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn measure(cli: &Cli, version: &'static str) -> Result<()> {
    if cli.list {
        return print_line(&workload::list()).map(drop);
    }
    let workloads = workload::named(&cli.workloads)?;
    let runtime = match cli.threads.get() {
        1 => tokio::runtime::Builder::new_current_thread().enable_all().build()?,
        threads => {
            tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?
        }
    };
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hang_up = if ignores_sighup() { None } else { Some(signal(SignalKind::hangup())?) };
        // On a signal, dropping the future kills its processes and removes its directories. A blocking step, such as starting a node,
        // finishes first.
        tokio::select! {
            done = run_workloads(cli, &workloads, version) => done,
            _ = interrupt.recv() => bail!("interrupted"),
            _ = terminate.recv() => bail!("terminated"),
            Some(()) = async { hang_up.as_mut()?.recv().await } => bail!("the terminal was closed"),
        }
    })
}

/// Whether the process was started with SIGHUP ignored, as `nohup` does. SIGHUP is the lowest bit of the mask.
fn ignores_sighup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored.is_some_and(|mask| u64::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & 1 == 1))
}

/// Prints a line to stdout. Returns false if the reader has closed the pipe.
fn print_line(text: &str) -> Result<bool> {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        printed => printed.context("cannot write to standard output").map(|()| true),
    }
}

async fn run_workloads(cli: &Cli, workloads: &[Workload], version: &'static str) -> Result<()> {
    cli.check(workloads).await?;
    let factory = NodeFactory {
        directory: cli.directory(),
        program: cli.program.clone(),
        settings: cli.set.clone(),
        ack: cli.ack,
        secure: cli.secure.then(secure::Secure::new).transpose()?,
    };
    let mut report = Report {
        version,
        options: std::env::args().skip(1).collect(),
        machine: Machine::here(),
        ceilings: None,
        measurements: Vec::new(),
    };
    if !cli.no_ceilings {
        let archive = if cli.archive || workloads.iter().any(|each| each.has_archive()) {
            Some(Archive::new(cli.store_latency())?)
        } else {
            None
        };
        let each = cli.seconds.min(Duration::from_secs(2));
        let ceilings = Ceilings::measure(&factory.directory, each, archive.as_ref()).await?;
        if !print_line(&format!("{}\n", ceilings.table()))? {
            return Ok(());
        }
        report.ceilings = Some(ceilings);
    }
    let credentials = cli.credentials()?;
    let bench = Bench {
        target: cli.node.clone().map(|url| Target {
            url,
            admin: None,
            pid: cli.pid,
            ack: cli.ack,
            tenant: None,
            credentials,
        }),
        factory,
        ceilings: report.ceilings.clone().unwrap_or_default(),
        archive: cli.archive,
        seconds: cli.seconds,
        sustained: cli.sustained_seconds,
        soak: cli.soak_seconds,
        connections: cli.connections.map_or(usize::MAX, NonZeroUsize::get),
        record_bytes: cli.record_bytes.get(),
        content: cli.content,
        producers: cli.producers.get(),
        batch_records: cli.batch_records.get(),
        in_flight: cli.in_flight.get(),
        local_bytes: cli.local_bytes.as_u64(),
        archive_bytes: cli.archive_bytes.as_u64(),
        store_latency: cli.store_latency(),
        kills: cli.kills.get(),
        table_keys: cli.table_keys.get() as u64,
        old_program: cli.old_program.clone(),
    };
    for workload in workloads {
        let mut measured = workload.run(&bench).await.with_context(|| workload.name())?;
        if cli.archive && !workload.has_archive() {
            measured.iter_mut().for_each(|each| each.setting.push_str("; with an archive"));
        }
        let stdout_open = print_line(&format!("{}\n", report::table(&measured)))?;
        report.measurements.extend(measured);
        // Write the report after each workload, so that a later failure doesn't lose earlier results.
        write(cli, &report)?;
        if !stdout_open {
            return Ok(());
        }
    }
    Ok(())
}

fn write(cli: &Cli, report: &Report) -> Result<()> {
    if let Some(path) = &cli.json {
        let file = std::fs::File::create(path).with_context(|| path.display().to_string())?;
        let mut file = std::io::BufWriter::new(file);
        serde_json::to_writer_pretty(&mut file, report)?;
        writeln!(file)?;
        file.flush()?;
    }
    if let Some(path) = &cli.svg {
        let sweep = Workload::Sweep.name();
        let points: Vec<_> = report.measurements.iter().filter(|each| each.workload == sweep).collect();
        if !points.is_empty() {
            let title =
                format!("append, acknowledged when fsynced: {} B records, 10 producers", cli.record_bytes);
            plot::latency_against_rate(path, &title, &points)?;
        }
    }
    Ok(())
}

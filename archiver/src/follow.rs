//! `copy --follow`: runs the copy service, with its log, its listener and its reports.

mod evidence;
mod health;
mod listener;
mod reporter;
mod switchover;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytesize::ByteSize;
use duramen_archive::Store;
use duramen_archive::second_archive::CopyState;
use duramen_restore_core::copy_service::{CopyMonitor, CopyService, ServiceError};
use duramen_text::when;
use duramen_types::access::redacted;
use duramen_types::{HybridTime, counted};
use parking_lot::Mutex;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use self::health::Health;
use self::listener::Listener;
use self::reporter::Reporter;
use crate::cli::CopyArgs;
use crate::{copy, print_line};

const HEALTH_INTERVAL: Duration = Duration::from_secs(60);
const SEED_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_millis(250);

pub async fn run(
    source: &Store,
    destination: &Store,
    arguments: &CopyArgs,
    json: bool,
) -> anyhow::Result<()> {
    copy::check_usage(source, destination, arguments)?;
    let monitor = CopyMonitor::new(destination.clock().now());
    let mut reporter =
        arguments.report.clone().map(|name| Reporter::new(source, destination, name, &monitor));
    if arguments.once {
        return once(source, destination, &monitor, reporter.as_mut(), arguments.is_final, json).await;
    }
    let listener = match arguments.listen {
        Some(address) => Some(Listener::bind(address).await?),
        None => None,
    };
    if let Some(listener) = &listener {
        log("note", &format!("serving /metrics, /health and /live at http://{}", listener.address()?), json);
    }
    let mut terminate = signal(SignalKind::terminate()).context("cannot handle signals")?;
    let listening = async {
        match listener {
            Some(listener) => listener.serve(destination, &monitor).await,
            None => std::future::pending().await,
        }
    };
    let reporting = async {
        match &mut reporter {
            Some(reporter) => reporter.run(json).await,
            None => std::future::pending().await,
        }
    };
    // The service may be stopped at any point.
    tokio::select! {
        followed = follow(source, destination, &monitor, json) => followed?,
        served = listening => return served,
        printed = print_health(destination, &monitor), if json => return printed,
        () = reporting => {}
        () = log_changes(&monitor, json) => {}
        _ = terminate.recv() => return Ok(()),
        _ = tokio::signal::ctrl_c() => return Ok(()),
    }
    log("note", &ServiceError::Detached.to_string(), json);
    if let Some(reporter) = &mut reporter {
        reporter.report_detachment().await;
    }
    Ok(())
}

/// Returns once the copy is detached. Only the first contact with the stores may fail, because a mistake in the arguments is likely then.
async fn follow(
    source: &Store,
    destination: &Store,
    monitor: &CopyMonitor,
    json: bool,
) -> anyhow::Result<()> {
    loop {
        match open(source, destination, monitor, json).await {
            Ok(mut service) => {
                service.follow().await;
                return Ok(());
            }
            Err(ServiceError::Detached) => return Ok(()),
            Err(error)
                if monitor.status().bytes > 0
                    && error.store_error().is_some_and(|cause| cause.is_retryable()) =>
            {
                log(
                    "warning",
                    &format!("the initial transfer was interrupted, and will continue: {error}"),
                    json,
                );
                sleep(SEED_RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

async fn open(
    source: &Store,
    destination: &Store,
    monitor: &CopyMonitor,
    json: bool,
) -> Result<CopyService, ServiceError> {
    let display = Mutex::new(None);
    let observer = |progress| copy::show(&mut display.lock(), progress, json);
    CopyService::open(source, destination, monitor, &observer).await
}

async fn once(
    source: &Store,
    destination: &Store,
    monitor: &CopyMonitor,
    reporter: Option<&mut Reporter>,
    is_final: bool,
    json: bool,
) -> anyhow::Result<()> {
    let start = destination.clock().monotonic();
    let mut service = open(source, destination, monitor, json).await?;
    let mut state = service.catch_up().await?;
    if is_final && state.is_complete() {
        state = switchover::confirm_quiet(&mut service, monitor, &state, json).await?;
        switchover::check_restore_would_be_whole(destination, &state).await?;
    }
    let seconds = destination.clock().monotonic().saturating_sub(start).as_secs_f64();
    let bytes = monitor.status().bytes;
    if json {
        let report = json!({
            "bytes": bytes, "seconds": seconds, "complete": state.is_complete(), "recovery_point": state.recovery_point(),
            "key_id": destination.key_id(), "copy": state,
        });
        print_line(&report.to_string())?;
    } else {
        let form = destination
            .key_id()
            .map_or_else(|| "not encrypted".to_owned(), |id| format!("with the key id {id}"));
        print_line(&format!(
            "copied {} to {}, {form}, in {seconds:.1} s",
            ByteSize(bytes),
            destination.url()
        ))?;
        print_line(&describe_recovery_point(&state))?;
    }
    let reported = match reporter {
        Some(reporter) => reporter.report().await,
        None => Ok(()),
    };
    let mut problems = state.problems();
    if state.waiting > 0 {
        problems.push(format!("{} can't be copied before those", counted(state.waiting, "further branch")));
    }
    ensure!(state.is_complete(), "the copy is incomplete: {}", problems.join("\n"));
    problems.iter().for_each(|problem| log("warning", problem, json));
    reported
}

fn describe_recovery_point(state: &CopyState) -> String {
    let restorable = state.live_branches().filter(|(_, branch)| branch.recovery_point > HybridTime::ZERO);
    let points = Vec::from_iter(
        restorable.map(|(name, branch)| format!("{} on branch {name}", when::format(branch.recovery_point))),
    );
    if points.is_empty() {
        return "the source has archived no recovery point yet".to_owned();
    }
    format!("the copy's recovery point is {}", points.join(", and "))
}

/// Logs each new problem and each copied restore, and the end of all problems. It never returns.
async fn log_changes(monitor: &CopyMonitor, json: bool) {
    let mut logged = Vec::new();
    let mut was_following = false;
    let mut restores = None;
    loop {
        let status = monitor.status();
        let problems = status.problems();
        for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
            log("error", &format!("{problem}. The service keeps retrying"), json);
        }
        let is_following = status.has_caught_up && problems.is_empty();
        if let Some(state) = &status.state {
            if is_following && !was_following {
                log(
                    "note",
                    &format!("following {}; {}", state.source.url, describe_recovery_point(state)),
                    json,
                );
            }
            if restores.replace(state.restores).is_some_and(|before| before < state.restores) {
                log(
                    "warning",
                    "a cluster restore of the source was copied, and has changed the copy's current branch",
                    json,
                );
            }
        }
        was_following = is_following;
        logged = problems;
        sleep(LOG_INTERVAL).await;
    }
}

/// Prints the health once a minute, and whenever the service becomes healthy or unhealthy. It returns only if the output is closed.
async fn print_health(copy: &Store, monitor: &CopyMonitor) -> anyhow::Result<()> {
    let mut printed: Option<(Instant, bool)> = None;
    loop {
        let health = Health::of(&monitor.status(), copy);
        if printed
            .is_none_or(|(time, healthy)| time.elapsed() >= HEALTH_INTERVAL || healthy != health.healthy)
        {
            print_line(&serde_json::to_string(&health)?)?;
            printed = Some((Instant::now(), health.healthy));
        }
        sleep(LOG_INTERVAL).await;
    }
}

fn log(level: &str, message: &str, json: bool) {
    let line = if json { json!({ level: message }).to_string() } else { format!("{level}: {message}") };
    eprintln!("{}", redacted(&line));
}

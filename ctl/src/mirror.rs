//! The `mirror` commands.

mod changes;
mod restore;
mod status;

use std::path::Path;
use std::time::Duration;

use bytesize::ByteSize;
use duramen_client::{Client, when};
use duramen_mirror::{Config, Error, Event, Mirror};
use duramen_text::progress::CountDisplay;
use duramen_types::mirror::MirrorName;
use duramen_types::{Clock as _, StreamName, SystemClock, counted};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::MirrorCommand;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::{connect, output};

type Result<T = ()> = std::result::Result<T, CommandError>;

/// `--json` lists all of them.
const MAX_LISTED_DIFFERENCES: usize = 50;
/// How long a dry run waits for a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        let (code, advice) = error.code_and_advice();
        match error {
            Error::Duramen(error) => error.into(),
            // It may quote a broker.
            error => Self::failed(code, output::escaped(&error.to_string()), advice),
        }
    }
}

pub async fn run(command: &MirrorCommand, to: &Connection) -> Result {
    match command {
        MirrorCommand::Run { file, dry_run: true, .. } => list_selection(&Config::read(file)?, to).await,
        MirrorCommand::Run { file, once, .. } => copy(&Config::read(file)?, *once, to).await,
        MirrorCommand::Status { mirror, as_of } => {
            status::show(mirror.as_deref(), as_of.as_deref(), to).await
        }
        MirrorCommand::Check { file, full } => check(&Config::read(file)?, *full, to).await,
        MirrorCommand::Accept(args) => changes::accept(args, to).await,
        MirrorCommand::Resume { mirror, dry_run } => changes::resume(mirror, *dry_run, to).await,
        MirrorCommand::Promote(args) => changes::promote(args, to).await,
        MirrorCommand::Restore(args) => restore::run(args, to).await,
    }
}

/// The mirror's name from an argument, which is either that name or a configuration file that has it.
fn name_of(argument: &str) -> Result<MirrorName> {
    match MirrorName::parse(argument) {
        // A mirror may have such a name too.
        Ok(name) if argument.ends_with(".properties") && !Path::new(argument).exists() => Ok(name),
        Ok(name) if !argument.ends_with(".toml") && !argument.ends_with(".properties") => Ok(name),
        _ => Ok(Config::read(Path::new(argument))?.name()?.clone()),
    }
}

fn open(client: &Client, argument: &str) -> Result<Mirror> {
    Ok(Mirror::new(client, &name_of(argument)?))
}

fn print_warnings(warnings: &[String]) -> Result {
    warnings.iter().try_for_each(|warning| output::line(&format!("warning: {}", output::escaped(warning))))
}

async fn list_selection(config: &Config, to: &Connection) -> Result {
    config.name()?;
    let selection = duramen_mirror::select(config).await?;
    check_token(config, to).await?;
    if to.as_json {
        return output::json(&json!(selection));
    }
    let rows =
        selection.topics.iter().map(|(name, partitions)| vec![name.to_string(), partitions.to_string()]);
    output::table(&["topic", "partitions"], rows.collect())?;
    output::table(&["group"], selection.groups.iter().map(|name| vec![output::visible(name)]).collect())?;
    for (what, reason) in &selection.skipped {
        output::line(&output::visible(&format!("Skipped {what}: {reason}")))?;
    }
    if !selection.internal_topics.is_empty() {
        let names = Vec::from_iter(selection.internal_topics.iter().map(StreamName::as_str));
        output::line(&format!(
            "Left out as internal topics: {}. To copy one, add its name to `topics`.",
            names.join(", ")
        ))?;
    }
    output::line(
        "This was a dry run. Kafka hides the topics and groups for which the permission Describe is missing.",
    )
}

/// Only warns if no node responds, because a file may be tried before the node exists.
async fn check_token(config: &Config, to: &Connection) -> Result {
    let check =
        async { Ok::<_, CommandError>(duramen_mirror::check_token(&connect(to).await?, config).await?) };
    match tokio::time::timeout(NODE_TIMEOUT, check).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) if error.is_access_denied() || error.is_permanent_rejection() => return Err(error),
        _ => {}
    }
    eprintln!("warning: no node has responded, so the permissions in Duramen were not checked");
    Ok(())
}

async fn copy(config: &Config, once: bool, to: &Connection) -> Result {
    let stop = async {
        let terminate = async { signal(SignalKind::terminate()).ok()?.recv().await };
        tokio::select! {
            Some(()) = terminate => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    // A closed or full output must not stop the backup.
    let report = |event| _ = print_event(event, to.as_json);
    Ok(duramen_mirror::run(&connect(to).await?, config, once, &report, stop).await?)
}

fn print_event(event: Event, as_json: bool) -> Result {
    let now = when::format(SystemClock::new().now());
    match event {
        Event::Notice { kind, message } if as_json => {
            output::json(&json!({ "time": now, "event": kind, "message": message }))
        }
        Event::Notice { kind, message } => {
            output::line(&format!("{now} {kind}: {}", output::escaped(&message)))
        }
        Event::SyncPoint { time, partitions, copied_bytes } if as_json => output::json(&json!({
            "time": now,
            "event": "sync_point",
            "sync_point": when::format(time),
            "partitions": partitions,
            "copied_bytes": copied_bytes,
        })),
        Event::SyncPoint { time, partitions, copied_bytes } => output::line(&format!(
            "{now} sync point: {} ({}, {} copied)",
            when::format(time),
            counted(partitions, "partition"),
            ByteSize(copied_bytes)
        )),
    }
}

async fn check(config: &Config, is_full: bool, to: &Connection) -> Result {
    if !to.as_json {
        eprintln!("waiting up to two minutes for the mirror's next sync point");
    }
    let progress = CountDisplay::new("compared", "partitions", to.as_json);
    let report = duramen_mirror::check(&connect(to).await?, config, is_full, &|done, total| {
        progress.show(done as u64, total as u64)
    })
    .await?;
    drop(progress);
    if to.as_json {
        output::json(&json!(report))?;
    } else {
        report
            .differences
            .iter()
            .take(MAX_LISTED_DIFFERENCES)
            .try_for_each(|difference| output::line(&output::escaped(difference)))?;
        for name in &report.unsupported_settings {
            output::line(&format!("note: Duramen doesn't support the setting {}", output::escaped(name)))?;
        }
        print_warnings(&report.warnings)?;
        output::line(&format!(
            "compared {}, {}, {} and {}: {}",
            counted(report.topics, "topic"),
            counted(report.partitions, "partition"),
            counted(report.cursors, "group offset"),
            counted(report.records, if is_full { "record" } else { "sampled record" }),
            counted(report.differences.len(), "difference"),
        ))?;
    }
    if report.differences.is_empty() { Ok(()) } else { Err(CommandError::exit_only(1)) }
}

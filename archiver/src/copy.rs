//! The `copy` command: its guards, its progress display, and the advice on the next step.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use bytesize::ByteSize;
use duramen_archive::copy::{ArchiveCopy, CopyReport, Progress};
use duramen_archive::encryption::ExpectedKeyId;
use duramen_archive::{Store, without_secrets};
use duramen_text::progress::ProgressDisplay;
use duramen_text::shell::quoted;
use duramen_types::counted;
use parking_lot::Mutex;

use crate::cli::{CopyArgs, UsageError};
use crate::print_line;

pub async fn run(
    source: &Store,
    destination: &Store,
    arguments: &CopyArgs,
    json: bool,
) -> anyhow::Result<()> {
    let display = Mutex::new(None);
    let is_fencing = AtomicBool::new(false);
    let observer = |progress| {
        is_fencing.fetch_or(progress == Progress::Fencing, Ordering::Relaxed);
        show(&mut display.lock(), progress, json);
    };
    let start = source.clock().monotonic();
    let copy = ArchiveCopy::open(source, destination, &observer).await?;
    check_usage(source, destination, arguments)?;
    let result = match arguments {
        CopyArgs { dry_run: true, .. } => copy.preview().await,
        CopyArgs { finish: true, .. } => copy.finish(arguments.ignore_holds).await,
        CopyArgs { check: true, .. } => copy.check().await,
        CopyArgs { abort: true, .. } => {
            copy.abort_taking_over(arguments.destination_lost, arguments.take_over).await
        }
        _ => copy.copy().await,
    };
    *display.lock() = None;
    if result.is_err() && is_fencing.into_inner() {
        eprintln!(
            "warning: archiving may be paused until you run this command again, with --finish or with --abort"
        );
    }
    let report = result?;
    let seconds = source.clock().monotonic().saturating_sub(start).as_secs_f64();
    if json {
        let mut document = serde_json::to_value(&report)?;
        document["dry_run"] = arguments.dry_run.into();
        document["seconds"] = seconds.into();
        return print_line(&document.to_string());
    }
    for path in &report.ignored {
        print_line(&format!("{path:?} is not part of the archive, and is not copied"))?;
    }
    print_line(&summary(source, destination, arguments, &report, seconds))
}

pub fn check_usage(source: &Store, destination: &Store, arguments: &CopyArgs) -> anyhow::Result<()> {
    let usage = |message: &str| UsageError(message.to_owned());
    ensure!(
        !destination.url().starts_with("memory:"),
        usage("a destination in memory would be lost when this command exits")
    );
    let decrypts = source.key().is_some() && destination.key().is_none();
    ensure!(
        !decrypts || arguments.decrypt || arguments.abort,
        usage("the source is encrypted, but the destination has no key; add --to-key KEY, or --decrypt")
    );
    ensure!(
        decrypts || !arguments.decrypt,
        usage("--decrypt needs an encrypted source, and a destination without a key")
    );
    Ok(())
}

pub fn show(display: &mut Option<ProgressDisplay>, progress: Progress, json: bool) {
    if !matches!(progress, Progress::Copied(_)) {
        *display = None;
    }
    match progress {
        Progress::Planned(totals) => {
            display.insert(ProgressDisplay::new("copying")).plan(totals.objects, totals.bytes)
        }
        Progress::Copied(bytes) => display.iter().for_each(|display| display.advance(1, bytes)),
        Progress::Listing if !json => eprintln!("comparing the source with the destination"),
        Progress::Verifying if !json => eprintln!("verifying the copy"),
        Progress::Fencing if !json => eprintln!("stopping all writes to the source"),
        _ => {}
    }
}

fn summary(
    source: &Store,
    destination: &Store,
    arguments: &CopyArgs,
    report: &CopyReport,
    seconds: f64,
) -> String {
    let amount = format!("{} ({})", counted(report.copied.objects, "object"), ByteSize(report.copied.bytes));
    let form = if destination.key().is_some() { "encrypted" } else { "not encrypted" };
    let from = source.url();
    let to = destination.url();
    if arguments.abort {
        return format!("{from} is not fenced; restart any node that still reports that it has moved");
    }
    if arguments.check {
        return format!(
            "{from} is fenced, and {to} has its whole history; you can delete the former once \
             `duramen-restore verify --full` passes on the latter"
        );
    }
    if arguments.dry_run {
        return format!("would copy {amount} to {to}, {form}; nothing was changed (dry run)");
    }
    let next = match report {
        CopyReport { finished: true, .. } => next_steps(destination, arguments, report),
        CopyReport { fenced: true, .. } => {
            "archiving is paused until you run this command with --finish".to_owned()
        }
        _ => "repeat this command until little is left, and then add --finish".to_owned(),
    };
    format!("copied {amount} to {to}, {form}, in {seconds:.1} s\n{next}")
}

fn next_steps(destination: &Store, arguments: &CopyArgs, report: &CopyReport) -> String {
    let key_id = (report.key_id.is_some() || arguments.decrypt).then_some(ExpectedKeyId(report.key_id));
    let NewSettings { variables, options } =
        NewSettings::of(destination, arguments.to.as_deref().unwrap_or_default(), key_id);
    let mut text = format!(
        "the move has finished; restart the nodes one by one with these settings, and give them to the tools:{variables}"
    );
    if report.key_id.is_some() {
        text += "\nexport the new archive's own recovery file, unless you have done so already:";
        text += &format!("\n  duramen-archiver key export new-recovery.json{options}");
    }
    text += "\nbefore you delete the source, run this command with --check, and verify the new archive:";
    text + &format!("\n  duramen-restore verify --full{options}")
}

/// How nodes and tools reach an archive. Suggested commands name it in full, because the shell's variables still name the old one.
pub struct NewSettings {
    /// One indented line for each variable, each after a line break.
    pub variables: String,
    /// The settings as command-line options, each after a space.
    pub options: String,
}

impl NewSettings {
    pub fn of(store: &Store, url: &str, key_id: Option<ExpectedKeyId>) -> Self {
        let url = without_secrets(url);
        let (location, query) = url.split_once('?').unwrap_or((&url, ""));
        let query: Vec<_> = query.split('&').filter(|parameter| !parameter.starts_with("key")).collect();
        let url = format!("{location}?{}", query.join("&")).trim_end_matches('?').to_owned();
        let key = store.key().map(|key| match key.path().map(std::path::absolute) {
            Some(Ok(path)) => format!("file:{}", path.display()),
            _ => key.to_string(),
        });
        let mut settings = Self { variables: String::new(), options: String::new() };
        for (variable, option, value) in [
            ("DURAMEN_ARCHIVE", "archive", Some(url)),
            ("DURAMEN_ARCHIVE__KEY", "key", key),
            ("DURAMEN_ARCHIVE__KEY_ID", "key-id", key_id.map(|id| id.to_string())),
        ] {
            let Some(value) = value.as_deref().map(quoted) else { continue };
            settings.variables += &format!("\n  {variable}={value}");
            settings.options += &format!(" --{option} {value}");
        }
        settings
    }
}

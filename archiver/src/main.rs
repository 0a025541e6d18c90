//! The `duramen-archiver` binary: archives a stopped node, deletes orphaned and expired segments, copies or moves an archive, and manages its keys.

#[macro_use(eprint, eprintln)]
extern crate duramen_text;

mod cli;
mod copy;
mod detach;
mod erase;
mod expire;
mod follow;
mod impact;
mod key;
mod locks;
mod rebuild;
mod rebuild_identity;
mod run;
mod versioning;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser as _};
use duramen_archive::copy::CopyError;
use duramen_archive::second_archive::{check_may_write, check_not_attached};
use duramen_archive::{AccessProblem, BranchView, LOG_DIRECTIVES, Random, Store, StoreOptions};
use duramen_restore_core::copy_service::ServiceError;
use duramen_tiering::collect_orphans;
use duramen_types::access::redacted;
use duramen_types::{BranchName, Clock, SystemClock, counted};

use self::cli::{Cli, Command, EXIT_TRY_AGAIN, EXIT_USAGE, KeyCommand, UsageError};

/// How long `copy` waits for an unavailable store or KMS. It may run unattended, and archiving pauses if `--finish` fails.
const COPY_PATIENCE: Duration = Duration::from_secs(600);

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        // clap echoes invalid arguments in its error message, and an argument may contain a secret.
        Err(error) if error.use_stderr() && redacted(&error.to_string()) != error.to_string() => {
            eprint!("{}", redacted(&error.to_string()));
            return ExitCode::from(EXIT_USAGE);
        }
        Err(error) => error.exit(),
    };
    tracing_subscriber::fmt()
        .with_env_filter(format!("warn,{LOG_DIRECTIVES}"))
        .with_writer(std::io::stderr)
        // Reporting a failed write would panic on a closed standard error.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal())
        .init();
    let done = match cli.command {
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "duramen-archiver", &mut script);
            print_line(String::from_utf8_lossy(&script).trim_end())
        }
        Command::Version if cli.json => {
            print_line(&serde_json::json!({ "version": duramen_build_info::VERSION }).to_string())
        }
        Command::Version => print_line(Cli::command().render_version().trim_end()),
        Command::Key(KeyCommand::Generate { file }) => key::generate(&file, cli.json),
        _ if cli.archive.is_empty() => {
            eprintln!("error: no archive was given; use --archive URL or set DURAMEN_ARCHIVE");
            return ExitCode::from(EXIT_USAGE);
        }
        _ => {
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
            let runtime = runtime.context("cannot start the async runtime");
            runtime.and_then(|runtime| runtime.block_on(dispatch(cli)))
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {}", redacted(&format!("{error:#}")));
            error.chain().find_map(exit_code).map_or(ExitCode::FAILURE, ExitCode::from)
        }
    }
}

/// The exit code for a cause that has its own.
fn exit_code(cause: &(dyn std::error::Error + 'static)) -> Option<u8> {
    let archive = match cause.downcast_ref() {
        Some(CopyError::Archive(error)) => Some(error),
        _ => {
            cause.downcast_ref::<ServiceError>().and_then(ServiceError::store_error).or(cause.downcast_ref())
        }
    };
    if archive.and_then(duramen_archive::Error::access_problem) == Some(AccessProblem::KmsUnavailable) {
        return Some(EXIT_TRY_AGAIN);
    }
    let is_usage = matches!(archive, Some(duramen_archive::Error::Config { .. }))
        || matches!(cause.downcast_ref(), Some(duramen_tiering::expiry::Error::Usage(_)))
        || cause.is::<UsageError>();
    is_usage.then_some(EXIT_USAGE)
}

async fn dispatch(cli: Cli) -> anyhow::Result<()> {
    let Cli { archive, archive_key, key_id, json, command } = cli;
    duramen_text::variables::check_encryption_variables().map_err(|error| UsageError(error.to_string()))?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let random = Random::from_system();
    // The copy service retries by itself, and has to report an outage at once.
    let is_move = matches!(&command, Command::Copy(arguments) if !arguments.follow && !arguments.detach);
    let patience = if is_move { COPY_PATIENCE } else { Duration::ZERO };
    let open = async |url: &str, key, key_id| {
        let options = StoreOptions { key, key_id, patience, ..StoreOptions::default() };
        Store::open(url, &options, Arc::clone(&clock), random.clone()).await
    };
    let store = open(&archive, archive_key, key_id).await?;
    match command {
        Command::Run { data, snapshot } => run::run(&store, &data, snapshot, clock, random, json).await,
        Command::Orphans { branch, delete } => orphans(&store, &branch, delete, json).await,
        Command::Erase(arguments) => erase::run(&store, &arguments, json).await,
        Command::Expire(arguments) => expire::run(&store, &arguments, json).await,
        Command::Rebuild { accept_losses, dry_run } => {
            let mut options = duramen_tiering::maintenance::RebuildOptions::default();
            options.accepts_losses = accept_losses;
            options.dry_run = dry_run;
            rebuild::run(&store, options, json).await
        }
        Command::RebuildIdentity { shards, allow_empty_shards, dry_run } => {
            let mut options = duramen_archive::RebuildOptions::default();
            options.shards = shards;
            options.allow_empty_shards = allow_empty_shards;
            options.dry_run = dry_run;
            check_not_attached(&store, "it has no archive.json until you detach it").await?;
            rebuild_identity::run(&store, options, json).await
        }
        Command::Copy(arguments) => {
            let Some(to) = &arguments.to else {
                return detach::run(&store, &archive, arguments.yes, json).await;
            };
            let destination = open(to, arguments.to_key.clone(), None).await?;
            if arguments.follow {
                follow::run(&store, &destination, &arguments, json).await
            } else {
                copy::run(&store, &destination, &arguments, json).await
            }
        }
        Command::Key(KeyCommand::List) => key::list(&store, json).await,
        Command::Key(KeyCommand::Add { new }) => key::add(&store, &new, json).await,
        Command::Key(KeyCommand::Retire { old }) => key::retire(&store, &old, json).await,
        Command::Key(KeyCommand::Export { file }) => key::export(&store, &file, json).await,
        // Handled in `main`, before the store is opened.
        Command::Completions { .. } | Command::Version | Command::Key(KeyCommand::Generate { .. }) => Ok(()),
    }
}

async fn orphans(store: &Store, branch: &BranchName, delete: bool, json: bool) -> anyhow::Result<()> {
    let view = BranchView::open(store, branch).await?;
    if delete {
        // The copy service's uploads look like orphans until it has committed them.
        check_may_write(store, branch).await?;
    }
    // Before the first deletion: one shard of a newer release makes the whole branch a newer one.
    for shard in view.shard_ids() {
        if let Err(error) = view.log(shard).await
            && error.is_newer()
        {
            return Err(error.into());
        }
    }
    let versioned = versioning::is_enabled(store).await;
    for shard in view.shard_ids() {
        let found = collect_orphans(&view, shard, !delete).await?;
        if json {
            let report = serde_json::json!({
                "shard": shard, "deleted": delete, "bytes": found.bytes, "keys": found.keys, "versioned": versioned,
            });
            print_line(&report.to_string())?;
        } else {
            let verb = if delete { "deleted" } else { "found" };
            let orphans = counted(found.keys.len(), "orphan");
            print_line(&format!("shard {shard}: {verb} {orphans} ({})", counted(found.bytes, "byte")))?;
            for key in found.keys {
                print_line(&format!("  {key}"))?;
            }
        }
    }
    if let Some(note) = versioning::note(versioned)
        && !json
    {
        print_line(&note)?;
    }
    Ok(())
}

/// Prints a line to stdout. A broken pipe is not an error, because it means that the reader needs no more output.
fn print_line(line: &str) -> anyhow::Result<()> {
    use std::io::Write as _;
    match writeln!(std::io::stdout().lock(), "{line}") {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(error).context("cannot write to standard output")
        }
        _ => Ok(()),
    }
}

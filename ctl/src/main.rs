//! `duramenctl`, the command-line client for a node's client port and admin port.

#[macro_use(eprint, eprintln)]
extern crate duramen_text;

mod access;
mod admin;
mod append;
mod archive;
mod catalog;
mod catch_up;
mod cli;
mod cluster;
mod compaction;
mod confirm;
mod connection;
mod context;
mod diagnostics;
mod erasure;
mod error;
mod finalize;
mod group;
mod health;
mod history;
mod input;
mod local_node;
mod mirror;
mod output;
mod placement;
mod read;
#[cfg(test)]
mod released_client_api;
mod rescued;
mod restore;
mod search;
mod status;
#[cfg(feature = "table")]
mod table;
mod topic;
mod transaction;
mod trim;
mod wait;

use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, Parser as _};
use duramen_client::{Client, ConnectOptions};
use duramen_types::access::redacted;

use crate::cli::{ArchiveCommand, Cli, ClusterCommand, Command, NodeCommand, StreamCommand, TenantCommand};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::wait::{AwaitedResponse, ResponseWaiter};

/// How long to retry a request. This is shorter than the library's default, because a person is waiting.
const RETRY_FOR: Duration = Duration::from_secs(20);
/// How long to wait for a response on the client port, unless `--timeout` is given.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let parsed =
        Cli::try_parse().map_err(|error| connection::explain_usage_error(error, std::env::args_os()));
    let cli = match parsed.and_then(|cli| connection::check_options(&cli).map(|()| cli)) {
        Ok(cli) => cli,
        // clap's error would echo a token that was passed as an argument.
        Err(error) if error.use_stderr() && redacted(&error.to_string()) != error.to_string() => {
            eprint!("{}", redacted(&error.to_string()));
            return error::USAGE.into();
        }
        Err(error) => error.exit(),
    };
    match execute(&cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.report(cli.as_json());
            failure.exit.into()
        }
    }
}

/// Returns the value of an environment variable without a final line break, unless it is unset or empty.
fn environment(name: &str) -> Option<String> {
    std::env::var(name)
        .ok()
        .map(|value| value.trim_end_matches(['\r', '\n']).to_owned())
        .filter(|value| !value.is_empty())
}

fn execute(cli: &Cli) -> Result<(), CommandError> {
    let to = Connection::new(cli, &environment)?;
    // With `--json`, a script may parse standard error too, so print no warnings.
    if !to.as_json {
        for warning in &to.warnings {
            eprintln!("warning: {}", redacted(warning));
        }
    }
    let to = to.with_credentials(cli)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| {
        let what = format!("can't start the async runtime: {error}");
        CommandError::failed("runtime", what, "check the limits on memory and open files")
    })?;
    let outcome = runtime.block_on(run(cli, &to));
    // A thread that is blocked on standard input must not prevent the process from exiting.
    runtime.shutdown_background();
    outcome
}

async fn run(cli: &Cli, to: &Connection) -> Result<(), CommandError> {
    let json = to.as_json;
    let waiter = to.waiter(CLIENT_TIMEOUT);
    match &cli.command {
        Command::Append { args, .. } => {
            let plan = append::Plan::new(args, to.tenant.is_some())?;
            append::run(&connect(to).await?, plan, waiter, json).await
        }
        Command::Read { args, .. } => {
            let request = read::Request::new(args, json)?;
            let client = connect(to).await?;
            read::run(&client, &request, waiter).await?;
            if args.as_of.is_none() && !args.follow {
                transaction::warn_of_held_records(&client, &args.stream).await;
            }
            Ok(())
        }
        Command::Search { args, .. } => search::run(&connect(to).await?, args, to, waiter).await,
        Command::Stream { command, .. } => {
            let client = connect(to).await?;
            let is_change = command.is_change();
            let work = catalog::stream(&client, command, to);
            // A restore can take hours, so only its individual requests have a timeout.
            if let StreamCommand::Restore(_) = command {
                work.await
            } else {
                wait_for_response(waiter, is_change, work).await
            }
        }
        Command::Cursor { command, .. } => {
            let client = connect(to).await?;
            let is_change = command.is_change();
            wait_for_response(waiter, is_change, catalog::cursor(&client, command, to)).await
        }
        Command::Transaction { command, .. } => transaction::run(&connect(to).await?, command, to).await,
        Command::Mirror { command, .. } => Box::pin(mirror::run(command, to)).await,
        Command::Group { command, .. } => group::run(&connect(to).await?, command, to).await,
        Command::Tenant { command, .. } => {
            let new = match command {
                TenantCommand::Create { name } => Some(name),
                TenantCommand::List => None,
                TenantCommand::Restore(args) => return restore::tenant(&connect(to).await?, args, to).await,
                TenantCommand::Limit { args, .. } => return access::limit(to, args).await,
            };
            wait_for_response(waiter, new.is_some(), catalog::tenant(&connect(to).await?, new, json)).await
        }
        #[cfg(feature = "table")]
        Command::Table { command, .. } => table::run(command, to).await,
        Command::Token { command, .. } => access::token(to, command).await,
        Command::Audit { args, .. } => access::audit(&connect(to).await?, to, args).await,
        Command::Diagnostics { file, .. } => diagnostics::collect(to, file).await,
        Command::Profile { kind, file, seconds, .. } => diagnostics::profile(to, kind, *seconds, file).await,
        Command::RestorePoint { command, .. } => {
            let client = connect(to).await?;
            let is_change = command.is_change();
            wait_for_response(waiter, is_change, catalog::restore_point(&client, command, json)).await
        }
        Command::Context { command } => context::run(command, cli.context.as_ref(), &environment, json),
        Command::Status { .. } => status::show(to).await,
        Command::Metrics { .. } => status::metrics(to).await,
        Command::Health { degraded_ok, wait: None, .. } => health::check(to, *degraded_ok).await,
        Command::Health { degraded_ok, wait: Some(longest), .. } => {
            health::wait(to, *degraded_ok, *longest).await
        }
        Command::Cluster { command: ClusterCommand::Erasure { before }, .. } => {
            erasure::run(to, before, json).await
        }
        Command::Cluster { command: ClusterCommand::Status, .. } => cluster::status(to, json).await,
        Command::Cluster { command: ClusterCommand::WaitHealthy { wait, nodes }, .. } => {
            cluster::wait_until_healthy(to, *wait, nodes.map(usize::from), json).await
        }
        Command::Cluster { command: ClusterCommand::WaitCaughtUp { wait }, .. } => {
            catch_up::wait(to, *wait).await
        }
        Command::Cluster { command: ClusterCommand::Replicas, .. } | Command::Replicas { .. } => {
            cluster::replicas(to, json).await
        }
        Command::Cluster { command: ClusterCommand::Rescued(args), .. } | Command::Rescued { args, .. } => {
            rescued::run(to, args.give_up, json).await
        }
        Command::Cluster { command: ClusterCommand::Remove(node), .. }
        | Command::Node { command: NodeCommand::Leave(node), .. } => {
            cluster::remove(to, node.number, json).await
        }
        Command::Cluster { command: ClusterCommand::Placement(command), .. } => {
            placement::run(to, command).await
        }
        Command::Cluster { command: ClusterCommand::Finalize { dry_run }, .. } => {
            finalize::run(to, *dry_run, json).await
        }
        Command::Node { command: NodeCommand::AcceptTailLoss, .. } => {
            cluster::accept_tail_loss(to, json).await
        }
        Command::Archive { command, .. } => archive::run(to, command).await,
        Command::Snapshot { .. } => archive::run(to, &ArchiveCommand::Snapshot).await,
        Command::Version if json => {
            output::json(&serde_json::json!({ "version": duramen_build_info::VERSION }))
        }
        Command::Version => output::line(Cli::command().render_version().trim_end()),
        Command::Completions { shell, .. } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "duramenctl", &mut script);
            output::line(String::from_utf8_lossy(&script).trim_end())
        }
    }
}

async fn wait_for_response<T>(
    waiter: ResponseWaiter,
    is_change: bool,
    command: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    let why = "the node may be waiting for its archive or for other nodes";
    let why = if is_change { why } else { "the node may be busy or unreachable" };
    let what = || "the node's response".to_owned();
    let why = || why.to_owned();
    waiter.wait(AwaitedResponse { what: &what, why: &why, is_change }, command).await?
}

/// Waits for one request of a command that has no overall timeout.
async fn request<T>(
    to: &Connection,
    is_change: bool,
    call: impl Future<Output = Result<T, duramen_client::Error>>,
) -> Result<T, CommandError> {
    wait_for_response(to.waiter(CLIENT_TIMEOUT), is_change, async { Ok(call.await?) }).await
}

async fn connect(to: &Connection) -> Result<Client, CommandError> {
    let timeout = to.timeout.unwrap_or(CLIENT_TIMEOUT);
    let defaults = ConnectOptions::default();
    let options = ConnectOptions {
        connect_timeout: defaults.connect_timeout.min(timeout),
        // Longer than the command's own timeout, so that the command reports what it was waiting for.
        request_timeout: timeout.saturating_add(defaults.connect_timeout),
        // Stop retrying before the command's timeout, so that the user sees the actual error instead of a bare timeout.
        retry_for: RETRY_FOR.min(timeout / 2),
        ..defaults
    };
    let client = Client::connect_as(&to.endpoint, &to.credentials, options).await?;
    Ok(match &to.tenant {
        Some(tenant) => client.with_tenant(tenant.clone()),
        None => client,
    })
}

//! `duramenctl`, the command-line client for a node's client port and admin port.

mod access;
mod admin;
mod append;
mod catalog;
mod cli;
mod cluster;
mod connection;
mod diagnostics;
mod error;
mod input;
mod local_node;
mod output;
mod read;
#[cfg(test)]
mod released_client_api;
mod rescued;
mod wait;

use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, Parser as _};
use duramen_client::{Client, ConnectOptions};
use duramen_types::access::redacted;

use crate::cli::{Cli, ClusterCommand, Command, NodeCommand, TenantCommand};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::wait::{AwaitedResponse, ResponseWaiter};

/// How long to retry a request. This is shorter than the library's default, because a person is waiting.
const RETRY_FOR: Duration = Duration::from_secs(20);
/// How long to wait for a response on the client port, unless `--timeout` is given.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        // clap's error would echo a token that was passed as an argument.
        Err(error) if error.use_stderr() && redacted(&error.to_string()) != error.to_string() => {
            eprint!("{}", redacted(&error.to_string()));
            return error::USAGE.into();
        }
        Err(error) => error.exit(),
    };
    let to = match Connection::new(&cli, |name| std::env::var(name).ok()) {
        Ok(to) => to,
        Err(error) => error.exit(),
    };
    // With `--json`, a program may parse standard error too, so print no warnings.
    if !cli.json {
        for (name, instead) in to.ignored_variables(&cli, |name| std::env::var(name).ok()) {
            eprintln!("warning: {name} is not read: use {instead}");
        }
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let failure =
                CommandError::failed("runtime", error.to_string(), "free resources of this machine");
            failure.report(cli.json);
            return failure.exit.into();
        }
    };
    let (as_json, outcome) = (cli.json, runtime.block_on(run(cli, to)));
    // A thread that is blocked on standard input must not prevent the process from exiting.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.report(as_json);
            failure.exit.into()
        }
    }
}

async fn run(cli: Cli, to: Connection) -> Result<(), CommandError> {
    let to = &to.with_credentials(&cli)?;
    let json = cli.json;
    let waiter = to.waiter(CLIENT_TIMEOUT);
    match &cli.command {
        Command::Append { args, .. } => {
            let plan = append::Plan::new(args, to.tenant.is_some())?;
            append::run(&connect(to).await?, plan, waiter, json).await
        }
        Command::Read { args, .. } => {
            let options = read::options(args)?;
            read::run(&connect(to).await?, &args.stream, options, waiter, json).await
        }
        Command::Stream { command, .. } => {
            let (client, is_change) = (connect(to).await?, command.is_change());
            wait_for_response(waiter, is_change, catalog::stream(&client, command, json)).await
        }
        Command::Cursor { command, .. } => {
            let (client, is_change) = (connect(to).await?, command.is_change());
            wait_for_response(waiter, is_change, catalog::cursor(&client, command, json)).await
        }
        Command::Tenant { command, .. } => {
            let new = match command {
                TenantCommand::Create { name } => Some(name),
                TenantCommand::List => None,
                TenantCommand::Limit { args, .. } => return access::limit(to, args).await,
            };
            wait_for_response(waiter, new.is_some(), catalog::tenant(&connect(to).await?, new, json)).await
        }
        Command::Token { command, .. } => access::token(to, command).await,
        Command::Audit { args, .. } => access::audit(&connect(to).await?, to, args).await,
        Command::Diagnostics { file, .. } => diagnostics::collect(to, file).await,
        Command::Profile { kind, file, seconds, .. } => diagnostics::profile(to, kind, *seconds, file).await,
        Command::RestorePoint { command, .. } => {
            let (client, is_change) = (connect(to).await?, command.is_change());
            wait_for_response(waiter, is_change, catalog::restore_point(&client, command, json)).await
        }
        Command::Status { .. } => admin::show(to, "/status", json).await,
        Command::Metrics { .. } => admin::metrics(to, json).await,
        Command::Health { degraded_ok, wait: None, .. } => admin::health(to, *degraded_ok, json).await,
        Command::Health { degraded_ok, wait: Some(longest), .. } => {
            admin::wait_for_health(to, *degraded_ok, *longest, json).await
        }
        Command::Cluster { command: ClusterCommand::Status, .. } => cluster::status(to, json).await,
        Command::Cluster { command: ClusterCommand::WaitHealthy { wait }, .. } => {
            cluster::wait_until_healthy(to, *wait, json).await
        }
        Command::Replicas { .. } => cluster::replicas(to, json).await,
        Command::Rescued { give_up, .. } => rescued::run(to, *give_up, json).await,
        Command::Node { command: NodeCommand::Leave { number }, .. } => {
            cluster::leave(to, *number, json).await
        }
        Command::Node { command: NodeCommand::AcceptTailLoss, .. } => {
            cluster::accept_tail_loss(to, json).await
        }
        Command::Archive { command, .. } => admin::archive(to, *command, json).await,
        Command::Snapshot { .. } => admin::snapshot(to, json).await,
        Command::Completions { shell, .. } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "duramenctl", &mut script);
            output::line(String::from_utf8_lossy(&script).trim_end())
        }
    }
}

async fn wait_for_response(
    waiter: ResponseWaiter,
    is_change: bool,
    command: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    let why = "a change waits for a majority of the cluster's nodes";
    let why = if is_change { why } else { "the node is busy, or can't be reached" };
    let (what, why) = (|| "the node's answer".to_owned(), || why.to_owned());
    waiter.wait(AwaitedResponse { what: &what, why: &why, is_change }, command).await?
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

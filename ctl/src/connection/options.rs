//! The connection options. A command accepts only the options that it uses, and they may also precede the command.

use std::ffi::OsString;
use std::time::Duration;

use clap::error::{ContextKind, ErrorKind};
use clap::{Args, CommandFactory as _};
use duramen_types::TenantName;

use crate::cli::{Cli, Command, TenantCommand};

/// The help heading of the options that many commands share.
pub const COMMON_OPTIONS_HEADING: &str = "Common options";

const NEEDS_ADMIN: &str = "this command uses the admin port, so --endpoint doesn't apply; use --admin (default port 7702), or save \
                           both ports with `duramenctl context add`";
const NEEDS_ENDPOINT: &str = "this command uses the client port, so --admin doesn't apply; use --endpoint (default port 7700), or save \
                              both ports with `duramenctl context add`";

/// The options of commands that use the client port.
#[derive(Debug, Clone, Default, Args)]
pub struct EndpointArg {
    /// URL of the client port. For a cluster, list several URLs separated by commas [env: DURAMEN_ENDPOINT] [default:
    /// http://127.0.0.1:7700].
    #[arg(short, long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "URL")]
    endpoint: Option<String>,
    /// Maximum time to wait for each response, such as 90s or 5m [default: 60s].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "DURATION", value_parser = timeout)]
    timeout: Option<Duration>,
}

/// The option of commands that work on one tenant.
#[derive(Debug, Clone, Default, Args)]
pub struct TenantArg {
    /// Tenant that owns the streams [default: default].
    #[arg(short, long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "NAME", value_parser = TenantName::parse)]
    tenant: Option<TenantName>,
}

/// The options of commands that use the admin port.
#[derive(Debug, Clone, Default, Args)]
pub struct AdminArg {
    /// URL of a node's admin port [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "URL")]
    admin: Option<String>,
    /// Maximum time to wait for the response, such as 90s or 5m [default: 10s for queries, 5m for actions].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "DURATION", value_parser = timeout)]
    timeout: Option<Duration>,
}

/// The same options before the command, where it is not yet known which of them apply.
#[derive(Debug, Clone, Default, Args)]
pub struct BeforeArgs {
    /// URL of the client port, for commands such as stream, append and read [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700].
    #[arg(short, long, help_heading = COMMON_OPTIONS_HEADING, value_name = "URL")]
    endpoint: Option<String>,
    /// URL of a node's admin port, for commands such as status, cluster and token [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702].
    #[arg(long, help_heading = COMMON_OPTIONS_HEADING, value_name = "URL")]
    admin: Option<String>,
    /// Tenant that owns the streams, for stream, append, read, search, group, cursor and table [default: default].
    #[arg(short, long, help_heading = COMMON_OPTIONS_HEADING, value_name = "NAME", value_parser = TenantName::parse)]
    tenant: Option<TenantName>,
    /// Maximum time to wait for a response [default: depends on the command].
    #[arg(long, help_heading = COMMON_OPTIONS_HEADING, value_name = "DURATION", value_parser = timeout)]
    timeout: Option<Duration>,
}

/// Parses a duration that is greater than zero.
pub fn timeout(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if duration.is_zero() { Err("must be greater than zero".to_owned()) } else { Ok(duration) }
}

/// The values of the connection options. An option after the command takes precedence over the same option before it.
#[derive(Debug)]
pub(super) struct ConnectionFlags<'a> {
    pub endpoint: Option<&'a str>,
    pub admin: Option<&'a str>,
    pub tenant: Option<&'a TenantName>,
    pub timeout: Option<Duration>,
}

impl Cli {
    pub(super) fn connection_flags(&self) -> ConnectionFlags<'_> {
        let (endpoint, tenant, admin) = self.command.connection();
        let before = &self.before;
        ConnectionFlags {
            endpoint: endpoint.and_then(|arg| arg.endpoint.as_deref()).or(before.endpoint.as_deref()),
            admin: admin.and_then(|arg| arg.admin.as_deref()).or(before.admin.as_deref()),
            tenant: tenant.and_then(|arg| arg.tenant.as_ref()).or(before.tenant.as_ref()),
            timeout: endpoint
                .and_then(|arg| arg.timeout)
                .or_else(|| admin.and_then(|arg| arg.timeout))
                .or(before.timeout),
        }
    }
}

/// Rejects a connection option that has no effect on the command.
pub fn check_options(cli: &Cli) -> Result<(), clap::Error> {
    let (endpoint, tenant, admin) = cli.command.connection();
    // `tenant limit` uses the admin port, but inherits `--endpoint` from `tenant`.
    let is_inherited =
        matches!(&cli.command, Command::Tenant { endpoint, .. } if endpoint.endpoint.is_some());
    let unused = [
        ("--endpoint", (cli.before.endpoint.is_some() || is_inherited) && endpoint.is_none()),
        ("--tenant", cli.before.tenant.is_some() && tenant.is_none()),
        ("--admin", cli.before.admin.is_some() && admin.is_none()),
        ("--timeout", cli.before.timeout.is_some() && endpoint.is_none() && admin.is_none()),
    ];
    let Some((option, _)) = unused.into_iter().find(|(_, is_unused)| *is_unused) else { return Ok(()) };
    let what = match (option, &cli.command) {
        ("--endpoint", _) if admin.is_some() => NEEDS_ADMIN.to_owned(),
        ("--admin", _) if endpoint.is_some() => NEEDS_ENDPOINT.to_owned(),
        // Don't advise dropping `--tenant` from `token create`: the token would then be valid for all tenants.
        ("--tenant", Command::Token { .. }) => "put --tenant after `token create`".to_owned(),
        ("--endpoint" | "--admin" | "--tenant", Command::Context { .. }) => {
            format!("put {option} after `context add`")
        }
        _ => format!("{option} doesn't apply to this command; remove it"),
    };
    Err(Cli::command().error(ErrorKind::ArgumentConflict, what))
}

/// Replaces clap's error with an explanation if the command line has the option of the wrong port, or a command of another tool.
pub fn explain_usage_error<T: Into<OsString> + Clone>(
    error: clap::Error,
    words: impl IntoIterator<Item = T>,
) -> clap::Error {
    if let Some(advice) = advice_for_guess(&error) {
        return Cli::command().error(ErrorKind::InvalidSubcommand, advice);
    }
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let (needed, what) = match (error.kind(), argument.as_deref()) {
        (ErrorKind::UnknownArgument, Some("--endpoint" | "-e")) => ("admin", NEEDS_ADMIN),
        (ErrorKind::UnknownArgument, Some("--admin")) => ("endpoint", NEEDS_ENDPOINT),
        _ => return error,
    };
    let mut root = Cli::command();
    let partial = root.clone().ignore_errors(true).try_get_matches_from(words).ok();
    let command = partial.and_then(|matches| root.find_subcommand(matches.subcommand_name()?));
    if command.is_some_and(|command| command.get_arguments().any(|argument| argument.get_id() == needed)) {
        root.error(ErrorKind::ArgumentConflict, what)
    } else {
        error
    }
}

/// Says where to find a command that users commonly expect `duramenctl` to have.
fn advice_for_guess(error: &clap::Error) -> Option<&'static str> {
    let context = |kind| error.get(kind).map(ToString::to_string);
    match (context(ContextKind::InvalidSubcommand).as_deref(), context(ContextKind::InvalidArg).as_deref()) {
        (Some("restore" | "branch" | "hydrate" | "export" | "verify" | "salvage"), _) => Some(
            "this command works on the archive and belongs to another binary; see `duramen-restore --help`",
        ),
        (Some("serve" | "start"), _) => {
            Some("duramenctl is only a client; to start a node, run `duramen serve`")
        }
        (_, Some("<KIND>")) if error.kind() == ErrorKind::InvalidValue => Some(
            "`profile` records a cpu or heap profile; for saved connection settings, see `duramenctl context --help`",
        ),
        _ => None,
    }
}

impl Command {
    /// Returns the groups of connection options that the command accepts.
    pub(super) fn connection(&self) -> (Option<&EndpointArg>, Option<&TenantArg>, Option<&AdminArg>) {
        match self {
            Self::Stream { endpoint, tenant, .. }
            | Self::Append { endpoint, tenant, .. }
            | Self::Audit { endpoint, tenant, .. }
            | Self::Group { endpoint, tenant, .. }
            | Self::Search { endpoint, tenant, .. }
            | Self::Read { endpoint, tenant, .. }
            | Self::Transaction { endpoint, tenant, .. }
            | Self::Mirror { endpoint, tenant, .. }
            | Self::Cursor { endpoint, tenant, .. } => (Some(endpoint), Some(tenant), None),
            #[cfg(feature = "table")]
            Self::Table { endpoint, tenant, .. } => (Some(endpoint), Some(tenant), None),
            Self::Tenant { command: TenantCommand::Limit { admin, .. }, .. } => (None, None, Some(admin)),
            Self::Tenant { endpoint, .. } | Self::RestorePoint { endpoint, .. } => {
                (Some(endpoint), None, None)
            }
            Self::Status { admin }
            | Self::Metrics { admin }
            | Self::Health { admin, .. }
            | Self::Archive { admin, .. }
            | Self::Cluster { admin, .. }
            | Self::Replicas { admin }
            | Self::Rescued { admin, .. }
            | Self::Node { admin, .. }
            | Self::Token { admin, .. }
            | Self::Diagnostics { admin, .. }
            | Self::Profile { admin, .. }
            | Self::Snapshot { admin } => (None, None, Some(admin)),
            Self::Context { .. } | Self::Completions { .. } | Self::Version => (None, None, None),
        }
    }
}

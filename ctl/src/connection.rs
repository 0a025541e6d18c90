//! The connection options. A command accepts only the options that it uses, and they may also precede the command.

use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory as _};
use duramen_client::{Credentials, is_on_this_machine};
use duramen_types::TenantName;

use crate::cli::{Cli, Command, TenantCommand};
use crate::error::CommandError;
use crate::local_node::LocalNode;
use crate::wait::ResponseWaiter;

const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:7700";
const DEFAULT_ADMIN: &str = "http://127.0.0.1:7702";

/// The help heading of the options that many commands share.
pub const COMMON_OPTIONS_HEADING: &str = "Common options";

/// Where a node serves clients.
#[derive(Debug, Clone, Default, Args)]
pub struct EndpointArg {
    /// Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default:
    /// http://127.0.0.1:7700].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "URL")]
    pub endpoint: Option<String>,
    /// How long the node may be silent while something is due, such as 90s or 5m [default: 60s].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "DURATION", value_parser = timeout)]
    pub timeout: Option<Duration>,
}

/// Whose streams are meant.
#[derive(Debug, Clone, Default, Args)]
pub struct TenantArg {
    /// The tenant whose streams are meant [default: default].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "NAME", value_parser = TenantName::parse)]
    pub tenant: Option<TenantName>,
}

/// Where a node serves operators.
#[derive(Debug, Clone, Default, Args)]
pub struct AdminArg {
    /// Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "URL")]
    pub admin: Option<String>,
    /// How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive].
    #[arg(long, global = true, help_heading = COMMON_OPTIONS_HEADING, value_name = "DURATION", value_parser = timeout)]
    pub timeout: Option<Duration>,
}

/// The same before the command, where it is not known yet which of them the command has.
#[derive(Debug, Clone, Default, Args)]
pub struct BeforeArgs {
    /// Where the node serves clients, for commands of clients [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700].
    #[arg(long, help_heading = COMMON_OPTIONS_HEADING, value_name = "URL")]
    endpoint: Option<String>,
    /// Where the node serves operators, for commands of operators [env: DURAMEN_ADMIN] [default:
    /// http://127.0.0.1:7702].
    #[arg(long, help_heading = COMMON_OPTIONS_HEADING, value_name = "URL")]
    admin: Option<String>,
    /// The tenant whose streams are meant, for stream, append, read and cursor [default: default].
    #[arg(long, help_heading = COMMON_OPTIONS_HEADING, value_name = "NAME", value_parser = TenantName::parse)]
    tenant: Option<TenantName>,
    /// How long to wait for an answer; each command's help has its default.
    #[arg(long, help_heading = COMMON_OPTIONS_HEADING, value_name = "DURATION", value_parser = timeout)]
    timeout: Option<Duration>,
}

/// Parses a duration that is greater than zero.
pub fn timeout(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if duration.is_zero() { Err("it must be longer than nothing".to_owned()) } else { Ok(duration) }
}

/// The resolved connection settings of a command.
#[derive(Debug, Clone)]
pub struct Connection {
    pub credentials: Credentials,
    /// Whether `https://` was chosen automatically, because the local node has a certificate.
    pub is_tls_detected: bool,
    pub endpoint: String,
    pub admin: String,
    pub tenant: Option<TenantName>,
    /// The value of `--timeout`, if it was given.
    pub timeout: Option<Duration>,
    /// Whether the output is JSON.
    pub as_json: bool,
}

impl Connection {
    /// Returns a [`ResponseWaiter`] with the value of `--timeout`, or with `default` if the option was not given.
    pub fn waiter(&self, default: Duration) -> ResponseWaiter {
        ResponseWaiter::new(self.timeout.unwrap_or(default), self.as_json)
    }

    /// Merges the options after the command, the options before it and the environment, in that order of precedence. An option that has no
    /// effect on the command is a usage error.
    pub fn new(cli: &Cli, variable: impl Fn(&str) -> Option<String>) -> Result<Self, clap::Error> {
        let (endpoint, tenant, admin) = cli.command.connection();
        let is_of_tenant =
            matches!(&cli.command, Command::Tenant { endpoint, .. } if endpoint.endpoint.is_some());
        let useless = [
            ("--endpoint", (cli.before.endpoint.is_some() || is_of_tenant) && endpoint.is_none()),
            ("--tenant", cli.before.tenant.is_some() && tenant.is_none()),
            ("--admin", cli.before.admin.is_some() && admin.is_none()),
            ("--timeout", cli.before.timeout.is_some() && endpoint.is_none() && admin.is_none()),
        ];
        if let Some((option, _)) = useless.into_iter().find(|(_, is_useless)| *is_useless) {
            let what = format!("{option} does nothing for this command: leave it out");
            // Don't advise dropping `--tenant` from `token create`: the token would then be valid for all tenants.
            let is_misplaced = option == "--tenant" && matches!(cli.command, Command::Token { .. });
            let what = if is_misplaced { "write --tenant behind `token create`".to_owned() } else { what };
            return Err(Cli::command().error(ErrorKind::ArgumentConflict, what));
        }
        let url = |after: Option<&Option<String>>, before: &Option<String>, name: &str, default: &str| {
            let given = after.cloned().flatten().or_else(|| before.clone());
            let url = given.or_else(|| variable(name).filter(|url| !url.is_empty()));
            // Accept `host:port` without a scheme, which is how people type it and how the node's settings write it.
            url.map_or_else(
                || default.to_owned(),
                |urls| {
                    let with_scheme = |url: &str| {
                        if url.contains("://") { url.to_owned() } else { format!("http://{url}") }
                    };
                    urls.split(',').map(|url| with_scheme(url.trim())).collect::<Vec<_>>().join(",")
                },
            )
        };
        Ok(Self {
            endpoint: url(
                endpoint.map(|arg| &arg.endpoint),
                &cli.before.endpoint,
                "DURAMEN_ENDPOINT",
                DEFAULT_ENDPOINT,
            ),
            admin: url(admin.map(|arg| &arg.admin), &cli.before.admin, "DURAMEN_ADMIN", DEFAULT_ADMIN),
            tenant: tenant.and_then(|arg| arg.tenant.clone()).or_else(|| cli.before.tenant.clone()),
            timeout: endpoint
                .and_then(|arg| arg.timeout)
                .or_else(|| admin.and_then(|arg| arg.timeout))
                .or(cli.before.timeout),
            as_json: cli.json,
            credentials: Credentials::default(),
            is_tls_detected: false,
        })
    }

    /// Adds the credentials from the options or the environment. For a node on this machine, also trusts its certificate and falls back to
    /// its bootstrap token.
    pub fn with_credentials(mut self, cli: &Cli) -> Result<Self, CommandError> {
        let url = match cli.command.connection() {
            (_, _, Some(_)) => &mut self.admin,
            (Some(_), ..) => &mut self.endpoint,
            _ => return Ok(self),
        };
        if cli.command.connection().2.is_some() && url.contains(',') {
            let what = "--admin takes one node: each has its own health, status and view of the cluster";
            return Err(CommandError::usage(what, "name one that is up"));
        }
        let mut credentials =
            Credentials::from_files_or_environment(cli.token_file.as_deref(), cli.ca.as_deref())?;
        if url.split(',').all(is_on_this_machine) {
            let node = LocalNode::find();
            if credentials.token().is_none() {
                credentials = credentials.clone().with_token_file(&node.token).unwrap_or(credentials);
            }
            if let Some(trusting) = node.certificate.and_then(|file| credentials.clone().trusting(&file).ok())
            {
                credentials = trusting;
                if [DEFAULT_ENDPOINT, DEFAULT_ADMIN].contains(&url.as_str()) {
                    (*url, self.is_tls_detected) = (url.replacen("http", "https", 1), true);
                }
            }
        }
        Ok(Self { credentials, ..self })
    }
}

/// Environment variables that users commonly set but that are not read, each with the variable or option to use instead.
const IGNORED_VARIABLES: [(&str, &str); 6] = [
    ("DURAMEN_ADDR", "DURAMEN_ENDPOINT"),
    ("DURAMEN_ADDRESS", "DURAMEN_ENDPOINT"),
    ("DURAMEN_HOST", "DURAMEN_ENDPOINT"),
    ("DURAMEN_URL", "DURAMEN_ENDPOINT"),
    ("DURAMEN_TENANT", "--tenant"),
    ("DURAMEN_TIMEOUT", "--timeout"),
];

impl Connection {
    /// Returns the ignored environment variables that deserve a warning, each with its replacement. A variable is listed if it is set, the
    /// command uses the corresponding setting, and that setting was not given in another way.
    pub fn ignored_variables(
        &self,
        cli: &Cli,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Vec<(&'static str, &'static str)> {
        let (endpoint, tenant, admin) = cli.command.connection();
        let lacks = |option: &str| match option {
            "--tenant" => tenant.is_some() && self.tenant.is_none(),
            "--timeout" => (endpoint.is_some() || admin.is_some()) && self.timeout.is_none(),
            _ => endpoint.is_some() && self.endpoint == DEFAULT_ENDPOINT,
        };
        IGNORED_VARIABLES
            .into_iter()
            .filter(|(name, option)| lacks(option) && variable(name).is_some())
            .collect()
    }
}

impl Command {
    /// Returns the groups of connection options that the command accepts.
    fn connection(&self) -> (Option<&EndpointArg>, Option<&TenantArg>, Option<&AdminArg>) {
        match self {
            Self::Stream { endpoint, tenant, .. }
            | Self::Append { endpoint, tenant, .. }
            | Self::Audit { endpoint, tenant, .. }
            | Self::Read { endpoint, tenant, .. }
            | Self::Cursor { endpoint, tenant, .. } => (Some(endpoint), Some(tenant), None),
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
            Self::Completions { .. } => (None, None, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    fn connection(line: &str) -> Result<Connection, clap::Error> {
        let cli = Cli::try_parse_from(line.split_whitespace())?;
        let variable = |name: &str| (name == "DURAMEN_ENDPOINT").then(|| "http://variable:1".to_owned());
        Connection::new(&cli, variable)
    }

    #[test]
    fn options_come_from_either_position_or_the_environment() {
        for (line, expected) in [
            ("duramenctl read s", "http://variable:1"),
            ("duramenctl --endpoint http://a:1 read s", "http://a:1"),
            ("duramenctl read s --endpoint http://a:1", "http://a:1"),
            ("duramenctl stream list --endpoint http://a:1", "http://a:1"),
            ("duramenctl stream list --endpoint localhost:7700", "http://localhost:7700"),
            ("duramenctl stream --endpoint http://a:1 list", "http://a:1"),
            ("duramenctl --endpoint http://b:1 stream list --endpoint http://a:1", "http://a:1"),
        ] {
            assert_eq!(connection(line).unwrap().endpoint, expected, "{line}");
        }
        assert_eq!(connection("duramenctl archive flush").unwrap().admin, DEFAULT_ADMIN);
        assert_eq!(connection("duramenctl archive flush --admin http://a:1").unwrap().admin, "http://a:1");
        let tenant = |line| connection(line).unwrap().tenant.map(|tenant| tenant.to_string());
        assert_eq!(tenant("duramenctl --tenant acme stream list").as_deref(), Some("acme"));
        assert_eq!(tenant("duramenctl stream list --tenant acme").as_deref(), Some("acme"));
        assert_eq!(tenant("duramenctl stream list"), None);
        let timeout = |line| connection(line).unwrap().timeout;
        assert_eq!(timeout("duramenctl read s --timeout 5m"), Some(Duration::from_secs(300)));
        assert_eq!(timeout("duramenctl --timeout 1s archive flush"), Some(Duration::from_secs(1)));
        assert_eq!(timeout("duramenctl status"), None);
        assert!(connection("duramenctl status --timeout 0s").is_err());
        assert!(connection("duramenctl --timeout 1s completions bash").is_err());
    }

    #[test]
    fn ignored_variables_are_reported_only_if_relevant() {
        let ignored_variables = |line: &str| {
            let cli = Cli::try_parse_from(line.split_whitespace()).unwrap();
            let variable = |name: &str| ["DURAMEN_URL", "DURAMEN_TENANT"].contains(&name).then(String::new);
            let to = Connection::new(&cli, variable).unwrap();
            to.ignored_variables(&cli, variable)
        };
        let (url, tenant) = (("DURAMEN_URL", "DURAMEN_ENDPOINT"), ("DURAMEN_TENANT", "--tenant"));
        assert_eq!(ignored_variables("duramenctl stream list"), [url, tenant]);
        assert_eq!(ignored_variables("duramenctl stream list --endpoint http://a:1"), [tenant]);
        assert_eq!(ignored_variables("duramenctl stream list --tenant acme"), [url]);
        assert_eq!(ignored_variables("duramenctl tenant list"), [url]);
        assert_eq!(ignored_variables("duramenctl status"), []);
    }

    #[test]
    fn option_without_effect_is_a_usage_error() {
        for (option, commands) in [
            (
                "--admin http://a:1",
                ["read s", "append s", "stream list", "tenant list", "restore-point list"],
            ),
            (
                "--tenant acme",
                ["status", "tenant list", "restore-point list", "snapshot", "completions bash"],
            ),
            ("--endpoint http://a:1", ["status", "metrics", "health", "archive status", "completions bash"]),
        ] {
            for command in commands {
                for line in
                    [format!("duramenctl {option} {command}"), format!("duramenctl {command} {option}")]
                {
                    let error = connection(&line).expect_err(&line);
                    assert_eq!(error.exit_code(), 2, "{line}");
                    let name = option.split(' ').next().unwrap();
                    assert!(error.to_string().contains(name), "{line}: {error}");
                }
            }
        }
    }
}

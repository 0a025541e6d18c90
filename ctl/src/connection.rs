//! The connection settings of a command, which come from flags, environment variables, a context and the defaults, in that order.
//!
//! A context that is named with `--context` counts as a flag.

mod certificate;
mod options;
mod selection;

use std::path::PathBuf;
use std::time::Duration;

use duramen_client::{Credentials, ErrorCode, is_on_this_machine};
use duramen_text::shell::quoted;
use duramen_types::TenantName;
use duramen_types::access::redacted;

pub use self::certificate::CertificateFiles;
pub use self::options::{
    AdminArg, BeforeArgs, COMMON_OPTIONS_HEADING, EndpointArg, TenantArg, check_options, explain_usage_error,
    timeout,
};
use self::selection::{Address, select_context};
use crate::cli::{Cli, Command};
use crate::context::ContextName;
use crate::error::CommandError;
use crate::local_node::LocalNode;
use crate::wait::ResponseWaiter;

const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:7700";
const DEFAULT_ADMIN: &str = "http://127.0.0.1:7702";

/// Environment variables that users commonly set but that are not read, each with the variable or option to use instead.
const IGNORED_VARIABLES: [(&str, &str); 6] = [
    ("DURAMEN_ADDR", "DURAMEN_ENDPOINT"),
    ("DURAMEN_ADDRESS", "DURAMEN_ENDPOINT"),
    ("DURAMEN_HOST", "DURAMEN_ENDPOINT"),
    ("DURAMEN_URL", "DURAMEN_ENDPOINT"),
    ("DURAMEN_TENANT", "--tenant"),
    ("DURAMEN_TIMEOUT", "--timeout"),
];

/// Looks up an environment variable. An empty variable counts as unset.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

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
    /// The token file from the flag or the context. If it is `None`, the token comes from the environment.
    pub token_file: Option<PathBuf>,
    /// The CA file from the flag or the context. If it is `None`, the file comes from the environment.
    pub ca: Option<PathBuf>,
    pub certificate: CertificateFiles,
    /// The context that applies to the command.
    pub context: Option<ContextName>,
    /// The flags that make a suggested command reach the same cluster and tenant, each with a leading space.
    pub repeated_flags: String,
    /// Settings that were ignored, as messages for the user.
    pub warnings: Vec<String>,
}

impl Connection {
    /// Resolves the settings of a command. It reads the contexts only if the command connects to a node.
    pub fn new(cli: &Cli, environment: Environment<'_>) -> Result<Self, CommandError> {
        let flags = cli.connection_flags();
        let is_context_a_flag = cli.context.is_some();
        let address = |flag: Option<&str>, variable| match flag {
            Some(urls) => Some(Address { urls: with_schemes(urls), variable: None }),
            None if is_context_a_flag => None,
            None => environment(variable)
                .map(|urls| Address { urls: with_schemes(&urls), variable: Some(variable) }),
        };
        let endpoint = address(flags.endpoint, "DURAMEN_ENDPOINT");
        let admin = address(flags.admin, "DURAMEN_ADMIN");
        // These commands span all tenants, and a default tenant must not narrow them.
        let spans_tenants = match &cli.command {
            Command::Append { args, .. } => args.all,
            other => matches!(other, Command::Audit { .. }),
        };
        let needs_tenant = cli.command.connection().1.is_some() && flags.tenant.is_none() && !spans_tenants;
        let mut warnings = Vec::new();
        let selected = match cli.command.connection() {
            (_, _, Some(_)) => select_context(cli, admin.as_ref(), needs_tenant, environment, &mut warnings)?,
            (Some(_), ..) => {
                select_context(cli, endpoint.as_ref(), needs_tenant, environment, &mut warnings)?
            }
            _ => None,
        };
        let (name, context) = selected.unzip();
        let context = context.as_ref();
        let overrides = |variable| !is_context_a_flag && environment(variable).is_some();
        let has_token_variable = overrides("DURAMEN_TOKEN_FILE") || overrides("DURAMEN_TOKEN");
        let mut connection = Self {
            endpoint: endpoint
                .map(|address| address.urls)
                .or_else(|| Some(with_schemes(&context?.endpoint)))
                .unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned()),
            admin: admin
                .map(|address| address.urls)
                .or_else(|| Some(with_schemes(&context?.admin)))
                .unwrap_or_else(|| DEFAULT_ADMIN.to_owned()),
            tenant: flags
                .tenant
                .cloned()
                .or_else(|| if spans_tenants { None } else { context?.tenant.clone() }),
            token_file: cli.token_file.clone().or_else(|| {
                if has_token_variable || cli.cert.is_some() { None } else { context?.token_file.clone() }
            }),
            ca: cli.ca.clone().or_else(|| if overrides("DURAMEN_CA") { None } else { context?.ca.clone() }),
            certificate: CertificateFiles::select(cli, context, environment),
            context: name,
            timeout: flags.timeout,
            as_json: cli.as_json(),
            credentials: Credentials::default(),
            is_tls_detected: false,
            repeated_flags: repeated_flags(cli),
            warnings,
        };
        for (name, instead) in connection.ignored_variables(cli, environment) {
            connection.warnings.push(format!("{name} is ignored; use {instead}"));
        }
        Ok(connection)
    }

    /// Returns a [`ResponseWaiter`] with the value of `--timeout`, or with `default` if the option was not given.
    pub fn waiter(&self, default: Duration) -> ResponseWaiter {
        ResponseWaiter::new(self.timeout.unwrap_or(default), self.as_json)
    }

    /// Loads the token and the certificates. For a node on this machine, also trusts its certificate and falls back to its bootstrap
    /// token.
    pub fn with_credentials(mut self, cli: &Cli) -> Result<Self, CommandError> {
        let url = match cli.command.connection() {
            (_, _, Some(_)) => &mut self.admin,
            (Some(_), ..) => &mut self.endpoint,
            _ => return Ok(self),
        };
        if cli.command.connection().2.is_some() && url.contains(',') {
            return Err(CommandError::several_admin_addresses());
        }
        let mut credentials = Credentials::from_files_or_environment(
            self.token_file.as_deref(),
            self.ca.as_deref(),
        )
        .map_err(|error| {
            let error = CommandError::from(error);
            let Some(name) = &self.context else { return error };
            let advice = format!(
                "check the token and CA files; `duramenctl context show {name}` lists those of the context"
            );
            error.with_advice_for(ErrorCode::InvalidArgument, &advice)
        })?;
        // A certificate on the command line, or in a context that is named there, overrides a token in the environment.
        if self.token_file.is_none()
            && (cli.cert.is_some() || (cli.context.is_some() && self.certificate.cert.is_some()))
        {
            credentials = credentials.without_token();
        }
        credentials = self.certificate.add_to(credentials)?;
        if url.split(',').all(is_on_this_machine) {
            let node = LocalNode::find();
            if credentials.token().is_none() && self.certificate.cert.is_none() {
                credentials = credentials.clone().with_token_file(&node.token).unwrap_or(credentials);
            }
            if let Some(trusting) = node.certificate.and_then(|file| credentials.clone().trusting(&file).ok())
            {
                credentials = trusting;
                if [DEFAULT_ENDPOINT, DEFAULT_ADMIN].contains(&url.as_str()) {
                    *url = url.replacen("http", "https", 1);
                    self.is_tls_detected = true;
                }
            }
        }
        Ok(Self { credentials, ..self })
    }

    /// Returns the ignored environment variables that deserve a warning, each with its replacement. A variable is listed if it is set, the
    /// command uses the corresponding setting, and that setting was not given in another way.
    fn ignored_variables(
        &self,
        cli: &Cli,
        environment: Environment<'_>,
    ) -> Vec<(&'static str, &'static str)> {
        let (endpoint, tenant, admin) = cli.command.connection();
        let lacks = |option: &str| match option {
            "--tenant" => tenant.is_some() && self.tenant.is_none(),
            "--timeout" => (endpoint.is_some() || admin.is_some()) && self.timeout.is_none(),
            _ => endpoint.is_some() && self.endpoint == DEFAULT_ENDPOINT,
        };
        IGNORED_VARIABLES
            .into_iter()
            .filter(|(name, option)| lacks(option) && environment(name).is_some())
            .collect()
    }
}

/// Adds `http://` to each of the comma-separated URLs that has no scheme. People type `host:port`, and the node's settings use that form.
pub fn with_schemes(urls: &str) -> String {
    let with_scheme = |url: &str| if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
    urls.split(',').map(|url| with_scheme(url.trim())).collect::<Vec<_>>().join(",")
}

/// Formats the flags of the command line that select the client port, the credentials and the tenant, quoted for a shell.
fn repeated_flags(cli: &Cli) -> String {
    let flags = cli.connection_flags();
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let values = [
        ("--context", cli.context.as_ref().map(ToString::to_string)),
        ("--endpoint", flags.endpoint.map(redacted)),
        ("--token-file", path(&cli.token_file)),
        ("--ca", path(&cli.ca)),
        ("--cert", path(&cli.cert)),
        ("--cert-key", path(&cli.cert_key)),
        ("--tenant", flags.tenant.map(ToString::to_string)),
    ];
    values.into_iter().filter_map(|(flag, value)| Some(format!(" {flag} {}", quoted(&value?)))).collect()
}

#[cfg(test)]
mod tests;

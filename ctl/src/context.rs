//! Contexts, which are named connection settings, and the commands that manage them.

mod file;

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use duramen_client::Credentials;
use duramen_types::TenantName;
use duramen_types::access::redacted;
use reqwest::Url;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::file::{ContextFile, Contexts};
use crate::cli::{AddContextArgs, ContextCommand};
use crate::connection::{CertificateFiles, Environment, with_schemes};
use crate::error::CommandError;
use crate::output;

/// The maximum length of a context's name. An access token is longer, so it can't be saved as a name by mistake.
const MAX_NAME_BYTES: usize = 63;

/// The name of a context.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct ContextName(String);

#[derive(Debug, thiserror::Error)]
#[error(
    "a context name has 1 to {MAX_NAME_BYTES} letters, digits, '.', '_' or '-', and starts with a letter or digit"
)]
pub struct InvalidName;

impl TryFrom<String> for ContextName {
    type Error = InvalidName;

    fn try_from(name: String) -> Result<Self, InvalidName> {
        let is_valid = name.len() <= MAX_NAME_BYTES
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        if is_valid { Ok(Self(name)) } else { Err(InvalidName) }
    }
}

impl FromStr for ContextName {
    type Err = InvalidName;

    fn from_str(name: &str) -> Result<Self, InvalidName> {
        name.to_owned().try_into()
    }
}

impl fmt::Display for ContextName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The connection settings of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// The URLs of the client ports, separated by commas.
    pub endpoint: String,
    pub admin: String,
    pub token_file: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub cert_key: Option<PathBuf>,
    pub tenant: Option<TenantName>,
}

impl Context {
    /// Validates the arguments of `context add`, and checks that its files are usable.
    fn new(args: &AddContextArgs) -> Result<Self, CommandError> {
        if args.admin.contains(',') {
            return Err(CommandError::several_admin_addresses());
        }
        let context = Self {
            endpoint: checked_urls("--endpoint", &args.endpoint)?,
            admin: checked_urls("--admin", &args.admin)?,
            token_file: args.token_file.as_deref().map(absolute).transpose()?,
            ca: args.ca.as_deref().map(absolute).transpose()?,
            cert: args.cert.as_deref().map(absolute).transpose()?,
            cert_key: args.cert_key.as_deref().map(absolute).transpose()?,
            tenant: args.tenant.clone(),
        };
        // Loading the token file also keeps a token that was passed instead of a path from being saved.
        if let Some(file) = &context.token_file {
            let credentials = Credentials::default().with_token_file(file)?;
            for url in context.endpoint.split(',').chain([context.admin.as_str()]) {
                credentials.token_for(url)?;
            }
        }
        if let Some(file) = &context.ca {
            Credentials::default().trusting(file)?;
        }
        context.certificate().add_to(Credentials::default())?;
        Ok(context)
    }

    pub fn certificate(&self) -> CertificateFiles {
        CertificateFiles { cert: self.cert.clone(), key: self.cert_key.clone() }
    }

    /// Whether each of the comma-separated `urls` is on a host of this context, so that it may receive the context's token.
    pub fn covers(&self, urls: &str) -> bool {
        let own = with_schemes(&format!("{},{}", self.endpoint, self.admin));
        let own: Vec<_> = own.split(',').filter_map(host).collect();
        urls.split(',').all(|url| host(url).is_some_and(|host| own.contains(&host)))
    }
}

/// Returns the host of a URL. A loopback host includes the port, because each local port may be a tunnel to a different cluster.
fn host(url: &str) -> Option<String> {
    let url = Url::parse(url).ok()?;
    let host = url.host_str()?;
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => Some(format!("localhost:{}", url.port_or_known_default()?)),
        _ if host == "localhost" => Some(format!("localhost:{}", url.port_or_known_default()?)),
        _ => Some(host.to_owned()),
    }
}

/// Adds missing schemes to comma-separated URLs. Rejects a URL that is malformed or could contain a secret.
fn checked_urls(option: &str, urls: &str) -> Result<String, CommandError> {
    let urls = with_schemes(urls);
    let is_plain = |url: Url| {
        matches!(url.scheme(), "http" | "https")
            && url.username().is_empty()
            && url.password().is_none()
            && url.query().is_none()
    };
    if urls.split(',').all(|url| Url::parse(url).is_ok_and(is_plain) && redacted(url) == url) {
        return Ok(urls);
    }
    Err(CommandError::usage(
        format!("{option}: expected an http:// or https:// URL without credentials or a query"),
        "write it as https://HOST:PORT",
    ))
}

/// Makes a path absolute. Symbolic links are kept, because secrets are often rotated by replacing a link.
fn absolute(path: &Path) -> Result<PathBuf, CommandError> {
    let invalid = |reason: &dyn fmt::Display| {
        CommandError::usage(format!("can't save the path {}: {reason}", path.display()), "use another path")
    };
    let absolute = std::path::absolute(path).map_err(|error| invalid(&error))?;
    if absolute.to_str().is_some() { Ok(absolute) } else { Err(invalid(&"it is not valid UTF-8")) }
}

/// Returns the context that `--context` or `DURAMEN_CONTEXT` names.
pub fn named(
    flag: Option<&ContextName>,
    environment: Environment<'_>,
) -> Result<Option<ContextName>, CommandError> {
    if flag.is_some() {
        return Ok(flag.cloned());
    }
    environment("DURAMEN_CONTEXT").map(ContextName::try_from).transpose().map_err(|error| {
        CommandError::usage(
            format!("DURAMEN_CONTEXT: {error}"),
            "run `duramenctl context list` to see the names",
        )
    })
}

/// Runs a `context` command. `flag` is the value of `--context`.
pub fn run(
    command: &ContextCommand,
    flag: Option<&ContextName>,
    environment: Environment<'_>,
    as_json: bool,
) -> Result<(), CommandError> {
    let file = ContextFile::locate(environment);
    let report =
        |document: Value, text: String| if as_json { output::json(&document) } else { output::line(&text) };
    match command {
        ContextCommand::Add(args) => {
            let name = &args.name;
            let context = Context::new(args)?;
            let (is_new, is_current) = file.update(|saved| {
                let is_new = saved.contexts.insert(name.clone(), context.clone()).is_none();
                Ok((is_new, saved.current.as_ref() == Some(name)))
            })?;
            let verb = if is_new { "added" } else { "replaced" };
            let next = match is_current {
                true => String::new(),
                false => format!("; to make it the current context, run: duramenctl context use {name}"),
            };
            report(document(name, &context, is_current), format!("{verb} context {name}{next}"))
        }
        ContextCommand::Use { name, .. } => {
            file.update(|saved| {
                name.as_ref().map(|name| saved.get(name)).transpose()?;
                saved.current.clone_from(name);
                Ok(())
            })?;
            let text = match name {
                Some(name) => format!("the current context is now {name}"),
                None => "there is no current context now".to_owned(),
            };
            report(json!({ "current": name }), text)?;
            if name.is_some() && !as_json {
                for variable in OVERRIDING_VARIABLES.into_iter().filter(|name| environment(name).is_some()) {
                    eprintln!("warning: {variable} is set, and takes precedence over the current context");
                }
            }
            Ok(())
        }
        ContextCommand::List => list(&file.load()?, as_json),
        ContextCommand::Show { name } => {
            let saved = file.load()?;
            let name = named(name.as_ref().or(flag), environment)?.or_else(|| saved.current.clone());
            let name = name.ok_or_else(|| {
                CommandError::usage("there is no current context", "name one: duramenctl context show NAME")
            })?;
            show(&saved, &name, as_json)
        }
        ContextCommand::Remove { name } => {
            let was_current = file.update(|saved| {
                saved.get(name)?;
                saved.contexts.remove(name);
                Ok(saved.current.take_if(|current| current == name).is_some())
            })?;
            let note = if was_current { "; there is no current context now" } else { "" };
            report(json!({ "name": name, "removed": true }), format!("removed context {name}{note}"))
        }
    }
}

/// The environment variables that take precedence over the current context or one of its settings.
const OVERRIDING_VARIABLES: [&str; 8] = [
    "DURAMEN_CONTEXT",
    "DURAMEN_ENDPOINT",
    "DURAMEN_ADMIN",
    "DURAMEN_TOKEN_FILE",
    "DURAMEN_TOKEN",
    "DURAMEN_CA",
    "DURAMEN_CERT",
    "DURAMEN_CERT_KEY",
];

fn list(saved: &Contexts, as_json: bool) -> Result<(), CommandError> {
    let mut all =
        saved.contexts.iter().map(|(name, context)| (name, context, saved.current.as_ref() == Some(name)));
    if as_json {
        return all
            .try_for_each(|(name, context, is_current)| output::json(&document(name, context, is_current)));
    }
    if saved.contexts.is_empty() {
        return output::line("there are no contexts; to save one, see `duramenctl context add --help`");
    }
    let rows = all.map(|(name, context, is_current)| {
        vec![
            if is_current { "*" } else { "" }.to_owned(),
            name.to_string(),
            shown(&context.endpoint),
            shown(&context.admin),
            or_dash(context.tenant.as_ref()),
        ]
    });
    output::table(&["current", "context", "endpoint", "admin", "tenant"], rows.collect())
}

fn show(saved: &Contexts, name: &ContextName, as_json: bool) -> Result<(), CommandError> {
    let context = saved.get(name)?;
    let is_current = saved.current.as_ref() == Some(name);
    if as_json {
        return output::json(&document(name, context, is_current));
    }
    output::fields(vec![
        ("context", name.to_string()),
        ("current", if is_current { "yes" } else { "no" }.to_owned()),
        ("endpoint", shown(&context.endpoint)),
        ("admin", shown(&context.admin)),
        ("token file", or_dash(context.token_file.as_deref().map(Path::display))),
        ("CA file", or_dash(context.ca.as_deref().map(Path::display))),
        ("certificate", or_dash(context.cert.as_deref().map(Path::display))),
        ("key file", or_dash(context.cert_key.as_deref().map(Path::display))),
        ("tenant", or_dash(context.tenant.as_ref())),
    ])
}

/// Formats a saved value for people. The file may have been edited by hand, so the value could contain anything.
fn shown(value: &str) -> String {
    output::visible(&redacted(value))
}

fn or_dash(value: Option<impl fmt::Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| shown(&value.to_string()))
}

fn document(name: &ContextName, context: &Context, is_current: bool) -> Value {
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| redacted(&path.to_string_lossy()));
    json!({
        "name": name,
        "current": is_current,
        "endpoint": redacted(&context.endpoint),
        "admin": redacted(&context.admin),
        "token_file": path(&context.token_file),
        "ca": path(&context.ca),
        "cert": path(&context.cert),
        "cert_key": path(&context.cert_key),
        "tenant": context.tenant,
    })
}

#[cfg(test)]
mod tests {
    use duramen_types::access::Secret;

    use super::*;

    #[test]
    fn context_covers_only_its_own_hosts() {
        let context = Context {
            endpoint: "https://a.invalid:7700,https://b.invalid:7700".to_owned(),
            admin: "127.0.0.1:17702".to_owned(),
            token_file: None,
            ca: None,
            cert: None,
            cert_key: None,
            tenant: None,
        };
        for (urls, expected) in [
            ("https://b.invalid:7702", true),
            ("https://A.invalid:7700,https://b.invalid", true),
            ("http://localhost:17702", true),
            ("http://127.0.0.1:7702", false),
            ("https://c.invalid:7700", false),
            ("https://a.invalid:7700,https://c.invalid:7700", false),
            ("https://a.invalid.c.invalid:7700", false),
            ("https://a.invalid@c.invalid:7700", false),
            ("https://", false),
        ] {
            assert_eq!(context.covers(urls), expected, "{urls}");
        }
    }

    #[test]
    fn names_and_urls_that_could_hold_a_secret_are_rejected() {
        let secret = Secret::from_random([1; 32]);
        let token = secret.expose();
        for name in ["", "-a", "a b", "a/b", token] {
            assert!(name.parse::<ContextName>().is_err(), "{name}");
        }
        let in_path = format!("https://a.invalid/{token}");
        for url in ["", "a:1,", "ftp://a.invalid", "https://u:p@a.invalid", "https://a.invalid?k=v", &in_path]
        {
            assert!(checked_urls("--endpoint", url).is_err(), "{url}");
        }
        assert_eq!(checked_urls("--endpoint", "a:1, https://b:2").unwrap(), "http://a:1,https://b:2");
    }
}

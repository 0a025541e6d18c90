//! The `token` commands. The secret is generated locally, and the nodes receive only its hash.

use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use duramen_types::access::{Secret, Streams};
use duramen_types::{TenantName, TokenName};
use serde_json::{Value, json};

use crate::admin::{ADMIN_ACTION_TIMEOUT, ADMIN_TIMEOUT, Action, call, post};
use crate::cli::examples;
use crate::connection::{Connection, timeout};
use crate::error::CommandError;
use crate::output::{self, items, text};

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create an access token and print it.
    ///
    /// The nodes store only a hash of the token, so it can't be shown again.
    #[command(after_help = examples![
        "# Let an application read and append to some streams of one tenant",
        "duramenctl token create shop --tenant acme --streams 'orders.*' \\",
        "  --allow read,append --expires 90d --out shop.token",
        "# Let Prometheus scrape metrics",
        "duramenctl token create prometheus --allow observe",
    ])]
    Create(CreateArgs),
    /// List tokens and their rights.
    #[command(visible_alias = "ls", after_help = examples!["duramenctl token list"])]
    List,
    /// Revoke a token and terminate its open calls.
    ///
    /// This takes effect immediately, even if the disk is full or the cluster has no majority. The exit code is 3 if some node may still
    /// accept the token.
    #[command(visible_alias = "rm", after_help = examples!["duramenctl token revoke shop"])]
    Revoke {
        /// Name of the token, not the token itself. `duramenctl token whoami` shows the name.
        name: String,
    },
    /// Show the name and rights of the token that you are using.
    #[command(after_help = examples!["duramenctl token whoami --token-file shop.token"])]
    Whoami,
    /// Show which clients still lack a valid token.
    ///
    /// While access.tokens is "accept", each node counts the requests that "require" would reject. Run this on every node before you switch
    /// to "require".
    #[command(after_help = examples!["duramenctl token missing --admin https://node2.example.com:7702"])]
    Missing,
    /// Activate the previous tokens and limits after a restore.
    ///
    /// A restored cluster accepts only its own bootstrap tokens. This command adopts the newest tokens and tenant limits of the branch that
    /// was restored, regardless of the restore's target time.
    #[command(after_help = examples!["duramenctl token accept-restored"])]
    AcceptRestored,
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the token, as shown in lists and in the audit trail.
    name: String,
    /// Rights to grant, separated by commas. Without --tenant and --streams, admin allows everything.
    #[arg(long, required = true, value_name = "RIGHTS", value_delimiter = ',', value_parser = ["read", "append", "admin", "observe"])]
    allow: Vec<String>,
    /// The only tenant that the token can access. The tenant of a context is not used here [default: all tenants].
    #[arg(short, long, value_name = "NAME", value_parser = TenantName::parse)]
    tenant: Option<TenantName>,
    /// Streams that the token can access: one name, or a prefix such as 'orders.*' [default: all streams].
    #[arg(long, value_parser = Streams::parse)]
    streams: Option<Streams>,
    /// Lifetime of the token, such as 90d [default: never].
    #[arg(long, value_name = "DURATION", value_parser = timeout)]
    expires: Option<Duration>,
    /// File to write the token to, with mode 0600. If the file already contains a token, that token is registered instead of a new one, so
    /// the command is safe to repeat.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub async fn token(to: &Connection, command: &TokenCommand) -> Result<(), CommandError> {
    type Show = fn(&Value) -> Result<(), CommandError>;
    let (action, path, show): (_, String, Show) = match command {
        TokenCommand::Create(args) => return create(to, args).await,
        TokenCommand::List => (Action::Read, "/admin/tokens".into(), show_list),
        TokenCommand::Revoke { name } => {
            (Action::ClusterChange, format!("/admin/tokens/{}/revoke", parse(name)?), |response| {
                super::show_propagation(response).and_then(|()| show_unprotected_nodes(response))
            })
        }
        TokenCommand::Whoami => {
            (Action::Read, "/whoami".into(), |token| output::table(&HEADINGS, vec![row(token).into()]))
        }
        TokenCommand::Missing => (Action::Read, "/admin/access/missing".into(), show_missing),
        TokenCommand::AcceptRestored => {
            (Action::ClusterChange, "/admin/access/accept-restored".into(), show_list)
        }
    };
    let default = if action == Action::Read { ADMIN_TIMEOUT } else { ADMIN_ACTION_TIMEOUT };
    let response = call(to, action, &path, default).await?.document(&path)?;
    if to.as_json { output::json(&response) } else { show(&response) }?;
    if matches!(command, TokenCommand::Revoke { .. }) {
        super::check_propagation(&response, "some nodes may still accept the token")?;
    }
    Ok(())
}

/// Parses a token name. This is not left to clap, whose error would echo a secret that was passed as the name by mistake.
fn parse(name: &str) -> Result<TokenName, CommandError> {
    TokenName::parse(name).map_err(|error| {
        CommandError::usage(
            error.to_string(),
            "use a name such as shop-2027; `duramenctl token whoami` shows a token's name",
        )
    })
}

async fn create(to: &Connection, args: &CreateArgs) -> Result<(), CommandError> {
    let name = parse(&args.name)?;
    let mut secret = generate_secret()?;
    let made = secret.hash();
    if let Some(file) = &args.out {
        secret = load_or_store_secret(file, secret).map_err(|error| {
            CommandError::usage(
                format!("can't use {} as the token file: {error}", file.display()),
                "choose another file with --out",
            )
        })?;
    }
    let new = json!({
        "name": name, "hash": secret.hash(), "allow": args.allow, "tenant": args.tenant, "streams": args.streams,
        "expires_in_seconds": args.expires.map(|time| time.as_secs().max(1)),
    });
    let is_new = secret.hash() == made;
    let mut token = post(to, Action::ClusterChange, "/admin/tokens", &new).await.inspect_err(|failure| {
        if let Some(file) = args.out.as_ref().filter(|_| is_new && failure.is_permanent_rejection()) {
            // A retry would mistake the file for an existing client's token. If the removal fails, the leftover secret grants no access.
            let _ = std::fs::remove_file(file);
        }
    })?;
    let shown = args.out.is_none().then(|| secret.expose());
    if to.as_json {
        token["token"] = shown.into();
        token["secret_is_new"] = is_new.into();
        return output::json(&token);
    }
    let [_, rights, tenant, streams, expires] = row(&token);
    eprintln!("token {name} allows {rights}; tenant: {tenant}; streams: {streams}; expires: {expires}");
    match args.out.as_deref().map(Path::display) {
        Some(file) if is_new => eprintln!("wrote the new token to {file}"),
        Some(file) => eprintln!("registered the existing token from {file}"),
        None => {}
    }
    shown.map_or(Ok(()), output::line)
}

pub fn generate_secret() -> Result<Secret, CommandError> {
    let mut random = [0; 32];
    let filled = rustls::crypto::ring::default_provider().secure_random.fill(&mut random);
    filled.map_err(|_| {
        CommandError::failed(
            "runtime",
            "can't generate a secret: the system's random number generator failed",
            "run the command on another machine",
        )
    })?;
    Ok(Secret::from_random(random))
}

/// Returns the secret in `file`. If the file doesn't exist, creates it with the secret `new` and returns that.
fn load_or_store_secret(file: &Path, new: Secret) -> io::Result<Secret> {
    match std::fs::File::options().write(true).create_new(true).mode(0o600).open(file) {
        Ok(mut file) => writeln!(file, "{}", new.expose()).and_then(|()| file.sync_all()).map(|()| new),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Secret::parse(&duramen_client::text::read_small(file)?).map_err(io::Error::other)
        }
        Err(error) => Err(error),
    }
}

const HEADINGS: [&str; 5] = ["name", "allows", "tenant", "streams", "expires"];

fn row(token: &Value) -> [String; 5] {
    let or = |name: &str, absent: &str| output::visible(token[name].as_str().unwrap_or(absent));
    let rights = items(&token["allow"]).map(text).collect::<Vec<_>>().join(",");
    let expired = if token["expired"] == true { " (expired)" } else { "" };
    [or("name", ""), rights, or("tenant", "(all)"), or("streams", "(all)"), or("expires", "never") + expired]
}

fn show_list(response: &Value) -> Result<(), CommandError> {
    output::table(&HEADINGS, items(&response["tokens"]).map(|token| row(token).into()).collect())?;
    for node in items(&response["nodes"]) {
        match text(&node["state"]).as_str() {
            "first_token" => output::line(&format!(
                "node {} still accepts its revoked bootstrap token; replace the token file and reload the node",
                node["node"]
            ))?,
            "unreachable" => output::line(&format!("node {} is unreachable", node["node"]))?,
            _ => {}
        }
    }
    show_unprotected_nodes(response)
}

/// Prints the nodes that don't require a token. One such node gives access to the whole cluster.
fn show_unprotected_nodes(response: &Value) -> Result<(), CommandError> {
    for node in
        items(&response["nodes"]).filter(|node| node["mode"].as_str().is_some_and(|mode| mode != "require"))
    {
        output::line(&format!(
            "node {} accepts requests without a token, because its access.tokens is {}",
            node["node"], node["mode"]
        ))?;
    }
    Ok(())
}

fn show_missing(response: &Value) -> Result<(), CommandError> {
    let headings = ["host", "tenant", "reason", "count"];
    let rows: Vec<_> =
        items(&response["missing"]).map(|row| headings.map(|name| text(&row[name])).into()).collect();
    match &response["mode"] {
        mode if mode != "accept" => output::line(&format!(
            "this node counts no requests, because access.tokens is {mode}, not \"accept\""
        )),
        _ if rows.is_empty() => {
            output::line("\"require\" would not have rejected any request since this node started")
        }
        _ => output::table(&headings, rows),
    }
}

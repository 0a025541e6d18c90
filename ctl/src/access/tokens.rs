//! The `token` commands.

mod create;

use clap::Subcommand;
use duramen_tls::ClientName;
use duramen_types::TokenName;
use serde_json::Value;

pub use self::create::generate_secret;
use self::create::{CreateArgs, create};
use crate::admin::{ADMIN_ACTION_TIMEOUT, ADMIN_TIMEOUT, Action, call};
use crate::cli::examples;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output::{self, items, text};

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create an access token and print it, or grant access to a client certificate.
    ///
    /// The nodes store only a hash of the token, so it can't be shown again.
    #[command(after_help = examples![
        "# Let an application read and append to some streams of one tenant",
        "duramenctl token create shop --tenant acme --streams 'orders.*' \\",
        "  --allow read,append --expires 90d --out shop.token",
        "# Let Prometheus scrape metrics",
        "duramenctl token create prometheus --allow observe",
        "# Let the holders of a client certificate read, without a secret",
        "duramenctl token create billing --subject CN=billing,O=Acme --allow read",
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
    let postponed = Vec::from_iter(items(&response["postponed"]).map(text));
    if !postponed.is_empty() {
        return Err(CommandError::failed(
            "cluster",
            format!(
                "the tokens were accepted, but not the certificate mappings or SCRAM keys of {}, which need feature level 3",
                postponed.join(", ")
            ),
            "unless you are rolling back, run `duramenctl cluster finalize`, and repeat this command",
        ));
    }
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

const HEADINGS: [&str; 6] = ["name", "allows", "tenant", "streams", "expires", "credential"];

fn row(token: &Value) -> [String; 6] {
    let or = |name: &str, absent: &str| output::visible(token[name].as_str().unwrap_or(absent));
    let rights = items(&token["allow"]).map(text).collect::<Vec<_>>().join(",");
    let expired = if token["expired"] == true { " (expired)" } else { "" };
    let credential = match serde_json::from_value::<ClientName>(token["certificate"].clone()) {
        Ok(name) => output::visible(&format!("certificate with {name}")),
        Err(_) if token["scram"] == true => "secret, also with SCRAM".to_owned(),
        Err(_) => "secret".to_owned(),
    };
    [
        or("name", ""),
        rights,
        or("tenant", "(all)"),
        or("streams", "(all)"),
        or("expires", "never") + expired,
        credential,
    ]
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

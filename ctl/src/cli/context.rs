//! The `context` subcommands.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use duramen_types::TenantName;

use super::examples;
use crate::context::ContextName;

#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Save a context, replacing any context of the same name.
    ///
    /// Only the flags are saved, not environment variables. The command doesn't contact the cluster or change the current context.
    #[command(alias = "create", after_help = examples![
        "duramenctl context add prod \\",
        "  -e https://node1.example.com:7700,https://node2.example.com:7700 \\",
        "  --admin https://node1.example.com:7702 \\",
        "  --token-file prod.token --ca ca.pem --tenant acme",
    ])]
    Add(AddContextArgs),
    /// Set the current context, which commands use by default.
    #[command(alias = "select", after_help = examples![
        "duramenctl context use prod",
        "# Go back to the default addresses",
        "duramenctl context use --none",
    ])]
    Use {
        /// Name of the context.
        #[arg(required_unless_present = "none")]
        name: Option<ContextName>,
        /// No current context.
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the saved contexts.
    #[command(visible_alias = "ls", after_help = examples!["duramenctl context list"])]
    List,
    /// Show a context's settings.
    #[command(visible_alias = "info", after_help = examples![
        "duramenctl context show",
        "duramenctl context show prod --json",
    ])]
    Show {
        /// Name of the context [default: the context that commands use].
        name: Option<ContextName>,
    },
    /// Remove a context.
    ///
    /// The files that it names are not deleted.
    #[command(visible_alias = "rm", after_help = examples!["duramenctl context remove prod"])]
    Remove {
        /// Name of the context.
        name: ContextName,
    },
}

#[derive(Debug, Args)]
pub struct AddContextArgs {
    /// Name of the context, made of letters, digits, '.', '_' and '-'.
    pub name: ContextName,
    /// URL of the client port. For a cluster, list several URLs separated by commas.
    #[arg(short, long, value_name = "URL")]
    pub endpoint: String,
    /// URL of one node's admin port.
    #[arg(long, value_name = "URL")]
    pub admin: String,
    // This option and the next three replace the global options of the same names, to give them their own help text.
    /// File that contains the access token. Only its absolute path is saved.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// PEM file with the CA certificates to trust. Only its absolute path is saved.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// PEM file with a client certificate. Only its absolute path is saved.
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// PEM file with its private key [default: the same file].
    #[arg(long, value_name = "FILE")]
    pub cert_key: Option<PathBuf>,
    /// Default tenant of the stream, append, read and cursor commands.
    #[arg(short, long, value_name = "NAME", value_parser = TenantName::parse)]
    pub tenant: Option<TenantName>,
}

//! Points to the right binary if a user gives `duramen` a command that belongs to another one.

use clap::error::{ContextKind, ContextValue};

/// Returns a message that names the right binary, if `error` rejects one of the other binaries' commands.
pub(super) fn message(error: &clap::Error) -> Option<String> {
    let ContextValue::String(word) = error.get(ContextKind::InvalidSubcommand)? else { return None };
    let (binary, command) = replacement(word)?;
    let help = command.map_or_else(|| binary.to_owned(), |command| format!("{binary} {command}"));
    Some(format!(
        "`{word}` is not a command of duramen, which only runs the server; use {binary} (see `{help} --help`)"
    ))
}

/// The binary that does what `word` asks for, and its command if one matches.
fn replacement(word: &str) -> Option<(&'static str, Option<&str>)> {
    Some(match word {
        "restore" | "recover" => ("duramen-restore", None),
        "branch" | "check" | "export" | "hold" | "hydrate" | "plan" | "repair" | "salvage" | "verify" => {
            ("duramen-restore", Some(word))
        }
        "archiver" => ("duramen-archiver", None),
        "expire" | "orphans" => ("duramen-archiver", Some(word)),
        "ctl" => ("duramenctl", None),
        "backup" | "snapshot" => ("duramenctl", Some("archive")),
        "produce" => ("duramenctl", Some("append")),
        "consume" => ("duramenctl", Some("read")),
        "topic" => ("duramenctl", Some("stream")),
        "append" | "archive" | "audit" | "cluster" | "context" | "cursor" | "diagnostics" | "health"
        | "metrics" | "node" | "read" | "restore-point" | "status" | "stream" | "tenant" | "token" => {
            ("duramenctl", Some(word))
        }
        _ => return None,
    })
}

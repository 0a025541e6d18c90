//! The `table` commands, which keep a stream's latest values in a SQLite file.

mod check;
mod file;
mod progress;
mod query;
mod service;
mod status;

use std::path::Path;

use duramen_table::{Error, Follower, Schema, Source, Table};
use duramen_types::counted;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use self::file::TableFile;
use self::progress::Verbosity;
use crate::cli::{FollowArgs, TableCommand};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::{connect, output, read};

pub async fn run(command: &TableCommand, to: &Connection) -> Result<(), CommandError> {
    let at = |path| TableFile { path, to };
    match command {
        TableCommand::Follow(args) => match args.listen {
            Some(address) => service::run(at(&args.file), args, address).await,
            None => follow(at(&args.file), args).await,
        },
        TableCommand::Get { query, key } => query::get(at(&query.file), query, key).await,
        TableCommand::Scan { query, prefix, limit } => {
            query::scan(at(&query.file), query, prefix.as_deref().unwrap_or_default(), *limit).await
        }
        TableCommand::Status { file, offline } => status::show(at(file), *offline).await,
        TableCommand::Rebuild { file, schema } => rebuild(at(file), schema.as_deref()).await,
        TableCommand::Snapshot { file, out } => snapshot(at(file), at(out)),
        TableCommand::Check(args) => check::run(at(&args.old), args).await,
    }
}

/// Opens the follower of a table file. Also returns whether it should only catch up.
async fn open_follower(file: TableFile<'_>, args: &FollowArgs) -> Result<(Follower, bool), CommandError> {
    let schema = args.schema.as_deref().map(read_schema).transpose()?;
    let as_of = args.as_of.as_deref().map(read::parse_as_of).transpose()?;
    let stored = match &args.stream {
        Some(_) => Table::open(file.path).ok(),
        None => Some(file.open()?),
    };
    let stored = stored.map(|table| table.source().clone());
    let client = connect(file.to).await?;
    let source = match &args.stream {
        Some(stream) => {
            let tenant = file.to.tenant.clone().or(stored.map(|source| source.tenant));
            let mut source = Source::new(tenant.unwrap_or_else(|| client.tenant().clone()), stream.clone());
            source.as_of = as_of;
            source
        }
        None => stored.expect("the file was opened above"),
    };
    let is_once = args.once || source.as_of.is_some();
    let follower = file.explain(Follower::open_or_create(&client, file.path, source, schema).await)?;
    Ok((follower, is_once))
}

async fn follow(file: TableFile<'_>, args: &FollowArgs) -> Result<(), CommandError> {
    let (follower, is_once) = open_follower(file, args).await?;
    let follower = file.configure(follower, Verbosity::Full);
    let result = if is_once {
        follower.catch_up().await
    } else {
        tokio::select! {
            result = follower.follow() => result,
            Ok(()) = stop_signal() => return Ok(()),
        }
    };
    // Dropping the follower removes its progress bar.
    drop(follower);
    file.explain(result).and_then(|()| print_summary(file))
}

async fn stop_signal() -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        interrupted = tokio::signal::ctrl_c() => interrupted,
    }
}

async fn rebuild(file: TableFile<'_>, schema: Option<&Path>) -> Result<(), CommandError> {
    let schema = schema.map(read_schema).transpose()?;
    file.open()?;
    file.explain(file.follower(Verbosity::Full).await?.rebuild(schema).await)?;
    print_summary(file)
}

fn snapshot(file: TableFile<'_>, out: TableFile<'_>) -> Result<(), CommandError> {
    match file.open()?.snapshot(out.path) {
        result @ Err(Error::Io(_) | Error::DiskFull) => out.explain(result)?,
        result => file.explain(result)?,
    }
    print_summary(out)
}

fn print_summary(file: TableFile<'_>) -> Result<(), CommandError> {
    let table = file.open()?;
    let rows = file.explain(table.count())?;
    if file.to.as_json {
        let counters = file.explain(table.status())?.counters;
        return output::json(
            &json!({ "file": file.path.to_string_lossy(), "rows": rows, "counters": counters }),
        );
    }
    output::line(&format!("{file} has {} of {}", counted(rows, "row"), table.source()))
}

fn read_schema(path: &Path) -> Result<Schema, CommandError> {
    let invalid = |error: &dyn std::error::Error, advice| {
        CommandError::usage(output::visible(&format!("{}: {error}", path.display())), advice)
    };
    let text = duramen_client::text::read_small(path)
        .map_err(|error| invalid(&error, "pass a schema file in TOML"))?;
    Schema::parse(&text)
        .map_err(|error| invalid(&error, "correct the schema; `duramenctl table --help` shows the format"))
}

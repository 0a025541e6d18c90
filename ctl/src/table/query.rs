//! `table get` and `table scan`.

use std::ffi::OsStr;
use std::io::{self, IsTerminal as _, Write};
use std::ops::ControlFlow;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use duramen_table::{Error, Row, Table};
use serde_json::{Value, json};

use super::file::TableFile;
use super::progress::Verbosity;
use super::status::with_age;
use crate::cli::QueryArgs;
use crate::error::CommandError;
use crate::read::{write_bytes, write_value};

pub async fn get(file: TableFile<'_>, args: &QueryArgs, key: &OsStr) -> Result<(), CommandError> {
    let bytes = decode(key, args.base64)?;
    let found = open_current(file, args.offline).await?.get(bytes);
    if let Err(Error::Ambiguous(rows)) = &found {
        // These go to standard error, so that a script can't mistake one for the value.
        for row in rows {
            if !file.to.as_json {
                eprint!("partition {}, offset {}: ", row.partition, row.offset);
            }
            // A closed standard error must not replace the error below.
            let _ = write_row(&mut io::stderr(), row, file.to.as_json);
        }
    }
    let row = file.explain(found)?.ok_or_else(|| {
        let advice =
            "list the keys with `duramenctl table scan`; a deleted, trimmed or expired key is absent";
        CommandError::failed("unknown_key", format!("{file} has no key {key:?}"), advice)
    })?;
    let written = match file.to.as_json {
        true => write_row(&mut io::stdout(), &row, true),
        false => write_value(&mut io::stdout(), Some(&row.value), io::stdout().is_terminal()),
    };
    written.map_err(|error| CommandError::record_output(&error))
}

pub async fn scan(
    file: TableFile<'_>,
    args: &QueryArgs,
    prefix: &OsStr,
    limit: Option<u64>,
) -> Result<(), CommandError> {
    let prefix = decode(prefix, args.base64)?;
    let table = open_current(file, args.offline).await?;
    let mut out = io::BufWriter::with_capacity(64 << 10, io::stdout());
    let mut count = 0;
    let stopped = table.scan(prefix, |row| {
        count += 1;
        match write_row(&mut out, &row, file.to.as_json) {
            Ok(()) if Some(count) != limit => ControlFlow::Continue(()),
            result => ControlFlow::Break(result),
        }
    });
    file.explain(stopped)?
        .transpose()
        .and_then(|_| out.flush())
        .map_err(|error| CommandError::record_output(&error))
}

/// Opens the table, and either applies the new records or says how old the table is.
async fn open_current(file: TableFile<'_>, is_offline: bool) -> Result<Table, CommandError> {
    let table = file.open()?;
    let status = file.explain(table.status())?;
    if status.stale.is_some() || (status.is_built && table.source().as_of.is_some()) {
        return Ok(table);
    }
    if !is_offline {
        let caught_up =
            async { file.explain(file.follower(Verbosity::Delays).await?.catch_up_as_reader().await) }.await;
        let advice = "check the cluster and --endpoint, or read the file as it is with --offline";
        caught_up.map_err(|error| error.with_advice_for(duramen_client::ErrorCode::Unavailable, advice))?;
    } else if let Some(time) = status.current_at()
        && !file.to.as_json
    {
        eprintln!("note: the table was current at {}", with_age(time));
    }
    Ok(table)
}

fn decode(text: &OsStr, is_base64: bool) -> Result<Vec<u8>, CommandError> {
    if !is_base64 {
        return Ok(text.as_encoded_bytes().to_vec());
    }
    BASE64_STANDARD.decode(text.as_encoded_bytes()).map_err(|error| {
        CommandError::usage(
            format!("{text:?} is not Base64: {error}"),
            "use the form that `table scan --json` prints",
        )
    })
}

fn write_row(out: &mut impl Write, row: &Row, as_json: bool) -> io::Result<()> {
    if as_json {
        let document = json!({
            "key": json_of(&row.key),
            "value": json_of(&row.value),
            "partition": row.partition,
            "offset": row.offset.get(),
            "timestamp": row.timestamp,
            "expires_at": row.expires_at,
        });
        return writeln!(out, "{document}");
    }
    write_bytes(out, Some(&row.key))?;
    out.write_all(b"\t")?;
    write_bytes(out, Some(&row.value))?;
    out.write_all(b"\n")
}

/// Encodes bytes as `duramenctl read --json` does.
fn json_of(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| json!({ "base64": BASE64_STANDARD.encode(bytes) }), Value::from)
}

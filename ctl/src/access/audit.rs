//! The `audit` command, which prints the records of `duramen/audit~0` that match its filters.

use clap::Args;
use duramen_client::{Client, ErrorCode, ReadOptions};
use duramen_types::access::{AUDIT_STREAM, RESERVED_TENANT};
use duramen_types::{Clock as _, ReadView, SystemClock};
use serde_json::Value;

use crate::connection::Connection;
use crate::error::CommandError;
use crate::output::{self, text};
use crate::read::{Start, open};

#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Start position: a time (RFC 3339, or a relative time such as -1d), an offset, `earliest`, `latest`, or -N for the last N entries
    /// before filtering.
    #[arg(
        long,
        visible_alias = "since",
        value_name = "POSITION",
        default_value = "earliest",
        allow_hyphen_values = true
    )]
    from: String,
    /// Stream to filter by.
    #[arg(long, value_name = "NAME")]
    stream: Option<String>,
    /// Token name to filter by.
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
    /// Action to filter by, such as delete_stream.
    #[arg(long, value_name = "ACTION")]
    act: Option<String>,
    /// Follow mode, which waits for new entries.
    #[arg(short, long)]
    follow: bool,
}

pub async fn audit(client: &Client, to: &Connection, args: &AuditArgs) -> Result<(), CommandError> {
    let (reserved, stream) =
        RESERVED_TENANT.parse().ok().zip(AUDIT_STREAM.parse().ok()).expect("the reserved names are valid");
    let start = Start::parse(&args.from, SystemClock::new().now())?;
    let tenant = to.tenant.as_ref().map(ToString::to_string);
    let filters = [("tenant", &tenant), ("stream", &args.stream), ("actor", &args.actor), ("act", &args.act)];
    let explained = |error: duramen_client::Error| match error.code() {
        ErrorCode::UnknownTenant | ErrorCode::UnknownStream => CommandError::failed(
            ErrorCode::UnknownStream.as_str(),
            "there is no audit trail yet: it starts with the first action after access.tokens is set to \"accept\" or \"require\"",
            "search the node's server log for lines with the target `audit`",
        ),
        _ => error.into(),
    };
    let client = client.with_tenant(reserved);
    let options = ReadOptions { follow: args.follow, ..ReadOptions::default() };
    let mut reader =
        open(&client, &stream, &start, &options, ReadView::Uncompacted).await.map_err(explained)?;
    while let Some(read) = reader.next().await.map_err(explained)? {
        let mut entry: Value =
            serde_json::from_slice(&read.record.value.unwrap_or_default()).unwrap_or_default();
        if filters.iter().all(|(name, wanted)| wanted.as_ref().is_none_or(|wanted| entry[name] == *wanted)) {
            entry["offset"] = read.offset.get().into();
            output::record(&if to.as_json { entry.to_string() } else { line(&entry) })?;
        }
    }
    Ok(())
}

fn line(entry: &Value) -> String {
    let [time, actor, act, outcome] = ["time", "actor", "act", "outcome"].map(|name| text(&entry[name]));
    let more = [
        "certificate",
        "tenant",
        "stream",
        "cursor",
        "restore_point",
        "token",
        "to",
        "count",
        "detail",
        "from",
        "node",
    ];
    let more = more.into_iter().filter_map(|name| Some(format!(" {name}={}", field(entry.get(name)?))));
    format!("{time:27}  {actor:12}  {act:16}  {outcome} {}", more.collect::<String>())
}

/// Formats the value of a `name=value` pair. It is quoted if it could be mistaken for further pairs.
fn field(value: &Value) -> String {
    let plain = text(value);
    if plain.is_empty() || plain.contains(|c: char| c.is_whitespace() || matches!(c, '=' | '"' | '\\')) {
        return value.as_str().map_or(plain, |original| format!("{original:?}"));
    }
    plain
}

//! The `audit` command, which prints the records of `duramen/audit~0` that match its filters.

use clap::Args;
use duramen_client::{Client, ErrorCode, ReadOptions};
use duramen_types::access::{AUDIT_STREAM, RESERVED_TENANT};
use duramen_types::{Clock as _, SystemClock};
use serde_json::Value;

use crate::cluster::text;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output;

#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Where to begin: a time (RFC 3339, or relative as -1d), an offset, `earliest` or `tail`.
    #[arg(
        long,
        visible_alias = "since",
        value_name = "WHERE",
        default_value = "earliest",
        allow_hyphen_values = true
    )]
    from: String,
    /// Only acts on this stream.
    #[arg(long, value_name = "NAME")]
    stream: Option<String>,
    /// Only acts with the token of this name.
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
    /// Only acts of this kind, such as delete_stream.
    #[arg(long)]
    act: Option<String>,
    /// At the end, wait for more.
    #[arg(long)]
    follow: bool,
}

pub async fn audit(client: &Client, to: &Connection, args: &AuditArgs) -> Result<(), CommandError> {
    let (tenant, stream) =
        RESERVED_TENANT.parse().ok().zip(AUDIT_STREAM.parse().ok()).expect("reserved names keep the rules");
    let from = crate::read::from(&args.from, SystemClock::new().now())?;
    let mut reader = client
        .with_tenant(tenant)
        .reader(&stream, ReadOptions { from, follow: args.follow, ..ReadOptions::default() });
    let tenant = to.tenant.as_ref().map(ToString::to_string);
    let filters = [("tenant", &tenant), ("stream", &args.stream), ("actor", &args.actor), ("act", &args.act)];
    let explained = |error: duramen_client::Error| match error.code() {
        ErrorCode::UnknownTenant | ErrorCode::UnknownStream => CommandError::failed(
            ErrorCode::UnknownStream.as_str(),
            "there is no audit trail: it begins with the first act once access.tokens is \"accept\" or \"require\"",
            "look for lines with the target `audit` in the node's log",
        ),
        _ => error.into(),
    };
    while let Some(read) = reader.next().await.map_err(explained)? {
        let mut entry: Value =
            serde_json::from_slice(&read.record.value.unwrap_or_default()).unwrap_or_default();
        if filters.iter().all(|(name, wanted)| wanted.as_ref().is_none_or(|wanted| entry[name] == *wanted)) {
            entry["offset"] = read.offset.get().into();
            output::line(&if to.as_json { entry.to_string() } else { line(&entry) })?;
        }
    }
    Ok(())
}

fn line(entry: &Value) -> String {
    let [time, actor, act, outcome] = ["time", "actor", "act", "outcome"].map(|name| text(&entry[name]));
    let more =
        ["tenant", "stream", "cursor", "restore_point", "token", "to", "count", "detail", "from", "node"];
    let more = more.into_iter().filter_map(|name| Some(format!(" {name}={}", text(entry.get(name)?))));
    format!("{time:27}  {actor:12}  {act:16}  {outcome} {}", more.collect::<String>())
}

//! The `tenant limit` command.

use bytesize::ByteSize;
use clap::Args;
use duramen_types::TenantName;
use serde_json::{Map, Value};

use crate::admin::{ADMIN_TIMEOUT, Action, call, post};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output;

#[derive(Debug, Args)]
pub struct LimitArgs {
    /// Name of the tenant.
    #[arg(value_parser = TenantName::parse)]
    name: TenantName,
    /// Maximum bytes appended per second through each node, such as 10MiB.
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    append_rate: Option<Value>,
    /// Maximum bytes read per second from each node.
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    read_rate: Option<Value>,
    /// Maximum operations per second on each node. Cursor commits, new producers, stream changes and --as-of requests count as operations.
    #[arg(long, value_name = "N", value_parser = number)]
    operation_rate: Option<Value>,
    /// Maximum number of streams.
    #[arg(long, value_name = "N", value_parser = number)]
    streams: Option<Value>,
    /// Maximum number of open calls on each node. Calls over the limit are terminated.
    #[arg(long, value_name = "N", value_parser = number)]
    calls: Option<Value>,
}

fn number(text: &str) -> Result<Value, &'static str> {
    match text {
        "none" | "default" => Ok(text.into()),
        _ => text.parse::<u64>().map(Value::from).or(Err("expected a number, none or default")),
    }
}

fn bytes(text: &str) -> Result<Value, &'static str> {
    let size = text.trim_end_matches("/s").parse::<ByteSize>();
    size.map(|size| size.as_u64().into())
        .or(number(text))
        .or(Err("expected a size such as 10MiB, none or default"))
}

pub async fn limit(to: &Connection, args: &LimitArgs) -> Result<(), CommandError> {
    let all = [
        ("append_rate", &args.append_rate),
        ("read_rate", &args.read_rate),
        ("operation_rate", &args.operation_rate),
        ("streams", &args.streams),
        ("calls", &args.calls),
    ];
    let changes: Map<_, _> =
        all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value.clone()?))).collect();
    let path = format!("/admin/tenants/{}/limits", args.name);
    let response = if changes.is_empty() {
        call(to, Action::Read, &path, ADMIN_TIMEOUT).await?.document(&path)?
    } else {
        post(to, Action::ClusterChange, &path, &changes.into()).await?
    };
    let shown = |name| match (name, response["limits"][name].as_u64()) {
        (_, None) => "none".to_owned(),
        ("append_rate" | "read_rate", Some(rate)) => format!("{}/s", ByteSize(rate)),
        (_, Some(most)) => most.to_string(),
    };
    if to.as_json {
        output::json(&response)?;
    } else {
        output::fields(all.map(|(name, _)| (name, shown(name))).into())?;
        super::show_propagation(&response)?;
    }
    super::check_propagation(&response, "some nodes may not enforce the limit")
}

//! The commands for streams, cursors, tenants and restore points.

use std::time::Duration;

use bytesize::ByteSize;
use duramen_client::{
    Client, CursorInfo, Error, ErrorCode, Page, RestorePoint, StreamInfo, TenantInfo, when,
};
use duramen_types::{HybridTime, Offset, StreamConfig, StreamName, counted};
use serde_json::{Value, json};

use crate::cli::{AsOfArg, CursorCommand, RestorePointCommand, StreamCommand};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::{history, output, read, restore};

pub const PAGE_SIZE: u32 = 1000;
/// The timeout of the request that finds out what a trim or delete will remove. That only improves the message, so it must not delay them.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn stream(client: &Client, command: &StreamCommand, to: &Connection) -> Result<(), CommandError> {
    let as_json = to.as_json;
    match command {
        StreamCommand::Create { stream, config } => {
            show_stream(&client.create_stream(stream, &config.config()).await?, as_json)
        }
        StreamCommand::Describe { stream, past } => {
            let info = match past.time()? {
                Some(time) => client.as_of(time).describe_stream(stream).await?,
                None => client.describe_stream(stream).await?,
            };
            show_stream(&info, as_json)
        }
        StreamCommand::Set { stream, change } => {
            show_stream(&client.configure_stream(stream, change.change()).await?, as_json)
        }
        StreamCommand::List { prefix, deleted: true, .. } => history::list_deleted(client, prefix, to).await,
        StreamCommand::List { prefix, past, .. } => {
            let time = past.time()?;
            let streams = all_pages(async |page: Option<String>| match time {
                Some(time) => client.as_of(time).list_streams(prefix, PAGE_SIZE, page.as_deref()).await,
                None => client.list_streams(prefix, PAGE_SIZE, page.as_deref()).await,
            })
            .await?;
            if as_json {
                return streams.iter().try_for_each(|stream| output::json(&stream_json(stream)));
            }
            let row = |stream: &StreamInfo| {
                vec![
                    output::visible(&stream.name),
                    stream.first_readable.to_string(),
                    stream.tail.to_string(),
                    ByteSize(stream.appended_bytes).to_string(),
                    stream.cursors.to_string(),
                    stream.shard.to_string(),
                    when::format(stream.last_append),
                ]
            };
            let headings = ["stream", "first", "tail", "appended", "cursors", "shard", "last append"];
            output::table(&headings, streams.iter().map(row).collect())
        }
        StreamCommand::Trim { stream, to: offset } => trim(client, stream, *offset, to).await,
        StreamCommand::Delete { stream } => delete(client, stream, to).await,
        StreamCommand::History { stream } => history::show(client, stream, to).await,
        StreamCommand::Restore(args) => restore::stream(client, args, to).await,
    }
}

async fn trim(
    client: &Client,
    stream: &StreamName,
    offset: Offset,
    to: &Connection,
) -> Result<(), CommandError> {
    let before = describe_before_change(client, stream, to).await;
    let (first, time) = client.trim_stream(stream, offset).await?;
    if to.as_json {
        let trimmed = json!({ "stream": stream.as_str(), "first_readable": first.get() });
        return output::json(&with_time(trimmed, time));
    }
    let count = before.map(|before| first.since(before.first_readable));
    if count == Some(0) {
        return output::line(&format!(
            "nothing to trim: the first readable offset of {stream} is already {first}"
        ));
    }
    let records = count.map_or_else(|| "the records".to_owned(), |count| counted(count, "record"));
    let limit = count.map(|count| format!(" --limit {count}")).unwrap_or_default();
    output::line(&format!(
        "trimmed stream {stream}: deleted {records} before offset {first}\n\
         Within the recovery window, you can still read the deleted records:\n  {}\n\
         To bring them back:\n  {}",
        suggested("read", stream, &format!("{}{limit}", as_of_just_before(time)), to),
        suggested("stream restore", stream, &format!("{} --untrim", as_of_just_before(time)), to),
    ))
}

async fn delete(client: &Client, stream: &StreamName, to: &Connection) -> Result<(), CommandError> {
    let before = describe_before_change(client, stream, to).await;
    let time = client.delete_stream(stream).await?;
    if to.as_json {
        return output::json(&with_time(json!({ "stream": stream.as_str(), "deleted": true }), time));
    }
    let contents = before.map(|before| {
        let records = counted(before.tail.since(before.first_readable), "record");
        format!(" ({records}, {})", counted(before.cursors, "cursor"))
    });
    let as_of = as_of_just_before(time);
    output::line(&format!(
        "deleted stream {stream}{}\n\
         Within the recovery window, you can still read it:\n  {}\n\
         To bring it back with its offsets, cursors and settings:\n  {}",
        contents.unwrap_or_default(),
        suggested("read", stream, &as_of, to),
        suggested("stream restore", stream, &as_of, to),
    ))
}

/// Describes a stream for the message of a trim or delete. Returns `None` for JSON output and after any error.
async fn describe_before_change(client: &Client, stream: &StreamName, to: &Connection) -> Option<StreamInfo> {
    if to.as_json {
        return None;
    }
    // Leave most of a short `--timeout` to the change itself.
    let timeout = to.timeout.map_or(DESCRIBE_TIMEOUT, |timeout| DESCRIBE_TIMEOUT.min(timeout / 4));
    tokio::time::timeout(timeout, client.describe_stream(stream)).await.ok()?.ok()
}

/// Returns the option that reads the state immediately before the change at `time`.
pub fn as_of_just_before(time: HybridTime) -> String {
    format!("--as-of {}", when::format(time.before(Duration::from_micros(1))))
}

/// Formats a command on `stream` that the user can paste.
pub fn suggested(command: &str, stream: &StreamName, options: &str, to: &Connection) -> String {
    let flags = &to.repeated_flags;
    match stream.as_str().starts_with('-') {
        true => format!("duramenctl {command} {options}{flags} -- {stream}"),
        false => format!("duramenctl {command} {stream} {options}{flags}"),
    }
}

pub async fn cursor(client: &Client, command: &CursorCommand, as_json: bool) -> Result<(), CommandError> {
    let cursors = match command {
        CursorCommand::List { stream, past } => {
            let time = past.time()?;
            all_pages(async |page: Option<String>| match time {
                Some(time) => client.as_of(time).list_cursors(stream, PAGE_SIZE, page.as_deref()).await,
                None => client.list_cursors(stream, PAGE_SIZE, page.as_deref()).await,
            })
            .await?
        }
        CursorCommand::Get { stream, cursor, past } => vec![match past.time()? {
            Some(time) => client.as_of(time).get_cursor(stream, cursor).await?,
            None => client.get_cursor(stream, cursor).await?,
        }],
        CursorCommand::Commit { stream, cursor, offset } => {
            vec![client.commit_cursor(stream, cursor, *offset).await?]
        }
        CursorCommand::Delete { stream, cursor } => {
            let time = client.delete_cursor(stream, cursor).await?;
            if as_json {
                let deleted =
                    json!({ "stream": stream.as_str(), "cursor": cursor.as_str(), "deleted": true });
                return output::json(&with_time(deleted, time));
            }
            return output::line(&format!(
                "deleted cursor {} of stream {stream}",
                output::escaped(cursor.as_str())
            ));
        }
    };
    if as_json {
        return cursors.iter().try_for_each(|cursor| output::json(&cursor_json(cursor)));
    }
    let row = |cursor: &CursorInfo| {
        vec![
            output::visible(&cursor.name),
            cursor.offset.to_string(),
            cursor.lag_records.to_string(),
            when::format_duration(whole_millis(cursor.lag)),
            when::format(cursor.committed),
        ]
    };
    let headings = ["cursor", "offset", "lag (records)", "lag (time)", "committed"];
    output::table(&headings, cursors.iter().map(row).collect())
}

/// Creates the tenant `new`, or lists all tenants if `new` is `None`.
pub async fn tenant(
    client: &Client,
    new: Option<&duramen_types::TenantName>,
    as_json: bool,
) -> Result<(), CommandError> {
    let tenants = match new {
        Some(name) => vec![client.create_tenant(name).await?],
        None => {
            all_pages(async |page: Option<String>| client.list_tenants(PAGE_SIZE, page.as_deref()).await)
                .await?
        }
    };
    if as_json {
        let tenant =
            |tenant: &TenantInfo| json!({ "tenant": tenant.name, "created": time_json(tenant.created) });
        return tenants.iter().try_for_each(|info| output::json(&tenant(info)));
    }
    let row = |tenant: &TenantInfo| vec![output::visible(&tenant.name), since(tenant.created)];
    output::table(&["tenant", "created"], tenants.iter().map(row).collect())
}

pub async fn restore_point(
    client: &Client,
    command: &RestorePointCommand,
    as_json: bool,
) -> Result<(), CommandError> {
    let (points, kept_until) = match command {
        RestorePointCommand::Create { name } => {
            let (point, kept_until) = client.create_restore_point_with_expiry(name).await?;
            (vec![point], kept_until)
        }
        RestorePointCommand::Delete { name } => {
            let time = client.delete_restore_point(name).await?;
            if as_json {
                return output::json(&with_time(json!({ "name": name, "deleted": true }), time));
            }
            return output::line(&format!("deleted restore point {name}"));
        }
        RestorePointCommand::List => (
            all_pages(async |page: Option<String>| {
                client.list_restore_points(PAGE_SIZE, page.as_deref()).await
            })
            .await?,
            None,
        ),
    };
    if as_json {
        return points.iter().try_for_each(|point| {
            let mut shown = with_time(json!({ "name": point.name }), point.time);
            if let Some(time) = kept_until {
                shown["kept_until"] = time_json(time);
            }
            output::json(&shown)
        });
    }
    let row = |point: &RestorePoint| {
        [output::visible(&point.name), when::format(point.time)]
            .into_iter()
            .chain(kept_until.map(when::format))
            .collect()
    };
    let heads: Vec<_> =
        ["restore point", "time"].into_iter().chain(kept_until.map(|_| "can be restored until")).collect();
    output::table(&heads, points.iter().map(row).collect())
}

impl AsOfArg {
    fn time(&self) -> Result<Option<HybridTime>, CommandError> {
        self.as_of.as_deref().map(read::parse_as_of).transpose()
    }
}

/// Creates a stream unless it exists.
pub async fn ensure_stream(client: &Client, stream: &StreamName) -> Result<(), Error> {
    match client.create_stream(stream, &StreamConfig::default()).await {
        Ok(_) => Ok(()),
        Err(error) if error.code() == ErrorCode::StreamExists => Ok(()),
        // If the response was lost, it is enough to check that the stream exists now.
        Err(error) if error.may_have_had_effect() => client.describe_stream(stream).await.map(|_| ()),
        Err(error) => Err(error),
    }
}

/// Creates a tenant unless it exists.
pub async fn ensure_tenant(client: &Client, tenant: &duramen_types::TenantName) -> Result<(), Error> {
    match client.create_tenant(tenant).await {
        Ok(_) => Ok(()),
        Err(error) if error.code() == ErrorCode::TenantExists => Ok(()),
        Err(error) => Err(error),
    }
}

pub async fn all_pages<T>(
    list: impl AsyncFn(Option<String>) -> Result<Page<T>, Error>,
) -> Result<Vec<T>, Error> {
    let (mut items, mut next) = (Vec::new(), None);
    loop {
        let page = list(next).await?;
        items.extend(page.items);
        match page.next {
            Some(token) => next = Some(token),
            None => return Ok(items),
        }
    }
}

fn show_stream(stream: &StreamInfo, as_json: bool) -> Result<(), CommandError> {
    if as_json {
        return output::json(&stream_json(stream));
    }
    let (set, effective) = (&stream.config, &stream.effective_config);
    let mark =
        |value: String, is_default: bool| if is_default { format!("{value} (default)") } else { value };
    let level = |level: Option<duramen_types::Acknowledgement>| text_of(&json!(level));
    output::fields(vec![
        ("stream", output::visible(&stream.name)),
        ("tenant", output::visible(&stream.tenant)),
        ("id", stream.id.to_string()),
        ("shard", stream.shard.to_string()),
        ("first readable offset", stream.first_readable.to_string()),
        ("tail", stream.tail.to_string()),
        ("bytes appended", ByteSize(stream.appended_bytes).to_string()),
        ("cursors", stream.cursors.to_string()),
        ("fenced", if stream.fenced { "yes" } else { "no" }.to_owned()),
        ("created", when::format(stream.created)),
        ("last append", when::format(stream.last_append)),
        ("acknowledgement", mark(level(effective.acknowledgement), set.acknowledgement.is_none())),
        (
            "retention by age",
            effective
                .retention
                .age_seconds
                .map_or("none".to_owned(), |seconds| when::format_duration(Duration::from_secs(seconds))),
        ),
        (
            "retention by size",
            effective.retention.bytes.map_or("none".to_owned(), |bytes| ByteSize(bytes).to_string()),
        ),
        ("archive compression", mark(text_of(&json!(effective.compression)), set.compression.is_none())),
        ("timestamps", mark(text_of(&json!(effective.timestamps)), set.timestamps.is_none())),
        ("rescue", mark(text_of(&json!(effective.rescue)), set.rescue.is_none())),
    ])
}

fn text_of(value: &Value) -> String {
    value.as_str().unwrap_or("-").to_owned()
}

fn stream_json(stream: &StreamInfo) -> Value {
    json!({
        "stream": stream.name,
        "tenant": stream.tenant,
        "id": stream.id.get(),
        "shard": stream.shard.get(),
        "first_readable": stream.first_readable.get(),
        "tail": stream.tail.get(),
        "appended_bytes": stream.appended_bytes,
        "cursors": stream.cursors,
        "fenced": stream.fenced,
        "created": time_json(stream.created),
        "last_append": time_json(stream.last_append),
        "config": stream.config,
        "effective_config": stream.effective_config,
    })
}

fn cursor_json(cursor: &CursorInfo) -> Value {
    json!({
        "cursor": cursor.name,
        "offset": cursor.offset.get(),
        "lag_records": cursor.lag_records,
        "lag_seconds": cursor.lag.as_secs_f64(),
        "committed": time_json(cursor.committed),
    })
}

pub fn time_json(time: HybridTime) -> Value {
    if time == HybridTime::ZERO { Value::Null } else { when::format(time).into() }
}

fn since(time: HybridTime) -> String {
    if time == HybridTime::ZERO { "always".to_owned() } else { when::format(time) }
}

fn with_time(mut value: Value, time: HybridTime) -> Value {
    value["time"] = time_json(time);
    value
}

fn whole_millis(duration: Duration) -> Duration {
    Duration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

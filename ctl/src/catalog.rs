//! The commands for streams, cursors, tenants and restore points.

use std::time::Duration;

use bytesize::ByteSize;
use duramen_client::{
    Client, CursorInfo, Error, ErrorCode, Page, PartitionCompaction, RestorePoint, StreamInfo, TenantInfo,
    TopicInfo, when,
};
use duramen_types::kafka::TopicConfig;
use duramen_types::{HybridTime, RescuePolicy, RetentionPolicy, StreamConfig, StreamName, counted};
use serde_json::{Value, json};

use crate::cli::{AsOfArg, CursorCommand, RestorePointCommand, StreamCommand};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::topic::{self, Totals};
use crate::{compaction, history, output, read, restore, trim};

pub const PAGE_SIZE: u32 = 1000;
/// The timeout of a description that only improves a command's message, and so must not delay the command.
pub const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn stream(client: &Client, command: &StreamCommand, to: &Connection) -> Result<(), CommandError> {
    let as_json = to.as_json;
    // Only the count of records needs this. A node of an earlier release lacks the call.
    let was_mirrored = async |topic: &TopicInfo, name: &StreamName, time| {
        let copy = tokio::time::timeout(describe_timeout(to), client.topic_copy(name, time));
        (topic.partitions > 1 || !topic.settings.is_empty())
            && matches!(copy.await, Ok(Ok(Some(copy))) if copy.topic.config.mirror_source().is_some())
    };
    let show_changed = async |topic: TopicInfo, name: &StreamName| {
        show_topic(
            &topic,
            &try_describe_compaction(client, name, to).await,
            was_mirrored(&topic, name, None).await,
            as_json,
        )
    };
    match command {
        StreamCommand::Create { stream, config } => match config.topic() {
            Some(new) => show_changed(client.create_topic(stream, &new).await?, stream).await,
            None => {
                show_topic(&client.create_stream(stream, &config.config()).await?.into(), &[], false, as_json)
            }
        },
        StreamCommand::Describe { stream, past } => {
            let time = past.time()?;
            let topic = topic::describe(client, stream, time).await?;
            show_topic(
                &topic,
                &compaction::describe(client, stream, time).await?,
                was_mirrored(&topic, stream, time).await,
                as_json,
            )
        }
        StreamCommand::Set { stream, change } => {
            // The topic is changed first, because the node is more likely to reject that part.
            let topic_change = change.topic_change();
            if let Some(topic_change) = &topic_change {
                let topic = client.configure_topic(stream, topic_change).await?;
                if change.change().is_empty() {
                    return show_changed(topic, stream).await;
                }
            }
            let info = match client.configure_stream(stream, change.change()).await {
                Err(error) if topic_change.is_some() => {
                    let advice =
                        "--partitions and --setting were applied; run the command again without them";
                    return Err(CommandError::from(error)
                        .with_unknown_outcome()
                        .with_advice(advice.to_owned()));
                }
                info => info?,
            };
            show_changed(try_describe(client, stream, to).await.unwrap_or_else(|| info.into()), stream).await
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
            topic::print_list(streams)
        }
        StreamCommand::Trim(args) => trim::run(client, args, to).await,
        StreamCommand::Delete { stream } => delete(client, stream, to).await,
        StreamCommand::History { stream } => history::show(client, stream, to).await,
        StreamCommand::Restore(args) => restore::stream(client, args, to).await,
    }
}

async fn delete(client: &Client, stream: &StreamName, to: &Connection) -> Result<(), CommandError> {
    let before = if to.as_json { None } else { try_describe(client, stream, to).await };
    let statuses =
        if before.is_some() { try_describe_compaction(client, stream, to).await } else { Vec::new() };
    let time = client.delete_stream(stream).await?;
    if to.as_json {
        return output::json(&with_time(json!({ "stream": stream.as_str(), "deleted": true }), time));
    }
    let is_topic = before.as_ref().is_some_and(|before| before.partitions > 1);
    let deleted = before.map_or_else(
        || format!("stream {stream}"),
        |before| {
            let totals = Totals::of(&before.streams);
            let contents = format!(
                "{}, {}",
                counted(totals.records(&statuses), "record"),
                counted(totals.cursors, "cursor")
            );
            match before.partitions {
                1 => format!("stream {stream} ({contents})"),
                count => format!("topic {stream} ({count} partitions, {contents})"),
            }
        },
    );
    let as_of = as_of_just_before(time);
    let (what, partition) = if is_topic { ("each partition", " --partition 0") } else { ("it", "") };
    output::line(&format!(
        "deleted {deleted}\n\
         Within the recovery window, you can still read {what}:\n  {}\n\
         To bring it back with its offsets, cursors and settings (add --keep-new if clients create it again):\n  {}",
        suggested("read", stream, &format!("{as_of}{partition}"), to),
        // The other partitions are deleted a moment later. Only a restore without a time includes the records of that moment.
        suggested("stream restore", stream, if is_topic { "" } else { &as_of }, to),
    ))
}

/// Describes a topic for the message of a change. Returns `None` after any error.
pub async fn try_describe(client: &Client, stream: &StreamName, to: &Connection) -> Option<TopicInfo> {
    tokio::time::timeout(describe_timeout(to), topic::describe(client, stream, None)).await.ok()?.ok()
}

/// Describes a topic's compaction for the message of a change. Returns an empty list after any error.
pub async fn try_describe_compaction(
    client: &Client,
    stream: &StreamName,
    to: &Connection,
) -> Vec<PartitionCompaction> {
    let statuses = tokio::time::timeout(describe_timeout(to), compaction::describe(client, stream, None));
    statuses.await.ok().and_then(Result::ok).unwrap_or_default()
}

/// Leaves most of a short `--timeout` to the command itself.
pub fn describe_timeout(to: &Connection) -> Duration {
    to.timeout.map_or(DESCRIBE_TIMEOUT, |timeout| DESCRIBE_TIMEOUT.min(timeout / 4))
}

/// Returns the option that reads the state immediately before the change at `time`.
pub fn as_of_just_before(time: HybridTime) -> String {
    format!("--as-of {}", when::format(time.before(Duration::from_micros(1))))
}

/// Formats a command on `stream` that the user can paste.
pub fn suggested(command: &str, stream: &StreamName, options: &str, to: &Connection) -> String {
    let flags = &to.repeated_flags;
    let space = if options.is_empty() { "" } else { " " };
    match stream.as_str().starts_with('-') {
        true => format!("duramenctl {command}{space}{options}{flags} -- {stream}"),
        false => format!("duramenctl {command} {stream}{space}{options}{flags}"),
    }
}

pub async fn cursor(client: &Client, command: &CursorCommand, to: &Connection) -> Result<(), CommandError> {
    let as_json = to.as_json;
    let note_partitions = async |stream: &StreamName, time: Option<HybridTime>| {
        if let Some(note) = topic::partition_note(client, stream, time, describe_timeout(to)).await {
            eprintln!("{note}");
        }
    };
    let cursors = match command {
        CursorCommand::List { stream, past } => list_cursors(client, stream, past.time()?).await?,
        CursorCommand::Get { stream, cursor, past } => {
            let time = past.time()?;
            let found = match time {
                Some(time) => client.as_of(time).get_cursor(stream, cursor).await?,
                None => client.get_cursor(stream, cursor).await?,
            };
            note_partitions(stream, time).await;
            vec![(found, None)]
        }
        CursorCommand::Commit { stream, cursor, offset } => {
            let committed = client.commit_cursor(stream, cursor, *offset).await?;
            note_partitions(stream, None).await;
            vec![(committed, None)]
        }
        CursorCommand::Delete { stream, cursor } => {
            let time = client.delete_cursor(stream, cursor).await?;
            note_partitions(stream, None).await;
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
        return cursors
            .iter()
            .try_for_each(|(cursor, partition)| output::json(&cursor_json(cursor, *partition)));
    }
    let row = |(cursor, partition): &(CursorInfo, Option<u32>)| {
        let mut row = vec![output::visible(&cursor.name)];
        row.extend(partition.map(|index| index.to_string()));
        row.extend([
            cursor.offset.to_string(),
            cursor.lag_records.to_string(),
            when::format_duration(whole_millis(cursor.lag)),
            when::format(cursor.committed),
        ]);
        row
    };
    let mut headings = vec!["cursor", "offset", "lag (records)", "lag (time)", "committed"];
    if cursors.iter().any(|(_, partition)| partition.is_some()) {
        headings.insert(1, "partition");
    }
    output::table(&headings, cursors.iter().map(row).collect())
}

/// The cursors of all partitions by name, each with its partition if the topic has several.
async fn list_cursors(
    client: &Client,
    name: &StreamName,
    time: Option<HybridTime>,
) -> Result<Vec<(CursorInfo, Option<u32>)>, Error> {
    let topic = topic::describe(client, name, time).await?;
    let mut cursors = Vec::new();
    for info in &topic.streams {
        let partition = (topic.partitions > 1).then(|| topic::partition_of(info).1);
        let stream = name.partition(partition.unwrap_or(0));
        let found = all_pages(async |page: Option<String>| match time {
            Some(time) => client.as_of(time).list_cursors(&stream, PAGE_SIZE, page.as_deref()).await,
            None => client.list_cursors(&stream, PAGE_SIZE, page.as_deref()).await,
        });
        cursors.extend(found.await?.into_iter().map(|cursor| (cursor, partition)));
    }
    cursors.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    Ok(cursors)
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
    let points = match command {
        RestorePointCommand::Create { name } => vec![client.create_restore_point_with_expiry(name).await?],
        RestorePointCommand::Delete { name } => {
            let time = client.delete_restore_point(name).await?;
            if as_json {
                return output::json(&with_time(json!({ "name": name, "deleted": true }), time));
            }
            return output::line(&format!("deleted restore point {name}"));
        }
        RestorePointCommand::List => {
            all_pages(async |page: Option<String>| {
                client.list_restore_points_with_expiry(PAGE_SIZE, page.as_deref()).await
            })
            .await?
        }
    };
    if as_json {
        return points.iter().try_for_each(|(point, kept_until)| {
            let mut shown = with_time(json!({ "name": point.name }), point.time);
            if let Some(time) = *kept_until {
                shown["kept_until"] = time_json(time);
                shown["expired"] = (time == point.time).into();
            }
            output::json(&shown)
        });
    }
    let row = |(point, kept_until): &(RestorePoint, Option<HybridTime>)| {
        let until =
            kept_until.map(|time| if time == point.time { "expired".to_owned() } else { when::format(time) });
        [output::visible(&point.name), when::format(point.time)].into_iter().chain(until).collect()
    };
    let mut heads = vec!["restore point", "time"];
    if points.iter().any(|(_, kept_until)| kept_until.is_some()) {
        heads.push("can be restored until");
    }
    output::table(&heads, points.iter().map(row).collect())
}

impl AsOfArg {
    fn time(&self) -> Result<Option<HybridTime>, CommandError> {
        self.as_of.as_deref().map(read::parse_as_of).transpose()
    }
}

/// Creates a stream unless it exists. A partition must exist, because only its topic can create it.
pub async fn ensure_stream(client: &Client, stream: &StreamName) -> Result<(), Error> {
    if stream.as_partition().is_some() {
        return client.describe_stream(stream).await.map(drop);
    }
    let config = StreamConfig::default();
    let created = match client.create_stream(stream, &config).await {
        // The request or its response was lost. A second creation is harmless.
        Err(error) if error.may_have_had_effect() => client.create_stream(stream, &config).await,
        created => created,
    };
    match created {
        Err(error) if error.code() != ErrorCode::StreamExists => Err(error),
        _ => Ok(()),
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
    let mut items = Vec::new();
    let mut next = None;
    loop {
        let page = list(next).await?;
        items.extend(page.items);
        match page.next {
            Some(token) => next = Some(token),
            None => return Ok(items),
        }
    }
}

fn show_topic(
    topic: &TopicInfo,
    statuses: &[PartitionCompaction],
    was_mirrored: bool,
    as_json: bool,
) -> Result<(), CommandError> {
    let passes = if compaction::is_relevant(topic, statuses) { statuses } else { &[] };
    let stream = &topic.streams[0];
    let totals = Totals::of(&topic.streams);
    let may_have_gaps = !passes.is_empty() || was_mirrored;
    if as_json {
        // The fields of a stream describe partition 0.
        let mut document = stream_json(stream);
        if topic.partitions > 1 || !topic.settings.is_empty() {
            document["partitions"] = topic.partitions.into();
            document["records"] = totals.records(statuses).into();
            if may_have_gaps {
                document["records_is_upper_bound"] = true.into();
            }
            document["settings"] = json!(topic.settings);
            document["streams"] = topic.streams.iter().map(stream_json).collect();
        }
        if !passes.is_empty() {
            document["compaction"] = passes.iter().map(compaction::json).collect();
        }
        return output::json(&document);
    }
    let set = &stream.config;
    let effective = &stream.effective_config;
    let mark =
        |value: String, is_default: bool| if is_default { format!("{value} (default)") } else { value };
    let level = |level: Option<duramen_types::Acknowledgement>| text_of(&json!(level));
    let settings = TopicConfig { partitions: topic.partitions, settings: topic.settings.clone() };
    let rescue = match set.rescue {
        Some(RescuePolicy::Append) if settings.is_compacted() => {
            "append (from feature level 3, a compacted topic uses separate)".to_owned()
        }
        _ => mark(text_of(&json!(effective.rescue)), set.rescue.is_none()),
    };
    let mut fields =
        vec![("stream", output::visible(&stream.name)), ("tenant", output::visible(&stream.tenant))];
    fields.extend(match topic.partitions {
        1 => vec![
            ("id", stream.id.to_string()),
            ("shard", stream.shard.to_string()),
            ("first readable offset", stream.first_readable.to_string()),
            ("tail", stream.tail.to_string()),
        ],
        count => vec![
            ("partitions", count.to_string()),
            (if may_have_gaps { "offsets" } else { "records" }, totals.records(statuses).to_string()),
        ],
    });
    fields.extend([
        ("bytes appended", ByteSize(totals.bytes).to_string()),
        ("cursors", totals.cursors.to_string()),
        ("fenced", if topic.streams.iter().any(|stream| stream.fenced) { "yes" } else { "no" }.to_owned()),
        ("created", when::format(stream.created)),
        ("last append", when::format(totals.last_append)),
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
        ("rescue", rescue),
    ]);
    if !settings.allows_deletion() && effective.retention != RetentionPolicy::default() {
        fields.push(("retention", "suspended, because cleanup.policy lacks `delete`".to_owned()));
    }
    fields.extend(compaction::fields(passes));
    fields.extend(
        topic
            .settings
            .iter()
            .map(|(name, value)| ("Kafka setting", output::visible(&format!("{name}={value}")))),
    );
    output::fields(fields)?;
    if topic.partitions > 1 {
        output::line("")?;
        topic::print_partitions(topic)?;
    }
    Ok(())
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

fn cursor_json(cursor: &CursorInfo, partition: Option<u32>) -> Value {
    let mut document = json!({
        "cursor": cursor.name,
        "offset": cursor.offset.get(),
        "lag_records": cursor.lag_records,
        "lag_seconds": cursor.lag.as_secs_f64(),
        "committed": time_json(cursor.committed),
    });
    if let Some(partition) = partition {
        document["partition"] = partition.into();
    }
    document
}

pub fn time_json(time: HybridTime) -> Value {
    if time == HybridTime::ZERO { Value::Null } else { when::format(time).into() }
}

fn since(time: HybridTime) -> String {
    if time == HybridTime::ZERO { "always".to_owned() } else { when::format(time) }
}

pub fn with_time(mut value: Value, time: HybridTime) -> Value {
    value["time"] = time_json(time);
    value
}

fn whole_millis(duration: Duration) -> Duration {
    Duration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

//! The `group` commands.

use std::collections::BTreeMap;

use duramen_client::{
    Client, ErrorCode, GroupDescription, GroupFilter, GroupInfo, GroupReset, MemberInfo, ResetOptions, when,
};
use duramen_text::shell::quoted;
use duramen_types::{CursorName, HybridTime, counted};
use serde_json::json;

use crate::catalog::{PAGE_SIZE, all_pages};
use crate::cli::{GroupCommand, ResetArgs};
use crate::confirm::confirm;
use crate::connection::Connection;
use crate::error::{CommandError, OLD_NODE_ADVICE};
use crate::output::{self, visible};

type Result<T = ()> = std::result::Result<T, CommandError>;

pub async fn run(client: &Client, command: &GroupCommand, to: &Connection) -> Result {
    match command {
        GroupCommand::List { topic, since } => {
            let mut filter = GroupFilter::default();
            filter.topic.clone_from(topic);
            filter.since = *since;
            let list = all_pages(async |page: Option<String>| {
                client.list_groups(&filter, PAGE_SIZE, page.as_deref()).await
            });
            print_list(&request(to, false, list).await?, since.is_some(), to.as_json)
        }
        GroupCommand::Describe { group } => {
            print_group(&request(to, false, client.describe_group(group)).await?, to.as_json)
        }
        GroupCommand::Reset(args) => reset(client, args, to).await,
        GroupCommand::Delete { group } => {
            let time = request(to, true, client.delete_group(group)).await?;
            if to.as_json {
                return output::json(&json!({ "name": group, "undo_as_of": when::format(time) }));
            }
            let undo = undo_command(group, time, &ResetOptions::default(), to);
            output::line(&format!(
                "deleted group {}\nTo bring its offsets back:\n  {undo}",
                visible(group.as_str())
            ))
        }
    }
}

async fn request<T>(
    to: &Connection,
    is_change: bool,
    call: impl Future<Output = std::result::Result<T, duramen_client::Error>>,
) -> Result<T> {
    crate::request(to, is_change, call).await.map_err(|error| {
        error
            .with_advice_for(ErrorCode::Unimplemented, "upgrade all nodes to release 0.4.0")
            .with_advice_for(
                ErrorCode::UnknownCursor,
                "check the name with `duramenctl group list`, and any time that you gave",
            )
            .with_advice_for(ErrorCode::Internal, OLD_NODE_ADVICE)
            .with_advice_for(
                ErrorCode::InvalidArgument,
                "`duramenctl group describe` shows the group's members and topics",
            )
            .with_advice_for(
                ErrorCode::UnknownOutcome,
                "run the command again before you start the consumers",
            )
    })
}

async fn reset(client: &Client, args: &ResetArgs, to: &Connection) -> Result {
    let name = visible(args.group.as_str());
    let mut options = ResetOptions::default();
    options.topics.clone_from(&args.topic);
    options.partitions.clone_from(&args.partition);
    options.dry_run = args.dry_run || !args.yes;
    let mut reset =
        request(to, !options.dry_run, client.reset_group(&args.group, args.to.target(), &options)).await?;
    if !to.as_json {
        print_changes(&reset)?;
    }
    if options.dry_run && !args.dry_run {
        if reset.member_count > 0 {
            let advice = "stop them first; `duramenctl group describe` lists them";
            return Err(CommandError::failed(
                "invalid_argument",
                format!("group {name} has members"),
                advice,
            ));
        }
        confirm("reset", &format!("Reset group {name}, so that it will {}?", effect(&reset)))?;
        options.dry_run = false;
        let plan = reset;
        reset = request(to, true, client.reset_group(&args.group, args.to.target(), &options)).await?;
        if !to.as_json && (reset.partitions != plan.partitions || reset.warnings != plan.warnings) {
            output::line("The offsets have changed since the plan:")?;
            print_changes(&reset)?;
        }
    }
    if to.as_json {
        let mut document = json!(reset);
        document["dry_run"] = json!(args.dry_run);
        document["undo_as_of"] = json!(reset.undo_as_of.map(when::format));
        return output::json(&document);
    }
    let Some(time) = reset.undo_as_of else {
        return output::line(&format!("dry run: the group would {}", effect(&reset)));
    };
    output::line(&format!("reset group {name}: it will {}", effect(&reset)))?;
    if reset.partitions.iter().any(|change| change.before.is_some()) {
        output::line(&format!("To undo this:\n  {}", undo_command(&args.group, time, &options, to)))?;
    }
    Ok(())
}

fn effect(reset: &GroupReset) -> String {
    format!("read {} again and skip {}", counted(reset.replayed_records, "record"), reset.skipped_records)
}

fn undo_command(group: &CursorName, time: HybridTime, options: &ResetOptions, to: &Connection) -> String {
    let mut words = vec![format!("--as-of {}{}", when::format(time), to.repeated_flags)];
    words.extend(options.topics.iter().map(|topic| format!("--topic={topic}")));
    words.extend(options.partitions.iter().map(|index| format!("--partition={index}")));
    if group.as_str().starts_with('-') {
        words.push("--".to_owned());
    }
    format!("duramenctl group reset {} {}", words.join(" "), quoted(&visible(group.as_str())))
}

fn print_changes(reset: &GroupReset) -> Result {
    let changed = reset.partitions.iter().filter(|change| change.before != Some(change.after));
    let rows = Vec::from_iter(changed.map(|change| {
        vec![
            change.topic.clone(),
            change.partition.to_string(),
            cell(change.before),
            change.after.to_string(),
        ]
    }));
    let unchanged = reset.partitions.len() - rows.len();
    if !rows.is_empty() {
        output::table(&["topic", "partition", "old offset", "new offset"], rows)?;
    }
    if unchanged > 0 {
        output::line(&format!("The offset stays the same in {}.", counted(unchanged, "partition")))?;
    }
    reset.warnings.iter().for_each(|warning| eprintln!("warning: {}", visible(warning)));
    if reset.member_count > 0 {
        eprintln!(
            "warning: the reset is rejected while the group has its {}",
            counted(reset.member_count, "member")
        );
    }
    Ok(())
}

fn print_list(groups: &[GroupInfo], has_consumed: bool, as_json: bool) -> Result {
    if as_json {
        return groups.iter().try_for_each(|group| output::json(&json!(group)));
    }
    if groups.is_empty() {
        eprintln!("no consumer groups; for native consumers, see `duramenctl cursor list`");
        return Ok(());
    }
    let row = |group: &GroupInfo| {
        let last = match group.consumed_records {
            Some(count) => count.to_string(),
            None if has_consumed => "unknown".to_owned(),
            None => group.topics.join(", "),
        };
        vec![visible(&group.name), group.state.clone(), group.member_count.to_string(), lag(group), last]
    };
    output::table(
        &["group", "state", "members", "lag", if has_consumed { "consumed" } else { "topics" }],
        groups.iter().map(row).collect(),
    )
}

fn print_group(found: &GroupDescription, as_json: bool) -> Result {
    let GroupDescription { group, assignor, members, partitions, .. } = found;
    if as_json {
        let mut document = json!(found);
        for (index, partition) in partitions.iter().enumerate() {
            document["partitions"][index]["committed"] = json!(partition.committed.map(when::format));
        }
        return output::json(&document);
    }
    let mut fields = vec![
        ("group", visible(&group.name)),
        ("state", group.state.clone()),
        ("protocol", visible(&group.protocol_type)),
        ("assignor", visible(assignor)),
        ("members", group.member_count.to_string()),
        ("total lag", lag(group)),
    ];
    fields.retain(|(_, value)| !value.is_empty());
    output::fields(fields)?;
    if !members.is_empty() {
        output::line("")?;
        output::table(
            &["member", "client id", "host", "assignment"],
            members.iter().map(member_row).collect(),
        )?;
    }
    let clients = BTreeMap::from_iter(members.iter().map(|member| (&member.id, &member.client_id)));
    let rows = partitions.iter().map(|found| {
        let client = found.member.as_ref().and_then(|id| clients.get(id));
        vec![
            found.topic.clone(),
            found.partition.to_string(),
            cell(found.offset),
            found.tail.to_string(),
            cell(found.lag_records),
            cell(found.committed.map(when::format)),
            cell(client),
        ]
    });
    output::line("")?;
    output::table(&["topic", "partition", "offset", "tail", "lag", "committed", "client id"], rows.collect())
}

fn member_row(member: &MemberInfo) -> Vec<String> {
    let topics =
        member.assignment.iter().map(|(topic, partitions)| format!("{topic}: {}", ranges(partitions)));
    let id = member
        .instance_id
        .as_ref()
        .map_or_else(|| member.id.clone(), |instance| format!("{instance} (static)"));
    vec![visible(&id), visible(&member.client_id), visible(&member.host), Vec::from_iter(topics).join("; ")]
}

/// Writes ascending numbers as in `0-3, 7`.
fn ranges(numbers: &[u32]) -> String {
    let runs = numbers.chunk_by(|one, next| one + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    Vec::from_iter(runs).join(", ")
}

/// The total lag, with the records that it leaves out.
fn lag(group: &GroupInfo) -> String {
    let mut text = cell(group.lag_records);
    if group.uncommitted_partitions > 0 {
        text += &format!(" (no offset in {})", counted(group.uncommitted_partitions, "partition"));
    }
    if group.trimmed_records > 0 {
        text += &format!(" ({} trimmed)", counted(group.trimmed_records, "unread record"));
    }
    text
}

fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| visible(&value.to_string()))
}

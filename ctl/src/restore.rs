//! `stream restore` and `tenant restore`.

mod counts;
mod print;
mod undo;

use duramen_client::{
    Client, ErrorCode, RestoreOptions, StreamRestore, TenantRestore, TenantRestoreOptions, when,
};
use duramen_text::progress::CountDisplay;
use duramen_types::{HybridTime, RestoreMode, RestoreState, StreamName, counted};

pub use self::counts::Counts;
use self::counts::discarded;
pub use self::print::{DRY_RUN_NOTICE, requested_mode, restore_json, settings};
use crate::catalog::{PAGE_SIZE, all_pages, suggested};
use crate::cli::{RestoreArgs, StreamRestoreArgs, TenantRestoreArgs};
use crate::confirm::confirm;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::{output, read, request};

type Result<T = ()> = std::result::Result<T, CommandError>;

pub async fn stream(client: &Client, args: &StreamRestoreArgs, to: &Connection) -> Result {
    let Some(stream) = &args.stream else {
        let list = all_pages(async |page: Option<String>| {
            client.list_stream_restores(PAGE_SIZE, page.as_deref()).await
        });
        let running = request(to, false, list).await?;
        return print::list(&running, &Counts::look_up(client, &running, to).await, to.as_json);
    };
    let restore = match (args.status, args.cancel) {
        (true, _) => request(to, false, client.stream_restore(stream, None)).await,
        (_, true) => request(to, true, client.cancel_stream_restore(stream, None)).await,
        _ => return start(client, stream, args, to).await,
    };
    let advice = "list the running restores with `duramenctl stream restore --status`; a copy is listed under its new name";
    let restore = restore.map_err(|error| error.with_advice_for(ErrorCode::UnknownStream, advice))?;
    print::status(&restore, &Counts::look_up(client, [&restore], to).await, to.as_json)
}

async fn start(client: &Client, stream: &StreamName, args: &StreamRestoreArgs, to: &Connection) -> Result {
    let mut options = RestoreOptions::default();
    options.as_of = target_time(client, &args.common, to).await?;
    let modes = [
        (args.revert, RestoreMode::Revert),
        (args.replace, RestoreMode::Replace),
        (args.untrim, RestoreMode::Untrim),
    ];
    options.mode = modes.into_iter().find_map(|(is_given, mode)| is_given.then_some(mode));
    options.new_name = args.new_name.clone();
    options.from_offset = args.from;
    options.rate = args.common.rate;
    options.keep_new = args.keep_new;
    options.partitioner = args.partitioner;
    options.restore_cursors = args.restore_cursors;
    options.linked = args.linked;
    options.split_transactions = args.split_transactions;
    let must_confirm = (args.revert || args.replace) && !args.common.yes;
    options.dry_run = args.common.dry_run || must_confirm;
    let send = async |options: &RestoreOptions| {
        request(to, !options.dry_run, client.restore_stream(stream, options))
            .await
            .map_err(|error| advise(error, args))
    };
    let mut plan = send(&options).await?;
    if !to.as_json {
        print::plan(&plan, &Counts::of_plan(client, &plan, to).await)?;
    }
    if !args.common.dry_run {
        if plan.restore.state == RestoreState::Planned {
            confirm(
                "restore",
                &format!(
                    "Roll stream {stream} back and discard {}{}?",
                    discarded(&plan.restore),
                    if print::is_linked(&plan) { ", with the linked topics and groups" } else { "" }
                ),
            )?;
            let latest = send(&options).await?.restore;
            if latest.discarded != plan.restore.discarded {
                confirm(
                    "restore",
                    &format!(
                        "The stream has changed meanwhile. Discard {}, and any further ones?",
                        discarded(&latest)
                    ),
                )?;
            }
            options.dry_run = false;
            plan = send(&options).await?;
        }
        if !args.common.no_wait {
            wait(client, [&mut plan.restore].into_iter().chain(&mut plan.rescued).collect(), to).await?;
        }
    }
    let undo_time = undo::time(client, &plan.restore, to).await;
    print::outcome(&plan, &Counts::of_plan(client, &plan, to).await, undo_time, args, to)?;
    [&plan.restore].into_iter().chain(&plan.rescued).try_for_each(|restore| check_state(restore, to))
}

fn advise(error: CommandError, args: &StreamRestoreArgs) -> CommandError {
    let taken = match args.new_name {
        Some(_) => "choose another name with --as",
        None if args.keep_new => {
            "see the running or last restore with --status, or restore a copy with --as NEW"
        }
        None if args.revert || args.replace || args.untrim => {
            "check the running restore with --status, or end it with --cancel"
        }
        None => {
            "to discard bad records, use --revert --as-of TIME; if clients have created a deleted stream again, add --keep-new; \
             otherwise restore a copy with --as NEW, or roll it back with --replace; `duramenctl stream history` shows the times"
        }
    };
    let unknown = "look for the stream with `duramenctl stream list --deleted` or `duramenctl stream list --as-of TIME`";
    error
        .with_advice_for(ErrorCode::StreamExists, taken)
        .with_advice_for(ErrorCode::UnknownStream, unknown)
        .with_advice_for(
            ErrorCode::UnknownOutcome,
            "the restore may have begun, so check with --status before you retry",
        )
}

pub async fn tenant(client: &Client, args: &TenantRestoreArgs, to: &Connection) -> Result {
    let client = &client.with_tenant(args.name.clone());
    let mut options = TenantRestoreOptions::default();
    options.as_of = target_time(client, &args.common, to).await?;
    options.deleted_since = args.deleted_since.as_deref().map(read::parse_as_of).transpose()?;
    options.prefix = args.prefix.clone();
    options.rate = args.common.rate;
    // Without a time, this also brings back streams that were deleted on purpose weeks ago.
    let must_confirm = options.as_of.or(options.deleted_since).is_none() && !args.common.yes;
    options.dry_run = args.common.dry_run || must_confirm;
    let mut all = restore_all_pages(client, &options, to).await?;
    if !args.common.dry_run && !all.restores.is_empty() {
        if must_confirm {
            if !to.as_json {
                print::tenant(&all, &Counts::look_up(client, &all.restores, to).await, false)?;
            }
            confirm("restore", &format!("Undelete {}?", counted(all.restores.len() as u64, "stream")))?;
            options.dry_run = false;
            all = restore_all_pages(client, &options, to).await?;
        }
        if !args.common.no_wait {
            wait(client, all.restores.iter_mut().collect(), to).await?;
        }
    }
    print::tenant(&all, &Counts::look_up(client, &all.restores, to).await, to.as_json)?;
    if args.common.dry_run && !to.as_json {
        output::line(print::DRY_RUN_NOTICE)?;
    }
    let has_failed =
        |restore: &&StreamRestore| matches!(restore.state, RestoreState::Stalled | RestoreState::Cancelled);
    match all.skipped.len() + all.restores.iter().filter(has_failed).count() {
        0 => Ok(()),
        failed => Err(CommandError::failed(
            "incomplete",
            format!("{} could not be restored", counted(failed as u64, "stream")),
            format!(
                "check each one with `duramenctl stream history NAME --tenant {}`, and use `stream restore` \
                 with --keep-new or --as-of",
                args.name
            ),
        )),
    }
}

async fn restore_all_pages(
    client: &Client,
    options: &TenantRestoreOptions,
    to: &Connection,
) -> Result<TenantRestore> {
    let mut all = TenantRestore::default();
    loop {
        let page =
            match request(to, !options.dry_run, client.restore_tenant(options, all.next.as_deref())).await {
                Err(error) if !options.dry_run && !all.restores.is_empty() => {
                    return Err(error.with_unknown_outcome().with_advice(
                        "some restores have begun; run the command again to start the others".to_owned(),
                    ));
                }
                page => page?,
            };
        all.restores.extend(page.restores);
        all.skipped.extend(page.skipped);
        all.warnings.extend(page.warnings);
        all.next = page.next;
        if all.next.is_none() {
            return Ok(all);
        }
    }
}

async fn target_time(client: &Client, args: &RestoreArgs, to: &Connection) -> Result<Option<HybridTime>> {
    let Some(name) = &args.restore_point else {
        return args.as_of.as_deref().map(read::parse_as_of).transpose();
    };
    let list =
        all_pages(async |page: Option<String>| client.list_restore_points(PAGE_SIZE, page.as_deref()).await);
    match request(to, false, list).await?.into_iter().find(|point| point.name == name.as_str()) {
        Some(point) => Ok(Some(point.time)),
        None => Err(CommandError::failed(
            ErrorCode::UnknownRestorePoint.as_str(),
            format!("restore point {name} does not exist"),
            "check the name with `duramenctl restore-point list`",
        )),
    }
}

/// Shows the progress until no restore is running, and updates each restore.
async fn wait(client: &Client, restores: Vec<&mut StreamRestore>, to: &Connection) -> Result {
    let progress = CountDisplay::new("copied", "offsets", to.as_json);
    let total = restores.iter().map(|restore| restore.offsets.end.since(restore.offsets.start)).sum();
    let mut completed = 0;
    let advice = format!(
        "the cluster continues the restore; check it with `duramenctl stream restore --status --tenant {}`, or end it with --cancel",
        client.tenant()
    );
    let watch = async {
        for restore in restores {
            progress.set_label(restore.stream.to_string());
            let show = |restore: &StreamRestore| {
                progress.show(completed + restore.position.since(restore.offsets.start), total)
            };
            *restore = client.wait_for_restore(restore, show).await?;
            completed += restore.offsets.end.since(restore.offsets.start);
        }
        Ok(())
    };
    let result: Result = tokio::select! {
        result = watch => result,
        Ok(()) = tokio::signal::ctrl_c() => Err(CommandError::failed("interrupted", "stopped waiting for the restore", "")),
    };
    result.map_err(|error| error.with_unknown_outcome().with_advice(advice))
}

/// Fails if the restore has stalled or was cancelled.
fn check_state(restore: &StreamRestore, to: &Connection) -> Result {
    let stream = &restore.stream;
    match (restore.state, &restore.error) {
        (RestoreState::Cancelled, Some(error)) => {
            let what = format!("the restore of stream {stream} was cancelled: {}", output::escaped(error));
            Err(CommandError::failed("cancelled", what, "the stream is unchanged"))
        }
        (RestoreState::Cancelled, _) => {
            let what = format!(
                "the restore of stream {stream} was cancelled at {}",
                when::format(restore.ended.unwrap_or_default())
            );
            Err(CommandError::failed("cancelled", what, "see `duramenctl audit` for who cancelled it"))
        }
        (_, Some(error)) => {
            let advice = format!(
                "fix the cause, and the restore resumes by itself; until then appends are rejected, unless you run `{}`",
                suggested("stream restore", stream, "--cancel", to)
            );
            let what = format!("the restore of stream {stream} has stalled: {}", output::escaped(error));
            Err(CommandError::failed("stalled", what, "").with_unknown_outcome().with_advice(advice))
        }
        _ => Ok(()),
    }
}

//! The `kafka` command.

mod archived;

use std::rc::Rc;

use clap::Args;
use duramen_archive::{BranchView, Store};
use duramen_mirror::{Error as MirrorError, RestoreArgs, RestoreCommand};
use duramen_restore::{Streams, Target, past};
use duramen_text::escape::escaped;
use duramen_text::when;
use duramen_types::{HybridTime, TenantName};

use self::archived::ArchivedMirrors;
use super::args::BranchArg;
use super::{
    CommandError, CommandOutcome, EXIT_FAILED, EXIT_USAGE, branch_selection, exit_code, print, prompt,
};

const HOLD_REASON: &str = "being restored into Kafka";
const HELP: &str = "\
The command needs no node, and changes nothing in the archive. Repeat it to continue an interrupted restore. The exit code is 1 if another \
producer has written to a topic meanwhile.

Examples:
  duramen-restore kafka new.properties '*' --acls --keep-offsets --archive s3://bucket/kafka
  duramen-restore kafka client.properties orders --as-of -2h --as orders-old --no-groups";

/// Restore the topics, groups and ACLs that a mirror has backed up into a Kafka cluster, and verify them
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct KafkaArgs {
    #[command(flatten)]
    restore: RestoreArgs,
    /// Point in time to restore: RFC 3339 with a time zone, or relative such as -15m [default: the archive's recovery point]
    #[arg(long, visible_alias = "target-time", value_name = "TIME", allow_hyphen_values = true)]
    as_of: Option<String>,
    /// Tenant of the mirror
    #[arg(long, value_name = "NAME", default_value = "default")]
    tenant: TenantName,
    #[command(flatten)]
    on: BranchArg,
}

pub(super) async fn run(
    store: &Store,
    args: &KafkaArgs,
    now: HybridTime,
    as_json: bool,
) -> Result<CommandOutcome, CommandError> {
    let time = args.as_of.as_deref().map(|text| when::parse(text, now)).transpose();
    let time = time.map_err(|error| CommandError::usage(format!("--as-of: {error}")))?;
    let target = time.map_or(Target::Latest, Target::Time);
    let streams = Streams::Tenant(args.tenant.clone());
    let branch = branch_selection::for_export(store, &args.on, &target, &streams, false).await?.branch;
    let restore = async {
        let backup = ArchivedMirrors::new(BranchView::open(store, &branch).await?, args.tenant.clone());
        restore(args, backup, time.zip(args.as_of.clone()), as_json).await
    };
    past::under_hold(store, &branch, HOLD_REASON, Box::pin(restore)).await??;
    Ok(CommandOutcome::Done)
}

async fn restore(
    args: &KafkaArgs,
    backup: ArchivedMirrors,
    as_of: Option<(HybridTime, String)>,
    as_json: bool,
) -> Result<(), CommandError> {
    let mut command =
        RestoreCommand::plan(&args.restore, Rc::new(backup), as_of).await.map_err(|error| failure(&error))?;
    if !as_json {
        print::out(&format!("{}\n", command.plan_text()))?;
    }
    if let Some(question) = command.question() {
        let advice = "this restore needs confirmation; check the plan, and add --yes".to_owned();
        let reply = prompt::ask(&format!("{question} [y/N] "), advice)?;
        if !matches!(reply.to_lowercase().as_str(), "y" | "yes") {
            return Err(CommandError::Other(
                EXIT_FAILED,
                "the restore was not confirmed; nothing was changed".to_owned(),
            ));
        }
    }
    if let Err(error) = command.run(as_json).await {
        let message = format!("{error}; {}", command.advice_after(&error));
        return Err(CommandError::Unfinished(escaped(&message).into_owned()));
    }
    let lines = if as_json {
        Vec::from_iter(command.documents().iter().map(ToString::to_string))
    } else {
        vec![command.result_text()]
    };
    print::out(&format!("{}\n", lines.join("\n")))?;
    command.check_result().map_err(|error| failure(&error))
}

fn failure(error: &MirrorError) -> CommandError {
    let code = match error {
        MirrorError::Backup { cause, .. } => {
            return CommandError::Other(
                cause.downcast_ref().map_or(EXIT_FAILED, exit_code),
                cause.to_string(),
            );
        }
        MirrorError::Config(_) => EXIT_USAGE,
        _ => EXIT_FAILED,
    };
    // It may quote a broker.
    CommandError::Other(code, escaped(&format!("{error}; {}", error.code_and_advice().1)).into_owned())
}

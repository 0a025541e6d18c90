//! The `branch` command and its subcommands.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use duramen_archive::second_archive::{CopyState, attached};
use duramen_archive::{Branch, Owner, Store};
use duramen_restore::{
    BranchOptions, DeletedBranch, DeletionError, DeletionPlan, Listing, deleted_branch, undelete_branch,
};
use duramen_text::when;
use duramen_types::{BranchName, HybridTime};
use serde::Serialize;
use serde_json::json;

use super::args::{BranchArg, CommonArgs, TargetArgs, Verbosity, is_list_word};
use super::commands::{TARGET_OPTIONS, archive, left_out, optional_target};
use super::print::{self, PlanDetails, line};
use super::topics::{self, WithTopics};
use super::{CommandError, CommandOutcome, EXIT_FAILED, EXIT_NOT_COVERED, branch_selection, help};

type Result<T = CommandOutcome> = std::result::Result<T, CommandError>;

/// Create a branch at a point in time (point-in-time recovery), or list, delete and undelete branches
#[derive(Debug, Args)]
#[command(after_help = help::BRANCH, args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct BranchArgs {
    #[command(subcommand)]
    pub command: Option<BranchCommand>,
    #[command(flatten)]
    pub create: CreateArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BranchCommand {
    /// Create a branch at a point in time, without copying data
    #[command(after_help = help::BRANCH_CREATE)]
    Create(CreateArgs),
    /// List branches, with their restorable time ranges and named restore points
    #[command(visible_alias = "ls", after_help = help::BRANCH_LIST)]
    List {
        #[command(flatten)]
        verbosity: Verbosity,
    },
    /// Mark a branch as deleted, so that archive expiry frees its segments
    #[command(after_help = help::BRANCH_DELETE)]
    Delete {
        /// Branch to delete
        name: BranchName,
        /// The branch's name again, instead of the prompt for a branch that is kept, or that a cluster has owned
        #[arg(long, value_name = "NAME")]
        confirm: Option<String>,
        /// Check the deletion and print its effect, without writing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Undo the deletion of a branch whose segments have not expired yet
    #[command(after_help = help::BRANCH_UNDELETE)]
    Undelete {
        /// Branch to undelete
        name: BranchName,
        /// Check that the branch can be undeleted, without writing anything
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    on: BranchArg,
    /// Name of the new branch [default: the source branch's name and the restore time]
    pub name: Option<BranchName>,
    #[command(flatten)]
    pub target: TargetArgs,
    /// Keep this point in time until the branch is deleted: no node can start on the branch
    #[arg(long, requires = "name")]
    keep: bool,
    /// Print the plan without writing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub verbosity: Verbosity,
}

pub(super) async fn run(store: &Store, common: &CommonArgs, args: BranchArgs, now: HybridTime) -> Result {
    match args.command {
        None => {
            if let Some(name) = args.create.name.as_ref().filter(|name| is_list_word(name)) {
                eprintln!(
                    "warning: `{name}` is used as the name of a new branch, because a restore target was given. To list the branches, \
                     run `duramen-restore branch {name}` without a target. To undo this, run `duramen-restore branch delete {name}`"
                );
            }
            create(store, common, args.create, now).await
        }
        Some(BranchCommand::Create(args)) => create(store, common, args, now).await,
        Some(BranchCommand::List { verbosity }) => list(store, common, verbosity).await,
        Some(BranchCommand::Delete { name, confirm, dry_run }) => {
            // `--branch` can't be combined with a subcommand, so this is DURAMEN_BRANCH or `main`.
            let plan = DeletionPlan::new(store, &name, &args.create.on.branch).await.map_err(failure)?;
            delete(store, common, &plan, confirm, dry_run).await
        }
        Some(BranchCommand::Undelete { name, dry_run }) => {
            let was_deleted = undelete_branch(store, &name, dry_run).await.map_err(failure)?;
            let report = json!({ "branch": name, "was_deleted": was_deleted, "dry_run": dry_run });
            print::show(common, &report, || match (was_deleted, dry_run) {
                (false, _) => format!("branch {name} is not deleted; nothing was changed\n"),
                (true, true) => format!("branch {name} can be undeleted; nothing was changed (dry run)\n"),
                (true, false) => format!("undeleted branch {name}\n"),
            })?;
            Ok(CommandOutcome::Done)
        }
    }
}

async fn create(store: &Store, common: &CommonArgs, args: CreateArgs, now: HybridTime) -> Result {
    let CreateArgs { on, name, target, keep, dry_run, verbosity } = args;
    let target = optional_target(&target, now)?.ok_or_else(|| missing_target(name.as_ref()))?;
    if keep && name.as_ref().is_some_and(Branch::is_copy) {
        return Err(CommandError::usage(format!(
            "a branch whose name begins with `{}` expires; choose another name for --keep",
            Branch::COPY
        )));
    }
    let options = BranchOptions { dry_run, ..BranchOptions::default() };
    let parent = branch_selection::for_write(store, &on, "branching").await?;
    let parent = branch_selection::at_target(store, &on, parent, &target).await?;
    let (report, view) =
        duramen_restore::branch_and_parent(store, &parent, name.as_ref(), &target, &options).await?;
    if keep && !dry_run {
        Owner::claim(store, &report.branch, Owner::KEPT).await.map_err(duramen_restore::Error::from)?;
    }
    let mut details =
        PlanDetails { verbosity, left_out: left_out(&view, common, &report.plan).await, content: None };
    // Branching is fast regardless of the data size. Counting the content is not, so do it only on request.
    if verbosity.verbose {
        details.content = duramen_restore::content(&view, &report.plan).await.ok();
    }
    let topic_disagreements = topics::check(store, &report.plan).await;
    print::show(common, &WithTopics { report: &report, topic_disagreements }, || {
        if keep && !dry_run {
            return print::kept_branch(&report, &details);
        }
        let mut text = print::branch(&report, &details, &archive(common, &report.plan), dry_run);
        if name.is_some() && !Branch::is_copy(&report.branch) {
            line!(
                text,
                "note: a node changes its branch, even if clients only read. To keep this point in time instead, add --keep, and inspect \
                 it with `export` or `hydrate --copy`"
            );
        }
        text
    })?;
    Ok(CommandOutcome::Done)
}

/// The error for a new branch without a target. A name that was probably meant as a subcommand gets no advice to add a target, because
/// that would create a branch of this name.
fn missing_target(name: Option<&BranchName>) -> CommandError {
    let advice = match name.map(BranchName::as_str) {
        Some("remove" | "rm" | "drop") => {
            Some("to delete a branch, run `duramen-restore branch delete NAME`")
        }
        Some("show" | "describe" | "info" | "status") => {
            Some("to see the branches, run `duramen-restore list`")
        }
        Some("add" | "new") => {
            Some("to create a branch, run `duramen-restore branch create NAME --target-time TIME`")
        }
        _ => None,
    };
    if let Some((name, advice)) = name.zip(advice) {
        return CommandError::usage(format!("`branch` has no subcommand `{name}`; {advice}"));
    }
    let branch = name.map_or_else(|| "a branch".to_owned(), |name| format!("a branch named `{name}`"));
    CommandError::usage(format!(
        "creating {branch} needs a restore target; use {TARGET_OPTIONS}. To see the existing branches, run `duramen-restore list`"
    ))
}

pub(super) async fn list(store: &Store, common: &CommonArgs, verbosity: Verbosity) -> Result {
    #[derive(Serialize)]
    struct Report {
        #[serde(flatten)]
        listing: Listing,
        deleted: Vec<DeletedBranch>,
        /// Present in a second archive that still follows its source.
        #[serde(skip_serializing_if = "Option::is_none")]
        copy: Option<CopyState>,
    }
    let listing = duramen_restore::list(store).await?;
    let mut report = Report { listing, deleted: Vec::new(), copy: attached(store).await? };
    for branch in &mut report.listing.branches {
        match deleted_branch(store, &branch.name).await {
            Ok(deleted) => report.deleted.extend(deleted),
            Err(error) if error.is_retryable() => return Err(error.into()),
            Err(error) => branch.problems.push(error.to_string()),
        }
    }
    print::show(common, &report, || {
        let copy =
            report.copy.as_ref().map(|state| format!("copy of {}\n", state.summary(store.clock().now())));
        copy.unwrap_or_default() + &print::listing(&report.listing, &report.deleted, verbosity)
    })?;
    Ok(CommandOutcome::Done)
}

async fn delete(
    store: &Store,
    common: &CommonArgs,
    plan: &DeletionPlan,
    confirm: Option<String>,
    dry_run: bool,
) -> Result {
    let name = &plan.result.branch;
    let confirmed = match confirm {
        None if plan.result.was_owned && !plan.already_deleted && !dry_run => Some(ask_for_name(plan)?),
        given => given,
    };
    if confirmed.is_some_and(|confirmed| confirmed.trim() != name.as_str()) {
        return Err(CommandError::usage(format!(
            "the confirmation doesn't match the name {name}; nothing was changed"
        )));
    }
    if !dry_run {
        plan.execute(store).await.map_err(failure)?;
    }
    let mut report = json!(plan);
    report["dry_run"] = dry_run.into();
    print::show(common, &report, || {
        let mut text = String::new();
        match (plan.already_deleted, dry_run) {
            (true, _) => {
                line!(text, "branch {name} was already deleted at {}", when::format(plan.result.deleted))
            }
            (false, true) => line!(text, "would delete branch {name}; nothing was changed (dry run)"),
            (false, false) => line!(text, "deleted branch {name}"),
        }
        line!(text, "  {}", print::deletion_effect(&plan.result));
        line!(text, "  to undo the deletion: duramen-restore branch undelete {name}");
        text
    })?;
    Ok(CommandOutcome::Done)
}

fn ask_for_name(plan: &DeletionPlan) -> Result<String> {
    let name = &plan.result.branch;
    let last = when::format(plan.last_entry);
    let (warning, first) = if plan.is_kept {
        (format!("branch {name} keeps a point in time (the last entry is from {last})"), "")
    } else {
        let warning = format!(
            "a cluster has owned branch {name}, and its nodes may still be running (the last entry is from {last})"
        );
        (warning, "stop those nodes, and ")
    };
    let advice = format!("{warning}. Nothing was changed; {first}add --confirm {name}");
    super::prompt::ask(&format!("warning: {warning}.\nType the branch's name to delete it: "), advice)
}

fn failure(error: DeletionError) -> CommandError {
    match error {
        DeletionError::Restore(error) => error.into(),
        DeletionError::Expired { .. } => CommandError::Other(EXIT_NOT_COVERED, error.to_string()),
        _ => CommandError::Other(EXIT_FAILED, error.to_string()),
    }
}

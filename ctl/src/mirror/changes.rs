//! `mirror accept`, `mirror resume` and `mirror promote`.

use std::cell::RefCell;

use duramen_client::when;
use duramen_mirror::{Acceptance, Config, Promotion};
use duramen_types::counted;
use serde_json::json;

use super::status::{change_json, sync_point};
use super::{Result, open, print_warnings};
use crate::cli::{AcceptArgs, PromoteArgs};
use crate::confirm::confirm;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::restore::DRY_RUN_NOTICE;
use crate::{connect, output};

/// Converts the error of a command that has several steps, each of which can be repeated.
fn unfinished(error: duramen_mirror::Error) -> CommandError {
    match CommandError::from(error) {
        error if error.is_access_denied() => error,
        error => error.with_unknown_outcome().with_advice("repeat the command to finish it".to_owned()),
    }
}

fn suggesting_force(error: duramen_mirror::Error) -> CommandError {
    if !matches!(error, duramen_mirror::Error::Unreachable { .. }) {
        return error.into();
    }
    let (_, advice) = error.code_and_advice();
    CommandError::from(error).with_advice(format!("if Kafka is lost, add --force; otherwise {advice}"))
}

pub async fn accept(args: &AcceptArgs, to: &Connection) -> Result {
    let mirror = open(&connect(to).await?, &args.mirror)?;
    let mut plans = Vec::new();
    for topic in Acceptance::select(&mirror, &args.topics, args.only).await? {
        plans.push(Acceptance::plan(&mirror, &topic, args.only).await?);
    }
    if !to.as_json {
        plans.iter().try_for_each(print_acceptance)?;
    }
    if !args.dry_run && !args.yes {
        confirm("acceptance", "Apply these changes to the copy?")?;
    }
    for plan in &plans {
        if !args.dry_run {
            plan.apply(&mirror).await.map_err(unfinished)?;
        }
        let before = when::format(plan.undo_as_of);
        if to.as_json {
            let changes = plan.changes.iter().map(|(kind, change)| change_json(&plan.topic, *kind, change));
            output::json(&json!({
                "topic": plan.topic,
                "dry_run": args.dry_run,
                "changes": Vec::from_iter(changes),
                "deletes_copy": plan.deletes_copy(),
                "removed_offsets": plan.removed_offsets(),
                "undo_as_of": before,
            }))?;
        } else if !args.dry_run {
            output::line(&format!(
                "accepted the changes of {}. Within the recovery window, --as-of {before} still finds the old copy.",
                plan.topic
            ))?;
        }
    }
    if args.dry_run && !to.as_json { output::line(DRY_RUN_NOTICE) } else { Ok(()) }
}

fn print_acceptance(plan: &Acceptance) -> Result {
    let mut fields = vec![("topic", plan.topic.to_string())];
    fields.extend(
        plan.changes
            .iter()
            .map(|(kind, change)| ("change", format!("{kind}: {}", output::escaped(&change.detail)))),
    );
    let offsets = counted(plan.removed_offsets(), "offset");
    fields.push((
        "removes",
        if plan.deletes_copy() {
            format!("the whole copy, with {offsets} and its group offsets")
        } else {
            offsets
        },
    ));
    output::fields(fields)
}

pub async fn resume(argument: &str, dry_run: bool, to: &Connection) -> Result {
    let mirror = open(&connect(to).await?, argument)?;
    let status = mirror.status(None).await?;
    let is_due = status.is_paused || status.stored.has_ended;
    if is_due && !dry_run {
        mirror.resume().await?;
    }
    match (is_due, dry_run) {
        _ if to.as_json => output::json(
            &json!({ "previous_state": status.state, "resumed": is_due && !dry_run, "dry_run": dry_run }),
        ),
        (false, _) => output::line(&format!("nothing to resume: the mirror is {}", status.state)),
        (true, true) => output::line(&format!(
            "The mirror is {}, and its sync point is {}.\n{DRY_RUN_NOTICE}",
            status.state,
            sync_point(&status)
        )),
        (true, false) => output::line("resumed the mirror; `duramenctl mirror run` now continues to copy"),
    }
}

pub async fn promote(args: &PromoteArgs, to: &Connection) -> Result {
    let config = Config::read(&args.file)?;
    let mut promotion = Promotion::plan(&connect(to).await?, &config, &args.topics).await?;
    if args.force {
        promotion.review_forced().await?;
    } else {
        promotion.check_can_be_exact()?;
    }
    if !to.as_json {
        print_promotion(&promotion, args.force)?;
    }
    if !args.dry_run {
        if !args.yes {
            confirm("promotion", "Permanently stop copying these topics and make them writable?")?;
        }
        if !args.force {
            let last = RefCell::new(String::new());
            let report = |reason: &str| {
                if last.replace(reason.to_owned()) != reason && !to.as_json {
                    eprintln!("waiting: {}", output::escaped(reason));
                }
            };
            promotion.wait_until_exact(args.wait, &report).await.map_err(suggesting_force)?;
        }
        let shown_warnings = promotion.warnings.len();
        let result = promotion.apply().await;
        // A repeated command can't tell that this one has changed a topic's retention.
        if !to.as_json {
            print_warnings(&promotion.warnings[shown_warnings..])?;
        }
        result.map_err(unfinished)?;
    }
    if to.as_json {
        let sync_point = promotion.status.stored.sync_point.map(when::format);
        output::json(
            &json!({ "topics": promotion.topics, "dry_run": args.dry_run, "forced": args.force, "sync_point": sync_point, "warnings": promotion.warnings }),
        )
    } else if args.dry_run {
        output::line(DRY_RUN_NOTICE)
    } else {
        output::line(&format!(
            "promoted {}; start their clients with Duramen's Kafka port",
            counted(promotion.topics.len(), "topic")
        ))
    }
}

fn print_promotion(promotion: &Promotion<'_>, is_forced: bool) -> Result {
    let names = Vec::from_iter(promotion.topics.iter().map(ToString::to_string));
    output::fields(vec![("topics", names.join(", ")), ("sync point", sync_point(&promotion.status))])?;
    print_warnings(&promotion.warnings)?;
    if is_forced {
        output::line("The copy may lack the records after its sync point, and groups may repeat records.")
    } else {
        Ok(())
    }
}

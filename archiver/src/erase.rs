//! The `erase` command.

use duramen_archive::{Branch, Floor, Identity, Store};
use duramen_text::progress::ProgressDisplay;
use duramen_text::when;
use duramen_tiering::expiry::{Error, Options};
use duramen_tiering::maintenance::{
    EraseRequest, ErasureCause, ErasureRequest, Trigger, check_erasure, maintain_and_erase,
};
use duramen_types::{BranchName, HybridTime, StreamName, TenantName};

use crate::cli::{Erase, UsageError};
use crate::{expire, impact, versioning};

pub async fn run(store: &Store, arguments: &Erase, json: bool) -> anyhow::Result<()> {
    // This unwraps the key, and an unavailable KMS has its own exit code.
    Identity::open(store).await?;
    if let Some(before) = arguments.before
        && arguments.check
    {
        return check(store, arguments, before, json).await;
    }
    // Keep the current `--hosted` setting.
    let merging = Floor::newest(store).await.map_err(Error::from)?.and_then(|last| last.merging);
    let trigger = if merging.is_some_and(|merging| merging.hosted) { Trigger::Node } else { Trigger::Job };
    let request = Some(EraseRequest::Now { before: arguments.before });
    if !arguments.yes && !arguments.dry_run {
        let report = maintain_and_erase(store, &Options::default(), trigger, request, &|_| {}).await?;
        let warning = format!(
            "No stream in {} will be restorable to a time before {}, and copies and deleted branches that were last written before then \
             will lapse. Consumers of compacted streams will no longer get the records that compaction had removed by then. After a \
             day, nothing can undo that",
            store.url(),
            when::format(report.expiry.floor)
        );
        let mut warnings = vec![warning];
        warnings.extend(impact::warnings(store, report.expiry.floor).await);
        expire::ask(&warnings.join(". "), &report)?;
    }
    let options = Options { delete: !arguments.dry_run, ..Options::default() };
    expire::run_and_print(store, &options, trigger, request, json).await
}

pub fn parse_topic(text: &str) -> Result<(TenantName, StreamName), String> {
    let (tenant, name) =
        text.split_once('/').ok_or_else(|| format!("add the tenant, as in default/{text}"))?;
    let tenant = TenantName::parse(tenant).map_err(|error| error.to_string())?;
    let name = StreamName::parse(name).map_err(|error| error.to_string())?;
    match name.as_partition() {
        Some((topic, _)) => Err(format!("this option applies to all partitions, so write {tenant}/{topic}")),
        None => Ok((tenant, name)),
    }
}

/// The latest successor of `DURAMEN_BRANCH` or `main`, as for a restore. `None` if the variable is unset, and there is no `main`.
async fn default_branch(store: &Store) -> anyhow::Result<Option<BranchName>> {
    let from = match std::env::var("DURAMEN_BRANCH").ok().filter(|name| !name.is_empty()) {
        Some(name) => BranchName::parse(&name)
            .map_err(|error| UsageError(format!("DURAMEN_BRANCH is invalid: {error}")))?,
        None if Branch::list(store).await?.contains(&BranchName::default()) => BranchName::default(),
        None => return Ok(None),
    };
    let meant = duramen_restore_core::meant(store, &from).await?;
    if meant.open.is_empty() {
        return Ok(Some(meant.branch));
    }
    let options = Vec::from_iter(meant.open.iter().map(|candidate| format!("--branch {}", candidate.branch)));
    let message = format!(
        "the history of {from} continues on several branches, so nothing was checked; name the branch on which the records were \
         deleted, which `duramenctl archive status` shows: {}",
        options.join(" or ")
    );
    Err(UsageError(message).into())
}

async fn check(store: &Store, arguments: &Erase, before: HybridTime, json: bool) -> anyhow::Result<()> {
    let display = ProgressDisplay::new("checking");
    let mut request = ErasureRequest::new(before);
    request.branch = match &arguments.branch {
        Some(branch) => Some(branch.clone()),
        None => default_branch(store).await?,
    };
    request.deleted_streams.clone_from(&arguments.stream);
    request.ignored_branches.clone_from(&arguments.ignore_branch);
    request.counted_tombstones.clone_from(&arguments.count_tombstones);
    request.ignored_tombstones.clone_from(&arguments.ignore_tombstones);
    request.ignored_partitioning.clone_from(&arguments.ignore_partitioning);
    let report = check_erasure(store, &request, &|_| display.advance(1, 0)).await?;
    drop(display);
    let versioned = versioning::is_enabled(store).await;
    if json {
        let mut document = serde_json::to_value(&report)?;
        document["erased"] = report.findings.is_empty().into();
        document["versioned"] = versioned.into();
        crate::print_line(&document.to_string())?;
    } else {
        let note = match versioned {
            Some(false) => "",
            Some(true) => {
                "\nnote: this bucket has versioning, and its noncurrent versions were not listed; they keep the records until a \
                           lifecycle rule removes them"
            }
            None => {
                "\nnote: noncurrent versions were not listed; if this bucket has versioning or soft delete, they keep the records"
            }
        };
        let awaits_pass =
            report.findings.iter().any(|finding| matches!(finding.cause, ErasureCause::Tombstones { .. }));
        let tombstones = match awaits_pass {
            true => "a pass leaves out the newest batch, so append a record to an idle partition",
            false => {
                "the keys of tombstones, and overwritten values, count as deleted only once a compaction pass has removed them"
            }
        };
        crate::print_line(&format!("{report}\nnote: {tombstones}{note}"))?;
    }
    anyhow::ensure!(report.findings.is_empty(), "the archive may still hold deleted records");
    Ok(())
}

//! The `erase` command.

use duramen_archive::{Floor, Identity, Store};
use duramen_text::progress::ProgressDisplay;
use duramen_text::when;
use duramen_tiering::expiry::{Error, Options};
use duramen_tiering::maintenance::{
    EraseRequest, ErasureCause, ErasureRequest, Trigger, check_erasure, maintain_and_erase,
};
use duramen_types::{HybridTime, StreamName, TenantName};

use crate::cli::Erase;
use crate::{expire, versioning};

pub async fn run(store: &Store, arguments: &Erase, json: bool) -> anyhow::Result<()> {
    // This unwraps the key, and an unavailable KMS has its own exit code.
    Identity::open(store).await?;
    if let Some(before) = arguments.before.filter(|_| arguments.check) {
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
             will lapse. After a day, nothing can undo that",
            store.url(),
            when::format(report.expiry.floor)
        );
        expire::ask(&warning, &report)?;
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

async fn check(store: &Store, arguments: &Erase, before: HybridTime, json: bool) -> anyhow::Result<()> {
    let display = ProgressDisplay::new("checking");
    let mut request = ErasureRequest::new(before);
    request.branch.clone_from(&arguments.branch);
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

//! The `rebuild-identity` command.

use duramen_archive::{RebuildError, RebuildOptions, Store, rebuild_identity};
use duramen_types::counted;

use crate::cli::UsageError;
use crate::print_line;

pub async fn run(store: &Store, options: RebuildOptions, json: bool) -> anyhow::Result<()> {
    let report = match rebuild_identity(store, options).await {
        Ok(report) => report,
        Err(RebuildError::Archive(error)) => return Err(error.into()),
        Err(
            error @ (RebuildError::NeedsShardCount { .. }
            | RebuildError::ShardCount { .. }
            | RebuildError::EmptyShards { .. }
            | RebuildError::StoredShardCount { .. }),
        ) => {
            return Err(UsageError(error.to_string()).into());
        }
        Err(error) => return Err(error.into()),
    };
    if json {
        let mut document = serde_json::to_value(&report)?;
        document["dry_run"] = options.dry_run.into();
        return print_line(&document.to_string());
    }
    let form = if report.key_id.is_some() { "encrypted" } else { "not encrypted" };
    let shards = counted(report.identity.shards, "shard");
    let object =
        format!("archive.json of {} (archive {}, {shards}, {form})", store.url(), report.identity.archive);
    print_line(&match (report.was_missing, options.dry_run) {
        (false, _) => format!("{object} is intact; nothing was changed"),
        (true, true) => format!("would rebuild {object}; nothing was changed (dry run)"),
        (true, false) => {
            format!("rebuilt {object}\nother objects may be lost too, so run `duramen-restore verify --full`")
        }
    })
}

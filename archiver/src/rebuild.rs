//! The `rebuild` command.

use duramen_archive::Store;
use duramen_tiering::maintenance::{RebuildOptions, rebuild};
use duramen_types::counted;

use crate::print_line;

pub async fn run(store: &Store, options: RebuildOptions, json: bool) -> anyhow::Result<()> {
    let dry_run = options.dry_run;
    let bases = Box::pin(rebuild(store, options)).await?;
    if json {
        return print_line(&serde_json::json!({ "dry_run": dry_run, "bases": bases }).to_string());
    }
    let verb = if dry_run { "would rebuild" } else { "rebuilt" };
    for base in &bases {
        let segments = counted(base.segments, "segment");
        let snapshots = counted(base.snapshots, "snapshot");
        print_line(&format!(
            "{verb} the base of shard {} of branch {}, with {segments} and {snapshots}",
            base.shard, base.branch
        ))?;
        base.lost.iter().try_for_each(|key| print_line(&format!("  missing or corrupt: {key}")))?;
    }
    print_line(match (bases.is_empty(), dry_run) {
        (true, _) => "no base is missing or corrupt; nothing was changed",
        (false, true) => "nothing was changed (dry run)",
        (false, false) => "now run `duramen-restore verify --full`",
    })
}

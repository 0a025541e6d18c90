//! The `rebuild` command.

use duramen_archive::{Floor, Store};
use duramen_tiering::maintenance::{RebuildOptions, rebuild};
use duramen_types::counted;

use crate::print_line;

pub async fn run(store: &Store, options: RebuildOptions, json: bool) -> anyhow::Result<()> {
    let dry_run = options.dry_run;
    // `rebuild` reports any error of this read.
    let had_settings = !matches!(Floor::newest(store).await, Ok(None | Some(Floor { merging: None, .. })));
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
    if !dry_run && bases.iter().any(|base| !base.lost.is_empty()) {
        print_line(
            "if the cluster is running, run `duramenctl archive snapshot` at once; a shard stops archiving at the next restart or leader \
             change unless a snapshot follows its lost segments",
        )?;
    }
    print_line(match (bases.is_empty(), dry_run) {
        (true, _) => "no base is missing or corrupt; nothing was changed",
        (false, true) => "nothing was changed (dry run)",
        (false, false) if !had_settings => {
            "the settings were lost with the horizons; run `duramen-archiver expire --delete` with your earlier --window, --hosted and \
             --erase, restart the nodes, and then run `duramen-restore verify --full`"
        }
        (false, false) => "now run `duramen-restore verify --full`",
    })
}

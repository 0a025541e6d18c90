//! The part of a confirmation that names what a new retention horizon gives up.

use std::collections::BTreeSet;

use duramen_archive::Store;
use duramen_tiering::maintenance::Impact;
use duramen_types::HybridTime;

const MAX_LISTED_NAMES: usize = 10;

/// One sentence for each kind of loss. A branch that is unreadable must not prevent the run, so an error becomes a sentence too.
pub async fn warnings(store: &Store, horizon: HybridTime) -> Vec<String> {
    let impact = match Box::pin(Impact::of(store, horizon)).await {
        Ok(impact) => impact,
        Err(error) => return vec![format!("The affected restore points and streams are unknown ({error})")],
    };
    let kinds = [
        ("These restore points expire", &impact.restore_points),
        ("These deleted streams can no longer be undeleted", &impact.deleted_streams),
        ("These cursors of compacted streams may skip records, including tombstones", &impact.cursors),
    ];
    let found = kinds.into_iter().filter(|(_, names)| !names.is_empty());
    found.map(|(what, names)| format!("{what}: {}", list(names))).collect()
}

fn list(names: &BTreeSet<String>) -> String {
    let listed = Vec::from_iter(names.iter().take(MAX_LISTED_NAMES).map(String::as_str)).join(", ");
    match names.len().saturating_sub(MAX_LISTED_NAMES) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

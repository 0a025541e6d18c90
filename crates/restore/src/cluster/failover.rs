//! A cluster restore in a second archive, which detaches it from its source.

use duramen_archive::second_archive::{self, CopyState};
use duramen_archive::{Branch, Store};
use duramen_types::BranchName;

use crate::Result;

/// Returns the copy's state if replacing `current` is a failover: the store is an attached copy, and the clients of `current` were those of
/// a copied branch. The source's cluster must then no longer reach this archive.
pub async fn failover_from(store: &Store, current: &BranchName) -> Result<Option<CopyState>> {
    let Some(state) = second_archive::attached(store).await? else { return Ok(None) };
    let mut branch = Branch::open(store, current).await?;
    while !state.has_copied(&branch) {
        // An interrupted failover has left a restore of the second site.
        let Some(replaced) = branch.replaces() else { return Ok(None) };
        branch = Branch::open(store, replaced).await?;
    }
    Ok(Some(state))
}

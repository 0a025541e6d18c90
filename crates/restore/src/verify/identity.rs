//! Checks the archive id and shard count in `archive.json` against the other objects.

use duramen_archive::{BranchView, ObjectKey, SegmentError};
use duramen_state::ShardState;
use duramen_types::{ArchiveId, Index, shard_of};

use super::VerifyContext;
use crate::Result;

/// Compares the archive id with the first segment of each shard. If all readable segments belong to one other archive, reports
/// `archive.json` as wrong, and verifies the remaining objects against the segments' archive id.
pub(super) async fn check_archive_id(context: &mut VerifyContext, view: &BranchView) -> Result<()> {
    let mut others = Vec::new();
    for shard in view.shard_ids() {
        let Ok(rows) = view.readable(shard).await else { continue };
        let Ok(Some(row)) = rows.cursor(Index::ZERO, None).next().await else { continue };
        let source = row.source(&context.store);
        match row.open_from(source, context.identity.archive).await {
            Ok(_) => return Ok(()),
            Err(SegmentError::Swapped { field: "archive", found, .. }) => others.push(found),
            Err(error) if error.is_retryable() => return Err(error.into()),
            // A corrupt segment is reported later, and is no evidence here.
            Err(_) => {}
        }
    }
    let Some(other) = others.first().filter(|other| others.iter().all(|found| found == *other)) else {
        return Ok(());
    };
    let Ok(found) = other.parse::<ArchiveId>() else { return Ok(()) };
    let own = context.identity.archive;
    let problem = format!(
        "identifies archive {own}, but the segments belong to archive {found}; put the correct file back from a copy of the archive"
    );
    context.add_finding(ObjectKey::Archive, problem);
    context.identity.archive = found;
    Ok(())
}

/// Checks that each stream is in the shard that the shard count assigns it to.
pub(super) fn check_shards(context: &VerifyContext, state: &ShardState) {
    let shards = context.identity.shards;
    let shard = state.shard();
    let misplaced =
        state.streams().find(|(_, stream)| shard_of(&stream.tenant, &stream.name, shards) != shard);
    if let Some((_, stream)) = misplaced {
        let belongs = shard_of(&stream.tenant, &stream.name, shards);
        let problem = format!(
            "specifies shards 0 to {shards}, which puts stream {}/{} in shard {belongs}, but the stream is in shard {shard}; put the \
             file back from a copy of the archive",
            stream.tenant, stream.name
        );
        context.add_finding(ObjectKey::Archive, problem);
    }
}

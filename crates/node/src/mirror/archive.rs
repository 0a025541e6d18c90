//! Tells how much of the mirrors is in the archive.

use std::time::Duration;

use duramen_api::{Code, Error, MirrorArchive, Result};
use duramen_types::TenantName;

use super::Mirroring;

/// Shorter than a client's timeout. The uploads continue afterwards.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `None` if the node has no archive. With `flush`, it first runs an archive cycle if a sync point is waiting for one.
pub(crate) async fn describe_archive(
    node: Mirroring<'_>,
    tenant: &TenantName,
    flush: bool,
) -> Result<Option<MirrorArchive>> {
    let mirrors = super::describe_mirrors(node, tenant, None).await?.mirrors;
    let Some(archive) = &node.local.archive else { return Ok(None) };
    let describe = || {
        let own = archive.mirror_recovery().into_iter().filter(|((owner, _), _)| owner == tenant);
        MirrorArchive {
            recovery_points: own.filter_map(|((_, name), found)| Some((name, found.point?))).collect(),
            error: archive.error_summary().map(|summary| Error::new(Code::Unavailable, summary)),
        }
    };
    let before = describe();
    let is_behind =
        mirrors.iter().any(|(name, status)| before.recovery_points.get(name).copied() < status.sync_point);
    if !flush || !is_behind {
        return Ok(Some(before));
    }
    let flushed = tokio::time::timeout(FLUSH_TIMEOUT, node.cluster.flush_everywhere()).await;
    let mut after = describe();
    if let Ok(Err(error)) = flushed {
        after.error = Some(error);
    }
    Ok(Some(after))
}

//! Waits until Duramen's archive has a sync point. Until then, the copy is only on the nodes' disks.

use std::time::Duration;

use duramen_client::MirrorArchive;
use duramen_types::HybridTime;
use tokio::time::{Instant, sleep};

use crate::error::{RETRY_DELAY, retry};
use crate::{Error, Mirror, Result};

/// An archive error that has lasted for this long ends the wait.
const MAX_FAILING: Duration = Duration::from_secs(20);
const TIMEOUT: Duration = Duration::from_secs(300);
const ADVICE: &str = "the copy is only on the nodes' disks; see `duramenctl archive status`";

/// Returns a warning if there is nothing to wait for.
pub(crate) async fn wait(mirror: &Mirror, sync_point: HybridTime) -> Result<Option<&'static str>> {
    let start = Instant::now();
    let mut last_healthy = start;
    loop {
        let error = match retry(async || Ok(mirror.client.describe_mirror_archive(true).await?)).await? {
            MirrorArchive::Present { recovery_points, .. }
                if recovery_points.get(&mirror.name) >= Some(&sync_point) =>
            {
                return Ok(None);
            }
            MirrorArchive::Present { error, .. } => error,
            MirrorArchive::Absent => {
                return Ok(Some("the node has no archive, so the copy is only on the nodes' disks"));
            }
            _ => return Ok(Some("the node is too old to tell whether its archive has the copy")),
        };
        match error {
            Some(error) if last_healthy.elapsed() > MAX_FAILING => {
                return Err(Error::rejected(format!("the archive lacks the copy: {error}"), ADVICE));
            }
            Some(_) => sleep(RETRY_DELAY * 4).await,
            None => {
                last_healthy = Instant::now();
                sleep(RETRY_DELAY).await;
            }
        }
        if start.elapsed() > TIMEOUT {
            return Err(Error::rejected("the archive still lacks the copy after five minutes", ADVICE));
        }
    }
}

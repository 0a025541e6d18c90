//! What one tenant's loop costs another.

use std::time::Duration;

use anyhow::Result;
use duramen_types::{SystemClock, TenantName};

use super::{Bench, Workload};
use crate::node::Target;
use crate::produce::{self, Batches, Schedule};
use crate::report::Measurement;

/// The lowest that a node takes by default, and one that is a load by itself.
const LIMITS: [&str; 2] = ["limits.append_rate=2MiB", "limits.append_rate=10MiB"];
/// The noise begins this much earlier, and ends as much later.
const MARGIN: Duration = Duration::from_secs(1);

pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let mut all = Vec::new();
    // The one that fills the disk comes last.
    for (is_noisy, settings) in
        [(false, &LIMITS[..1]), (true, &LIMITS[..1]), (true, &LIMITS[1..]), (true, &[])]
    {
        let (node, _archive) = bench.fresh(settings)?;
        let (target, tenant) = (node.target()?, TenantName::parse("noisy")?);
        target.connect().await?.create_tenant(&tenant).await?;
        let noisy = Target { tenant: Some(tenant), ..target.clone() };
        let how = Batches { seconds: bench.seconds + 2 * MARGIN, ..bench.batches() };
        // On a thread of its own, as another program would be.
        let make_noise = move || {
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?
                .block_on(produce::batches(&noisy, "noise", how))
        };
        let noise = is_noisy.then(|| tokio::task::spawn_blocking(make_noise));
        tokio::time::sleep(MARGIN).await;
        let how = Schedule {
            producers: 1,
            rate: 1000.0,
            record_bytes: bench.record_bytes,
            seconds: bench.seconds,
            clock: SystemClock::new(),
        };
        let mut measured = produce::scheduled(&target, &workload.name(), how).await?;
        measured.setting = "alone".to_owned();
        if let Some(noise) = noise {
            measured = measured.with("noise mib/s", noise.await??.mib_per_second);
            measured.setting = format!("beside batches, {}", settings.first().unwrap_or(&"no limit"));
        }
        all.push(measured);
    }
    Ok(all)
}

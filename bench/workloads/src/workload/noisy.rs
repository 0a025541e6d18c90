//! Measures how one tenant's load affects another tenant's latency.

use std::time::Duration;

use anyhow::Result;
use duramen_types::{SystemClock, TenantName};

use super::load::Load;
use super::{Bench, Workload};
use crate::node::Target;
use crate::produce::{self, Schedule};
use crate::report::Measurement;
use crate::turns::{compare_p99, merge_turns, turns};

/// The lowest rate limit that a node accepts by default, and a limit high enough to be a significant load.
const LIMITS: [&str; 2] = ["limits.append_rate=2MiB", "limits.append_rate=10MiB"];
/// The noisy tenant starts this long before the measurement and stops this long after it.
const MARGIN: Duration = Duration::from_secs(1);
const TURN: Duration = Duration::from_secs(5);

/// Measures in alternating turns: one node without a noisy tenant, and one node for each kind of noise.
pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let batches = Load::Batches(bench.batches());
    let singles = Load::Singles(bench.singles(10));
    let (baseline, _archive) = bench.fresh(&LIMITS[..1])?;
    let mut alone = Vec::new();
    let mut limited = Vec::new();
    for (what, load, limit) in [
        ("batches", batches, LIMITS[0]),
        ("batches", batches, LIMITS[1]),
        ("single records", singles, LIMITS[0]),
    ] {
        let node = bench.fresh(&[limit])?;
        let noisy = neighbour(&node.0.target()?).await?;
        limited.push((format!("beside {what}, {limit}"), load, noisy, Vec::new(), node));
    }
    for seconds in turns(bench.seconds, TURN) {
        alone.push(measure_quiet_tenant(bench, workload, &baseline.target()?, seconds).await?);
        for (_, load, noisy, measured, _) in &mut limited {
            measured.push(measure_with_noise(bench, workload, *load, noisy, seconds).await?);
        }
    }
    let mut all = vec![Measurement { setting: "alone".to_owned(), ..merge_turns(&alone)? }];
    for (setting, _, _, measured, _) in limited {
        all.push(Measurement { setting, ..compare_p99(&measured, &alone)? });
    }
    // The unlimited load fills the disk, so it runs last and for only one turn.
    let (node, _archive) = bench.fresh(&[])?;
    let noisy = neighbour(&node.target()?).await?;
    let measured = measure_with_noise(bench, workload, batches, &noisy, bench.seconds.min(TURN)).await?;
    let measured = compare_p99(&[measured], &alone[alone.len() - 1..])?;
    all.push(Measurement { setting: "beside batches, no limit".to_owned(), ..measured });
    Ok(all)
}

async fn neighbour(target: &Target) -> Result<Target> {
    let tenant = TenantName::parse("noisy")?;
    target.connect().await?.create_tenant(&tenant).await?;
    Ok(Target { tenant: Some(tenant), ..target.clone() })
}

async fn measure_quiet_tenant(
    bench: &Bench,
    workload: Workload,
    target: &Target,
    seconds: Duration,
) -> Result<Measurement> {
    tokio::time::sleep(MARGIN).await;
    let record_bytes = bench.record_bytes;
    let clock = SystemClock::new();
    let how = Schedule { producers: 1, rate: 1000.0, record_bytes, seconds, clock };
    produce::scheduled(target, &workload.name(), how).await
}

async fn measure_with_noise(
    bench: &Bench,
    workload: Workload,
    load: Load,
    noisy: &Target,
    seconds: Duration,
) -> Result<Measurement> {
    let target = Target { tenant: None, ..noisy.clone() };
    let noisy = noisy.clone();
    // Run the noise on its own thread, like a separate client process.
    let noise = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(load.run(&noisy, "noise", seconds + 2 * MARGIN))
    });
    let measured = measure_quiet_tenant(bench, workload, &target, seconds).await?;
    Ok(measured.with("noise mib/s", noise.await??.mib_per_second))
}

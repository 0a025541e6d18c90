//! What TLS and tokens cost.

use std::time::Duration;

use anyhow::Result;

use super::{Bench, Workload};
use crate::node::{Maker, Target};
use crate::produce::{self, Batches};
use crate::report::Measurement;
use crate::secure::Secure;
use crate::turns::{rate_against, together, turns};

/// A shared host changes its speed from one second to the next.
const TURN: Duration = Duration::from_millis(200);
/// How long a node is under load before a new one takes its place: batches fill the disk.
const LIFE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
enum Load {
    /// So many producers, each one record at a time.
    Single(usize),
    Batches,
}

/// For each load, a node with both and one with neither take turns.
pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let makers = [None, Some(Secure::new()?)].map(|secure| Maker { secure, ..bench.maker.clone() });
    let mut all = Vec::new();
    for load in [Load::Single(1), Load::Single(10), Load::Batches] {
        let mut measured = [Vec::new(), Vec::new()];
        for life in turns(bench.seconds, LIFE) {
            let nodes = [bench.fresh_of(&makers[0], &[])?, bench.fresh_of(&makers[1], &[])?];
            for (turn, seconds) in turns(life, TURN).enumerate() {
                // Each goes first as often as the other.
                for side in [turn % 2, 1 - turn % 2] {
                    let target = nodes[side].0.target()?;
                    measured[side].push(load.run(bench, &workload.name(), &target, seconds).await?);
                }
            }
        }
        let (plain, secure) = (together(&measured[0])?, rate_against(&measured[1], &measured[0])?);
        all.push(plain);
        all.push(Measurement { setting: "the same with TLS and a token".to_owned(), ..secure });
    }
    Ok(all)
}

impl Load {
    async fn run(self, bench: &Bench, name: &str, target: &Target, seconds: Duration) -> Result<Measurement> {
        match self {
            Self::Single(count) => {
                produce::one_at_a_time(target, name, count, bench.connections, bench.record_bytes, seconds)
                    .await
            }
            Self::Batches => produce::batches(target, name, Batches { seconds, ..bench.batches() }).await,
        }
    }
}

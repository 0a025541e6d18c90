//! Measures the overhead of TLS and tokens.

use std::time::Duration;

use anyhow::Result;

use super::load::Load;
use super::{Bench, Workload};
use crate::node::NodeFactory;
use crate::produce::Singles;
use crate::report::Measurement;
use crate::secure::Secure;
use crate::turns::{compare_rate, merge_turns, turns};

/// Turns are short because a shared host's speed changes from one second to the next.
const TURN: Duration = Duration::from_millis(200);
/// How long a node is under load before it is replaced, because batches fill the disk.
const NODE_LIFETIME: Duration = Duration::from_secs(10);

/// Measures each load in alternating turns on a node with TLS and tokens and a node with neither.
pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let factories =
        [None, Some(Secure::new()?)].map(|secure| NodeFactory { secure, ..bench.factory.clone() });
    let mut all = Vec::new();
    let singles = [(1, false), (10, false), (1, true), (10, true)]
        .map(|(producers, as_calls)| Load::Singles(Singles { as_calls, ..bench.singles(producers) }));
    for load in singles.into_iter().chain([Load::Batches(bench.batches())]) {
        let mut measured = [Vec::new(), Vec::new()];
        for life in turns(bench.seconds, NODE_LIFETIME) {
            let nodes = [bench.fresh_of(&factories[0], &[])?, bench.fresh_of(&factories[1], &[])?];
            for (turn, seconds) in turns(life, TURN).enumerate() {
                // Alternate which node goes first.
                for side in [turn % 2, 1 - turn % 2] {
                    let target = nodes[side].0.target()?;
                    measured[side].push(load.run(&target, &workload.name(), seconds).await?);
                }
            }
        }
        let plain = merge_turns(&measured[0])?;
        let secure = compare_rate(&measured[1], &measured[0])?;
        all.push(plain);
        all.push(Measurement { setting: "the same with TLS and a token".to_owned(), ..secure });
    }
    Ok(all)
}

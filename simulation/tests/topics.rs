//! Topic simulation: random histories in which a topic is damaged and restored, while its producers and consumers keep running.
//!
//! Without a seed, this binary runs each seed in a child process, like `clusters`.

#![expect(clippy::panic, reason = "a wrong setting ends the test")]

#[path = "topics/clients.rs"]
mod clients;
#[path = "topics/contents.rs"]
mod contents;
#[path = "topics/disk_loss.rs"]
mod disk_loss;
#[path = "topics/epoch_consumer.rs"]
mod epoch_consumer;
#[path = "topics/group_member.rs"]
mod group_member;
#[path = "topics/incidents.rs"]
mod incidents;
#[path = "topics/kafka.rs"]
mod kafka;
#[path = "topics/keep_new.rs"]
mod keep_new;
#[path = "topics/ledger.rs"]
mod ledger;
#[path = "topics/native_consumer.rs"]
mod native_consumer;
#[path = "topics/operator.rs"]
mod operator;
#[path = "topics/processor.rs"]
mod processor;
#[path = "topics/producer.rs"]
mod producer;
#[path = "support/runner.rs"]
mod runner;
#[path = "support/seeds.rs"]
mod seeds;
#[path = "topics/site.rs"]
mod site;
mod support;

use anyhow::{Context as _, Result};

const SEED_VARIABLE: &str = "DURAMEN_SIM_TOPIC_SEED";

fn main() -> Result<()> {
    if !support::is_selected("topics") {
        return Ok(());
    }
    let Some(seed) = support::setting::<u64>(SEED_VARIABLE) else {
        return seeds::play(SEED_VARIABLE, support::setting("DURAMEN_SIM_TOPICS").unwrap_or(12));
    };
    let report = support::seeded(seed, || incidents::play(seed));
    let report = report.with_context(|| format!("seed {seed}; run it again with `just sim-topic {seed}`"))?;
    println!("seed {seed}: {report}");
    Ok(())
}

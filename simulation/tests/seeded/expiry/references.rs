//! Two months of instant restores, with expiry, thinning, compaction, branches and kills.
//!
//! The entry of every record is noted while the archive still has it. Each DELETE is then checked against all retained moments.

mod moments;
mod operations;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_archive::Depth;
use duramen_failpoint::{Rule, Tuning};
use duramen_restore_core::{BranchOptions, Target, VerifyOptions};
use duramen_simulation::World;
use duramen_tiering::maintenance::Trigger;
use duramen_types::BranchName;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use self::moments::Moment;
use self::operations::Operator;
use super::deployment::{Deployment, main, stop};
use super::model::DAY;
use crate::{rules, seeds, support};

/// The safety rules of docs/internals/expiry.md that have a switch, each with a seed that fails without it.
/// `tests/planted-bugs` removes the others.
const RULES: [(Rule, u64); 2] = [(Rule::ThinReferences, 10), (Rule::ConfirmHorizon, 13)];
/// The horizon must be able to stay between a deletion and its undelete for longer than the delay of a DELETE.
const WINDOW: Duration = DAY.saturating_mul(10);
/// Each round takes two days.
const ROUNDS: u32 = 31;

pub fn run() -> Result<()> {
    let without = rules::selected().map(|number| RULES[number]);
    if let Some((rule, _)) = without {
        rule.remove();
    }
    if let Some(seed) = seeds::selected().or(without.map(|(_, seed)| seed)) {
        // The first failpoint creates a hash map. On the seeded thread, that would change the history, unless a rule was removed before.
        Tuning::SmallImages.turn_on();
        if seed.is_multiple_of(4) {
            Tuning::SmallMerges.turn_on();
        }
        return support::seeded(seed, || play(seed)).with_context(|| format!("seed {seed}"));
    }
    seeds::play(seeds::count(2, 16))?;
    rules::check(&RULES)
}

fn play(seed: u64) -> Result<()> {
    let world = World::new(seed);
    let mut deployment = Deployment::new(&world, seed);
    deployment.config.cluster.shards = Some(1);
    deployment.options.window = Some(WINDOW);
    if seed.is_multiple_of(2) {
        deployment.trigger = Trigger::EnableMerging;
    }
    let mut site = Site { deployment, operator: Operator::new(seed), branch: main(), abandoned: Vec::new() };
    let mut next_start = 0;
    for round in 0..ROUNDS {
        if round >= next_start || round + 1 == ROUNDS {
            let was_killed =
                world.live(Box::pin(site.run_node(round))).with_context(|| format!("in round {round}"))?;
            let random = &mut site.deployment.random;
            let disk = &site.deployment.disks[&site.branch];
            if random.random() {
                disk.kill()
            } else {
                disk.power_cut()
            }
            next_start = round + random.random_range(1..if was_killed { 11 } else { 3 });
        }
        world.live(Box::pin(site.maintain())).with_context(|| format!("after round {round}"))?;
    }
    world.live(Box::pin(site.verify())).context("at the end")?;
    let thinned = site.deployment.horizons.lock().thinned_segments();
    println!(
        "seed {seed}: {:?}; {} segments expired, {thinned} thinned",
        site.operator.outcomes,
        site.deployment.deleted()
    );
    Ok(())
}

struct Site<'a> {
    deployment: Deployment<'a>,
    operator: Operator,
    branch: BranchName,
    /// The retained moments of the earlier branches.
    abandoned: Vec<(BranchName, Moment)>,
}

impl Site<'_> {
    /// Returns whether the node was killed during a restore, or before it had archived one.
    async fn run_node(&mut self, round: u32) -> Result<bool> {
        if self.deployment.random.random_ratio(1, 14) {
            Box::pin(self.restore_node(round)).await?;
        }
        let Self { deployment, operator, branch, .. } = self;
        let node = deployment.start(branch).await?;
        operator.finish_restore(&node, deployment.now()).await?;
        for _ in 0..deployment.random.random_range(1..5) {
            Box::pin(operator.write(&node)).await?;
        }
        sleep(Duration::from_millis(deployment.random.random_range(1..150))).await;
        let time = deployment.now();
        sleep(Duration::from_millis(1)).await;
        let streams = operator.streams.clone();
        Box::pin(operator.remove(&node)).await?;
        node.archive_flush().await?;
        node.snapshot().await?;
        operator.past.push(Box::pin(Moment::read(&deployment.store, branch, time, streams)).await?);

        Box::pin(operator.begin_restore(&node, deployment.now())).await?;
        let fault = if round + 1 == ROUNDS { u32::MAX } else { deployment.random.random_range(0..16) };
        match fault {
            0 => return Ok(true),
            1 => {
                sleep(Duration::from_millis(deployment.random.random_range(0..8))).await;
                return Ok(true);
            }
            _ => operator.finish_restore(&node, deployment.now()).await?,
        }
        Box::pin(moments::check_node(&node, &operator.streams, None)).await?;
        if fault == 2 {
            return Ok(true);
        }
        let earliest = deployment.now().before(WINDOW);
        if let Some(moment) =
            operator.past.choose(&mut deployment.random).filter(|moment| moment.located.time >= earliest)
        {
            Box::pin(moments::check_node(&node, &moment.streams, Some(moment.located.time))).await?;
        }
        stop(node).await.map(|()| false)
    }

    /// Continues on a new branch, from a retained moment.
    async fn restore_node(&mut self, round: u32) -> Result<()> {
        let Self { deployment, operator, branch, abandoned } = self;
        let earliest = deployment.now().before(WINDOW);
        let moment =
            operator.past.choose(&mut deployment.random).filter(|moment| moment.located.time >= earliest);
        let Some(moment) = moment.cloned() else { return Ok(()) };
        let name = BranchName::parse(&format!("round-{round}"))?;
        let target = Target::Time(moment.located.time);
        let options = deployment.hydrating(&name);
        let Deployment { store, config, random, .. } = deployment;
        if random.random() {
            duramen_restore_core::hydrate(store, branch, &target, &config.node.data, &options).await?;
        } else {
            duramen_restore_core::branch(store, branch, Some(&name), &target, &BranchOptions::default())
                .await?;
        }
        abandoned.extend(operator.return_to(moment).into_iter().map(|moment| (branch.clone(), moment)));
        *branch = name;
        Ok(())
    }

    fn retained(&self) -> impl Iterator<Item = (&BranchName, &Moment)> {
        let own = self.operator.past.iter().map(|moment| (&self.branch, moment));
        let all = own.chain(self.abandoned.iter().map(|(branch, moment)| (branch, moment)));
        all.filter(|(_, moment)| moment.located.time >= self.deployment.now().before(WINDOW))
    }

    async fn maintain(&mut self) -> Result<()> {
        self.deployment.model.lock().reading =
            self.retained().map(|(_, moment)| moment.located.clone()).collect();
        self.deployment.expire(self.deployment.options).await?;
        sleep(DAY * 2).await;
        // The oldest moments are at the horizon or just before it.
        let earliest = self.deployment.now().before(WINDOW + DAY * 5);
        self.operator.past.retain(|moment| moment.located.time >= earliest);
        Ok(())
    }

    async fn verify(&self) -> Result<()> {
        let store = self.deployment.store.without_fallback();
        for (branch, moment) in self.retained() {
            let again = Moment::read(&store, branch, moment.located.time, moment.streams.clone()).await?;
            ensure!(again.located.values() == moment.located.values(), "the past of {branch} has changed");
        }
        let report =
            duramen_restore_core::verify(&store, &self.branch, &VerifyOptions::new(Depth::Full)).await?;
        ensure!(report.is_clean(), "{:?}", report.verdict.findings);
        Ok(())
    }
}

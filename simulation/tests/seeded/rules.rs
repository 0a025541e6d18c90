//! Shows that a simulation notices when a safety rule is removed.

use anyhow::{Context as _, Result};
use duramen_failpoint::Rule;

use crate::runner;

/// The number of rules that the default tier removes in each simulation.
const DEFAULT_TIER_RULES: usize = 1;

/// Checks that each rule's seed passes with that rule, and fails without it.
///
/// A child process plays the seed in `seed_variable`, or else the seed of the rule whose number is in `rule_variable`, without that rule.
pub fn check(rules: &[(Rule, u64)], seed_variable: &str, rule_variable: &str) -> Result<()> {
    let count = duramen_testing::sample(DEFAULT_TIER_RULES, rules.len());
    runner::for_each(0..count as u64, |number| {
        let (rule, seed) = rules[number as usize];
        runner::run_child(seed_variable, seed)?;
        let error = runner::run_child(rule_variable, number)
            .err()
            .with_context(|| format!("seed {seed} passes without the rule {rule:?}"))?;
        println!("without the rule {rule:?}: {}", error.to_string().replace('\n', " "));
        Ok(())
    })
}

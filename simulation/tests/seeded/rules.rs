//! Shows that a simulation notices when a safety rule is removed.

use anyhow::{Context as _, Result};
use duramen_failpoint::Rule;

use crate::{runner, seeds, support};

/// The number of rules that the default tier removes in each simulation.
const DEFAULT_TIER_RULES: usize = 1;
const RULE_VARIABLE: &str = "DURAMEN_SIM_WITHOUT";

/// The index of the rule that this process must remove, if one is set. It then plays the selected seed, or else that rule's seed.
pub fn selected() -> Option<usize> {
    support::setting(RULE_VARIABLE)
}

/// Checks that each rule's seed passes with that rule, and fails without it.
pub fn check(rules: &[(Rule, u64)]) -> Result<()> {
    let count = duramen_testing::sample(DEFAULT_TIER_RULES, rules.len());
    runner::for_each(0..count as u64, |number| {
        let (rule, seed) = rules[number as usize];
        seeds::run_child(seed)?;
        let error = runner::run_child(RULE_VARIABLE, number)
            .err()
            .with_context(|| format!("seed {seed} passes without the rule {rule:?}"))?;
        println!("without the rule {rule:?}: {}", error.to_string().replace('\n', " "));
        Ok(())
    })
}

//! Decides which tests run, and with how many random cases.

use std::fmt::Display;

use crate::record_skip;

/// The options of the standard test harness whose value is a separate argument.
const OPTIONS_WITH_VALUE: [&str; 6] = ["--skip", "--test-threads", "--format", "--color", "--logfile", "-Z"];

pub fn is_full_tier() -> bool {
    match std::env::var("DURAMEN_TESTS").unwrap_or_default().as_str() {
        "" | "default" => false,
        "full" => true,
        other => panic!("DURAMEN_TESTS is {other:?}, but must be `default` or `full`"),
    }
}

/// Chooses a sample size by the tier.
pub fn sample<T>(default: T, full: T) -> T {
    if is_full_tier() { full } else { default }
}

/// Whether the calling test must return, because it is too slow for the default tier. A test that is selected by name always runs.
#[must_use]
pub fn needs_full_tier() -> bool {
    let is_skipped = !is_full_tier() && name_filters().is_empty();
    if is_skipped {
        record_skip("only in the full tier");
    }
    is_skipped
}

/// Records that the calling test lacks a tool or a permission. In the full tier, this fails the test.
pub fn skip(reason: impl Display) {
    let is_required =
        std::env::var_os("DURAMEN_REQUIRE_TOOLS").is_some_and(|value| !value.is_empty() && value != "0");
    assert!(!is_full_tier() && !is_required, "this test must not be skipped, but {reason}");
    record_skip(reason);
}

/// The arguments of this test binary that select tests by name.
pub fn name_filters() -> Vec<String> {
    let arguments: Vec<String> = std::env::args().collect();
    let is_filter =
        |pair: &&[String]| !pair[1].starts_with('-') && !OPTIONS_WITH_VALUE.contains(&pair[0].as_str());
    arguments.windows(2).filter(is_filter).map(|pair| pair[1].clone()).collect()
}

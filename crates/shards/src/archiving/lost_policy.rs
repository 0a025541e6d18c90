//! Notices that the store has returned to an earlier maintenance policy, as it does if the bucket is recovered from a lagging replica.
//!
//! The policy is part of the retention horizons, which a node can't upload again. So it reports the loss until an operator has acted.

use std::time::Duration;

use duramen_archive::Floor;
use duramen_types::HybridTime;

/// The settings of the newest retention horizon. The default is that of an archive without one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Policy {
    /// `None` if nothing expires.
    window: Option<Duration>,
    erases: bool,
    is_hosted: bool,
}

impl Policy {
    fn of(floor: &Floor) -> Self {
        Self {
            window: floor.has_window().then(|| floor.window()),
            erases: floor.erasure().continuous,
            is_hosted: floor.merging.as_ref().is_some_and(|merging| merging.hosted),
        }
    }

    /// Whether this policy deletes history that `chosen` keeps, or keeps records that `chosen` erases.
    fn breaks(self, chosen: Self) -> bool {
        let expires_sooner = self.window.is_some_and(|own| chosen.window.is_none_or(|window| own < window));
        let ends_pause = self.window.is_some() && self.is_hosted && !chosen.is_hosted;
        expires_sooner || ends_pause || (chosen.erases && self != chosen)
    }

    fn describe(self) -> String {
        let window = match self.window {
            Some(window) => format!("a window of {}", humantime::format_duration(window)),
            None => "no window".to_owned(),
        };
        let erasure = if self.erases { "erasure" } else { "no erasure" };
        let runs = if self.is_hosted { "hosted runs" } else { "no hosted runs" };
        format!("{window}, {erasure} and {runs}")
    }
}

/// A retention horizon. The default stands for none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Observation {
    number: u64,
    written: HybridTime,
    policy: Policy,
}

#[derive(Debug, Default)]
pub(super) struct PolicyWatch {
    /// The last horizon that had the operator's policy.
    chosen: Observation,
    /// The store's newest horizon, if it has another policy because `chosen` is lost.
    fallback: Option<Observation>,
}

impl PolicyWatch {
    /// Takes note of the store's newest horizon.
    pub(super) fn observe(&mut self, newest: Option<&Floor>) {
        let observe = |floor: &Floor| Observation {
            number: floor.number,
            written: floor.written,
            policy: Policy::of(floor),
        };
        self.advance(newest.map(observe).unwrap_or_default());
    }

    fn advance(&mut self, newest: Observation) {
        let is_earlier_policy = match self.fallback {
            _ if newest.written < self.chosen.written => true,
            // Daily runs keep the policy that they find. Only an operator changes it.
            Some(fallback) if fallback.number > 0 => newest.policy == fallback.policy,
            _ => newest.number <= self.chosen.number,
        };
        if is_earlier_policy && newest.policy != self.chosen.policy {
            self.fallback = Some(newest);
        } else {
            *self = Self { chosen: newest, fallback: None };
        }
    }

    pub(super) fn error(&self) -> Option<String> {
        let current = self.fallback?.policy;
        current.breaks(self.chosen.policy).then(|| {
            format!(
                "the archive has lost its latest retention horizons, so it has {} instead of {}; set that again with \
                 `duramen-archiver expire`, or restart this node to accept it",
                current.describe(),
                self.chosen.policy.describe()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn days(count: u64) -> Policy {
        Policy { window: Some(Duration::from_secs(count * 86_400)), erases: false, is_hosted: true }
    }

    fn is_reported(horizons: &[(u64, u64, Policy)]) -> bool {
        let mut watch = PolicyWatch::default();
        for &(number, written, policy) in horizons {
            watch.advance(Observation { number, written: HybridTime::from_micros(written), policy });
        }
        watch.error().is_some()
    }

    #[test]
    fn return_to_an_earlier_policy_is_reported_if_it_harms() {
        assert!(is_reported(&[(2, 20, days(9)), (1, 10, days(2))]));
        assert!(is_reported(&[(2, 20, Policy { erases: true, ..days(2) }), (1, 10, days(2))]));
        assert!(is_reported(&[(2, 20, Policy { is_hosted: false, ..days(2) }), (1, 10, days(2))]));
        assert!(!is_reported(&[(2, 20, days(2)), (1, 10, days(9))]));
        assert!(!is_reported(&[(1, 10, days(9)), (2, 20, days(2))]), "an operator has shortened the window");
    }

    #[test]
    fn report_outlasts_daily_runs_until_an_operator_acts() {
        let lost = [(2, 20, days(9)), (1, 10, days(2))];
        assert!(is_reported(&[lost[0], lost[1], (2, 30, days(2)), (3, 40, days(2))]));
        assert!(is_reported(&[lost[0], (2, 30, days(2))]), "a run has preceded the node's next read");
        assert!(!is_reported(&[lost[0], lost[1], (2, 30, days(9))]));
        assert!(!is_reported(&[lost[0], lost[1], (2, 30, days(5))]));
    }

    #[test]
    fn policy_is_remembered_while_the_bucket_is_being_filled() {
        let (chosen, empty) = ((3, 30, days(9)), (0, 0, Policy::default()));
        assert!(is_reported(&[chosen, empty, (1, 10, days(1)), (2, 20, days(2))]));
        assert!(!is_reported(&[chosen, empty, (2, 20, days(2)), chosen]));
    }
}

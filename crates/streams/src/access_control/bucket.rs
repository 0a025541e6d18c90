//! A token bucket that may go into debt, so that a batch larger than the burst gets through.

use std::time::Duration;

/// Two running totals: the amount charged, and the amount paid off by time. The burst is one second of the rate.
#[derive(Debug, Default)]
pub(super) struct Bucket {
    charged: f64,
    paid: f64,
    filled: Option<Duration>,
}

impl Bucket {
    /// Pays for the time since the last call. `now` is monotonic.
    pub(super) fn fill(&mut self, rate: u64, now: Duration) -> &mut Self {
        let seconds = self.filled.replace(now).map_or(1.0, |last| now.saturating_sub(last).as_secs_f64());
        self.paid = (self.paid + seconds * rate as f64).min(self.charged + rate as f64);
        self
    }

    /// Charges an amount and returns a mark. Waiting for marks serves callers in order.
    pub(super) fn charge(&mut self, amount: u64) -> f64 {
        self.charged += amount as f64;
        self.charged
    }

    pub(super) fn refund(&mut self, amount: u64) {
        self.paid += amount as f64;
    }

    /// The time until everything up to `mark` is paid, or everything if there is no mark. `None` if it is paid already.
    pub(super) fn wait(&self, mark: Option<f64>, rate: u64) -> Option<Duration> {
        let debt = mark.unwrap_or(self.charged) - self.paid;
        (debt > 0.0).then(|| Duration::from_secs_f64(debt / rate.max(1) as f64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_charge_passes_and_delays_later_calls() {
        let mut bucket = Bucket::default();
        let rate = 1 << 20;
        let at = Duration::from_secs;
        bucket.fill(rate, at(0));
        assert_eq!(bucket.fill(rate, at(100)).wait(None, rate), None);
        let first = bucket.charge(10 << 20);
        assert_eq!(bucket.wait(None, rate), Some(at(9)), "a long rest saves up one second");
        bucket.charge(3 << 20);
        bucket.fill(rate, at(109)).refund(1 << 20);
        assert_eq!((bucket.wait(Some(first), rate), bucket.wait(None, rate)), (None, Some(at(2))));
    }
}

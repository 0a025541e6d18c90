//! The periods between a cluster restore's target and the restored cluster's first start. Records don't age in them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use duramen_types::{DecodeError, HybridTime, Reader, Writer};

use crate::kafka::epoch_at;

/// Beyond this number, the two oldest periods are merged. That can only make records younger.
const MAX_PERIODS: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Downtime {
    /// Disjoint periods, as a map from start to end.
    periods: BTreeMap<HybridTime, HybridTime>,
    /// The first period began below feature level 3, so it may have predecessors that were not recorded.
    pub(crate) is_incomplete: bool,
}

impl Downtime {
    /// Whether restores below feature level 3 may have left periods out. Those precede [`Self::start`].
    pub fn may_be_incomplete(&self) -> bool {
        self.is_incomplete || self.periods.is_empty()
    }

    /// The start of the oldest period.
    pub fn start(&self) -> Option<HybridTime> {
        self.periods.first_key_value().map(|(start, _)| *start)
    }

    /// Adds the newest period, and merges it with those that it overlaps.
    pub(crate) fn add(&mut self, mut period: Range<HybridTime>) {
        if period.is_empty() {
            return;
        }
        while let Some(last) = self.periods.last_entry().filter(|last| *last.get() >= period.start) {
            let (start, end) = last.remove_entry();
            period = period.start.min(start)..period.end.max(end);
        }
        self.periods.insert(period.start, period.end);
        if self.periods.len() > MAX_PERIODS
            && let Some(((start, _), (_, end))) = self.periods.pop_first().zip(self.periods.pop_first())
        {
            self.periods.insert(start, end);
        }
    }

    /// Adds those of the `estimates` that start outside the known periods.
    #[must_use]
    pub fn completed_by(&self, estimates: &[Range<HybridTime>]) -> Self {
        let known = || self.periods.iter().map(|(start, end)| *start..*end);
        let missing =
            estimates.iter().filter(|estimate| !known().any(|period| period.contains(&estimate.start)));
        let mut periods: Vec<_> = missing.cloned().chain(known()).collect();
        periods.sort_by_key(|period| period.start);
        let mut completed = Self::default();
        periods.into_iter().for_each(|period| completed.add(period));
        completed
    }

    /// The end of the newest period.
    pub fn end(&self) -> Option<HybridTime> {
        self.periods.last_key_value().map(|(_, end)| *end)
    }

    /// Whether a leader epoch may have begun in a history that a cluster restore has discarded.
    pub(crate) fn covers_epoch(&self, epoch: i32) -> bool {
        self.periods.iter().any(|(start, end)| (epoch_at(*start)..=epoch_at(*end)).contains(&epoch))
    }

    /// The log time of a record that is exactly `age` old at `now`.
    pub fn time_at_age(&self, mut now: HybridTime, mut age: Duration) -> HybridTime {
        for (start, end) in self.periods.iter().rev() {
            let uptime = now.since(*end);
            if age <= uptime {
                break;
            }
            age -= uptime;
            now = now.min(*start);
        }
        now.before(age)
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.list(&self.periods, |out, (start, end)| out.time(*start).time(*end));
        out.u8(self.is_incomplete.into());
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let periods = reader.sorted(|reader| Ok((reader.time()?, reader.time()?)))?;
        let is_ordered = periods.iter().flat_map(|(start, end)| [start, end]).is_sorted();
        if !is_ordered {
            return reader.invalid("the periods of downtime are not ordered");
        }
        Ok(Self { periods, is_incomplete: reader.bool()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn downtime(periods: impl IntoIterator<Item = (u64, u64)>) -> Downtime {
        let mut downtime = Downtime::default();
        for (start, end) in periods {
            downtime.add(HybridTime::from_micros(start)..HybridTime::from_micros(end));
        }
        downtime
    }

    #[test]
    fn age_skips_every_period() {
        let downtime = downtime([(100, 200), (210, 250), (240, 300)]);
        for (now, age, expected) in [(320, 5, 315), (320, 25, 205), (320, 40, 90), (260, 5, 205), (50, 5, 45)]
        {
            let found = downtime.time_at_age(HybridTime::from_micros(now), Duration::from_micros(age));
            assert_eq!(found.as_micros(), expected, "age {age} at {now}");
        }
    }

    #[test]
    fn estimates_fill_only_the_gaps() {
        let estimates = [(10, 20), (100, 250), (300, 310)]
            .map(|(start, end)| HybridTime::from_micros(start)..HybridTime::from_micros(end));
        assert_eq!(
            downtime([(100, 200)]).completed_by(&estimates),
            downtime([(10, 20), (100, 200), (300, 310)])
        );
    }

    #[test]
    fn oldest_periods_are_merged_at_the_limit() {
        let periods = |numbers: Range<u64>| numbers.map(|number| (number * 10, number * 10 + 5));
        assert_eq!(downtime(periods(0..65)), downtime([(0, 15)].into_iter().chain(periods(2..65))));
    }
}

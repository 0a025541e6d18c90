//! Measures configurations in alternating turns, so that changes in the host's speed affect them all equally.

use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::latency::Latencies;
use crate::report::{Measurement, Usage};

/// Splits `total` into equal turns of at most `longest`.
pub fn turns(total: Duration, longest: Duration) -> impl Iterator<Item = Duration> {
    let count = u32::try_from(total.as_nanos().div_ceil(longest.as_nanos())).unwrap_or(u32::MAX);
    (0..count).map(move |_| total / count)
}

/// Merges the turns into one measurement. Percentiles are computed over all records.
pub fn merge_turns(turns: &[Measurement]) -> Result<Measurement> {
    let mut all = turns.last().context("nothing was measured")?.clone();
    let mut latencies = Latencies::new()?;
    for turn in turns {
        latencies.add(turn.latencies.as_ref().context("a turn has no latencies")?)?;
    }
    let mean = |of: fn(&Measurement) -> f64| turns.iter().map(of).sum::<f64>() / turns.len() as f64;
    all.latency = all.latency.map(|last| latencies.summary(last.from));
    all.seconds = turns.iter().map(|turn| turn.seconds).sum();
    all.records = turns.iter().map(|turn| turn.records).sum();
    all.bytes = turns.iter().map(|turn| turn.bytes).sum();
    all.records_per_second = mean(|turn| turn.records_per_second);
    all.mib_per_second = mean(|turn| turn.mib_per_second);
    all.server = merge_usage(turns.iter().filter_map(|turn| turn.server).collect());
    all.client = merge_usage(turns.iter().map(|turn| turn.client).collect()).unwrap_or_default();
    Ok(all)
}

fn merge_usage(turns: Vec<Usage>) -> Option<Usage> {
    let count = turns.len() as f64;
    Some(Usage {
        resident_mib: turns.last()?.resident_mib,
        cores: turns.iter().map(|turn| turn.cores / count).sum(),
        cpu_ms_per_mib: turns.iter().map(|turn| Some(turn.cpu_ms_per_mib? / count)).sum(),
        peak_mib: turns.into_iter().map(|turn| turn.peak_mib).fold(0.0, f64::max),
    })
}

/// Merges the turns and adds the ratio of their p99 to that of `base`, both over all records and as the median over pairs of turns.
pub fn compare_p99(turns: &[Measurement], base: &[Measurement]) -> Result<Measurement> {
    let p99 = |measured: &Measurement| measured.latency.map_or(f64::NAN, |latency| latency.p99);
    compare(turns, base, "p99 against the first row", p99)
}

/// Like [`compare_p99`], but compares records per second.
pub fn compare_rate(turns: &[Measurement], base: &[Measurement]) -> Result<Measurement> {
    compare(turns, base, "records/s against the row above", |measured| measured.records_per_second)
}

fn compare(
    turns: &[Measurement],
    base: &[Measurement],
    name: &'static str,
    figure: fn(&Measurement) -> f64,
) -> Result<Measurement> {
    let mut pairs: Vec<_> = turns.iter().zip(base).map(|(turn, base)| figure(turn) / figure(base)).collect();
    pairs.sort_by(f64::total_cmp);
    let all = merge_turns(turns)?;
    let ratio = figure(&all) / figure(&merge_turns(base)?);
    let median = f64::midpoint(pairs[(pairs.len() - 1) / 2], pairs[pairs.len() / 2]);
    Ok(all.with(name, ratio).with("median of the pairs of turns", median))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::latency::From;
    use crate::report::{Meter, Totals};

    fn turn(milliseconds: u64) -> Measurement {
        let mut latencies = Latencies::new().unwrap();
        (0..100).for_each(|_| latencies.record(Duration::from_millis(milliseconds)));
        let counted = Totals { records: 100, bytes: 1, latency: Some(latencies.summary(From::Schedule)) };
        Measurement { latencies: Some(latencies), ..Meter::begin(None).end("", String::new(), counted) }
    }

    #[test]
    fn slow_turn_raises_p99_but_not_the_median_ratio() {
        let all = compare_p99(&[turn(2), turn(20), turn(2)], &[turn(2), turn(2), turn(2)]).unwrap();
        assert_eq!(all.records, 300);
        assert_eq!(all.found["p99 against the first row"].round(), 10.0);
        assert_eq!(all.found["median of the pairs of turns"].round(), 1.0);
        let cut: Vec<_> = turns(Duration::from_secs(12), Duration::from_secs(5)).collect();
        assert_eq!(cut, [Duration::from_secs(4); 3]);
    }
}

//! Where the next floor goes.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_archive::{Floor, Hold, Kept, Store, Witness};
use duramen_text::when;
use duramen_types::HybridTime;
use uuid::Uuid;

use super::inventory::{Inventory, Line};
use super::{DAY, Error, Options, Result};

/// No more time is believed to pass between two runs.
const STEP: Duration = DAY.saturating_mul(2);

pub(super) async fn next(
    store: &Store,
    last: Option<&Floor>,
    inventory: &Inventory,
    options: &Options<'_>,
) -> Result<Floor> {
    let Some(window) = options.window.or(last.map(Floor::window)) else {
        return Err(Error::Usage("how far back shall restores reach? Give --window, such as 30d".to_owned()));
    };
    let now = store.clock().now();
    let written = inventory.written()?;
    let (runs, writers) =
        (heard(last.map(|last| last.runs), now), heard(last.map(|last| last.writers), written));
    // The writers take over where the runs' clock was ahead once. They may have been idle at the first floor, by up to a step.
    let age_seconds = runs.seconds.max(writers.seconds.saturating_sub(STEP.as_secs()));
    let passed =
        Duration::from_secs(last.map_or(0, |last| age_seconds.saturating_sub(last.age_seconds))).min(STEP);
    let behind = |time: HybridTime| time.before(window).before(DAY);
    let witnessed = behind(written);
    let time = match (options.floor, last) {
        (Some(typed), _) => checked(typed, last, now.before(window))?,
        (None, None) => behind(now).min(witnessed),
        // It goes as fast as time, and catches up at twice that if the writers agree that it is behind.
        (None, Some(last)) => {
            let reached = witnessed.clamp(last.time.after(passed), last.time.after(STEP.min(passed * 2)));
            reached.min(behind(now)).max(last.time)
        }
    };
    let mut floor = Floor {
        number: last.map_or(1, |last| last.number + 1),
        nonce: Uuid::from_bytes(store.random().bytes16()),
        written: now,
        age_seconds,
        runs,
        writers,
        window_seconds: window.as_secs(),
        time,
        branches: BTreeMap::new(),
        holds: BTreeMap::new(),
        lost: inventory.lost.keys(),
    };
    let holds = inventory.holds.iter().filter(|hold| counts(hold, &floor));
    floor.holds = holds.map(|hold| (hold.id, last.map_or(0, |last| last.of_hold(hold.id)))).collect();
    // A floor that was typed under a wrong clock stays where it is, but passes nothing more within the window.
    let from = time.min(now.before(window));
    for (name, line) in &inventory.lines {
        floor.branches.insert(name.clone(), kept(inventory, line, last, from).await?);
    }
    Ok(floor)
}

fn heard(last: Option<Witness>, shows: HybridTime) -> Witness {
    let last = last.unwrap_or(Witness { latest: shows, seconds: 0 });
    Witness {
        latest: last.latest.max(shows),
        seconds: last.seconds + shows.since(last.latest).min(STEP).as_secs(),
    }
}

/// Whether a hold still counts. The floor has to confirm its lapse, as this machine's clock may be ahead.
pub(super) fn counts(hold: &Hold, floor: &Floor) -> bool {
    !hold.has_lapsed(floor.written.min(floor.time.after(floor.window())))
}

fn checked(typed: HybridTime, last: Option<&Floor>, window_begins: HybridTime) -> Result<HybridTime> {
    Err(Error::Usage(match last {
        _ if typed > window_begins => format!(
            "--floor lies within the window, which begins at {}: give an earlier instant, or a shorter --window",
            when::format(window_begins)
        ),
        Some(last) if typed < last.time => format!(
            "the floor is at {} already, and never goes back; a longer --window makes it wait",
            when::format(last.time)
        ),
        _ => return Ok(typed),
    }))
}

/// A branch is kept from `time`, or from its latest instant if that is earlier; never from before the last floor's.
async fn kept(
    inventory: &Inventory,
    line: &Line,
    last: Option<&Floor>,
    time: HybridTime,
) -> Result<Option<Kept>> {
    let branch = line.view.branch();
    if branch.lapses() && line.written.max(branch.created) < time {
        return Ok(None);
    }
    // A copy that had lapsed has been written to again.
    let before =
        last.map_or_else(Kept::default, |last| last.kept(branch).unwrap_or_else(|| Kept::from_start(branch)));
    let mut kept = Kept { time: time.min(line.latest), ends: Vec::new() };
    if kept.time <= before.time {
        return Ok(Some(before));
    }
    for shard in line.view.shard_ids() {
        match inventory.history.cut_at_time(&line.view.shard(shard).await?, kept.time).await {
            Err(error) if inventory.excuses(&error).await? => return Ok(Some(before)),
            cut => kept.ends.push(cut?.max(before.end(shard))),
        }
    }
    Ok(Some(kept))
}

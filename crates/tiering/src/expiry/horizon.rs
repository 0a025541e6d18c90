//! Computes the next retention horizon.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_archive::{Floor, Kept, Merging, Store, Witness};
use duramen_text::when;
use duramen_types::{FeatureLevel, HybridTime};
use uuid::Uuid;

use super::attached_copy::AttachedCopy;
use super::inventory::{BranchSummary, Inventory};
use super::{DAY, EraseRequest, Error, Options, Result, Trigger};

/// The maximum time that counts as elapsed between two runs. It limits the effect of a clock that jumps forward.
const MAX_CLOCK_STEP: Duration = DAY.saturating_mul(2);

pub(super) async fn next(
    store: &Store,
    last: Option<&Floor>,
    inventory: &Inventory,
    options: &Options<'_>,
    trigger: Trigger,
    erase: Option<EraseRequest>,
    copy: Option<&AttachedCopy>,
) -> Result<Floor> {
    let merging = next_merging(store, last, inventory, trigger).await?;
    let expiring = last.filter(|last| last.has_window());
    let window = options.window.or(expiring.map(Floor::window));
    if window.is_none() && (merging.is_none() || options.floor.is_some()) {
        let alternative = if merging.is_none() {
            ", or --merge alone to merge small segments and keep every point in time"
        } else {
            ""
        };
        return Err(Error::Usage(format!(
            "this archive has no retention window yet; use --window to set how far back restores must reach, such as --window \
             30d{alternative}"
        )));
    }
    if merging.is_some() && window.is_some_and(|window| window.as_secs() == 0) {
        return Err(Error::Usage("the retention window must be at least a second".to_owned()));
    }
    let has_window = window.is_some();
    let window = window.unwrap_or_default();
    let now = store.clock().now();
    let written = inventory.written()?;
    let runs = advance_witness(last.map(|last| last.runs), now);
    let writers = advance_witness(last.map(|last| last.writers), written);
    // If a run's clock was once ahead, the runs' count stalls and the writers' count takes over. Subtract one step, because the writers may
    // have been idle for that long at the first horizon.
    let age_seconds = runs.seconds.max(writers.seconds.saturating_sub(MAX_CLOCK_STEP.as_secs()));
    let elapsed = Duration::from_secs(last.map_or(0, |last| age_seconds.saturating_sub(last.age_seconds)))
        .min(MAX_CLOCK_STEP);
    let horizon_for = |time: HybridTime| time.before(window).before(DAY);
    let witnessed = horizon_for(written);
    let time = match (options.floor, expiring) {
        _ if !has_window => HybridTime::ZERO,
        (Some(requested), _) => validate_requested(requested, expiring, now.before(window))?,
        (None, None) => horizon_for(now).min(witnessed),
        // A copy's limit has kept it from starting, because the source had no window.
        (None, Some(last)) if copy.is_some() && last.time == HybridTime::ZERO => {
            horizon_for(now).min(witnessed)
        }
        // The horizon advances with elapsed time. It catches up at twice that speed if the writers' timestamps confirm that it lags.
        (None, Some(last)) => {
            // A node has written those timestamps itself, so a wrong clock would confirm itself.
            let speed = if trigger == Trigger::Node { 1 } else { 2 };
            let reached = witnessed
                .clamp(last.time.after(elapsed), last.time.after(MAX_CLOCK_STEP.min(elapsed * speed)));
            reached.min(horizon_for(now)).max(last.time)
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
        merging,
    };
    if let Some(request) = erase {
        request_erasure(&mut floor, request)?;
    }
    let mut arrivals = None;
    if has_window && let Some(copy) = copy {
        copy.apply_limit(&mut floor, last, options.floor)?;
        arrivals = Some(copy.arrivals(store, &floor).await?);
    }
    let holds = inventory.holds.iter().filter(|hold| floor.honours(hold));
    floor.holds = holds.map(|hold| (hold.id, last.map_or(0, |last| last.of_hold(hold.id)))).collect();
    let from = floor.effective_time();
    for (name, summary) in &inventory.branches {
        let kept = match &arrivals {
            _ if !has_window => Some(Kept::default()),
            _ if summary.has_lapsed(from) || last.is_some_and(|last| summary.stays_lapsed(last)) => None,
            Some(arrivals) => {
                Some(kept(inventory, summary, last, arrivals.retain_from(summary.view.branch(), from)).await?)
            }
            None => Some(kept(inventory, summary, last, from).await?),
        };
        floor.branches.insert(name.clone(), kept);
    }
    Ok(floor)
}

fn request_erasure(floor: &mut Floor, request: EraseRequest) -> Result<()> {
    let mut erasure = floor.erasure();
    match request {
        EraseRequest::Continuous(is_on) => erasure.continuous = is_on,
        EraseRequest::Now { before } if before > Some(floor.written) => {
            return Err(Error::Usage("--before is in the future".to_owned()));
        }
        EraseRequest::Now { before } => {
            erasure.hurried = floor.number;
            erasure.before = erasure.before.max(before.unwrap_or_default());
        }
    }
    match &mut floor.merging {
        Some(merging) if floor.window_seconds > 0 => merging.erasure = Some(erasure),
        _ if request == EraseRequest::Continuous(false) => {}
        _ => {
            let message = "erasure needs a retention window and merging; first run `duramen-archiver expire --window 30d --merge --delete`, and add `--hosted` if the nodes should run the maintenance";
            return Err(Error::Usage(message.to_owned()));
        }
    }
    floor.time = floor.time.max(erasure.before);
    Ok(())
}

/// Repeats the bases of the last horizon, or enables merging. `None` if the archive stays at horizon version 1.
async fn next_merging(
    store: &Store,
    last: Option<&Floor>,
    inventory: &Inventory,
    trigger: Trigger,
) -> Result<Option<Merging>> {
    let merging = last.and_then(|last| last.merging.clone());
    if trigger == Trigger::Node && merging.as_ref().is_none_or(|merging| !merging.hosted) {
        return Err(Error::Usage("hosted maintenance is not enabled for this archive".to_owned()));
    }
    let mut merging = match merging {
        Some(merging) => merging,
        None if trigger == Trigger::Job => return Ok(None),
        // Only such a manifest stops the `copy` of release 0.3.0, which would omit `merged/`.
        None if inventory.branches.values().all(|summary| summary.level < FeatureLevel::MERGING) => {
            return Err(Error::Usage("merging needs feature level 3; run `duramenctl cluster finalize` and `duramenctl archive flush` first".to_owned()));
        }
        None => {
            let mut merging = Merging::default();
            merging.since = store.clock().now();
            merging.legacy = inventory.legacy_branches();
            merging
        }
    };
    // A time from a clock that was ahead would hide a stall.
    merging.since = merging.since.min(store.clock().now());
    merging.hosted = matches!(trigger, Trigger::EnableHosting | Trigger::Node);
    Ok(Some(merging))
}

/// The first horizon of a merged archive that keeps every point in time.
pub(crate) fn first_without_window(store: &Store) -> Floor {
    let now = store.clock().now();
    let mut merging = Merging::default();
    merging.since = now;
    Floor {
        number: 1,
        nonce: Uuid::from_bytes(store.random().bytes16()),
        written: now,
        age_seconds: 0,
        runs: advance_witness(None, now),
        writers: advance_witness(None, now),
        window_seconds: 0,
        time: HybridTime::ZERO,
        branches: BTreeMap::new(),
        holds: BTreeMap::new(),
        lost: BTreeSet::new(),
        merging: Some(merging),
    }
}

fn advance_witness(last: Option<Witness>, observed: HybridTime) -> Witness {
    let last = last.unwrap_or(Witness { latest: observed, seconds: 0 });
    Witness {
        latest: last.latest.max(observed),
        seconds: last.seconds + observed.since(last.latest).min(MAX_CLOCK_STEP).as_secs(),
    }
}

fn validate_requested(
    requested: HybridTime,
    last: Option<&Floor>,
    window_begins: HybridTime,
) -> Result<HybridTime> {
    Err(Error::Usage(match last {
        _ if requested > window_begins => format!(
            "--floor is inside the retention window, which begins at {}; use an earlier time or a shorter --window",
            when::format(window_begins)
        ),
        Some(last) if requested < last.time => format!(
            "the retention horizon is already at {} and can't move back; a longer --window only delays its next move",
            when::format(last.time)
        ),
        _ => return Ok(requested),
    }))
}

/// Returns the earliest retained position of a branch that has not lapsed.
///
/// The position is at `time`, or at the branch's recovery point if that is earlier. It never precedes the position in the last horizon.
async fn kept(
    inventory: &Inventory,
    summary: &BranchSummary,
    last: Option<&Floor>,
    time: HybridTime,
) -> Result<Kept> {
    let branch = summary.view.branch();
    // The fallback covers a lapsed branch that has been written to again.
    let before =
        last.map_or_else(Kept::default, |last| last.kept(branch).unwrap_or_else(|| Kept::from_start(branch)));
    let mut kept = Kept { time: time.min(summary.latest), ends: Vec::new() };
    if kept.time <= before.time {
        return Ok(before);
    }
    for shard in summary.view.shard_ids() {
        match inventory.history.cut_at_time(&summary.view.shard(shard).await?, kept.time).await {
            Err(error) if inventory.is_expected_loss(&error).await? => return Ok(before),
            cut => kept.ends.push(cut?.max(before.end(shard))),
        }
    }
    Ok(kept)
}

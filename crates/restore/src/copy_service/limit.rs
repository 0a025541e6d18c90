//! Finds the oldest time that the source still lets a branch or an instant restore begin at.

use duramen_archive::second_archive::{Limit, LimitCause};
use duramen_archive::{Floor, Hold, Store};
use duramen_failpoint::Rule;
use duramen_types::HybridTime;

/// Reads the source's horizon, and then its holds. The result becomes the limit once every log has been copied **after** this call,
/// because a restore that has released its hold is in those logs.
pub(super) async fn offered(source: &Store) -> duramen_archive::Result<Limit> {
    match read(source).await {
        Err(error) if error.is_damage() || error.is_newer() => {
            Ok(Limit { time: HybridTime::ZERO, cause: LimitCause::SourceUnreadable })
        }
        limit => limit,
    }
}

async fn read(source: &Store) -> duramen_archive::Result<Limit> {
    let Some(newest) = Floor::newest(source).await?.filter(Floor::has_window) else {
        return Ok(Limit { time: HybridTime::ZERO, cause: LimitCause::NoSourceWindow });
    };
    let holds = if Rule::CopyLimitHolds.applies() { Hold::list(source).await? } else { Vec::new() };
    let oldest = holds.iter().filter(|hold| newest.honours(hold)).min_by_key(|hold| newest.of_hold(hold.id));
    let Some(hold) = oldest else {
        return Ok(Limit { time: newest.effective_time(), cause: LimitCause::SourceHorizon });
    };
    let time = match newest.of_hold(hold.id) {
        0 => HybridTime::ZERO,
        number => Floor::read(source, number).await?.effective_time(),
    };
    Ok(Limit { time, cause: LimitCause::Hold(hold.id) })
}

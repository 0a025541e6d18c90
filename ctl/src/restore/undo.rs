//! The time that undoes a finished restore.

use std::time::Duration;

use duramen_client::{Client, StreamRestore};
use duramen_types::{HybridTime, RestoreMode, RestoreState};

use crate::catalog::describe_timeout;
use crate::connection::Connection;

/// The restore has just ended, so its event is among these.
const NEWEST_EVENTS: u32 = 500;

/// `None` unless the restore has finished. At feature level 2, a topic's rollback ends with the last of its swaps, so only the history has
/// a time before all of them.
pub async fn time(client: &Client, restore: &StreamRestore, to: &Connection) -> Option<HybridTime> {
    if restore.state != RestoreState::Finished {
        return None;
    }
    let ended = restore.ended?;
    let before_end = ended.before(Duration::from_micros(1));
    if restore.partitions == 1 || restore.mode != RestoreMode::Replace || to.as_json {
        return Some(before_end);
    }
    let history = client.stream_history(&restore.stream, NEWEST_EVENTS, None);
    let events = tokio::time::timeout(describe_timeout(to), history).await.ok().and_then(Result::ok);
    let own = events
        .into_iter()
        .flat_map(|events| events.page.items)
        .find(|event| Some(event.id) == restore.id && event.restore.is_some());
    if own.is_none() {
        eprintln!(
            "warning: the stream's history is unavailable; check the time below with `duramenctl stream history`"
        );
    }
    Some(own.map_or(before_end, |event| event.just_before))
}

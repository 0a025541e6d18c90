//! What tenants and their consumers have, for metrics: looked at every few seconds.

use std::collections::BTreeMap;

use duramen_api::StreamRef;
use duramen_replication::shard::Shard;
use duramen_telemetry::{CursorId, Look, ShownCursors, TenantUse};
use duramen_types::StreamId;

use super::Node;

/// Streams and cursors that are looked at before appends to their shard may go on.
const STEP: usize = 2000;

impl Node {
    /// Tells the metrics what each tenant has and which cursors are behind.
    pub(super) async fn observe_uses(&self, cursors: &mut ShownCursors) {
        let mut tenants = BTreeMap::new();
        let mut look = cursors.look();
        for shard in self.shards() {
            let mut next = Some(StreamId::ZERO);
            while let Some(from) = next {
                next = look_at_some(shard, from, &mut tenants, &mut look);
                tokio::task::yield_now().await;
            }
        }
        let found = look.found();
        let observed = self.metrics().observed();
        observed.tenants(&tenants);
        let all = found.cursors;
        cursors.update(found, |id| self.cursor_lag(id));
        observed.cursors(all, cursors.shown());
    }

    /// `None` where the cursor is gone.
    fn cursor_lag(&self, id: &CursorId) -> Option<u64> {
        let stream = StreamRef { tenant: id.tenant.clone(), name: id.stream.clone() };
        let state = self.shard_of(&stream).view.state.read();
        let found = state.stream(state.stream_id(&stream.tenant, &stream.name)?)?;
        found.cursors.get(&id.cursor).map(|cursor| found.next.since(cursor.offset))
    }
}

/// Looks at some streams from one on, and gives the one to go on with.
fn look_at_some(
    shard: &Shard,
    from: StreamId,
    tenants: &mut BTreeMap<String, TenantUse>,
    look: &mut Look<'_>,
) -> Option<StreamId> {
    let state = shard.view.state.read();
    let mut looked_at = 0;
    for (id, stream) in state.streams_from(from) {
        if looked_at >= STEP {
            return Some(id);
        }
        looked_at += 1 + stream.cursors.len();
        if !tenants.contains_key(stream.tenant.as_str()) {
            tenants.insert(stream.tenant.to_string(), TenantUse::default());
        }
        let Some(tenant) = tenants.get_mut(stream.tenant.as_str()) else { continue };
        tenant.streams += 1;
        tenant.records += stream.next.since(stream.trimmed);
        let cursors = stream.cursors.iter().map(|(name, cursor)| (name, stream.next.since(cursor.offset)));
        tenant.cursor_lag = cursors.clone().map(|(_, lag)| lag).max().unwrap_or(0).max(tenant.cursor_lag);
        look.see(&stream.tenant, &stream.name, cursors);
    }
    None
}

//! The metrics of a cluster with a replication factor.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::metrics::float;
use super::sampling::{MAX_TENANT_SERIES, OTHER_TENANTS_LABEL};
use super::{TenantUse, exposition, names};

#[derive(Debug, Default)]
pub struct PlacementMetrics {
    shards: Mutex<Option<ShardCounts>>,
    /// The streams and the records in the led shards, by tenant.
    led: Mutex<BTreeMap<String, (u64, u64)>>,
}

#[derive(Debug)]
struct ShardCounts {
    leading: u64,
    following: u64,
    moves: BTreeMap<&'static str, u64>,
}

impl PlacementMetrics {
    /// Sets the numbers of this node's data shards, and the state of each of the cluster's moves.
    pub fn shards(&self, leading: u64, following: u64, states: impl Iterator<Item = &'static str>) {
        let mut moves = BTreeMap::from([("running", 0)]);
        states.for_each(|state| *moves.entry(state).or_default() += 1);
        *self.shards.lock() = Some(ShardCounts { leading, following, moves });
    }

    /// Sets each tenant's usage in the shards that this node leads. Every node must list every tenant, so that they share the same labels.
    pub fn led_usage(&self, tenants: &BTreeMap<String, TenantUse>) {
        let mut led = self.led.lock();
        led.clear();
        for (position, (name, tenant)) in tenants.iter().enumerate() {
            let label = if position < MAX_TENANT_SERIES { name } else { OTHER_TENANTS_LABEL };
            let (streams, records) = led.entry(label.to_owned()).or_default();
            *streams += tenant.streams;
            *records += tenant.records;
        }
    }

    pub(crate) fn write(&self, text: &mut String) {
        let series = |label, count| (vec![label], float(count));
        let shards = self.shards.lock();
        let led = self.led.lock();
        let roles =
            shards.iter().flat_map(|own| [series("leader", own.leading), series("follower", own.following)]);
        exposition::write(text, names::PLACEMENT_SHARDS, roles);
        let moves = shards.iter().flat_map(|own| &own.moves);
        exposition::write(text, names::PLACEMENT_MOVES, moves.map(|(state, count)| series(state, *count)));
        exposition::write(
            text,
            names::LED_STREAMS,
            led.iter().map(|(tenant, (streams, _))| series(tenant, *streams)),
        );
        exposition::write(
            text,
            names::LED_RECORDS,
            led.iter().map(|(tenant, (_, records))| series(tenant, *records)),
        );
    }
}

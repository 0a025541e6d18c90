//! The periods in which a shard may have acknowledged writes that `cluster recover` has given up.

use std::collections::BTreeMap;

use duramen_api::{Code, Error, More};
use duramen_replication::time::rfc3339;
use duramen_types::{DecodeError, HybridTime, Reader, ShardId, Writer};

/// The end of each period, by its shard and its start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Losses(BTreeMap<(ShardId, HybridTime), HybridTime>);

/// Between these times, a shard's history may differ from what its clients saw.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostPeriod {
    shard: ShardId,
    complete_through: HybridTime,
    recovered: HybridTime,
}

impl Losses {
    pub(crate) fn record(&mut self, shard: ShardId, complete_through: HybridTime, recovered: HybridTime) {
        self.0.insert((shard, complete_through), recovered);
    }

    /// The period that contains `time` in one of the selected shards, and starts first.
    pub fn at(&self, time: HybridTime, is_selected: impl Fn(ShardId) -> bool) -> Option<LostPeriod> {
        self.0
            .iter()
            .map(|(&(shard, complete_through), &recovered)| LostPeriod { shard, complete_through, recovered })
            .filter(|period| {
                period.complete_through < time && time < period.recovered && is_selected(period.shard)
            })
            .min_by_key(|period| period.complete_through)
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(&self.0, |out, ((shard, start), end)| out.u16(shard.get()).time(*start).time(*end));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.sorted(|reader| Ok(((ShardId::new(reader.u16()?), reader.time()?), reader.time()?))).map(Self)
    }
}

impl LostPeriod {
    fn describe(&self) -> String {
        format!(
            "shard {} may have lost the writes between {} and its recovery at {}",
            self.shard,
            rfc3339(self.complete_through),
            rfc3339(self.recovered)
        )
    }

    /// The warning for the plan of a restore to a time in this period.
    pub fn warning(&self) -> String {
        format!("The restored records may be incomplete, because {}.", self.describe())
    }

    /// The error for a read of a time in this period. A read has no warnings, so it must fail.
    pub fn error(&self) -> Error {
        let message = format!(
            "{}; choose a time outside that period, or get the remaining records with a stream restore",
            self.describe()
        );
        Error::new(Code::NotCovered, message)
            .with_more(More { time: Some(self.complete_through), ..More::default() })
    }
}

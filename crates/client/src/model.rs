//! Streams, cursors, tenants and restore points as a node describes them.

use std::time::Duration;

use duramen_proto::v1;
use duramen_types::{
    Acknowledgement, Compression, HybridTime, Offset, RescuePolicy, ShardId, StreamConfig, StreamId,
    TimestampPolicy,
};

use crate::Error;
use crate::retry::Effect;

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The token for requesting the next page, or `None` if this is the last page.
    pub next: Option<String>,
}

impl<T> Page<T> {
    pub(crate) fn new(items: Vec<T>, token: String) -> Self {
        Self { items, next: Some(token).filter(|token| !token.is_empty()) }
    }
}

/// The description of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamInfo {
    pub tenant: String,
    /// This is a string and not a [`StreamName`](duramen_types::StreamName), because a newer node may have other kinds of streams.
    pub name: String,
    pub id: StreamId,
    pub shard: ShardId,
    /// The settings that were set explicitly.
    pub config: StreamConfig,
    /// The settings in effect, including the cluster's defaults.
    pub effective_config: StreamConfig,
    pub created: HybridTime,
    /// The time of the last append, or the creation time if there was none.
    pub last_append: HybridTime,
    /// The first readable offset.
    pub first_readable: Offset,
    /// The offset that the next record gets.
    pub tail: Offset,
    /// The total size of all batches ever appended, in bytes.
    pub appended_bytes: u64,
    /// Whether appends must carry a fencing token.
    pub fenced: bool,
    /// The number of cursors.
    pub cursors: u64,
}

/// A named consumer position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CursorInfo {
    pub name: String,
    /// The next offset to read.
    pub offset: Offset,
    /// The time of the cursor's last commit.
    pub committed: HybridTime,
    /// The number of records between the cursor and the tail.
    pub lag_records: u64,
    /// How long the first unread record has been waiting.
    pub lag: Duration,
}

/// A tenant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TenantInfo {
    pub name: String,
    /// The creation time, which is zero for the tenant `default`.
    pub created: HybridTime,
}

/// A named point in time that can be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestorePoint {
    pub name: String,
    pub time: HybridTime,
}

/// A change to a stream's configuration. `None` leaves a setting unchanged. `Some(None)` restores the default, which for retention is no
/// limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ConfigChange {
    pub acknowledgement: Option<Option<Acknowledgement>>,
    pub retention_age_seconds: Option<Option<u64>>,
    pub retention_bytes: Option<Option<u64>>,
    pub compression: Option<Option<Compression>>,
    pub timestamps: Option<Option<TimestampPolicy>>,
    pub rescue: Option<Option<RescuePolicy>>,
}

impl ConfigChange {
    /// Whether nothing would change.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn to_proto(self) -> v1::StreamConfigPatch {
        v1::StreamConfigPatch {
            acknowledgement: self.acknowledgement.map(|choice| v1::Acknowledgement::from(choice).into()),
            retention_age_seconds: self.retention_age_seconds.map(Option::unwrap_or_default),
            retention_bytes: self.retention_bytes.map(Option::unwrap_or_default),
            compression: self.compression.map(|choice| v1::Compression::from(choice).into()),
            timestamps: self.timestamps.map(|choice| v1::TimestampPolicy::from(choice).into()),
            rescue: self.rescue.map(|choice| v1::RescuePolicy::from(choice).into()),
        }
    }
}

impl StreamInfo {
    pub(crate) fn from_proto(
        call: &'static str,
        effect: Effect,
        info: v1::StreamInfo,
    ) -> Result<Self, Error> {
        let shard = u16::try_from(info.shard).map_err(|_| {
            Error::protocol(call, effect, format!("{} is not a valid shard number", info.shard))
        })?;
        Ok(Self {
            tenant: info.tenant,
            name: info.name,
            id: StreamId::new(info.id),
            shard: ShardId::new(shard),
            config: info.config.unwrap_or_default().into(),
            effective_config: info.effective_config.unwrap_or_default().into(),
            created: HybridTime::from_micros(info.created),
            last_append: HybridTime::from_micros(info.last_append),
            first_readable: Offset::new(info.first_readable),
            tail: Offset::new(info.tail),
            appended_bytes: info.appended_bytes,
            fenced: info.fenced,
            cursors: info.cursors,
        })
    }
}

impl From<v1::CursorInfo> for CursorInfo {
    fn from(info: v1::CursorInfo) -> Self {
        Self {
            name: info.cursor,
            offset: Offset::new(info.offset),
            committed: HybridTime::from_micros(info.committed),
            lag_records: info.lag_records,
            lag: Duration::from_micros(info.lag_micros),
        }
    }
}

impl From<v1::TenantInfo> for TenantInfo {
    fn from(info: v1::TenantInfo) -> Self {
        Self { name: info.name, created: HybridTime::from_micros(info.created) }
    }
}

impl From<v1::RestorePoint> for RestorePoint {
    fn from(point: v1::RestorePoint) -> Self {
        Self { name: point.name, time: HybridTime::from_micros(point.time) }
    }
}

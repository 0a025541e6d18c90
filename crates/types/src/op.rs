//! Control operations, which change a shard's catalog, and stream configuration.
//!
//! ```text
//! op  = kind u8 | fields
//! text = length u16 | UTF-8        option = flag u8 | value if 1
//! ```

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::choice::choice;
use crate::compaction::CompactionOp;
use crate::kafka::{HistoryId, KafkaOp};
use crate::mirror::MirrorOp;
use crate::placement::StoredPlacement;
use crate::transaction::Step;
use crate::{
    ClusterId, CursorName, DecodeError, FeatureLevel, FencingToken, HybridTime, NameError, NodeId, Offset,
    Reader, RestoreOp, RestorePointName, StreamId, StreamName, TenantName, Term, Writer,
};

choice! {
    /// The durability level that an append must reach before it is acknowledged.
    pub enum Acknowledgement {
        /// Fsynced on the shard's leader. On a single node, this means committed.
        Local = "local",
        /// Committed: fsynced on a majority of the shard's voters.
        Quorum = "quorum",
        /// Committed, and in the object store.
        Archived = "archived",
    }
}

choice! {
    /// The source of a record's timestamp.
    pub enum TimestampPolicy {
        /// The producer's, or the arrival time where it gave none.
        ClientPreferred = "client-preferred",
        /// The time at which the batch arrived, always.
        Arrival = "arrival",
    }
}

choice! {
    /// How archived blocks of a stream are compressed.
    pub enum Compression {
        /// With Zstandard.
        Zstd = "zstd",
        /// Not at all.
        None = "none",
    }
}

choice! {
    /// The destination of a stream's records that one leader acknowledged at level `local` and the next leader's log displaced.
    pub enum RescuePolicy {
        /// To the stream `{stream}~rescued`, where nothing follows that was written later.
        Separate = "separate",
        /// To the stream's own tail, behind what was written meanwhile.
        Append = "append",
    }
}

/// How long a stream keeps its records. `None` means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct RetentionPolicy {
    /// The maximum age in seconds, measured from a record's hybrid time.
    pub age_seconds: Option<u64>,
    /// The maximum total size of the batches in bytes. The newest batches are kept.
    pub bytes: Option<u64>,
}

impl RetentionPolicy {
    /// The policy that keeps everything that either one keeps.
    #[must_use]
    pub fn looser(self, other: Self) -> Self {
        let max = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
        Self { age_seconds: max(self.age_seconds, other.age_seconds), bytes: max(self.bytes, other.bytes) }
    }
}

/// A stream's settings. `None` selects the cluster's default.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct StreamConfig {
    pub acknowledgement: Option<Acknowledgement>,
    pub retention: RetentionPolicy,
    pub compression: Option<Compression>,
    pub timestamps: Option<TimestampPolicy>,
    /// The state machine depends on this setting, so its default can't vary by node. It is always [`RescuePolicy::Separate`].
    pub rescue: Option<RescuePolicy>,
}

/// One change to a shard's catalog, carried by one `Control` entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlOp {
    /// A new stream whose id is the index of this entry.
    CreateStream {
        tenant: TenantName,
        name: StreamName,
        config: StreamConfig,
    },
    /// Replaces a stream's configuration if it still equals `expected`.
    ConfigureStream {
        stream: StreamId,
        expected: StreamConfig,
        config: StreamConfig,
    },
    /// Advances the first readable offset to `to`. It never moves backwards, and `to` must not be beyond the tail.
    TrimStream {
        stream: StreamId,
        to: Offset,
    },
    DeleteStream {
        stream: StreamId,
    },
    /// Sets a cursor to any offset from 0 through the tail.
    CommitCursor {
        stream: StreamId,
        cursor: CursorName,
        offset: Offset,
    },
    DeleteCursor {
        stream: StreamId,
        cursor: CursorName,
    },
    /// Compare-and-set of the fencing token.
    SetFencingToken {
        stream: StreamId,
        expected: Option<FencingToken>,
        token: Option<FencingToken>,
    },
    /// Allocates a producer. The node derives its id from this entry. Meta shard only.
    AllocateProducer,
    /// Meta shard only.
    CreateTenant {
        tenant: TenantName,
    },
    /// Names a point in time that every shard's closed timestamp has reached. Meta shard only.
    CreateRestorePoint {
        name: RestorePointName,
        time: HybridTime,
    },
    /// Meta shard only.
    DeleteRestorePoint {
        name: RestorePointName,
    },
    Window(WindowOp),
    /// Raises the shard's feature level. It never lowers it.
    SetLevel(FeatureLevel),
    Restore(RestoreOp),
    /// Like [`Self::TrimStream`], but proposed by stream retention. It is too frequent for the stream's history.
    RetentionTrim {
        stream: StreamId,
        to: Offset,
    },
    Kafka(Box<KafkaOp>),
    /// Starts a Kafka leader epoch in every stream and drops all group members, unless that was done for this history already.
    BeginEpoch(HistoryId),
    /// A single node has started. Starts a Kafka leader epoch in every stream, and keeps the group members.
    Restart,
    Compaction(CompactionOp),
    /// Replaces the placement map of shard 0. It is a user entry only if it changes the replication factor, which a restore keeps.
    SetPlacement {
        placement: StoredPlacement,
        changes_factor: bool,
    },
    /// Each step succeeds or fails separately.
    Transactions {
        steps: Vec<Step>,
        /// Whether the steps only end transactions that a cluster restore has left open. Such an entry is not a user entry (ADR 15).
        is_cleanup: bool,
    },
    Mirror(Box<MirrorOp>),
}

/// A state change of a provisional window: a term in which the leader acknowledges `local` appends before they are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WindowOp {
    /// The leader of this entry's term starts to send provisional acknowledgements.
    Open(WindowScope),
    /// The leader stops sending provisional acknowledgements. Every append that it acknowledged precedes this entry.
    Close,
    /// All displaced entries of an earlier term's leader have been rescued.
    Settle(Term),
    /// An operator has declared that the leader of an earlier term won't come back.
    GiveUp(Term),
}

/// The leader that sends provisional acknowledgements, and the limits on how far they may run ahead of the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowScope {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The maximum total size of uncommitted entries.
    pub bytes: u64,
    /// The maximum age of the oldest uncommitted entry, in whole microseconds.
    pub age: Duration,
}

impl WindowScope {
    /// `cluster 16 | node u64 | bytes u64 | age u64`.
    pub fn encode(&self, out: &mut Writer) {
        let age = u64::try_from(self.age.as_micros()).unwrap_or(u64::MAX);
        out.put(self.cluster.as_bytes()).u64(self.node.get()).u64(self.bytes).u64(age);
    }

    /// Reads what [`WindowScope::encode`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            cluster: ClusterId::from_bytes(reader.array()?),
            node: NodeId::new(reader.u64()?),
            bytes: reader.u64()?,
            age: Duration::from_micros(reader.u64()?),
        })
    }
}

impl From<KafkaOp> for ControlOp {
    fn from(op: KafkaOp) -> Self {
        Self::Kafka(Box::new(op))
    }
}

impl ControlOp {
    /// A stable name for logs and metrics.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::CreateStream { .. } => "create_stream",
            Self::ConfigureStream { .. } => "configure_stream",
            Self::TrimStream { .. } => "trim_stream",
            Self::DeleteStream { .. } => "delete_stream",
            Self::CommitCursor { .. } => "commit_cursor",
            Self::DeleteCursor { .. } => "delete_cursor",
            Self::SetFencingToken { .. } => "set_fencing_token",
            Self::AllocateProducer => "allocate_producer",
            Self::CreateTenant { .. } => "create_tenant",
            Self::CreateRestorePoint { .. } => "create_restore_point",
            Self::DeleteRestorePoint { .. } => "delete_restore_point",
            Self::Window(_) => "window",
            Self::SetLevel(_) => "set_level",
            Self::Restore(_) => "restore",
            Self::RetentionTrim { .. } => "retention_trim",
            Self::Kafka(_) => "kafka",
            Self::BeginEpoch(_) => "begin_epoch",
            Self::Restart => "restart",
            Self::Compaction(_) => "compaction",
            Self::SetPlacement { .. } => "set_placement",
            Self::Transactions { .. } => "transactions",
            Self::Mirror(_) => "mirror",
        }
    }

    /// The lowest feature level whose releases can all apply the operation.
    pub const fn feature_level(&self) -> FeatureLevel {
        match self {
            Self::CreateStream { .. }
            | Self::ConfigureStream { .. }
            | Self::TrimStream { .. }
            | Self::DeleteStream { .. }
            | Self::CommitCursor { .. }
            | Self::DeleteCursor { .. }
            | Self::SetFencingToken { .. }
            | Self::AllocateProducer
            | Self::CreateTenant { .. }
            | Self::CreateRestorePoint { .. }
            | Self::DeleteRestorePoint { .. }
            | Self::Window(_) => FeatureLevel::BASE,
            Self::SetLevel(level) => *level,
            Self::Restore(RestoreOp::Begin { spec, .. }) if !spec.extension.is_empty() => {
                FeatureLevel::TOPIC_RECOVERY
            }
            Self::Restore(_) | Self::RetentionTrim { .. } => FeatureLevel::STREAM_RESTORE,
            Self::Kafka(op) => op.feature_level(),
            Self::BeginEpoch(_) => FeatureLevel::KAFKA,
            Self::Restart => FeatureLevel::TOPIC_RECOVERY,
            Self::Compaction(_) => FeatureLevel::COMPACTION,
            Self::SetPlacement { .. } => FeatureLevel::PLACEMENT,
            Self::Transactions { .. } => FeatureLevel::TRANSACTIONS,
            Self::Mirror(op) => op.feature_level(),
        }
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        match self {
            Self::CreateStream { tenant, name, config } => {
                out.u8(1).short_bytes(tenant.as_str().as_bytes()).short_bytes(name.as_str().as_bytes());
                config.encode(out);
            }
            Self::ConfigureStream { stream, expected, config } => {
                out.u8(2).u64(stream.get());
                expected.encode(out);
                config.encode(out);
            }
            Self::TrimStream { stream, to } => {
                out.u8(3).u64(stream.get()).u64(to.get());
            }
            Self::DeleteStream { stream } => {
                out.u8(4).u64(stream.get());
            }
            Self::CommitCursor { stream, cursor, offset } => {
                out.u8(5).u64(stream.get()).short_bytes(cursor.as_str().as_bytes()).u64(offset.get());
            }
            Self::DeleteCursor { stream, cursor } => {
                out.u8(6).u64(stream.get()).short_bytes(cursor.as_str().as_bytes());
            }
            Self::SetFencingToken { stream, expected, token } => {
                out.u8(7).u64(stream.get());
                for token in [expected, token] {
                    out.option(token.as_ref(), |out, token| {
                        out.short_bytes(token.as_str().as_bytes());
                    });
                }
            }
            Self::AllocateProducer => {
                out.u8(8);
            }
            Self::CreateTenant { tenant } => {
                out.u8(9).short_bytes(tenant.as_str().as_bytes());
            }
            Self::CreateRestorePoint { name, time } => {
                out.u8(10).short_bytes(name.as_str().as_bytes()).u64(time.as_micros());
            }
            Self::DeleteRestorePoint { name } => {
                out.u8(11).short_bytes(name.as_str().as_bytes());
            }
            Self::Window(WindowOp::Open(scope)) => scope.encode(out.u8(12)),
            Self::Window(WindowOp::Close) => {
                out.u8(13);
            }
            Self::Window(WindowOp::Settle(term)) => {
                out.u8(14).u64(term.get());
            }
            Self::Window(WindowOp::GiveUp(term)) => {
                out.u8(15).u64(term.get());
            }
            Self::SetLevel(level) => {
                out.u8(16).u16(level.get());
            }
            Self::Restore(op) => op.encode(out.u8(17)),
            Self::RetentionTrim { stream, to } => {
                out.u8(18).u64(stream.get()).u64(to.get());
            }
            Self::Kafka(op) => op.encode(out.u8(19)),
            Self::BeginEpoch(history) => history.encode(out.u8(20)),
            Self::Restart => {
                out.u8(21);
            }
            Self::Compaction(op) => op.encode(out.u8(22)),
            Self::SetPlacement { placement, changes_factor } => {
                placement.encode(out.u8(23)).bool(*changes_factor);
            }
            Self::Transactions { steps, is_cleanup } => {
                out.u8(24).list(steps, |out, step| step.encode(out)).bool(*is_cleanup);
            }
            Self::Mirror(op) => op.encode(out.u8(25)),
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let kind = reader.u8()?;
        Ok(match kind {
            1 => Self::CreateStream {
                tenant: name(reader, TenantName::parse)?,
                name: name(reader, StreamName::parse)?,
                config: StreamConfig::decode(reader)?,
            },
            2 => Self::ConfigureStream {
                stream: StreamId::new(reader.u64()?),
                expected: StreamConfig::decode(reader)?,
                config: StreamConfig::decode(reader)?,
            },
            3 => Self::TrimStream { stream: StreamId::new(reader.u64()?), to: Offset::new(reader.u64()?) },
            4 => Self::DeleteStream { stream: StreamId::new(reader.u64()?) },
            5 => Self::CommitCursor {
                stream: StreamId::new(reader.u64()?),
                cursor: name(reader, CursorName::parse)?,
                offset: Offset::new(reader.u64()?),
            },
            6 => Self::DeleteCursor {
                stream: StreamId::new(reader.u64()?),
                cursor: name(reader, CursorName::parse)?,
            },
            7 => Self::SetFencingToken {
                stream: StreamId::new(reader.u64()?),
                expected: reader.option(|reader| name(reader, FencingToken::parse))?,
                token: reader.option(|reader| name(reader, FencingToken::parse))?,
            },
            8 => Self::AllocateProducer,
            9 => Self::CreateTenant { tenant: name(reader, TenantName::parse)? },
            10 => Self::CreateRestorePoint {
                name: name(reader, RestorePointName::parse)?,
                time: HybridTime::from_micros(reader.u64()?),
            },
            11 => Self::DeleteRestorePoint { name: name(reader, RestorePointName::parse)? },
            12 => Self::Window(WindowOp::Open(WindowScope::decode(reader)?)),
            13 => Self::Window(WindowOp::Close),
            14 => Self::Window(WindowOp::Settle(Term::new(reader.u64()?))),
            15 => Self::Window(WindowOp::GiveUp(Term::new(reader.u64()?))),
            16 => Self::SetLevel(FeatureLevel::stored("control operation", reader.u16()?.into())?),
            17 => Self::Restore(RestoreOp::decode(reader)?),
            18 => {
                Self::RetentionTrim { stream: StreamId::new(reader.u64()?), to: Offset::new(reader.u64()?) }
            }
            19 => Self::Kafka(Box::new(KafkaOp::decode(reader)?)),
            20 => Self::BeginEpoch(HistoryId::decode(reader)?),
            21 => Self::Restart,
            22 => Self::Compaction(CompactionOp::decode(reader)?),
            23 => Self::SetPlacement {
                placement: StoredPlacement::decode(reader)?,
                changes_factor: reader.bool()?,
            },
            24 => Self::Transactions { steps: reader.list(Step::decode)?, is_cleanup: reader.bool()? },
            25 => Self::Mirror(Box::new(MirrorOp::decode(reader)?)),
            other => return reader.invalid(format!("unknown control operation {other}")),
        })
    }
}

pub(crate) fn name<T>(
    reader: &mut Reader<'_>,
    parse: fn(&str) -> Result<T, NameError>,
) -> Result<T, DecodeError> {
    let text = reader.short_text()?;
    parse(text).map_err(|error| DecodeError::invalid("control operation", error.to_string()))
}

impl StreamConfig {
    /// The effective rescue policy.
    pub fn rescue_policy(&self) -> RescuePolicy {
        self.rescue.unwrap_or(RescuePolicy::Separate)
    }

    /// `ack u8 | age option u64 | bytes option u64 | compression u8 | timestamps u8 | rescue u8`; 0 stands for "the
    /// default".
    pub fn encode(&self, out: &mut Writer) {
        out.u8(match self.acknowledgement {
            None => 0,
            Some(Acknowledgement::Local) => 1,
            Some(Acknowledgement::Quorum) => 2,
            Some(Acknowledgement::Archived) => 3,
        });
        for limit in [self.retention.age_seconds, self.retention.bytes] {
            out.option(limit.as_ref(), |out, limit| {
                out.u64(*limit);
            });
        }
        out.u8(match self.compression {
            None => 0,
            Some(Compression::Zstd) => 1,
            Some(Compression::None) => 2,
        });
        out.u8(match self.timestamps {
            None => 0,
            Some(TimestampPolicy::ClientPreferred) => 1,
            Some(TimestampPolicy::Arrival) => 2,
        });
        out.u8(match self.rescue {
            None => 0,
            Some(RescuePolicy::Separate) => 1,
            Some(RescuePolicy::Append) => 2,
        });
    }

    /// Reads what [`StreamConfig::encode`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let acknowledgement = match reader.u8()? {
            0 => None,
            1 => Some(Acknowledgement::Local),
            2 => Some(Acknowledgement::Quorum),
            3 => Some(Acknowledgement::Archived),
            other => return reader.invalid(format!("unknown acknowledgement level {other}")),
        };
        let age_seconds = reader.option(Reader::u64)?;
        let bytes = reader.option(Reader::u64)?;
        let compression = match reader.u8()? {
            0 => None,
            1 => Some(Compression::Zstd),
            2 => Some(Compression::None),
            other => return reader.invalid(format!("unknown archive compression {other}")),
        };
        let timestamps = match reader.u8()? {
            0 => None,
            1 => Some(TimestampPolicy::ClientPreferred),
            2 => Some(TimestampPolicy::Arrival),
            other => return reader.invalid(format!("unknown timestamp policy {other}")),
        };
        let rescue = match reader.u8()? {
            0 => None,
            1 => Some(RescuePolicy::Separate),
            2 => Some(RescuePolicy::Append),
            other => return reader.invalid(format!("unknown rescue policy {other}")),
        };
        Ok(Self {
            acknowledgement,
            retention: RetentionPolicy { age_seconds, bytes },
            compression,
            timestamps,
            rescue,
        })
    }
}

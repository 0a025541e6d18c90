//! Conversions between Duramen's settings and enums and their protobuf forms.

use duramen_types::{RetentionPolicy, StreamConfig};

use crate::v1;

/// Implements the conversions between an optional setting and its protobuf enum, in which `Unspecified` (0) means `None`.
macro_rules! choice {
    ($type:ident: $($value:ident),+) => {
        impl From<Option<duramen_types::$type>> for v1::$type {
            fn from(choice: Option<duramen_types::$type>) -> Self {
                match choice {
                    $(Some(duramen_types::$type::$value) => Self::$value,)+
                    _ => Self::Unspecified,
                }
            }
        }

        impl From<v1::$type> for Option<duramen_types::$type> {
            fn from(choice: v1::$type) -> Self {
                match choice {
                    v1::$type::Unspecified => None,
                    $(v1::$type::$value => Some(duramen_types::$type::$value),)+
                }
            }
        }
    };
}

choice!(Acknowledgement: Local, Quorum, Archived);
choice!(Compression: Zstd, None);
choice!(TimestampPolicy: ClientPreferred, Arrival);
choice!(RescuePolicy: Separate, Append);
choice!(RestoreMode: Undelete, Replace, Untrim, Copy);
choice!(Partitioner: Java, Librdkafka, Unchanged);
choice!(RestoreState: Planned, Running, Stalled, Finished, Cancelled);
choice!(StreamEventKind: Created, Configured, Trimmed, Deleted, Restored, RestoreCancelled);

impl From<&StreamConfig> for v1::StreamConfig {
    fn from(config: &StreamConfig) -> Self {
        Self {
            acknowledgement: v1::Acknowledgement::from(config.acknowledgement).into(),
            retention_age_seconds: config.retention.age_seconds,
            retention_bytes: config.retention.bytes,
            compression: v1::Compression::from(config.compression).into(),
            timestamps: v1::TimestampPolicy::from(config.timestamps).into(),
            rescue: v1::RescuePolicy::from(config.rescue).into(),
        }
    }
}

/// Enum values that this version doesn't know are treated as unset.
impl From<v1::StreamConfig> for StreamConfig {
    fn from(config: v1::StreamConfig) -> Self {
        Self {
            acknowledgement: config.acknowledgement().into(),
            retention: RetentionPolicy {
                age_seconds: config.retention_age_seconds,
                bytes: config.retention_bytes,
            },
            compression: config.compression().into(),
            timestamps: config.timestamps().into(),
            rescue: config.rescue().into(),
        }
    }
}

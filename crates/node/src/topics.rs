//! Topics: streams with several partitions, which span shards. The native API, Kafka and stream restores all use them.
//!
//! | Module | Job |
//! | --- | --- |
//! | `maintenance` | the periodic jobs |
//! | `admin`, `reconciler`, `settings` | creating, changing and deleting topics |
//! | `repair` | topics whose shards disagree after a cluster restore |
//! | `consumers` | the groups that consume a topic |
//! | `lookup`, `past` | finding a partition, now or at a point in time |
//! | `error` | Kafka's error codes, which are more specific than the native ones and convert to them |

pub(crate) mod admin;
mod archived;
pub(crate) mod consumers;
mod error;
pub(crate) mod excerpts;
mod located;
pub(crate) mod lookup;
pub(crate) mod maintenance;
pub(crate) mod past;
pub(crate) mod reconciler;
pub(crate) mod repair;
pub(crate) mod settings;

pub(crate) use self::admin::Topics;
pub use self::admin::{NewTopic, TopicChange, TopicInfo};
pub use self::error::{ErrorCode, KafkaError, KafkaResult};
pub use self::settings::{Setting, SettingChange, SettingType};

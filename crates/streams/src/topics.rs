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

pub mod admin;
mod archived;
pub mod consumers;
mod error;
pub mod excerpts;
mod located;
pub mod lookup;
pub mod maintenance;
pub mod past;
pub mod reconciler;
pub mod repair;
pub mod settings;

pub use self::admin::Topics;
pub use self::admin::{NewTopic, TopicChange, TopicInfo};
pub use self::error::{ErrorCode, KafkaError, KafkaResult};
pub use self::settings::{Setting, SettingChange, SettingType};

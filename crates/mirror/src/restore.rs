//! Restores topics into Kafka (ADR 69). A restore appends batches under its own producer id, which identifies them afterwards. Any other
//! record is *foreign*. A partition's *base* is the offset at which the restored records begin.
//!
//! The only progress is on Kafka: the topic's records, and a group for each topic. A repeated command continues there.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `command` | the arguments and the output of both binaries |
//! | `request`, `catalog`, `selection` | the topics to restore, and the time |
//! | `plan`, `preflight` | what each topic needs, and whether Kafka would allow it |
//! | `job` | the order of the steps |
//! | `source`, `survey` | the records to write |
//! | `target`, `topic_settings`, `progress`, `scanner` | a topic on Kafka |
//! | `padding`, `writer`, `verification` | one partition |
//! | `acls`, `cancel`, `truncation` | the options of these names |

mod acls;
mod cancel;
mod catalog;
mod command;
mod job;
mod padding;
mod plan;
mod preflight;
mod progress;
mod request;
mod scanner;
mod selection;
mod source;
mod survey;
mod target;
mod topic_settings;
mod truncation;
mod verification;
mod writer;

use std::ops::Range;
use std::rc::Rc;

use duramen_client::Client;
use duramen_types::mirror::MirrorName;
use duramen_types::{HybridTime, Offset, StreamName};
use serde::Serialize;

pub use self::command::{RestoreArgs, RestoreCommand};
use self::job::{Job, Observer};
pub(crate) use self::progress::{PROGRESS_GROUP_PREFIX, Progress};
use self::request::Request;
use crate::settings::Settings;
use crate::{Config, Result, TopicPattern};

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The point in time, and the text that has given it. The same text continues an interrupted restore, even if it is relative.
    pub as_of: Option<(HybridTime, String)>,
    pub new_name: Option<StreamName>,
    /// Ends each partition at its first record with this timestamp or a later one.
    pub before_timestamp: Option<i64>,
    /// Deletes the records that the topic has on Kafka.
    pub truncate: bool,
    pub skips_groups: bool,
    /// Allows an incomplete copy, and the deletion of records that were not copied.
    pub force: bool,
    pub replication_factor: Option<u16>,
    /// These replace the topic's settings. An empty value removes one.
    pub settings: Settings,
}

#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct RestorePlan {
    pub source: StreamName,
    pub topic: StreamName,
    pub cluster_id: String,
    #[serde(skip)]
    pub as_of: HybridTime,
    #[serde(skip)]
    pub sync_point: Option<HybridTime>,
    pub partitions: u32,
    /// The source's offsets, which include its gaps.
    pub offsets: u64,
    /// The replication factor of the topic to create, or `None` if the topic exists.
    pub replication_factor: Option<u16>,
    /// The offsets that the restore deletes on Kafka.
    pub truncated_offsets: u64,
    pub is_resumed: bool,
    pub settings: Settings,
    pub groups: Vec<String>,
    /// The restore may add to these, and may raise the retention in the settings.
    pub warnings: Vec<String>,
    /// The mirror for which the restore becomes a pending change.
    pub mirror_of_target: Option<MirrorName>,
}

/// Records with consecutive offsets. A partition's last range is empty, and maps its end.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MappedRange {
    pub partition: u32,
    pub source: Range<Offset>,
    /// The offset of the first one on Kafka.
    pub target: Offset,
}

/// The restore of one topic, whose conditions are checked.
#[derive(Debug)]
pub struct Restore {
    job: Job,
    pub plan: RestorePlan,
}

impl Restore {
    /// Changes nothing.
    pub async fn prepare(
        client: &Client,
        config: &Config,
        topic: &StreamName,
        options: &RestoreOptions,
    ) -> Result<Self> {
        let request = Request::new(vec![TopicPattern::Name(topic.clone())], options.clone());
        let job = Box::pin(plan::prepare(Rc::new(client.clone()), config, request)).await?;
        Ok(Self { plan: job.topics[0].plan.clone(), job })
    }

    /// Returns the number of records. `restored` gets all of them once they are on Kafka, including those of an earlier attempt.
    ///
    /// If another producer has written to the topic meanwhile, the restore finishes, and then returns an error.
    pub async fn run(&mut self, restored: &dyn Fn(MappedRange) -> Result) -> Result<u64> {
        self.job.topics[0].plan.clone_from(&self.plan);
        let observer = Observer { written: &|_| {}, verified: &|_, range| restored(range) };
        let result = Box::pin(self.job.run(&observer)).await;
        self.plan.clone_from(&self.job.topics[0].plan);
        result?;
        self.job.check_no_foreign_records()?;
        Ok(self.job.topics[0].records())
    }
}

//! Kafka's ACL bindings, and the records that hold them in a mirror's compacted ACL topic.

use std::collections::BTreeSet;
use std::fmt;

use duramen_types::batch::Record;
use duramen_types::mirror::TopicCopy;
use duramen_types::{HybridTime, ReadView, StreamName};
use serde::{Deserialize, Serialize};

use crate::{Backup, Error, Result};

pub(crate) type Bindings = BTreeSet<Binding>;

pub(crate) const TOPIC: i8 = 2;
pub(crate) const GROUP: i8 = 3;
pub(crate) const CLUSTER: i8 = 4;
pub(crate) const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
pub(crate) const ALLOW: i8 = 3;

const RESOURCE_TYPES: [&str; 6] =
    ["topic", "group", "cluster", "transactional id", "delegation token", "user"];
const OPERATIONS: [&str; 14] = [
    "All",
    "Read",
    "Write",
    "Create",
    "Delete",
    "Alter",
    "Describe",
    "ClusterAction",
    "DescribeConfigs",
    "AlterConfigs",
    "IdempotentWrite",
    "CreateTokens",
    "DescribeTokens",
    "TwoPhaseCommit",
];

/// The numbers are those of the Kafka protocol, so that a newer broker's values survive too. The JSON is the key of the binding's record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Binding {
    pub(crate) principal: String,
    pub(crate) resource_type: i8,
    pub(crate) resource_name: String,
    pub(crate) pattern_type: i8,
    pub(crate) host: String,
    pub(crate) operation: i8,
    pub(crate) permission_type: i8,
}

impl Binding {
    pub(crate) const fn is_denial(&self) -> bool {
        self.permission_type == DENY
    }

    pub(crate) fn applies_to(&self, resource_type: i8, name: &str) -> bool {
        self.resource_type == resource_type
            && match self.pattern_type {
                PREFIXED => name.starts_with(&self.resource_name),
                _ => self.resource_name == name || self.resource_name == "*",
            }
    }

    /// The record that adds the binding, or else its tombstone.
    pub(crate) fn to_record(&self, exists: bool, timestamp: i64) -> Record {
        let key = bytes::Bytes::from(serde_json::to_vec(self).expect("it has only text and numbers"));
        Record { value: exists.then(|| key.clone()), key: Some(key), timestamp, ..Record::default() }
    }
}

/// Describes the binding without its principal.
impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The codes 0 and 1 are for filters.
        let name = |names: &[&str], code: i8| {
            let known = usize::try_from(code).ok().and_then(|code| names.get(code.checked_sub(2)?));
            known.map_or_else(|| format!("code {code}"), |name| (*name).to_owned())
        };
        write!(
            f,
            "{} {} on {} {}{}",
            if self.is_denial() { "deny" } else { "allow" },
            name(&OPERATIONS, self.operation),
            name(&RESOURCE_TYPES, self.resource_type),
            self.resource_name,
            if self.pattern_type == PREFIXED { "*" } else { "" },
        )?;
        if self.host == "*" { Ok(()) } else { write!(f, " from {}", self.host) }
    }
}

/// The bindings that the ACL topic had at a time. `copy` must be of that time.
pub(crate) async fn read(
    backup: &dyn Backup,
    topic: &StreamName,
    copy: &TopicCopy,
    as_of: HybridTime,
) -> Result<Bindings> {
    let mut bindings = Bindings::new();
    let Some(offsets) = copy.partitions.get(&0).map(|partition| &partition.offsets) else {
        return Ok(bindings);
    };
    let mut batches = backup.read(topic, as_of, offsets.start, ReadView::Compacted).await?;
    while let Some((base, batch)) = batches.next().await? {
        for record in &batch.records(base)? {
            let record = record?;
            let binding = serde_json::from_slice(record.key.unwrap_or_default()).map_err(|_| {
                let what = format!("the record at offset {} of {topic} is no ACL binding", record.offset);
                Error::rejected(what, "use the release that has written it")
            })?;
            if record.is_tombstone() {
                bindings.remove(&binding);
            } else {
                bindings.insert(binding);
            }
        }
    }
    Ok(bindings)
}

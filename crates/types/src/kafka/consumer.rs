//! What is stored about a member that uses the consumer protocol of KIP-848 (ADR 51).

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::{DecodeError, Reader, StreamName, Writer};

/// The memory that a topic or a partition is assumed to take in addition to its name.
const ITEM_BYTES: usize = 32;

/// A topic's id as clients see it, and a partition number.
pub type PartitionId = (Uuid, u32);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscribedTopic {
    pub id: Uuid,
    pub partitions: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subscription {
    pub names: BTreeSet<StreamName>,
    /// A regular expression, or empty.
    pub pattern: String,
    /// The existing topics that those two selected at the member's last heartbeat.
    pub topics: BTreeMap<StreamName, SubscribedTopic>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConsumerMember {
    pub epoch: i32,
    pub previous_epoch: i32,
    /// Empty if the member has no preference.
    pub assignor: String,
    pub subscription: Subscription,
    /// Each partition with the member epoch in which it was assigned.
    pub assigned: BTreeMap<PartitionId, i32>,
    /// The partitions that the member must give up, each with the member epoch in which it was assigned. No other member gets them until it
    /// has given them up.
    pub revoking: BTreeMap<PartitionId, i32>,
}

impl ConsumerMember {
    /// At least the encoded size.
    pub(super) fn size(&self) -> usize {
        let Subscription { names, pattern, topics } = &self.subscription;
        let names: usize =
            names.iter().chain(topics.keys()).map(|name| ITEM_BYTES + name.as_str().len()).sum();
        names
            + pattern.len()
            + self.assignor.len()
            + ITEM_BYTES * (1 + self.assigned.len() + self.revoking.len())
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        let Subscription { names, pattern, topics } = &self.subscription;
        out.u32(self.epoch.cast_unsigned()).u32(self.previous_epoch.cast_unsigned()).text(&self.assignor);
        out.list(names, |out, name| out.text(name.as_str())).text(pattern);
        out.list(topics, |out, (name, topic)| {
            out.text(name.as_str()).put(topic.id.as_bytes()).u32(topic.partitions)
        });
        for partitions in [&self.assigned, &self.revoking] {
            out.list(partitions, |out, ((topic, index), epoch)| {
                out.put(topic.as_bytes()).u32(*index).u32(epoch.cast_unsigned())
            });
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let topic = |reader: &mut Reader<'_>| {
            Ok((
                reader.parsed()?,
                SubscribedTopic { id: Uuid::from_bytes(reader.array()?), partitions: reader.u32()? },
            ))
        };
        let partition = |reader: &mut Reader<'_>| {
            Ok(((Uuid::from_bytes(reader.array()?), reader.u32()?), reader.u32()?.cast_signed()))
        };
        Ok(Self {
            epoch: reader.u32()?.cast_signed(),
            previous_epoch: reader.u32()?.cast_signed(),
            assignor: reader.parsed()?,
            subscription: Subscription {
                names: reader.set(Reader::parsed)?,
                pattern: reader.parsed()?,
                topics: reader.sorted(topic)?,
            },
            assigned: reader.sorted(partition)?,
            revoking: reader.sorted(partition)?,
        })
    }
}

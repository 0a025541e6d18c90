//! The stored part of a consumer group. Its offsets are not here: they are cursors in the partitions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::ConsumerMember;
use crate::names::shard_of_name;
use crate::{CursorName, DecodeError, Reader, ShardId, StreamName, TenantName, Writer};

const CLASSIC_PROTOCOL: u8 = 1;
/// A group has this kind while it has members that use KIP-848.
const CONSUMER_PROTOCOL: u8 = 2;
/// The memory that a member or a protocol is assumed to take in addition to its fields.
const ITEM_OVERHEAD: usize = 64;

/// A group's tenant and name. The group's offsets are the cursors of that name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId {
    pub tenant: TenantName,
    pub name: CursorName,
}

impl GroupId {
    /// The shard that stores the group, and whose leader coordinates it.
    pub fn shard(&self, shards: u16) -> ShardId {
        shard_of_name(&self.tenant, self.name.as_str(), 0, shards)
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.text(self.tenant.as_str()).text(self.name.as_str())
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { tenant: reader.parsed()?, name: reader.parsed()? })
    }
}

/// One generation of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    pub generation: i32,
    /// For example `consumer` or `connect`. It is empty if the group has only committed offsets.
    pub protocol_type: String,
    /// The protocol that the members have chosen, such as `range`.
    pub protocol: String,
    /// The id of the member that computes the assignments.
    pub leader: String,
    /// The members by id.
    pub members: BTreeMap<String, GroupMember>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupMember {
    /// The `group.instance.id` of a static member.
    pub instance: Option<String>,
    pub client_id: String,
    pub host: String,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
    /// The member's protocols in order of preference, each with its opaque subscription.
    pub protocols: Vec<(String, Bytes)>,
    /// Opaque.
    pub assignment: Bytes,
    /// Either all members of a group have it, or none. It takes the place of `protocols` and `assignment`.
    pub consumer: Option<Box<ConsumerMember>>,
}

impl GroupMember {
    /// The member's subscription for a protocol, if it supports that protocol.
    pub fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, subscription)| subscription)
    }

    /// The size in bytes that counts against the limits on groups. It is at least the encoded size.
    pub fn size(&self) -> usize {
        let protocols: usize = self
            .protocols
            .iter()
            .map(|(name, subscription)| ITEM_OVERHEAD + name.len() + subscription.len())
            .sum();
        let names = self.instance.as_ref().map_or(0, String::len) + self.client_id.len() + self.host.len();
        ITEM_OVERHEAD
            + names
            + protocols
            + self.assignment.len()
            + self.consumer.as_deref().map_or(0, ConsumerMember::size)
    }

    fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.option(self.instance.as_ref(), |out, instance| {
            out.text(instance);
        });
        out.text(&self.client_id)
            .text(&self.host)
            .u32(self.session_timeout_ms)
            .u32(self.rebalance_timeout_ms);
        out.list(&self.protocols, |out, (name, subscription)| out.text(name).long_bytes(subscription));
        out.long_bytes(&self.assignment);
        self.consumer.iter().for_each(|consumer| consumer.encode(out));
        out
    }

    fn decode(reader: &mut Reader<'_>, kind: u8) -> Result<Self, DecodeError> {
        let bytes = |reader: &mut Reader<'_>| reader.long_bytes().map(Bytes::copy_from_slice);
        Ok(Self {
            instance: reader.option(Reader::parsed)?,
            client_id: reader.parsed()?,
            host: reader.parsed()?,
            session_timeout_ms: reader.u32()?,
            rebalance_timeout_ms: reader.u32()?,
            protocols: reader.list(|reader| Ok((reader.parsed()?, bytes(reader)?)))?,
            assignment: bytes(reader)?,
            consumer: (kind == CONSUMER_PROTOCOL)
                .then(|| ConsumerMember::decode(reader).map(Box::new))
                .transpose()?,
        })
    }
}

impl Membership {
    /// The size of the members in bytes, as it counts against the limits on groups.
    pub fn size(&self) -> usize {
        self.members.iter().map(|(id, member)| id.len() + member.size()).sum()
    }

    /// Whether it has members that use the consumer protocol of KIP-848.
    pub fn has_consumer_protocol(&self) -> bool {
        self.members.values().next().is_some_and(|member| member.consumer.is_some())
    }

    fn kind(&self) -> u8 {
        if self.has_consumer_protocol() { CONSUMER_PROTOCOL } else { CLASSIC_PROTOCOL }
    }

    /// Applies [`GroupChange::Update`].
    pub fn update(&mut self, changed: &Self, removed: &BTreeSet<String>) {
        let mut members = std::mem::replace(self, changed.clone()).members;
        members.retain(|id, member| member.consumer.is_some() && !removed.contains(id));
        members.append(&mut self.members);
        self.members = members;
    }

    /// Starts a generation without members.
    pub fn clear(&mut self) {
        *self = Self {
            generation: self.next_generation(),
            protocol_type: std::mem::take(&mut self.protocol_type),
            ..Self::default()
        };
    }

    /// Generations are never negative, because -1 means that a client is not a member.
    pub fn next_generation(&self) -> i32 {
        self.generation.checked_add(1).unwrap_or(1)
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.u8(self.kind()).u32(self.generation.cast_unsigned());
        out.text(&self.protocol_type).text(&self.protocol).text(&self.leader);
        out.list(&self.members, |out, (id, member)| member.encode(out.text(id)))
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let kind = reader.u8()?;
        let membership = Self {
            generation: reader.u32()?.cast_signed(),
            protocol_type: reader.parsed()?,
            protocol: reader.parsed()?,
            leader: reader.parsed()?,
            members: reader.sorted(|reader| Ok((reader.parsed()?, GroupMember::decode(reader, kind)?)))?,
        };
        if kind != membership.kind() {
            return reader.invalid(format!("invalid group protocol kind {kind}"));
        }
        Ok(membership)
    }
}

/// A change to a stored group. All except `Delete` create the group if necessary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupChange {
    Save(Membership),
    /// Replaces the list of topics in which the group may have offsets.
    SetTopics(BTreeSet<StreamName>),
    Delete,
    /// Puts and removes single members of the consumer protocol, because saving the whole group each time would be quadratic.
    Update {
        changed: Membership,
        removed: BTreeSet<String>,
    },
}

impl GroupChange {
    pub(super) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Save(membership) => membership.encode(out.u8(1)),
            Self::SetTopics(topics) => out.u8(2).list(topics, |out, topic| out.text(topic.as_str())),
            Self::Delete => out.u8(3),
            Self::Update { changed, removed } => {
                changed.encode(out.u8(4)).list(removed, |out, id| out.text(id))
            }
        };
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            1 => Membership::decode(reader).map(Self::Save),
            2 => reader.set(Reader::parsed).map(Self::SetTopics),
            3 => Ok(Self::Delete),
            4 => match Membership::decode(reader)? {
                changed if changed.members.is_empty() || changed.has_consumer_protocol() => {
                    Ok(Self::Update { changed, removed: reader.set(Reader::parsed)? })
                }
                _ => reader.invalid("an update has members of the classic protocol"),
            },
            other => reader.invalid(format!("unknown group change {other}")),
        }
    }
}

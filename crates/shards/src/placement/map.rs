//! The placement map. It says what the cluster wants, whereas each shard's Raft membership says what is true.

use std::collections::{BTreeMap, BTreeSet};

use duramen_replication::peers::ReplicaId;
use duramen_types::placement::StoredPlacement;
use duramen_types::{ClusterId, DecodeError, HybridTime, Reader, ShardId, Term, Writer};

use super::losses::Losses;

pub type Nodes = BTreeSet<ReplicaId>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementMap {
    pub version: u64,
    /// A restored cluster has another id, and keeps only the factor and the losses.
    pub cluster: ClusterId,
    pub factor: u8,
    /// The most voters of one shard that a zone may have. It is stored, so that an outage never relaxes it.
    pub zone_limit: u8,
    pub paused_until: HybridTime,
    pub nodes: BTreeMap<ReplicaId, PlacedNode>,
    /// Every data shard.
    pub shards: BTreeMap<ShardId, Assignment>,
    /// The nodes that `cluster recover` has excluded forever.
    pub lost: Nodes,
    /// The shards that are being recovered. Their replicas neither vote nor replicate.
    pub recoveries: BTreeMap<ShardId, Option<Survivor>>,
    /// The recovered shards whose partitions may belong to deleted topics, or have outdated settings. They accept no appends, and are
    /// neither trimmed nor compacted.
    pub unrepaired: BTreeMap<ShardId, Survivor>,
    pub losses: Losses,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacedNode {
    /// `node.zone`, or empty.
    pub zone: String,
    pub is_draining: bool,
    /// The last plan has found it reachable and eligible.
    pub is_healthy: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assignment {
    pub voters: Nodes,
    pub next: Option<Move>,
    /// The preferred leader.
    pub leader: Option<ReplicaId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub to: Nodes,
    /// `None` once the move has started.
    pub wait: Option<Wait>,
}

/// Why a move has not started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    Queued = 1,
    WarmUp = 2,
    Paused = 3,
    NoTarget = 4,
    NoMajority = 5,
}

/// The replica that continues a shard which has lost its majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Survivor {
    pub node: ReplicaId,
    pub term: Term,
    /// No entry up to this time is lost.
    pub complete_through: HybridTime,
}

impl Assignment {
    pub(crate) fn on(voters: Nodes) -> Self {
        Self { voters, ..Self::default() }
    }

    /// The target of the move in flight.
    pub(crate) fn moving_to(&self) -> Option<&Nodes> {
        self.next.as_ref().filter(|next| next.wait.is_none()).map(|next| &next.to)
    }

    /// The voters that the shard's leader works towards.
    pub fn wanted(&self) -> &Nodes {
        self.moving_to().unwrap_or(&self.voters)
    }

    pub(crate) fn names(&self, node: ReplicaId) -> bool {
        self.voters.contains(&node) || self.wanted().contains(&node)
    }

    /// Whether the nodes for which `counts` is true are a majority both before and after the move.
    pub fn has_majority(&self, counts: impl Fn(&ReplicaId) -> bool) -> bool {
        [&self.voters, self.wanted()]
            .iter()
            .all(|voters| 2 * voters.iter().filter(|node| counts(node)).count() > voters.len())
    }

    fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        write_nodes(out, &self.voters).option(self.next.as_ref(), |out, next| {
            write_nodes(out, &next.to).u8(next.wait.map_or(0, |wait| wait as u8));
        });
        out.option(self.leader.as_ref(), |out, leader| _ = out.u64(leader.get()))
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            voters: reader.set(read_node)?,
            next: reader
                .option(|reader| Ok(Move { to: reader.set(read_node)?, wait: read_wait(reader)? }))?,
            leader: reader.option(read_node)?,
        })
    }
}

impl PlacementMap {
    /// A map in which every shard has the same voters.
    pub(crate) fn new(
        cluster: ClusterId,
        factor: u8,
        shards: impl Iterator<Item = ShardId>,
        voters: &Nodes,
    ) -> Self {
        Self {
            version: 0,
            cluster,
            factor,
            zone_limit: factor,
            paused_until: HybridTime::ZERO,
            nodes: BTreeMap::new(),
            shards: shards.map(|shard| (shard, Assignment::on(voters.clone()))).collect(),
            lost: Nodes::new(),
            recoveries: BTreeMap::new(),
            unrepaired: BTreeMap::new(),
            losses: Losses::default(),
        }
    }

    pub(crate) fn has_unfinished_recovery(&self) -> bool {
        !(self.recoveries.is_empty() && self.unrepaired.is_empty())
    }

    pub(crate) fn zone_of(&self, node: ReplicaId) -> &str {
        self.nodes.get(&node).map_or("", |node| &node.zone)
    }

    pub(crate) fn is_draining(&self, node: ReplicaId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_draining)
    }

    /// Whether the node may keep and get shards. Under a zone limit, it needs a zone.
    pub(crate) fn admits(&self, node: ReplicaId) -> bool {
        let has_zone = !self.zone_of(node).is_empty();
        !self.is_draining(node) && (has_zone || self.zone_limit == self.factor)
    }

    /// The number of `voters` that are in the zone of `node`.
    pub(crate) fn count_in_zone_of(&self, node: ReplicaId, voters: &Nodes) -> usize {
        let zone = self.zone_of(node);
        voters.iter().filter(|voter| self.zone_of(**voter) == zone).count()
    }

    /// The number of `voters` in the zone that has the most of them.
    pub(crate) fn largest_zone(&self, voters: &Nodes) -> usize {
        voters.iter().map(|voter| self.count_in_zone_of(*voter, voters)).max().unwrap_or(0)
    }

    /// The number of data shards that the node has or is getting.
    pub(crate) fn count_shards_of(&self, node: ReplicaId) -> usize {
        self.shards.values().filter(|shard| shard.names(node)).count()
    }

    pub(crate) fn encode(&self) -> StoredPlacement {
        let mut out = Writer::new();
        out.bool(self.has_unfinished_recovery());
        out.put(self.cluster.as_bytes()).u8(self.factor).u8(self.zone_limit).time(self.paused_until);
        out.list(&self.nodes, |out, (id, node)| {
            out.u64(id.get()).long_bytes(node.zone.as_bytes()).bool(node.is_draining).bool(node.is_healthy)
        });
        out.list(&self.shards, |out, (id, shard)| shard.encode(out.u16(id.get())));
        write_nodes(&mut out, &self.lost).list(&self.recoveries, |out, (id, survivor)| {
            out.u16(id.get()).option(survivor.as_ref(), |out, survivor| _ = write_survivor(out, survivor))
        });
        out.list(&self.unrepaired, |out, (id, survivor)| write_survivor(out.u16(id.get()), survivor));
        self.losses.encode(&mut out);
        StoredPlacement { version: self.version, map: out.into_bytes().into() }
    }

    pub(crate) fn decode(stored: &StoredPlacement) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("placement map", &stored.map);
        reader.bool()?;
        let map = Self {
            version: stored.version,
            cluster: ClusterId::from_bytes(reader.array()?),
            factor: reader.u8()?,
            zone_limit: reader.u8()?,
            paused_until: reader.time()?,
            nodes: reader.sorted(|reader| Ok((read_node(reader)?, read_placed_node(reader)?)))?,
            shards: reader.sorted(|reader| Ok((ShardId::new(reader.u16()?), Assignment::decode(reader)?)))?,
            lost: reader.set(read_node)?,
            recoveries: reader
                .sorted(|reader| Ok((ShardId::new(reader.u16()?), reader.option(read_survivor)?)))?,
            unrepaired: reader.sorted(|reader| Ok((ShardId::new(reader.u16()?), read_survivor(reader)?)))?,
            losses: Losses::decode(&mut reader)?,
        };
        reader.finish().map(|()| map)
    }
}

fn write_nodes<'a>(out: &'a mut Writer, nodes: &Nodes) -> &'a mut Writer {
    out.list(nodes, |out, node| out.u64(node.get()))
}

fn write_survivor<'a>(out: &'a mut Writer, survivor: &Survivor) -> &'a mut Writer {
    out.u64(survivor.node.get()).u64(survivor.term.get()).time(survivor.complete_through)
}

fn read_node(reader: &mut Reader<'_>) -> Result<ReplicaId, DecodeError> {
    reader.u64().map(ReplicaId::new)
}

fn read_placed_node(reader: &mut Reader<'_>) -> Result<PlacedNode, DecodeError> {
    let zone = String::from_utf8_lossy(reader.long_bytes()?).into_owned();
    Ok(PlacedNode { zone, is_draining: reader.bool()?, is_healthy: reader.bool()? })
}

fn read_survivor(reader: &mut Reader<'_>) -> Result<Survivor, DecodeError> {
    Ok(Survivor {
        node: read_node(reader)?,
        term: Term::new(reader.u64()?),
        complete_through: reader.time()?,
    })
}

fn read_wait(reader: &mut Reader<'_>) -> Result<Option<Wait>, DecodeError> {
    Ok(Some(match reader.u8()? {
        0 => return Ok(None),
        1 => Wait::Queued,
        2 => Wait::WarmUp,
        3 => Wait::Paused,
        4 => Wait::NoTarget,
        5 => Wait::NoMajority,
        other => return reader.invalid(format!("unknown reason {other} for a waiting move")),
    }))
}

//! The Raft library's types for a shard, and their conversions to ours.
//!
//! The library's positions are inclusive; ours are half-open.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use duramen_types::{
    DecodeError, Entry, EntryBody, EntryHead, EntryId, HybridTime, Index, Reader, ShardId, Term, Writer,
};
use duramen_wal::Wal;
use openraft::impls::{EmptyNode, leader_id_std};
use openraft::{EntryPayload, Membership, StoredMembership};

use super::proposal::Proposal;
use super::runtime::HandoffRuntime;

openraft::declare_raft_types!(
    /// The Raft library's type configuration for a shard.
    pub ShardRaft:
        D = Proposal,
        R = (),
        NodeId = u64,
        Node = EmptyNode,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = HandoffRuntime,
);

pub type RaftLogId = openraft::type_config::alias::LogIdOf<ShardRaft>;
pub type RaftEntry = openraft::type_config::alias::EntryOf<ShardRaft>;
pub type RaftVote = openraft::type_config::alias::VoteOf<ShardRaft>;
pub type RaftMembership = openraft::type_config::alias::StoredMembershipOf<ShardRaft>;

pub fn log_id(id: EntryId) -> RaftLogId {
    RaftLogId::new_term_index(id.term.get(), id.index.get())
}

pub fn entry_id(id: &RaftLogId) -> EntryId {
    EntryId { index: Index::new(id.index()), term: Term::new(id.committed_leader_id().term) }
}

/// `present u8 | index u64 | term u64`.
pub fn write_id(id: Option<&RaftLogId>, out: &mut Writer) {
    out.option(id, |out, id| {
        let id = entry_id(id);
        out.u64(id.index.get()).u64(id.term.get());
    });
}

pub fn read_id(reader: &mut Reader<'_>) -> Result<Option<RaftLogId>, DecodeError> {
    let id = reader
        .option(|reader| Ok(EntryId { index: Index::new(reader.u64()?), term: Term::new(reader.u64()?) }))?;
    Ok(id.map(log_id))
}

/// Converts an entry of the library to its stored form.
pub fn to_log(entry: &RaftEntry) -> Entry {
    let untimed = |body| Entry::new(EntryHead { time: HybridTime::ZERO, body });
    match &entry.payload {
        EntryPayload::Blank => untimed(EntryBody::Blank),
        EntryPayload::Normal(proposal) => proposal.entry.clone(),
        EntryPayload::Membership(membership) => {
            untimed(EntryBody::Membership(encode_membership(membership).into()))
        }
    }
}

/// Converts a stored entry to the library's form.
pub fn from_log(id: EntryId, payload: Bytes) -> Result<RaftEntry, DecodeError> {
    let entry = Entry::decode(payload)?;
    let payload = match entry.body() {
        EntryBody::Blank => EntryPayload::Blank,
        EntryBody::Membership(bytes) => EntryPayload::Membership(decode_membership(bytes)?),
        _ => EntryPayload::Normal(Proposal::stored(entry)),
    };
    Ok(RaftEntry { log_id: log_id(id), payload })
}

/// `groups u32, (voters u32, (node u64)…)… | nodes u32, (node u64)…`, little-endian.
fn encode_membership(membership: &Membership<u64, EmptyNode>) -> Vec<u8> {
    let mut out = Writer::new();
    out.count(membership.get_joint_config().len());
    for voters in membership.get_joint_config() {
        out.count(voters.len());
        for node in voters {
            out.u64(*node);
        }
    }
    let nodes: Vec<u64> = membership.nodes().map(|(node, _)| *node).collect();
    out.count(nodes.len());
    for node in nodes {
        out.u64(node);
    }
    out.into_bytes()
}

fn decode_membership(bytes: &[u8]) -> Result<Membership<u64, EmptyNode>, DecodeError> {
    let mut reader = Reader::new("membership", bytes);
    let mut groups = Vec::new();
    for _ in 0..reader.count(4)? {
        let voters = (0..reader.count(8)?).map(|_| reader.u64()).collect::<Result<BTreeSet<u64>, _>>()?;
        groups.push(voters);
    }
    let nodes = (0..reader.count(8)?)
        .map(|_| Ok((reader.u64()?, EmptyNode::default())))
        .collect::<Result<BTreeMap<u64, EmptyNode>, DecodeError>>()?;
    reader.finish()?;
    Membership::new(groups, nodes).map_err(|error| DecodeError::invalid("membership", error.to_string()))
}

/// `present u8 | id (index u64, term u64) | membership`: the last membership that a checkpoint includes.
pub fn encode_stored_membership(stored: &RaftMembership) -> Vec<u8> {
    let mut out = Writer::new();
    write_id(stored.log_id().as_ref(), &mut out);
    out.put(&encode_membership(stored.membership()));
    out.into_bytes()
}

pub fn decode_stored_membership(bytes: &[u8]) -> Result<RaftMembership, DecodeError> {
    let mut reader = Reader::new("membership", bytes);
    let id = read_id(&mut reader)?;
    let membership = decode_membership(reader.take(reader.remaining())?)?;
    Ok(StoredMembership::new(id, membership))
}

/// The membership of a group whose only voter is `node`, in force since `id`.
pub fn sole_voter(node: u64, id: Option<EntryId>) -> RaftMembership {
    let membership = Membership::new_with_defaults(vec![BTreeSet::from([node])], []);
    StoredMembership::new(id.map(log_id), membership)
}

/// `term u64 | voted for u64 | committed u8`.
pub fn encode_vote(vote: &RaftVote) -> Bytes {
    let mut out = Writer::new();
    out.u64(vote.leader_id.term).u64(vote.leader_id.voted_for).bool(vote.committed);
    out.into_bytes().into()
}

pub fn decode_vote(bytes: &[u8]) -> Result<RaftVote, DecodeError> {
    let mut reader = Reader::new("vote", bytes);
    let leader_id = leader_id_std::LeaderId { term: reader.u64()?, voted_for: reader.u64()? };
    let committed = reader.bool()?;
    reader.finish()?;
    Ok(RaftVote { leader_id, committed })
}

/// The term of the latest vote that was submitted to the WAL; 0 if there is none.
pub fn stored_term(wal: &Wal, shard: ShardId) -> u64 {
    let vote = wal.log_state(shard).vote.and_then(|bytes| decode_vote(&bytes).ok());
    vote.map_or(0, |vote| vote.leader_id.term)
}

/// The vote of a node that enters a history at `term`: its election starts one term later.
pub fn seeded_vote(node: u64, term: Term) -> Bytes {
    encode_vote(&RaftVote {
        leader_id: leader_id_std::LeaderId { term: term.get(), voted_for: node },
        committed: false,
    })
}

/// Wraps an error for the Raft library, which stops the shard when it gets one.
pub fn io_error(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

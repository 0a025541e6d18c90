//! Why a cluster is not healthy, and what else its operator should know. The rules are pure functions of its status.

use std::time::Duration;

use duramen_api::status::{ClusterStatus, Finding, MemberStatus};

/// A replica that lacks more entries than this is lagging.
const MAX_LAG_ENTRIES: u64 = 10_000;
/// A replica that lacks an entry of at least this age is lagging. A peer's position is up to two seconds old itself.
const MAX_LAG_SECONDS: f64 = 5.0;

/// What a node knows of its cluster beyond the status page.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// The number of addresses in `cluster.join`.
    pub(super) expected: usize,
    /// This node's address, if the node is alone and `cluster.join` lacks it, so that no new node finds it.
    pub(super) unlisted_address: Option<String>,
    /// Nodes that were removed and not replaced.
    pub(super) departed: usize,
    /// A shard's replicas are changing, or differ from those of shard 0.
    pub(super) is_changing: bool,
    /// Why this node rejects appends, other than for lack of a leader.
    pub(super) rejection: Option<(u64, String)>,
    /// Corruption that the archive covers, by node.
    pub(super) covered_corruption: Vec<(u64, String)>,
    /// How far the log's time is ahead of the cluster's clocks after a jump.
    pub(super) clock_jump: Option<Duration>,
    /// Two clocks differ while a voter is unreachable.
    pub(super) clock_disagreement: Option<String>,
    /// This node, and the cluster's replication factor, if the node's `cluster.replicas` says otherwise.
    pub(super) unconfigured_factor: Option<(u64, u8)>,
    /// The Kafka listeners that only other nodes have, by node.
    pub(super) missing_kafka_ports: Vec<(u64, &'static str)>,
}

fn of_node(code: &'static str, node: u64, what: impl std::fmt::Display) -> Finding {
    Finding::new(code, Some(node), format!("node {node}{what}"))
}

fn of_cluster(code: &'static str, message: impl Into<String>) -> Finding {
    Finding::new(code, None, message.into())
}

/// The reasons why the cluster is not healthy, worst first; none if it is healthy.
pub(super) fn problems(status: &ClusterStatus, facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    let leaderless = status.shards.iter().filter(|shard| shard.leader.is_none());
    let leaderless: Vec<String> = leaderless.map(|shard| shard.shard.to_string()).collect();
    if !leaderless.is_empty() {
        let message = format!(
            "no leader for shard {}: an election requires a majority of the shard's voters",
            leaderless.join(", ")
        );
        found.push(of_cluster("no_leader", message));
    }
    found.extend(status.nodes.iter().flat_map(|node| node_problems(status, node)));
    let members = status.nodes.len();
    if members + facts.departed < facts.expected {
        let advice = match &facts.unlisted_address {
            Some(address) => format!(
                "the others can't find this node, because it is not a seed. Add {address} to cluster.join on every \
                 node, and restart them"
            ),
            None => "start the missing nodes, or remove them from cluster.join".to_owned(),
        };
        let message =
            format!("cluster.join lists {} nodes, but the cluster has {members}; {advice}", facts.expected);
        found.push(of_cluster("nodes_missing", message));
    }
    if let Some((node, reason)) = &facts.rejection {
        found.push(of_node("appends_rejected", *node, format_args!(" rejects appends: {reason}")));
    }
    if facts.is_changing {
        found.push(of_cluster("membership_changing", "a membership change has not reached every shard yet"));
    }
    if status.spreading {
        found.push(of_cluster("rebalancing", "shard leadership is being rebalanced between the nodes"));
    }
    found
}

fn node_problems(status: &ClusterStatus, member: &MemberStatus) -> Vec<Finding> {
    let node = member.node;
    let mut found = Vec::new();
    if let Some(error) = &member.trouble {
        found.push(of_node("node_ineligible", node, format_args!(": {error}")));
    }
    if member.state != "up" {
        found.push(of_node("node_unreachable", node, format_args!(" at {} is unreachable", member.address)));
        return found;
    }
    if !member.voter {
        let why = " is not a voter: it is catching up, is waiting to replace another node, or is a spare";
        found.push(of_node("node_not_voting", node, why));
    }
    let replicas =
        status.shards.iter().flat_map(|shard| &shard.replicas).filter(|replica| replica.node == node);
    let seconds = replicas.map(|replica| replica.behind_seconds).fold(0.0, f64::max);
    if member.behind >= MAX_LAG_ENTRIES || seconds >= MAX_LAG_SECONDS {
        found.push(of_node("node_lagging", node, format_args!(" is {} entries behind", member.behind)));
    }
    found
}

/// What needs attention, but must not block a rolling restart.
pub(super) fn warnings(status: &ClusterStatus, facts: &Facts) -> Vec<Finding> {
    let corruption = facts.covered_corruption.iter();
    let mut found: Vec<_> =
        corruption.map(|(node, what)| of_node("corruption", *node, format_args!(": {what}"))).collect();
    let mut voters = status.nodes.iter().filter(|node| node.voter);
    // A single node without a peer port has no address, and its operator expects no second copy.
    if voters.next().is_some_and(|voter| !voter.address.is_empty()) && voters.next().is_none() {
        found.push(of_cluster(
            "one_copy",
            "only one node is a voter, so `quorum` appends are stored on only one disk",
        ));
    }
    if facts.departed > 0 && status.nodes.len() < facts.expected {
        let message = "cluster.join still lists a removed node; delete its address, and restart the nodes one at a time";
        found.push(of_cluster("stale_join", message));
    }
    found.extend(
        facts
            .clock_jump
            .map(|ahead| of_cluster("log_time_ahead", duramen_replication::time::describe_jump(ahead))),
    );
    if let Some((node, factor)) = facts.unconfigured_factor {
        let what = format!(
            " has another cluster.replicas than the cluster's factor of {factor}, and a restore would use that; set it to {factor} on every node"
        );
        found.push(of_node("stale_replicas", node, what));
    }
    // Not a problem, because a rolling restart that adds or removes the port passes through this state.
    for (node, setting) in &facts.missing_kafka_ports {
        let what = format!(
            " lacks {setting}, which other nodes have, so Kafka clients cannot use the partitions that it leads; set it on every node"
        );
        found.push(of_node("kafka_port_missing", *node, what));
    }
    found.extend(facts.clock_disagreement.iter().map(|message| of_cluster("clocks_disagree", message)));
    found
}

#[cfg(test)]
mod tests {
    use duramen_api::status::{GroupStatus, ReplicaStatus};

    use super::*;

    fn healthy(nodes: u64) -> ClusterStatus {
        let member = |node| MemberStatus {
            node,
            address: format!("10.0.0.{node}:7701"),
            zone: None,
            state: "up",
            silent_seconds: Some(0.0),
            voter: true,
            version: None,
            leads: 0,
            behind: 0,
            available_bytes: None,
            sent_bytes: 0,
            trouble: None,
        };
        let replica = |node| ReplicaStatus {
            node,
            voter: true,
            received: 9,
            synced: 9,
            behind: 0,
            behind_bytes: 0,
            behind_seconds: 0.0,
        };
        ClusterStatus {
            cluster: String::new(),
            healthy: true,
            spreading: false,
            possibly_lost: Vec::new(),
            nodes: (1..=nodes).map(member).collect(),
            shards: vec![GroupStatus {
                shard: 0,
                term: 1,
                leader: Some(1),
                replicas: (1..=nodes).map(replica).collect(),
            }],
        }
    }

    fn codes(findings: Vec<Finding>) -> Vec<(&'static str, Option<u64>)> {
        findings.into_iter().map(|finding| (finding.code, finding.node)).collect()
    }

    #[test]
    fn each_fault_has_its_own_problem_code() {
        type Fault = fn(&mut ClusterStatus, &mut Facts);
        let faults: [(Fault, &str, Option<u64>); 10] = [
            (|status, _| status.shards[0].leader = None, "no_leader", None),
            (|status, _| status.nodes[1].state = "away", "node_unreachable", Some(2)),
            (|status, _| status.nodes[1].trouble = Some("full".to_owned()), "node_ineligible", Some(2)),
            (|status, _| status.nodes[2].voter = false, "node_not_voting", Some(3)),
            (|status, _| status.nodes[2].behind = 10_000, "node_lagging", Some(3)),
            (|status, _| status.shards[0].replicas[2].behind_seconds = 6.0, "node_lagging", Some(3)),
            (|status, _| status.spreading = true, "rebalancing", None),
            (|_, facts| facts.expected = 5, "nodes_missing", None),
            (|_, facts| facts.is_changing = true, "membership_changing", None),
            (|_, facts| facts.rejection = Some((1, "removed".to_owned())), "appends_rejected", Some(1)),
        ];
        for (fault, code, node) in faults {
            let mut status = healthy(3);
            let mut facts = Facts { expected: 3, ..Facts::default() };
            assert_eq!((problems(&status, &facts).len(), warnings(&status, &facts).len()), (0, 0));
            fault(&mut status, &mut facts);
            assert_eq!(codes(problems(&status, &facts)), [(code, node)]);
        }
    }

    #[test]
    fn removed_nodes_in_the_join_list_are_only_a_warning() {
        let facts = Facts { expected: 5, departed: 2, ..Facts::default() };
        assert_eq!(codes(problems(&healthy(3), &facts)), []);
        assert_eq!(codes(warnings(&healthy(3), &facts)), [("stale_join", None)]);
        assert_eq!(codes(problems(&healthy(2), &facts)), [("nodes_missing", None)]);
        assert_eq!(codes(warnings(&healthy(1), &Facts::default())), [("one_copy", None)]);
    }
}

use duramen_api::StreamRef;
use duramen_types::kafka::SubscribedTopic;
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::MemberRef;

const SETTINGS: GroupSettings = GroupSettings {
    max_bytes: 1 << 20,
    session_timeout: Duration::from_secs(45),
    heartbeat_interval: Duration::from_secs(3),
    min_epoch: 0,
};
const TOPIC: Uuid = Uuid::from_u128(1);

/// A coordinator, its log, and the next request of each client.
struct Rig {
    group: ConsumerGroup,
    stored: Membership,
    partitions: u32,
    clients: BTreeMap<u8, ConsumerHeartbeat>,
}

fn joining(id: u8) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        member_id: id.to_string(),
        rebalance_timeout_ms: Some(10_000),
        topics: Some(vec!["t".to_owned()]),
        owned: Some(BTreeSet::new()),
        ..ConsumerHeartbeat::default()
    }
}

impl Rig {
    fn stable(members: u8, partitions: u32) -> Self {
        let group = ConsumerGroup::load(Membership::default(), SETTINGS, Duration::ZERO);
        let mut rig = Self {
            group,
            stored: Membership::default(),
            partitions,
            clients: (0..members).map(|id| (id, joining(id))).collect(),
        };
        rig.converge();
        rig
    }

    fn send(&mut self, request: &ConsumerHeartbeat) -> Result<HeartbeatReply> {
        let topics =
            [("t".parse().unwrap(), SubscribedTopic { id: TOPIC, partitions: self.partitions })].into();
        let sender = Sender { client_id: String::new(), host: String::new() };
        let reply = self.group.heartbeat(
            request,
            Subscription { topics, ..Subscription::default() },
            sender,
            Duration::ZERO,
        );
        if let Some(GroupChange::Update { changed, removed }) = self.group.unsaved() {
            self.stored.update(&changed, &removed);
            self.group.mark_saved();
        }
        assert_eq!(self.group.membership(), &self.stored);
        reply
    }

    fn beat(&mut self, id: u8) {
        let mut client = self.clients.remove(&id).unwrap_or_else(|| joining(id));
        // A fenced client gives up its partitions, and joins again.
        let reply = self.send(&client).unwrap_or_default();
        client.epoch = reply.epoch;
        client.owned = Some(reply.assignment.unwrap_or_default());
        self.clients.insert(id, client);
        let owned = Vec::from_iter(self.shares().into_iter().flatten());
        assert_eq!(BTreeSet::from_iter(&owned).len(), owned.len(), "a partition has two consumers");
    }

    fn converge(&mut self) {
        Vec::from_iter(self.clients.keys().copied()).repeat(5).into_iter().for_each(|id| self.beat(id));
    }

    fn fail_over(&mut self) {
        self.group = ConsumerGroup::load(self.stored.clone(), SETTINGS, Duration::ZERO);
    }

    fn shares(&self) -> Vec<BTreeSet<PartitionId>> {
        self.clients.values().map(|client| client.owned.clone().unwrap()).collect()
    }
}

proptest! {
    #[test]
    fn group_converges_without_two_owners(
        assignor in "uniform|range",
        events in prop::collection::vec((0..10_u8, 0..6_u8), 0..150),
    ) {
        let mut rig = Rig::stable(0, 5);
        for (event, id) in events {
            let mut request = rig.clients.remove(&id).unwrap_or_else(|| joining(id));
            request.assignor = Some(assignor.clone());
            rig.clients.insert(id, request.clone());
            match event {
                0 => rig.fail_over(),
                1 => rig.partitions += 1,
                2 => {
                    rig.clients.remove(&id);
                    _ = rig.send(&ConsumerHeartbeat { epoch: -1, ..request });
                }
                // The response is lost.
                3 | 4 => _ = rig.send(&request),
                _ => rig.beat(id),
            }
        }
        rig.beat(0);
        rig.converge();
        let shares = rig.shares();
        let counts = Vec::from_iter(shares.iter().map(BTreeSet::len));
        assert_eq!(rig.group.state(), GroupState::Stable);
        assert_eq!(counts.iter().sum::<usize>(), rig.partitions as usize);
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
        rig.fail_over();
        rig.converge();
        assert_eq!(rig.shares(), shares);
    }
}

#[test]
fn new_member_moves_only_its_own_share() {
    let mut rig = Rig::stable(9, 100);
    let before = rig.shares();
    rig.beat(9);
    rig.converge();
    assert!(rig.shares().iter().zip(&before).all(|(now, before)| now.len() == 10 && now.is_subset(before)));
}

#[test]
fn static_member_restarts_without_a_rebalance() {
    let instance = |id| ConsumerHeartbeat { instance: Some("pod".to_owned()), ..joining(id) };
    let mut rig = Rig::stable(1, 4);
    rig.clients.insert(1, instance(1));
    rig.converge();
    assert_eq!(rig.send(&instance(2)).err(), Some(ErrorCode::UnreleasedInstanceId));
    let old = rig.clients[&1].clone();
    rig.send(&ConsumerHeartbeat { epoch: RESTARTING, ..old.clone() }).unwrap();
    rig.fail_over();
    let reply = rig.send(&instance(2)).unwrap();
    assert_eq!((reply.epoch, &reply.assignment), (old.epoch, &old.owned));
    assert_eq!(rig.send(&old).err(), Some(ErrorCode::FencedInstanceId));
}

#[test]
fn slow_and_silent_members_are_removed() {
    let mut rig = Rig::stable(1, 4);
    rig.beat(1);
    rig.beat(0);
    for (seconds, left) in [(9, vec!["0", "1"]), (10, vec!["1"]), (45, vec![])] {
        rig.group.expire(Duration::from_secs(seconds));
        assert_eq!(Vec::from_iter(rig.group.membership().members.keys()), left);
    }
}

#[test]
fn old_epoch_commits_only_partitions_that_were_kept() {
    let mut rig = Rig::stable(1, 2);
    let member = MemberRef { id: "0", instance: None, generation: rig.clients[&0].epoch };
    rig.beat(1);
    rig.converge();
    let topic = StreamRef { tenant: "acme".parse().unwrap(), name: "t".parse().unwrap() };
    let commit = |index| {
        rig.group.check_commit(CommitClaim {
            member,
            partitions: &[Partition::new(&topic, index)],
            is_transactional: false,
        })
    };
    assert_eq!([0, 1].map(commit), [Ok(()), Err(ErrorCode::StaleMemberEpoch)]);
}

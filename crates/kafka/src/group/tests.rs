use super::*;

/// A group whose waiters are the ids of their members. Sessions last 10 s, and rebalances 30 s.
struct Driver {
    group: Group<&'static str>,
    now: Duration,
    saved: Membership,
}

fn request(id: &str, instance: Option<&str>, protocols: &[&str]) -> JoinRequest {
    let protocols =
        protocols.iter().map(|name| ((*name).into(), b"\0\0\0\0\0\x01\0\x01t"[..].into())).collect();
    let member = GroupMember {
        instance: instance.map(Into::into),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 30_000,
        protocols,
        ..GroupMember::default()
    };
    JoinRequest { member_id: id.into(), protocol_type: "consumer".into(), member, ..JoinRequest::default() }
}

impl Driver {
    /// Generation 2, with the static leader `a` and the dynamic member `b`.
    fn stable() -> Self {
        let mut driver = Self {
            group: Group::load(Membership::default(), 2000, Duration::ZERO),
            now: Duration::ZERO,
            saved: Membership::default(),
        };
        assert_eq!(
            driver.join("a", request("", Some("A"), &["range", "sticky"])),
            "a: generation 1 of a, range, 1 members"
        );
        assert_eq!(driver.join("b", request("", None, &["sticky"])), "");
        assert_eq!(
            driver.join("a", request("a", Some("A"), &["range", "sticky"])),
            "a: generation 2 of a, sticky, 2 members; b: generation 2 of a, sticky, 0 members"
        );
        assert_eq!(driver.sync("b", 2), "");
        assert_eq!(driver.sync("a", 2), r#"a: b"0"; b: b"1""#);
        driver
    }

    fn replies(&mut self, result: Result<()>) -> String {
        self.saved = self.group.unsaved().unwrap_or(&self.saved).clone();
        let replies = self.group.take_replies().into_iter().map(|(id, reply)| match reply {
            Ok(Reply::Join(JoinOutcome::Joined(Joined {
                generation, leader, protocol, members, ..
            }))) => {
                format!("{id}: generation {generation} of {leader}, {protocol}, {} members", members.len())
            }
            Ok(Reply::Sync(assigned)) => format!("{id}: {:?}", assigned.assignment),
            Ok(Reply::Join(JoinOutcome::IdAssigned(assigned))) => format!("{id}: use {assigned}"),
            Err(code) => format!("{id}: {code:?}"),
        });
        replies.chain(result.err().map(|code| format!("{code:?}"))).collect::<Vec<_>>().join("; ")
    }

    fn join(&mut self, id: &'static str, request: JoinRequest) -> String {
        let result = self.group.join(request, id.into(), id, self.now);
        self.replies(result)
    }

    fn sync(&mut self, id: &'static str, generation: i32) -> String {
        let request = SyncRequest {
            assignments: [("a".into(), "0".into()), ("b".into(), "1".into())].into(),
            ..SyncRequest::default()
        };
        let result = self.group.sync(MemberRef { id, instance: None, generation }, request, id, self.now);
        self.replies(result)
    }

    fn beat(&mut self, id: &str, generation: i32) -> Result<()> {
        self.group
            .heartbeat(MemberRef { id, instance: id.starts_with('a').then_some("A"), generation }, self.now)
    }

    fn wait(&mut self, seconds: u64) -> String {
        self.now += Duration::from_secs(seconds);
        self.group.expire(self.now);
        self.replies(Ok(()))
    }

    fn move_coordinator(&mut self) {
        self.group = Group::load(self.saved.clone(), 2000, self.now);
    }
}

#[test]
fn new_coordinator_continues_the_generation() {
    let mut driver = Driver::stable();
    driver.wait(9);
    driver.move_coordinator();
    driver.wait(9);
    assert_eq!(
        [driver.beat("a", 2), driver.beat("b", 2), driver.beat("b", 1)],
        [Ok(()), Ok(()), Err(ErrorCode::IllegalGeneration)]
    );
    assert_eq!(driver.sync("b", 2), r#"b: b"1""#);
}

#[test]
fn restarted_static_member_keeps_its_assignment() {
    let mut driver = Driver::stable();
    assert_eq!(
        driver.join("a2", request("", Some("A"), &["sticky"])),
        "a2: generation 2 of a, sticky, 0 members"
    );
    driver.move_coordinator();
    assert_eq!(driver.sync("a2", 2), r#"a2: b"0""#);
    assert_eq!([driver.beat("a", 2), driver.beat("b", 2)], [Err(ErrorCode::FencedInstanceId), Ok(())]);
}

#[test]
fn static_member_with_other_topics_starts_a_rebalance() {
    let mut driver = Driver::stable();
    let mut changed = request("", Some("A"), &["sticky"]);
    changed.member.protocols[0].1 = b"\0\0\0\0\0\x01\0\x01u"[..].into();
    assert_eq!(driver.join("a2", changed), "");
    assert_eq!(driver.beat("b", 2), Err(ErrorCode::RebalanceInProgress));
    driver.move_coordinator();
    assert_eq!(driver.beat("a2", 2), Ok(()), "the new coordinator must not fence it");
}

#[test]
fn silent_members_expire_and_the_empty_group_is_stored() {
    let mut driver = Driver::stable();
    driver.wait(6);
    driver.beat("b", 2).unwrap();
    driver.wait(6);
    assert_eq!(driver.join("b", request("b", None, &["sticky"])), "b: generation 3 of b, sticky, 1 members");
    driver.wait(10);
    assert_eq!((driver.saved.generation, driver.saved.members.len(), driver.group.is_idle()), (4, 0, true));
}

#[test]
fn rebalance_ends_at_its_deadline_without_a_busy_member() {
    let mut driver = Driver::stable();
    driver.join("c", request("", None, &["sticky"]));
    for _ in 0..5 {
        assert_eq!(driver.wait(5), "");
        assert_eq!([driver.beat("a", 2), driver.beat("b", 2)], [Err(ErrorCode::RebalanceInProgress); 2]);
    }
    assert_eq!(driver.wait(5), "c: generation 3 of c, sticky, 2 members");
    assert_eq!(driver.beat("b", 2), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn commits_need_the_current_generation() {
    let mut driver = Driver::stable();
    let commit = |driver: &mut Driver, id, generation| {
        driver.group.check_commit(MemberRef { id, instance: None, generation }, driver.now)
    };
    assert_eq!(commit(&mut driver, "", -1), Err(ErrorCode::UnknownMemberId));
    driver.group.leave("", Some("A"), driver.now).unwrap();
    assert_eq!(commit(&mut driver, "b", 2), Ok(()));
    driver.join("b", request("b", None, &["sticky"]));
    assert_eq!(
        [2, 3].map(|generation| commit(&mut driver, "b", generation)),
        [Err(ErrorCode::IllegalGeneration), Err(ErrorCode::RebalanceInProgress)]
    );
    driver.group.leave("b", None, driver.now).unwrap();
    assert_eq!(
        [commit(&mut driver, "", -1), commit(&mut driver, "b", 3)],
        [Ok(()), Err(ErrorCode::UnknownMemberId)]
    );
}

#[test]
fn rejected_and_pending_joins_start_no_rebalance() {
    let mut driver = Driver::stable();
    assert_eq!(driver.join("c", request("", None, &["range"])), "InconsistentGroupProtocol");
    assert_eq!(driver.join("c", request("c", None, &["sticky"])), "UnknownMemberId");
    assert_eq!(driver.join("c", request("", None, &["sticky"; 30])), "GroupMaxSizeReached");
    assert_eq!(
        driver.join("c", JoinRequest { requires_id: true, ..request("", None, &["sticky"]) }),
        "c: use c"
    );
    assert_eq!(driver.beat("b", 2), Ok(()));
}

//! The golden file of a mirror's topics that are behind.

use duramen_golden::{assert_resists_damage, assert_total_behind_checksums};
use duramen_state::ShardState;
use duramen_types::mirror::{AclStatus, Baseline, CycleStep, Lag, MirrorOp, Registration, StatusStep, Step};
use duramen_types::{ControlOp, EntryBody, EntryHead, FeatureLevel, HybridTime, ShardId, StreamName};

use crate::{Driver, GOLDEN, seal};

#[test]
fn mirror_cycles_match_their_golden_file() {
    let time = HybridTime::from_micros(1_700_000_000_000_001);
    let name = |text: &str| text.parse::<StreamName>().unwrap();
    let behind = [(name("a"), (Lag::Stalled, "why".to_owned())), (name("b"), (Lag::Ended, String::new()))];
    let cycles = [
        CycleStep::FallBehind([name("a")].into()),
        CycleStep::Finish { time, behind: behind.into() },
        CycleStep::Acls(AclStatus { bindings: 3, problem: "denied".to_owned() }),
        CycleStep::Promote { topics: [(name("c"), Baseline::default())].into(), is_all: false },
    ];
    let mut driver = Driver { state: ShardState::new(ShardId::META), term: 1 };
    driver.control(ControlOp::SetLevel(FeatureLevel::TOPIC_SYNC_POINTS));
    for step in
        [StatusStep::Acquire(Registration::default())].into_iter().chain(cycles.map(StatusStep::Cycle))
    {
        let op = MirrorOp {
            tenant: "acme".parse().unwrap(),
            mirror: "prod".parse().unwrap(),
            generation: None,
            step: Step::Status(step),
        };
        let head = EntryHead { time, body: EntryBody::Control(ControlOp::Mirror(Box::new(op))) };
        assert_eq!(EntryHead::decode(&head.encode()).as_ref(), Ok(&head));
        driver.apply(head.body);
    }
    assert_eq!(driver.state.mirrors().statuses().values().next().unwrap().cycles.behind.len(), 2);
    let bytes = GOLDEN.assert_golden("state-mirror-cycles.bin", &driver.state.encode());
    assert_eq!(assert_resists_damage(&bytes, ShardState::decode), driver.state);
    assert_total_behind_checksums(&bytes, seal, ShardState::decode);
}

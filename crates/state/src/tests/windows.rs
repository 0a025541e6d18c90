use std::time::Duration;

use duramen_types::{ClusterId, ControlOp, EntryBody, NodeId, RescueOrigin, Term, WindowOp, WindowScope};

use super::{Driver, at, header};
use crate::{MAX_PAST_WINDOWS, ShardState, WindowState};

const OPEN: WindowOp = WindowOp::Open(WindowScope {
    cluster: ClusterId::from_bytes([1; 16]),
    node: NodeId::new(2),
    bytes: 3,
    age: Duration::from_secs(4),
});

/// Applies `op` and returns the states of all windows.
fn change(driver: &mut Driver, op: WindowOp) -> Vec<WindowState> {
    driver.control(ControlOp::Window(op)).unwrap();
    assert_eq!(ShardState::decode(&driver.state.encode()).as_ref(), Ok(&driver.state));
    driver.state.windows().values().map(|window| window.state).collect()
}

fn next_term(driver: &mut Driver) -> Term {
    let before = driver.term;
    driver.term = Term::new(before.get() + 1);
    before
}

#[test]
fn window_closes_only_in_its_term_and_settles_only_after() {
    let mut driver = Driver::new();
    change(&mut driver, OPEN);
    assert_eq!(change(&mut driver, WindowOp::Close), []);
    change(&mut driver, OPEN);
    assert_eq!(change(&mut driver, WindowOp::Settle(Term::new(1))), [WindowState::Open]);
    let last = driver.state.time();
    let term = next_term(&mut driver);
    assert_eq!(change(&mut driver, WindowOp::Close), [WindowState::Open]);
    assert_eq!(driver.state.windows()[&term].ended, Some(last));
    assert_eq!(change(&mut driver, WindowOp::Settle(term)), []);
}

#[test]
fn window_counts_rescued_and_rejected_records_once() {
    let mut driver = Driver::new();
    let kept = driver.create("kept");
    let deleted = driver.create("deleted");
    change(&mut driver, OPEN);
    let term = next_term(&mut driver);
    driver.control(ControlOp::DeleteStream { stream: deleted }).unwrap();
    assert_eq!(change(&mut driver, WindowOp::GiveUp(term)), [WindowState::GivenUp]);
    for (stream, index, records) in [(kept, 50, 2), (kept, 50, 2), (kept, 51, 3), (deleted, 51, 7)] {
        let origin = RescueOrigin { term, index: at(index) };
        driver.apply(EntryBody::Rescue { origin, batches: vec![header(stream, records)] });
    }
    change(&mut driver, WindowOp::Settle(term));
    assert_eq!(change(&mut driver, WindowOp::GiveUp(term)), [WindowState::Settled]);
    let window = &driver.state.windows()[&term];
    let rescued: Vec<_> =
        window.rescued.values().map(|one| (one.name.as_str(), one.first.get(), one.records)).collect();
    assert_eq!((rescued, window.refused), (vec![("kept~rescued", 0, 5)], 7));
}

#[test]
fn old_windows_are_forgotten_unless_they_are_open() {
    let mut driver = Driver::new();
    change(&mut driver, OPEN);
    let open = next_term(&mut driver);
    for _ in 0..MAX_PAST_WINDOWS + 5 {
        change(&mut driver, OPEN);
        let term = next_term(&mut driver);
        change(&mut driver, WindowOp::GiveUp(term));
    }
    assert_eq!(driver.state.windows().len(), MAX_PAST_WINDOWS + 1);
    assert!(driver.state.windows().contains_key(&open));
}

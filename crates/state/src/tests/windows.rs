use std::time::Duration;

use duramen_types::{ClusterId, ControlOp, EntryBody, NodeId, RescueOrigin, Term, WindowOp, WindowScope};

use super::{Feed, at, header};
use crate::{MAX_PAST_WINDOWS, ShardState, WindowState};

const OPEN: WindowOp = WindowOp::Open(WindowScope {
    cluster: ClusterId::from_bytes([1; 16]),
    node: NodeId::new(2),
    bytes: 3,
    age: Duration::from_secs(4),
});

/// Applies `op` and returns the states of all windows.
fn change(feed: &mut Feed, op: WindowOp) -> Vec<WindowState> {
    feed.control(ControlOp::Window(op)).unwrap();
    assert_eq!(ShardState::decode(&feed.state.encode()).as_ref(), Ok(&feed.state));
    feed.state.windows().values().map(|window| window.state).collect()
}

fn next_term(feed: &mut Feed) -> Term {
    let before = feed.term;
    feed.term = Term::new(before.get() + 1);
    before
}

#[test]
fn a_window_is_closed_only_in_its_term_and_settled_only_after_it() {
    let mut feed = Feed::new();
    change(&mut feed, OPEN);
    assert_eq!(change(&mut feed, WindowOp::Close), []);
    change(&mut feed, OPEN);
    assert_eq!(change(&mut feed, WindowOp::Settle(Term::new(1))), [WindowState::Open]);
    let (last, term) = (feed.state.time(), next_term(&mut feed));
    assert_eq!(change(&mut feed, WindowOp::Close), [WindowState::Open]);
    assert_eq!(feed.state.windows()[&term].ended, Some(last));
    assert_eq!(change(&mut feed, WindowOp::Settle(term)), []);
}

#[test]
fn a_window_counts_each_rescued_record_once_and_those_of_deleted_streams_apart() {
    let mut feed = Feed::new();
    let (kept, deleted) = (feed.create("kept"), feed.create("deleted"));
    change(&mut feed, OPEN);
    let term = next_term(&mut feed);
    feed.control(ControlOp::DeleteStream { stream: deleted }).unwrap();
    assert_eq!(change(&mut feed, WindowOp::GiveUp(term)), [WindowState::GivenUp]);
    for (stream, index, records) in [(kept, 50, 2), (kept, 50, 2), (kept, 51, 3), (deleted, 51, 7)] {
        let origin = RescueOrigin { term, index: at(index) };
        feed.apply(EntryBody::Rescue { origin, batches: vec![header(stream, records)] });
    }
    change(&mut feed, WindowOp::Settle(term));
    assert_eq!(change(&mut feed, WindowOp::GiveUp(term)), [WindowState::Settled]);
    let window = &feed.state.windows()[&term];
    let rescued: Vec<_> =
        window.rescued.values().map(|one| (one.name.as_str(), one.first.get(), one.records)).collect();
    assert_eq!((rescued, window.refused), (vec![("kept~rescued", 0, 5)], 7));
}

#[test]
fn old_windows_are_forgotten_unless_they_are_open() {
    let mut feed = Feed::new();
    change(&mut feed, OPEN);
    let open = next_term(&mut feed);
    for _ in 0..MAX_PAST_WINDOWS + 5 {
        change(&mut feed, OPEN);
        let term = next_term(&mut feed);
        change(&mut feed, WindowOp::GiveUp(term));
    }
    assert_eq!(feed.state.windows().len(), MAX_PAST_WINDOWS + 1);
    assert!(feed.state.windows().contains_key(&open));
}

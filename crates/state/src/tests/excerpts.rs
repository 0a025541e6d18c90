use super::*;
use crate::Selection;

/// Between them, they have every kind of state.
fn sample_states() -> [ShardState; 6] {
    [
        &include_bytes!("../../tests/golden/state-compaction.bin")[..],
        include_bytes!("../../tests/golden/state-data.bin"),
        include_bytes!("../../tests/golden/state-kafka.bin"),
        include_bytes!("../../tests/golden/state-level-3.bin"),
        include_bytes!("../../tests/golden/state-restores.bin"),
        include_bytes!("../../tests/golden/state-windows.bin"),
    ]
    .map(|bytes| ShardState::decode(bytes).unwrap())
}

/// The excerpt as another node gets it.
fn sent(state: &ShardState, selection: &Selection) -> ShardState {
    let request = selection.encode();
    assert!((0..request.len()).all(|end| Selection::decode(&request[..end]).is_err()));
    ShardState::decode(&state.excerpt(&Selection::decode(&request).unwrap()).encode()).unwrap()
}

/// Everything that a state says about a name, except for producers.
fn describe(state: &ShardState, tenant: &TenantName, name: &StreamName) -> String {
    let kafka = state.kafka();
    let stream = state.find(tenant, name).map(|(id, stream)| {
        let stream = crate::Stream { producers: Default::default(), ..stream.clone() };
        let compaction =
            (state.compaction().layout(id), state.compaction().pending(id), state.compacted_bytes(id));
        (id, stream, compaction, kafka.topics.get(id), kafka.epochs.of(id), kafka.metadata.of_stream(id))
    });
    let job = state
        .restores()
        .of_name(tenant, name)
        .map(|copy| (&state.restores().jobs()[&copy], state.stream(copy)));
    let events = state.journal().events().filter(|event| (&event.tenant, &event.name) == (tenant, name));
    let events = Vec::from_iter(
        events.map(|event| (event, kafka.epochs.of(event.stream), state.restores().successor(event.stream))),
    );
    let tombstone = kafka.topics.tombstones().get(&(tenant.clone(), name.clone()));
    let position =
        (state.applied(), state.time(), state.level(), state.downtime(), state.journal().evicted());
    format!("{:?}", (stream, job, events, tombstone, position))
}

#[test]
fn excerpt_says_the_same_about_every_selected_name() {
    for state in sample_states() {
        let live = state.streams().map(|(_, stream)| (&stream.tenant, &stream.name));
        let past = state.journal().events().map(|event| (&event.tenant, &event.name));
        for (tenant, name) in live.chain(past).filter(|(_, name)| !name.is_hidden()) {
            for selection in [
                Selection::Stream(tenant.clone(), name.clone()),
                Selection::Topic(tenant.clone(), name.topic()),
                Selection::Tenant(tenant.clone()),
                Selection::AllStreams,
            ] {
                assert_eq!(
                    describe(&sent(&state, &selection), tenant, name),
                    describe(&state, tenant, name),
                    "{selection:?}"
                );
            }
        }
        assert_eq!(sent(&state, &Selection::Header).windows(), state.windows());
        for (id, group) in state.kafka().groups.iter() {
            assert_eq!(
                sent(&state, &Selection::Groups(id.tenant.clone())).kafka().groups.get(id),
                Some(group)
            );
        }
    }
}

#[test]
fn excerpt_omits_the_other_names() {
    let mut driver = Driver::with_journal();
    for name in ["a", "a~1", "a~rescued", "ab", "b"] {
        driver.create(name);
    }
    let page = Selection::Page {
        tenant: tenant("default"),
        prefix: "a".to_owned(),
        after: Some(stream_name("a")),
        limit: 2,
    };
    for (selection, streams, events) in [
        (Selection::Stream(tenant("default"), stream_name("a")), &["a"][..], 1),
        (Selection::Topic(tenant("default"), stream_name("a")), &["a", "a~1", "a~rescued"], 3),
        (page, &["a~1", "ab"], 0),
        (Selection::Events(tenant("default")), &[], 5),
        (Selection::Tenant(tenant("other")), &[], 0),
    ] {
        let excerpt = sent(&driver.state, &selection);
        assert_eq!(Vec::from_iter(excerpt.streams().map(|(_, stream)| stream.name.as_str())), streams);
        assert_eq!(excerpt.journal().events().count(), events, "{selection:?}");
    }
}

use super::*;

/// Asserts that `payload` either fails to decode or is the canonical encoding of the decoded entry.
fn assert_canonical(payload: Vec<u8>) {
    let Ok(entry) = Entry::decode(payload.clone().into()) else { return };
    let batches: Vec<Bytes> = entry.batches().map(|(_, batch)| batch).collect();
    let again = Entry::with_batches(entry.head().clone(), &batches);
    assert_eq!(again.payload()[..], payload[..], "{:?} has two encodings", entry.head());
    assert_eq!(again, entry);
}

/// Returns the reason of a [`DecodeError::Invalid`], and panics on any other error.
#[track_caller]
fn invalid_reason(error: DecodeError) -> String {
    match error {
        DecodeError::Invalid { reason, .. } => reason,
        other => panic!("{other}"),
    }
}

#[test]
fn every_truncation_is_an_error() {
    for entry in samples() {
        let payload = entry.payload();
        for len in 0..payload.len() {
            assert!(Entry::decode(payload.slice(..len)).is_err(), "{len} bytes of {:?}", entry.head());
        }
        let head = entry.head_bytes();
        for len in 0..head.len() {
            assert!(EntryHead::decode(&head[..len]).is_err(), "{len} bytes of the head {:?}", entry.head());
        }
    }
}

#[test]
fn trailing_bytes_are_an_error() {
    for entry in samples() {
        let longer = [&entry.payload()[..], &[0]].concat();
        assert!(Entry::decode(longer.into()).is_err());
        let longer = [&entry.head_bytes()[..], &[0]].concat();
        assert!(matches!(EntryHead::decode(&longer), Err(DecodeError::Trailing { extra: 1, .. })));
    }
}

#[test]
fn every_bit_flip_is_an_error_or_a_canonical_encoding() {
    for entry in samples() {
        for bit in 0..entry.payload().len() * 8 {
            let mut flipped = entry.payload().to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_canonical(flipped);
        }
    }
}

#[test]
fn every_byte_change_is_an_error_or_a_canonical_encoding() {
    for entry in samples() {
        for at in 0..entry.payload().len().min(120) {
            for value in 0..=u8::MAX {
                let mut changed = entry.payload().to_vec();
                changed[at] = value;
                assert_canonical(changed);
            }
        }
    }
}

#[test]
fn huge_counts_and_lengths_are_rejected_before_allocating() {
    let time = 1_u64.to_le_bytes();
    let huge = u32::MAX.to_le_bytes();
    let timed = |kind: u8, rest: &[&[u8]]| [&[kind][..], &time, &rest.concat()].concat();
    let heads = [
        timed(2, &[&huge, &[0; 200]]),
        timed(4, &[&[0; 16], &huge, &[0; 200]]),
        [&[1][..], &[0; 8], &huge, &[0; 200]].concat(),
        timed(3, &[&[9], &u16::MAX.to_le_bytes(), &[b'a'; 200]]),
    ];
    for head in heads {
        assert!(matches!(EntryHead::decode(&head), Err(DecodeError::Truncated { .. })), "{head:?}");
    }
    let payload = [&huge[..], &[0; 200]].concat();
    assert!(matches!(Entry::decode(payload.into()), Err(DecodeError::Truncated { .. })));
}

#[test]
fn batch_length_mismatch_is_rejected() {
    let entry = samples().remove(4);
    let head = entry.head_bytes();
    let data = &b"first2third!"[..];
    assert_eq!(Entry::from_parts(&head, data).unwrap(), entry);
    for data in [&data[1..], &data[..11], &[], b"first2third!!"] {
        let reason = invalid_reason(Entry::from_parts(&head, data).unwrap_err());
        assert!(reason.contains("12") && reason.contains(&data.len().to_string()), "{reason}");
    }
    assert!(Entry::from_parts(&head[1..], data).is_err());
}

#[test]
fn invalid_heads_are_rejected_with_the_reason() {
    let origin = RescueOrigin { term: Term::new(1), index: Index::new(1) };
    let mixed = EntryBody::Rescue { origin, batches: vec![header(5, 1), header(5, 1), header(6, 1)] };
    let no_records = EntryBody::Append(vec![BatchHeader { records: 0, ..header(5, 1) }]);
    for (head, facts) in [
        (timed(mixed), &["rescue", "stream"][..]),
        (timed(no_records), &["0 records"]),
        (timed(EntryBody::Append(vec![header(5, 0)])), &["0 bytes"]),
        (timed(EntryBody::Append(Vec::new())), &["entry", "at least one batch"]),
        (timed(EntryBody::Blank), &["time", "kind 0"]),
        (untimed(EntryBody::Tick), &["time", "kind 5"]),
        (untimed(EntryBody::Append(vec![header(5, 1)])), &["time", "kind 2"]),
    ] {
        let reason = invalid_reason(EntryHead::decode(&head.encode()).unwrap_err());
        assert!(facts.iter().all(|fact| reason.contains(fact)), "{head:?} gave {reason}");
    }
    let unknown = invalid_reason(EntryHead::decode(&[9; 9]).unwrap_err());
    assert!(unknown.contains("kind 9") && !unknown.contains("time"), "{unknown}");
}

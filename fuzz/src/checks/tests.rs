//! Checks that input with recomputed checksums reaches the decoders: no error is a checksum failure.

use std::collections::BTreeSet;

use duramen_archive::{ObjectKey, SegmentError};
use duramen_types::DecodeError;

use super::super::{read_log, read_segment};
use super::{Format, laid_out, snapshot};

const SEGMENT: &[u8] = include_bytes!("../../../crates/archive/tests/golden/segment-stored.bin");
const SNAPSHOT: &[u8] = include_bytes!("../../../crates/archive/tests/golden/snapshot-stored.bin");
const LOG: &[u8] = include_bytes!("../../../crates/wal/tests/golden/segment-sealed.wal");

/// Collects the errors that result from flipping bits in, duplicating and removing the byte at each of `places`.
fn collect_errors<E>(good: &[u8], places: &[usize], read: impl Fn(Vec<u8>) -> Vec<E>) -> Vec<E> {
    let altered = |at: &usize| {
        let (mut flipped, mut longer, mut shorter) = (good.to_vec(), good.to_vec(), good.to_vec());
        flipped[*at] ^= 0x41;
        longer.insert(*at, good[*at]);
        shorter.remove(*at);
        [flipped, longer, shorter]
    };
    places.iter().flat_map(altered).flat_map(read).collect()
}

#[track_caller]
fn comes_from_decoders(errors: &[impl ToString], decoders: &[&str]) {
    let errors: BTreeSet<String> = errors.iter().map(ToString::to_string).collect();
    let phrases = ["checksum", "hash is not", "hash doesn't match its content"];
    let of_checksum = errors.iter().find(|error| phrases.iter().any(|phrase| error.contains(phrase)));
    assert_eq!(of_checksum, None);
    for decoder in decoders {
        assert!(errors.iter().any(|error| error.contains(decoder)), "nothing of {decoder}: {errors:#?}");
    }
}

#[test]
fn segment_with_fixed_checksums_reaches_batch_decoder() {
    let places = Format::Segment.places(SEGMENT);
    let errors = collect_errors(SEGMENT, &places, |mut bytes| {
        Format::Segment.fix_checksums(&mut bytes);
        read_segment(bytes.into())
    });
    comes_from_decoders(&errors, &["batch of entry"]);
    let (mut malformed, mut unsupported) = (BTreeSet::new(), BTreeSet::new());
    for error in &errors {
        let SegmentError::Damaged { cause, .. } = error else { continue };
        if let DecodeError::Truncated { what, .. } | DecodeError::Invalid { what, .. } = cause {
            malformed.insert(*what);
        } else if let DecodeError::Trailing { what, .. }
        | DecodeError::TooLarge { what, .. }
        | DecodeError::Version { what, .. } = cause
        {
            unsupported.insert(*what);
        }
    }
    for format in ["data block", "entry page", "stream page", "block directory", "log entry"] {
        assert!(malformed.contains(format), "no malformed {format}: {malformed:?}");
    }
    assert!(unsupported.contains("data block"), "no data block of a wrong size or version: {unsupported:?}");
}

#[test]
fn snapshot_with_fixed_checksums_reaches_state_decoder() {
    let key = ObjectKey::parse("main/shard-0001/snapshots/00000000000000000014").expect("a key");
    let places = Format::Bare.places(SNAPSHOT);
    let errors: Vec<String> = collect_errors(SNAPSHOT, &places, |mut bytes| {
        snapshot(&mut bytes);
        duramen_archive::describe(&key, &bytes.into()).err().iter().map(ToString::to_string).collect()
    });
    comes_from_decoders(&errors, &["shard state is", "decompress"]);
}

#[test]
fn wal_with_fixed_checksums_reaches_record_decoder() {
    let places = Format::Wal.places(LOG);
    let errors: Vec<String> = collect_errors(LOG, &places, |bytes| {
        let mut bytes = laid_out(&bytes);
        Format::Wal.fix_checksums(&mut bytes);
        // An altered summary may point to an offset at which there is no record.
        let is_misdirected = |error: &String| error.contains("WAL record fails its checksum");
        read_log(&bytes).into_iter().filter(|error| !is_misdirected(error)).collect()
    });
    comes_from_decoders(&errors, &["WAL record is", "WAL row page has", "is missing entries"]);
}

#[test]
fn wal_layout_restores_omitted_padding() {
    assert!(laid_out(LOG) == LOG);
    let runs = LOG.chunk_by(|one, next| one == next);
    let parts: Vec<u8> = runs.flat_map(|run| &run[..run.len().min(32)]).copied().collect();
    assert!(parts.len() < LOG.len() / 10);
    assert!(laid_out(&parts) == LOG);
}

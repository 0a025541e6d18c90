//! Repairs header names that are not UTF-8. Kafka stores them, and its Java client reads them with replacement characters.

use std::borrow::Cow;

use super::record::{take, take_length_prefixed};
use super::varint;

/// Rewrites a batch's uncompressed records. Returns `None` if all names are valid, or if the records are malformed.
pub(super) fn repair(mut records: &[u8]) -> Option<Vec<u8>> {
    let mut repaired = Vec::with_capacity(records.len());
    let mut has_changed = false;
    while !records.is_empty() {
        let body = take_length_prefixed(&mut records)??;
        let rewritten = repair_record(body)?;
        has_changed |= rewritten != body;
        write_length_prefixed(&mut repaired, &rewritten)?;
    }
    has_changed.then_some(repaired)
}

fn repair_record(body: &[u8]) -> Option<Vec<u8>> {
    // The attributes, the timestamp, the offset, the key and the value precede the headers.
    let mut rest = body;
    take(&mut rest, 1)?;
    varint::read_i64(&mut rest)?;
    varint::read_i32(&mut rest)?;
    take_length_prefixed(&mut rest)?;
    take_length_prefixed(&mut rest)?;
    let count = varint::read_i32(&mut rest)?;
    let mut rewritten = Vec::with_capacity(body.len());
    let mut uncopied = body;
    for _ in 0..count {
        let before_name = uncopied.len().checked_sub(rest.len())?;
        if let Cow::Owned(name) = String::from_utf8_lossy(take_length_prefixed(&mut rest)??) {
            rewritten.extend_from_slice(uncopied.get(..before_name)?);
            write_length_prefixed(&mut rewritten, name.as_bytes())?;
            uncopied = rest;
        }
        take_length_prefixed(&mut rest)?;
    }
    rewritten.extend_from_slice(uncopied);
    Some(rewritten)
}

fn write_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) -> Option<()> {
    varint::write(out, i32::try_from(bytes.len()).ok()?.into());
    out.extend_from_slice(bytes);
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(names: &[&[u8]]) -> Vec<u8> {
        // No attributes, no deltas, a null key and the value "v".
        let mut body = vec![0, 0, 0, 1, 2, b'v'];
        varint::write(&mut body, names.len().try_into().unwrap());
        for name in names {
            write_length_prefixed(&mut body, name).unwrap();
            write_length_prefixed(&mut body, b"\xff").unwrap();
        }
        let mut record = Vec::new();
        write_length_prefixed(&mut record, &body).unwrap();
        record
    }

    #[test]
    fn only_invalid_names_are_replaced() {
        let valid = record(&["größe".as_bytes()]);
        let invalid = record(&[b"a", b"gr\xf6\xdfe", b"b", &[0xff; 70]]);
        let replaced =
            record(&[b"a", "gr\u{fffd}\u{fffd}e".as_bytes(), b"b", "\u{fffd}".repeat(70).as_bytes()]);
        assert_eq!(repair(&valid), None);
        assert_eq!(
            repair(&[&*valid, &invalid, &valid].concat()),
            Some([&*valid, &replaced, &valid].concat())
        );
        assert_eq!(repair(invalid.split_last().unwrap().1), None);
    }

    proptest! {
        #[test]
        fn any_bytes_are_handled(bytes in prop::collection::vec(prop_oneof![0..8_u8, any::<u8>()], 0..64)) {
            if let Some(repaired) = repair(&bytes) {
                prop_assert_eq!(repair(&repaired), None);
            }
        }
    }
}

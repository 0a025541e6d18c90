use super::*;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[derive(Debug, PartialEq)]
struct InvalidInput;

/// Decodes a toy format: a length, that many bytes, and their sum. The sum is verified only if `checked` is set.
fn decode(bytes: &[u8], checked: bool) -> Result<Vec<u8>, InvalidInput> {
    let (length, rest) = bytes.split_first_chunk::<4>().ok_or(InvalidInput)?;
    let length = u32::from_le_bytes(*length) as usize;
    let body = rest.get(..length).ok_or(InvalidInput)?;
    let sum = body.iter().fold(0_u8, |sum, byte| sum.wrapping_add(*byte));
    let stored = rest.get(length..).ok_or(InvalidInput)?;
    if (checked && *stored != [sum]) || stored.len() != 1 { Err(InvalidInput) } else { Ok(body.to_vec()) }
}

const VALID_INPUT: &[u8] = &[3, 0, 0, 0, 10, 20, 30, 60];

fn panic_message(run: impl FnOnce() + std::panic::UnwindSafe) -> String {
    let panic = std::panic::catch_unwind(run).expect_err("it must fail");
    panic.downcast_ref::<String>().expect("its message was formatted").clone()
}

#[test]
fn correct_decoder_passes() {
    assert_eq!(assert_resists_damage(VALID_INPUT, |bytes| decode(bytes, true)), [10, 20, 30]);
    assert_total_behind_checksums(VALID_INPUT, |_| {}, |bytes| decode(bytes, false));
}

#[test]
fn undetected_bit_flip_is_reported_with_its_position() {
    let message = panic_message(|| drop(assert_resists_damage(VALID_INPUT, |bytes| decode(bytes, false))));
    assert!(message.contains("bit 0 of byte 4 flipped gives another value"), "{message}");
}

#[test]
fn allocation_sized_by_input_is_reported() {
    let greedy = |bytes: &[u8]| {
        let length = bytes.first_chunk::<4>().map_or(0, |length| u32::from_le_bytes(*length));
        let buffer = vec![0_u8; length as usize];
        decode(bytes, true).map(|found| (found, drop(buffer)))
    };
    let message = panic_message(move || drop(assert_resists_damage(VALID_INPUT, greedy)));
    assert!(message.contains("of byte 2 flipped: decoding 8 bytes took"), "{message}");
}

#[test]
fn first_difference_returns_offset_of_mismatch() {
    assert_eq!(first_difference(b"abc", b"abc"), None);
    assert_eq!(first_difference(b"abc", b"abd"), Some(2));
    assert_eq!(first_difference(b"abc", b"ab"), Some(2));
    assert_eq!(hex_at(b"abc", 1), "62 63 ");
}

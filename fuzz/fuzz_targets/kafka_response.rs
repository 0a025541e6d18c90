#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    duramen_mirror::decode_any_response(data);
});

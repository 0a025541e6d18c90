#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| duramen_fuzz::kafka_request(data));

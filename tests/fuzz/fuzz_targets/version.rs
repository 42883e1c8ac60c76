//! See `holdfast_fuzz::version`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| holdfast_fuzz::version::run(data));

//! See `holdfast_fuzz::item_runs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| holdfast_fuzz::item_runs::run(data));

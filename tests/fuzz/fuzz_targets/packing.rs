//! See `holdfast_fuzz::packing`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| holdfast_fuzz::packing::run(data));

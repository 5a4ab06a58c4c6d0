//! The first request of a connection, where it may be answered without hyper.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| quorate_api::fuzz::fast_path(bytes));

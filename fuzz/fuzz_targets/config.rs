//! A configuration file.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let args = ["--config-file".into(), "f".into()];
    let _ = quorate::parse(args, [], |_| Ok(bytes.to_vec()));
});

//! `descriptors.binpb` is what `proto/*.proto` compile to. After a change of these,
//! `UPDATE=1 cargo test -p quorate-proto` writes it again.

use std::path::Path;

use prost::Message;

#[test]
fn the_descriptors_are_those_of_the_proto_files() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    let names = [
        "rpc.proto",
        "kv.proto",
        "lock.proto",
        "election.proto",
        "health.proto",
        "inspect.proto",
        "mirror.proto",
    ];
    let mut files = protox::compile(names, [folder.join("proto")]).expect("they compile");
    for file in &mut files.file {
        // Comments and line numbers.
        file.source_code_info = None;
    }
    let compiled = files.encode_to_vec();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(folder.join("descriptors.binpb"), &compiled).expect("it is writable");
    } else {
        assert!(
            compiled == quorate_proto::DESCRIPTORS,
            "run UPDATE=1 cargo test -p quorate-proto, then commit descriptors.binpb"
        );
    }
}

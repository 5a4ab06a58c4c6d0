//! Generates messages, clients and the enums of methods from `descriptors.binpb`, the compiled form
//! of `proto/*.proto`.
//!
//! Compiling these here would take every first build 10 s longer on 2 cores; `tests/descriptors.rs`
//! does it instead.

#[path = "build/methods.rs"]
mod methods;

use std::fmt::Write as _;

use prost::Message;
use tonic_prost_build::{Config, FileDescriptorSet};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=descriptors.binpb");
    let files = FileDescriptorSet::decode(std::fs::read("descriptors.binpb")?.as_slice())?;
    let out = std::env::var("OUT_DIR")?;
    for package in ["etcdserverpb", "quorate", "mirrorpb"] {
        let code = unary_methods(&files, package);
        std::fs::write(format!("{out}/{package}.unary.rs"), code)?;
    }
    std::fs::write(format!("{out}/method.rs"), methods::generate(&files))?;
    let mut config = Config::new();
    config.enable_type_names();
    tonic_prost_build::configure()
        .build_server(false)
        .build_transport(false)
        .bytes(".")
        .compile_fds_with_config(files, config)?;
    Ok(())
}

/// Returns an `impl Unary` for the request of each method of a package that does not stream.
fn unary_methods(files: &FileDescriptorSet, package: &str) -> String {
    let mut code = String::new();
    // prost spells `HashKVRequest` in this way.
    let message = |name: &str| {
        let name = name.replace(&format!(".{package}."), "");
        name.replace("KV", "Kv")
    };
    let files = files.file.iter();
    let files = files.filter(|file| file.package() == package);
    for service in files.flat_map(|file| &file.service) {
        let methods = service.method.iter();
        for method in methods.filter(|m| !m.client_streaming() && !m.server_streaming()) {
            let request = message(method.input_type());
            let response = message(method.output_type());
            let path = format!("/{package}.{}/{}", service.name(), method.name());
            let _ = writeln!(code, "impl crate::Unary for {request} {{");
            let _ = writeln!(code, "type Response = {response};");
            let _ = writeln!(code, "const PATH: &'static str = {path:?}; }}");
        }
    }
    code
}

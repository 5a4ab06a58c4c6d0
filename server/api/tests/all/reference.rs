//! Generates docs/api.md and docs/openapi.json from the `.proto` files and the routes, and checks
//! the rest of that page. `UPDATE=1 cargo test -p quorate-api reference` writes both files.

mod examples;
mod openapi;
mod page;
mod routes;

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, FileDescriptor, MethodDescriptor};
use quorate_api::grpc::{Permission, Policy};
use quorate_proto::method::Method;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const PAGE: &str = "docs/api.md";

/// Unlike the server's descriptors, these have the comments.
static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let embedded = DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("descriptors");
    let names = embedded.files().map(|file| file.name().to_owned());
    let files = protox::compile(names, [format!("{ROOT}/base/proto/proto")]);
    DescriptorPool::from_file_descriptor_set(files.expect("they compile")).expect("all imports")
});

fn read(path: &str) -> String {
    let text = std::fs::read_to_string(format!("{ROOT}/{path}"));
    text.unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Asserts that a file has this text. With `UPDATE`, writes it.
fn assert_current(path: &str, text: &str) {
    if std::env::var_os("UPDATE").is_some() {
        // Other tests read the file meanwhile.
        let temporary = format!("{ROOT}/{path}.new");
        std::fs::write(&temporary, text).expect("it is writable");
        std::fs::rename(temporary, format!("{ROOT}/{path}")).expect("it is writable");
    }
    let advice = "run UPDATE=1 cargo test -p quorate-api reference";
    assert!(read(path) == text, "{advice}, then commit {path}");
}

fn descriptor(method: Method) -> MethodDescriptor {
    let service = POOL.get_service_by_name(method.service()).expect("a service");
    service.methods().find(|one| one.name() == method.name()).expect("a method")
}

/// The comment above an item of `file`, as one line. It is empty if there is none.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let source = file.file_descriptor_proto().source_code_info.as_ref().expect("comments");
    let location = source.location.iter().find(|location| location.path == path);
    let text = location.map_or("", |location| location.leading_comments());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn description(method: Method) -> String {
    let descriptor = descriptor(method);
    let text = comment(&descriptor.parent_file(), descriptor.path());
    assert!(!text.is_empty(), "add a comment to {}", descriptor.full_name());
    text
}

/// The first sentence of [`description`].
fn summary(method: Method) -> String {
    let text = description(method);
    text.split_inclusive(". ").next().expect("a sentence").trim_end().to_owned()
}

/// Who may call a method: the word in the page's tables, and what it means.
fn permission(method: Method) -> (&'static str, &'static str) {
    match Policy::of(method).permission {
        Permission::Public | Permission::Login => ("anyone", "no login"),
        Permission::User => ("user", "a login"),
        Permission::Keys => ("keys", "permission for its keys"),
        Permission::Root => ("root", "the root role"),
    }
}

//! Compares the page with the HTTP routes that are not methods of v3. These are arms of `match`
//! expressions, so the tests find them in the source.

use std::collections::BTreeSet;
use std::path::Path;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use quorate_embedded::{Member, block_on, respond};

use super::{PAGE, ROOT, read};

/// Paths in the source that clients do not request: those of the peer port, and a key.
const INTERNAL: [&str; 5] = ["/quorate/", "/members", "/raft", "/_etcd/registry", "/ui/v3/"];

/// The paths in the page's tables, each with its HTTP methods.
fn documented(page: &str) -> Vec<(&str, &str)> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    let rows = rows.filter_map(|row| row.split_once("` | "));
    rows.flat_map(|(paths, rest)| {
        let (methods, _) = rest.split_once(" | ").expect("a description");
        paths.split("`, `").map(move |path| (path, methods))
    })
    .collect()
}

/// The string literals in a piece of Rust.
fn literals(source: &str) -> impl Iterator<Item = &str> {
    let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.flat_map(|line| line.split('"').skip(1).step_by(2))
}

/// The literals in a file of the crate, from `start` to the next `end`.
fn literals_between(file: &str, start: &str, end: &str) -> Vec<String> {
    let source = read(&format!("server/api/src/{file}"));
    let part = source.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    let (part, _) = part.unwrap_or_else(|| panic!("{file} no longer has `{start}`"));
    literals(part).map(str::to_owned).collect()
}

/// Adds the literals that look like paths, except those of unit tests.
fn add_paths(source: &Path, paths: &mut BTreeSet<String>) {
    if source.is_dir() {
        for entry in source.read_dir().expect("a directory") {
            add_paths(&entry.expect("an entry").path(), paths);
        }
        return;
    }
    let text = std::fs::read_to_string(source).expect("Rust");
    let (code, _) = text.split_once("#[cfg(test)]\nmod ").unwrap_or((&text, ""));
    let is_path = |text: &&str| text.starts_with('/') && !text.contains([' ', '{', '.']);
    paths.extend(literals(code).filter(is_path).map(str::to_owned));
}

#[test]
fn the_page_has_every_route_and_v2_parameter() {
    let (page, mut paths) = (read(PAGE), BTreeSet::new());
    add_paths(Path::new(&format!("{ROOT}/server/api/src")), &mut paths);
    assert!(paths.contains("/v2/stats/self") && paths.contains("/diagnosis"), "{paths:?}");
    paths.retain(|path| !INTERNAL.iter().any(|internal| path.starts_with(internal)));
    let kinds = literals_between("v2/users.rs", "let allowed = match", "_ => return None");
    let kinds = kinds.iter().filter(|kind| kind.starts_with(char::is_lowercase));
    paths.extend(kinds.map(|kind| format!("/v2/auth/{kind}")));
    let documented = documented(&page);
    for path in &paths {
        let is_below = |known: &str| {
            let rest = known.strip_prefix(path.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let is_documented = documented.iter().any(|(known, _)| is_below(known))
            || path.starts_with("/v3") && page.contains(&format!("`{path}`"));
        assert!(is_documented, "add {path} to a table in {PAGE}");
    }
    let (_, parameters) = page.split_once("Parameters of `/v2/keys`").expect("their list");
    for name in literals_between("v2/params.rs", "const NAMES", "];") {
        let is_documented =
            ['`', '='].iter().any(|end| parameters.contains(&format!("`{name}{end}")));
        assert!(is_documented, "add the v2 parameter {name} to {PAGE}");
    }
}

#[test]
fn the_routes_of_the_page_have_exactly_its_methods() {
    let page = read(PAGE);
    block_on(async {
        let member = Member::start().await;
        for (path, methods) in documented(&page) {
            for method in ["GET", "HEAD", "PUT", "POST", "DELETE"] {
                let is_documented = methods.contains(method);
                // The first ignores the method. The others share one handler.
                let is_lenient = path == "/metrics" || path.contains("/members");
                // The console is off by default.
                if path == "/ui/" || is_lenient && !is_documented {
                    continue;
                }
                let request = Request::builder().method(method).uri(path).body(Body::empty());
                let response = respond(&member.node, request.expect("a request")).await;
                let status = response.status().as_u16();
                let body = to_bytes(response.into_body(), usize::MAX).await.expect("a body");
                let is_served = status != 405 && !body.starts_with(b"404 page not found");
                assert_eq!(is_served, is_documented, "{method} {path}: {status} {body:?}");
            }
        }
        member.stop().await;
    });
}

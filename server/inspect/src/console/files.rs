//! The files of the console, which are part of the binary.

use std::hash::{DefaultHasher, Hash, Hasher};

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use bytes::Bytes;
use http::header::{self, HeaderMap};
use http::{Response, StatusCode};

/// Replaced in the page by what its users may do.
const ACCESS: &str = "{access}";

macro_rules! files {
    ($($name:literal)*) => {
        &[$(($name, include_bytes!(concat!("../../console/", $name)))),*]
    };
}

/// Names and contents.
const FILES: &[(&str, &[u8])] = files! {
    "index.html"
    "activity.js"
    "api.js"
    "as-of.js"
    "backup.js"
    "bulk.js"
    "bytes.js"
    "changes-filter.js"
    "changes.js"
    "client-groups.js"
    "clients.js"
    "cluster.js"
    "conflict.js"
    "deletions.js"
    "diff-rows.js"
    "diff.js"
    "editor.js"
    "edits.js"
    "events.js"
    "expiry.js"
    "export.js"
    "folder.js"
    "format.js"
    "frame.css"
    "freshness.js"
    "growth.js"
    "history.js"
    "icon.svg"
    "key-diffs.js"
    "key.js"
    "keys.js"
    "kubernetes.js"
    "lease-parts.js"
    "leases.js"
    "locks.js"
    "login.js"
    "mark.js"
    "main.js"
    "matches.js"
    "member.js"
    "notable.js"
    "overview.js"
    "pages.css"
    "parts.css"
    "parts.js"
    "permissions.js"
    "plot.js"
    "prose.js"
    "reboot.js"
    "recover.js"
    "result.js"
    "revoke.js"
    "rights.js"
    "row.js"
    "sign-out.js"
    "tabs.js"
    "search.js"
    "state.js"
    "text.js"
    "theme.js"
    "transport.js"
    "tree.js"
    "undo.js"
    "users.js"
    "value.js"
    "fonts/OFL.txt"
    "fonts/mono.woff2"
    "fonts/text.woff2"
    "vendor/preact.js"
};

/// Returns a file, if it exists. The empty name is the page.
pub(crate) fn respond(name: &str, access: &str, headers: &HeaderMap) -> Option<Response<Body>> {
    let name = if name.is_empty() { "index.html" } else { name };
    let (_, bytes) = FILES.iter().find(|(known, _)| *known == name)?;
    let mut bytes = Bytes::from_static(bytes);
    if name == "index.html" {
        let page = std::str::from_utf8(&bytes).expect("our own text");
        bytes = page.replace(ACCESS, access).into();
    }
    // Hash after the substitution, so that changing `--console` invalidates the cached page.
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    let tag = format!("\"{:x}\"", hasher.finish());
    let cached_tag = headers.get(header::IF_NONE_MATCH);
    let is_cached = cached_tag.is_some_and(|cached| cached.as_bytes() == tag.as_bytes());
    let caching = [
        // File names have no version, so browsers must revalidate to notice an upgrade.
        (header::CACHE_CONTROL, "no-cache".to_owned()),
        (header::ETAG, tag),
    ];
    if is_cached {
        return Some((StatusCode::NOT_MODIFIED, caching).into_response());
    }
    let kind = [(header::CONTENT_TYPE, content_type(name))];
    Some((caching, kind, bytes).into_response())
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.') {
        Some((_, "html")) => "text/html; charset=utf-8",
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        Some((_, "woff2")) => "font/woff2",
        _ => "text/plain; charset=utf-8",
    }
}

//! The files in `testdata/certificates`, which OpenSSL has created.

use std::path::{Path, PathBuf};

pub(super) fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testdata/certificates").join(name)
}

pub(super) fn text(name: &str) -> String {
    std::fs::read_to_string(path(name)).expect("the file is in the repository")
}

//! `cargo xtask book`: the documentation as a book for browsers.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use quorate_programs::needs::BOOK;
use quorate_programs::workspace;

/// Builds the book, and returns its first page.
///
/// # Errors
/// If there is a warning, or a broken link.
pub(crate) fn build() -> Result<PathBuf> {
    let bin = BOOK.install()?;
    let mut build = Command::new(bin.join("mdbook"));
    let built = build.arg("build").arg(workspace::root().join("docs")).output()?;
    let messages = String::from_utf8_lossy(&built.stderr);
    let is_clean = built.status.success() && !messages.contains("WARN");
    ensure!(is_clean, "mdbook: {messages}");
    let book = workspace::root().join("target/book");
    // Pages link to these folders, which are beside `docs`. So they must be beside the book, too.
    for folder in ["examples", "findings"] {
        let link = book.with_file_name(folder);
        if !link.is_symlink() {
            symlink(workspace::root().join(folder), link)?;
        }
    }
    let mut check = Command::new(bin.join("lychee"));
    check.args(["--offline", "--include-fragments", "--no-progress", "--root-dir"]);
    quorate_programs::run(check.arg(&book).arg(&book))?;
    Ok(book.join("index.html"))
}

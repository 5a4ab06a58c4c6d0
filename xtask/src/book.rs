//! `cargo xtask book`: the documentation as a book for browsers.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::{tools, workspace};

/// Build the documentation as a book for browsers, in target/book.
#[derive(clap::Args)]
pub(crate) struct Book {}

impl Book {
    pub(crate) fn run(self) -> Result<ExitCode> {
        println!("{}", build()?.display());
        Ok(ExitCode::SUCCESS)
    }
}

pub(crate) fn suite() -> Result<String> {
    build()?;
    Ok(String::new())
}

/// Builds the book, and returns its first page.
///
/// # Errors
/// If there is a warning, or a broken link.
fn build() -> Result<PathBuf> {
    let bin = tools::ensure_conda("book", &["mdbook=0.5.2", "lychee=0.23.0"])?;
    let mut build = Command::new(bin.join("mdbook"));
    let built = build
        .arg("build")
        .arg(workspace::root().join("docs"))
        .output()?;
    let messages = String::from_utf8_lossy(&built.stderr);
    let is_clean = built.status.success() && !messages.contains("WARN");
    ensure!(is_clean, "mdbook: {messages}");
    let book = workspace::root().join("target/book");
    let mut check = Command::new(bin.join("lychee"));
    check.args([
        "--offline",
        "--include-fragments",
        "--no-progress",
        "--root-dir",
    ]);
    tools::run(check.arg(&book).arg(&book))?;
    Ok(book.join("index.html"))
}

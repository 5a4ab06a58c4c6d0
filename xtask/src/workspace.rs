//! Paths: the repository's root, the build directory, and scratch directories.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(1)
        .expect("the manifest lies in xtask")
}

pub(crate) fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// The server that `cargo build --release` makes.
pub(crate) fn release_server() -> PathBuf {
    target().join("release/quorate")
}

/// The directory for logs and scratch data, created if missing.
pub(crate) fn scratch() -> Result<PathBuf> {
    let path = target().join("xtask");
    fs::create_dir_all(&path).with_context(|| format!("cannot make {}", path.display()))?;
    Ok(path)
}

/// Creates an empty directory under [`scratch`], and deletes earlier contents.
pub(crate) fn empty_dir(name: &str) -> Result<PathBuf> {
    let path = scratch()?.join(name);
    if path.exists() {
        fs::remove_dir_all(&path).with_context(|| format!("cannot clear {}", path.display()))?;
    }
    fs::create_dir_all(&path).with_context(|| format!("cannot make {}", path.display()))?;
    Ok(path)
}

/// The files of a directory with this ending, sorted by name.
pub(crate) fn files(dir: &Path, ending: &str) -> Result<Vec<PathBuf>> {
    let mut files = walk(dir)?;
    files.retain(|path| path.parent() == Some(dir) && has_ending(path, &[ending]));
    Ok(files)
}

/// All files below a directory, sorted, except hidden ones and build output.
pub(crate) fn walk(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    let mut files = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() && !name.starts_with('.') && name != "target" {
            files.extend(walk(&path)?);
        } else if path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

pub(crate) fn has_ending(path: &Path, endings: &[&str]) -> bool {
    let ending = path.extension().unwrap_or_default();
    endings.iter().any(|one| ending == *one)
}

//! Paths in the repository and in the build directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The top-level folders whose subdirectories are crates, as layers: each uses only the ones
/// before it. All but the last two are the product.
pub const CRATE_FOLDERS: [&str; 7] =
    ["core", "base", "operations", "server", "tools", "examples", "testing"];

/// Returns the repository's root.
pub fn root() -> &'static Path {
    let mut parents = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    parents.nth(2).expect("the manifest is in testing/programs")
}

/// Returns the build directory.
pub fn target() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()))
}

/// Creates the directory `target/tmp/NAME`, and deletes earlier contents.
pub fn empty_dir(name: &str) -> Result<PathBuf> {
    let path = target().join("tmp").join(name);
    if path.exists() {
        fs::remove_dir_all(&path).with_context(|| format!("cannot clear {}", path.display()))?;
    }
    fs::create_dir_all(&path).with_context(|| format!("cannot make {}", path.display()))?;
    Ok(path)
}

/// Returns the files in a directory that have this ending, sorted by name.
pub fn files(dir: &Path, ending: &str) -> Result<Vec<PathBuf>> {
    let mut files = walk(dir)?;
    files.retain(|path| path.parent() == Some(dir) && has_ending(path, &[ending]));
    Ok(files)
}

/// Returns all files below a directory, sorted, except those in hidden and build directories.
pub fn walk(dir: &Path) -> Result<Vec<PathBuf>> {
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

/// Whether a path has one of these endings, which are given without the dot.
pub fn has_ending(path: &Path, endings: &[&str]) -> bool {
    let ending = path.extension().unwrap_or_default();
    endings.iter().any(|one| ending == *one)
}

//! Collects the names of a listing in bounded memory, and lists local directories.
//!
//! The library's listing of a directory descends into all folders, keeps every name of the root in
//! memory, and fails for a file whose name has a control character.

use std::collections::BinaryHeap;
use std::io::{self, ErrorKind};
use std::path::Path;

use quorate_backup::{BackupError, Response, is_plausible_name};
use quorate_convert::backup::is_root_folder;

/// The first names that sort after a given one.
pub(crate) struct Listing<'a> {
    after: String,
    max_names: usize,
    names: BinaryHeap<String>,
    on_progress: &'a dyn Fn(),
}

/// What a listing contains.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum EntryKind {
    Object,
    Folder,
}

impl<'a> Listing<'a> {
    pub(crate) fn new(after: String, max_names: usize, on_progress: &'a dyn Fn()) -> Self {
        Self { after, max_names, names: BinaryHeap::new(), on_progress }
    }

    /// Names may arrive in any order.
    pub(crate) fn add(&mut self, name: String) {
        (self.on_progress)();
        // Other folders must not crowd the timelines out of a page.
        let is_foreign = !name.contains('/') && !is_root_folder(&name);
        if name <= self.after || !is_plausible_name(&name) || is_foreign {
            return;
        }
        self.names.push(name);
        if self.names.len() > self.max_names {
            self.names.pop();
        }
    }

    /// Adds the entries of one folder of a local location. A missing folder is empty.
    pub(crate) fn add_local(
        &mut self,
        location: &Path,
        folder: &str,
        kind: EntryKind,
    ) -> Result<(), BackupError> {
        let path = location.join(folder);
        let Err(error) = self.read_directory(&path, folder, kind) else { return Ok(()) };
        let is_missing = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
        // A link that leads nowhere is no folder, either.
        if is_missing || (!folder.is_empty() && path.is_symlink() && !path.is_dir()) {
            return Ok(());
        }
        let text = format!("cannot list {}: {error}", path.display());
        if error.kind() == ErrorKind::PermissionDenied {
            return Err(BackupError::Refused(text));
        }
        Err(BackupError::Store(text))
    }

    pub(crate) fn finish(self) -> Response {
        Response::Names(self.names.into_vec())
    }

    fn read_directory(&mut self, path: &Path, folder: &str, kind: EntryKind) -> io::Result<()> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        for entry in path.read_dir()? {
            let entry = entry?;
            let is_folder = match entry.file_type() {
                Ok(file_type) if file_type.is_symlink() => entry.path().is_dir(),
                Ok(file_type) => file_type.is_dir(),
                // It has expired meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            if is_folder == (kind == EntryKind::Folder) {
                self.add(format!("{prefix}{}", entry.file_name().display()));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_the_first_plausible_names_in_whatever_order_they_arrive() {
        let mut listing = Listing::new("log/b".into(), 2, &|| {});
        for name in ["f", "d", "a", "b", "c\n", &"c".repeat(129), "e", "g"] {
            listing.add(format!("log/{name}"));
        }
        assert_eq!(listing.names.into_sorted_vec(), ["log/d", "log/e"]);
    }

    #[test]
    fn the_root_has_only_the_folders_of_backups() {
        let mut listing = Listing::new(String::new(), 2, &|| {});
        for name in ["20270109", "20270110", "c000000000000123", "restored"] {
            listing.add(name.into());
        }
        assert_eq!(listing.names.into_sorted_vec(), ["c000000000000123", "restored"]);
    }
}

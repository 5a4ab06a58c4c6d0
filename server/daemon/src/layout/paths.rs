//! The names in a data directory, and what their presence means.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_member::join::AGREEMENT_FILE;
use quorate_node::data_dir::{
    self, AUDIT_MARKER, BACKUP_LOCATIONS_FILE, NESTED, SETTINGS_FILE, exists,
};
use quorate_node::disk::LOCK_FILE;

use super::error::Cause;
use super::plan::{Conflict, Contents, Data};

pub(super) const MEMBER: &str = "member";
pub(super) const NEW_MEMBER: &str = "member.exchange";
pub(super) const WAL: &str = "member/wal";
pub(super) const SNAP: &str = "member/snap";
pub(super) const DATABASE: &str = "member/snap/db";
/// Its ending tells etcd that there is a log, which etcd then does not find.
pub(super) const NOTE: &str = "member/wal/README.wal";
pub(super) const NOTE_NAME: &str = "README.wal";
/// Receives etcd's original files.
pub(super) const ORIGINAL: &str = "member/etcd.moving";
/// Receives Quorate's files after a revert.
pub(super) const RETIRED: &str = "member/quorate.moving";
/// Has etcd's new files during a revert.
pub(super) const EXPORT: &str = "member/exporting";
/// Among Quorate's files: see [`Data::Provisional`].
pub(super) const PROVISIONAL: &str = "import.provisional";
/// Among Quorate's files: see [`Data::Exported`].
pub(super) const EXPORTED: &str = "revert.exported";

/// Returns the directory that has or gets Quorate's files, and the contents of `root`.
/// `prefers_nested` only matters if there are no such files yet.
pub(super) fn inspect(root: &Path, prefers_nested: bool) -> Result<(PathBuf, Contents), Cause> {
    let nested = root.join(NESTED);
    let has_note = exists(&root.join(NOTE))?;
    let has_database = exists(&root.join(DATABASE))?;
    let has_etcd_log = !logs(root)?.is_empty();
    // Under k0s, the marker includes an empty database file, which is not etcd's.
    let has_etcd_database = has_database && !has_note;
    let has_flat_marker = exists(&root.join(MEMBER))? && root.join(MEMBER).metadata()?.is_file();
    let (is_nested, data) = match (data(root)?, data(&nested)?) {
        (Data::Absent, Data::Absent) => {
            // There is no data yet. Stay with the layout that an earlier start has begun, if any.
            let is_begun = (has_note || exists(&nested)?) && !has_etcd_log && !has_etcd_database;
            let is_flat = has_flat_marker || (data_dir::aside::is_begun(root)? && !has_etcd_log);
            (!is_flat && (prefers_nested || is_begun), Data::Absent)
        }
        (data, Data::Absent) => (false, data),
        (Data::Absent, data) => (true, data),
        _ => return Err(Conflict::TwoLayouts.into()),
    };
    let contents = Contents {
        data,
        has_etcd_log,
        has_etcd_database,
        is_exchanged: !logs(&root.join(ORIGINAL))?.is_empty(),
        has_export: exists(&root.join(EXPORT))?,
    };
    Ok((if is_nested { nested } else { root.into() }, contents))
}

fn data(files: &Path) -> io::Result<Data> {
    let paths = list(files)?;
    let has = |name| paths.iter().any(|path| path.ends_with(name));
    // The flag files come first: data files exist in those states too.
    Ok(if has(PROVISIONAL) {
        Data::Provisional
    } else if has(EXPORTED) {
        Data::Exported
    } else if paths.iter().any(|path| data_dir::is_data_file(path)) {
        Data::Live
    } else {
        Data::Absent
    })
}

/// The files of etcd's log in the data directory `root`.
pub(super) fn logs(root: &Path) -> io::Result<Vec<PathBuf>> {
    logs_in(&root.join(WAL))
}

/// Whether `wal_dir` has a log of etcd, and is not `member/wal` in `root`.
pub(super) fn has_other_log(root: &Path, wal_dir: &Path) -> io::Result<bool> {
    let is_other = wal_dir.canonicalize().ok() != root.join(WAL).canonicalize().ok();
    Ok(is_other && !logs_in(wal_dir)?.is_empty())
}

fn logs_in(wal_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = list(wal_dir)?;
    paths.retain(|path| has_extension(path, "wal") && !path.ends_with(NOTE_NAME));
    Ok(paths)
}

/// The files of a member, without the flags above. The directory may also have an operator's files.
pub(super) fn member_files(files: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = list(files)?;
    let servers_files =
        [LOCK_FILE, AGREEMENT_FILE, SETTINGS_FILE, BACKUP_LOCATIONS_FILE, AUDIT_MARKER];
    paths.retain(|path| {
        // The server replaces some of its files through `NAME.tmp`.
        let target =
            if has_extension(path, "tmp") { path.with_extension("") } else { path.clone() };
        data_dir::is_member_file(path)
            || path.ends_with(data_dir::SOCKET_FILE)
            || servers_files.iter().any(|name| target.ends_with(name))
    });
    Ok(paths)
}

/// The files of a revert in `member/snap`: the database, and a snapshot named `TERM-INDEX.snap`.
pub(super) fn exported_files(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = list(&root.join(SNAP))?;
    paths.retain(|path| {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        let is_number = |part: &str| part.len() == 16 && u64::from_str_radix(part, 16).is_ok();
        path.ends_with(DATABASE) || has_extension(path, "snap") && stem.split('-').all(is_number)
    });
    Ok(paths)
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|other| other == extension)
}

/// The entries of a directory; none if there is no such directory.
pub(super) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match fs::read_dir(dir) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// NAMES-1
    #[test]
    fn an_import_and_a_revert_discard_no_file_of_an_operator() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir_all(root.join(SNAP)).unwrap();
        let snapshot = "member/snap/0000000000000001-0000000000000001.snap";
        let ours = ["1.spare", "checkpoint.tmp", "lock", "server-settings.tmp", snapshot, DATABASE];
        let operators = ["a.spare", "a.alone", "a.bad", "a.tmp", "member/snap/nightly.snap"];
        for name in ours.iter().chain(&operators) {
            fs::write(root.join(name), "").unwrap();
        }
        let mut found = [member_files(root).unwrap(), exported_files(root).unwrap()].concat();
        found.sort();
        let mut expected = ours.map(|name| root.join(name));
        expected.sort();
        assert_eq!(found, expected);
    }
}

//! Shares `--data-dir` with etcd: finds Quorate's files in it, imports etcd's in place, keeps etcd
//! from starting beside them, and hands the directory back.
//!
//! `paths` reads what the directory contains, `plan` decides, and `steps` changes it. The rest of
//! the server only sees the directory of Quorate's files.
//!
//! Format: docs/formats/swap.md.

mod capacity;
mod error;
mod paths;
mod plan;
mod risks;
mod steps;

use std::error::Error;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use quorate_net::tls::UnsupportedCertificates;
use quorate_node::data_dir::{self, CreateError, NotDataDir};
use quorate_node::disk::{DirLock, FsDisk};

use crate::config::Config;
use error::Cause;
pub use error::LayoutError;
use plan::{Data, SwapStep};
use steps::LockedDir;

/// The data directory of a server that does not serve yet. Dropping it undoes an import.
pub(crate) struct Takeover {
    dir: LockedDir,
    before_serving: Vec<SwapStep>,
    is_import: bool,
}

impl Takeover {
    /// Creates and locks `root`. If that has only etcd's data, [`Self::import`] must follow.
    pub(crate) fn begin(root: &Path, config: &Config) -> Result<Self, LayoutError> {
        let mut builder = fs::DirBuilder::new();
        let created = builder.recursive(true).mode(0o700).create(root);
        in_dir("create", root, || Ok(created?))?;
        in_dir("use", root, || {
            let mut dir = LockedDir::lock(root)?;
            let urls = config.member.advertise_peer_urls.iter();
            dir.peer_urls = urls.map(ToString::to_string).collect();
            dir.config = Some(config.member.clone());
            dir.may_drop_history = config.import_drops_history;
            let contents = dir.recover(is_called_as_etcd())?;
            dir.check_second_store(contents)?;
            let mut start = plan::start(contents, is_called_as_etcd())?;
            // In the other layout, the file `member` stops etcd wherever its log is.
            if let Some(wal_dir) = &config.etcd_wal_dir
                && dir.files != root
            {
                dir.wal_dir = std::path::absolute(wal_dir)?;
                start.guard_wal_dir(paths::has_other_log(root, wal_dir)?)?;
            }
            let mut takeover =
                Self { dir, before_serving: start.before_serving, is_import: start.needs_import };
            if !takeover.is_import {
                takeover.dir.create_dir(takeover.files())?;
                // Only the marker is left to write, unless etcd's files must be moved.
                takeover.dir.skips_syncs = config.member.unsafe_no_fsync && !contents.has_etcd_log;
            }
            Ok(takeover)
        })
    }

    /// Copies etcd's data into Quorate's files.
    pub(crate) fn import(
        &mut self,
        config: &Config,
        certificates: &UnsupportedCertificates,
    ) -> Result<(), LayoutError> {
        in_dir("use", &self.dir.root.clone(), || {
            risks::check_certificates(config, &certificates.clients)?;
            self.dir.run(&[SwapStep::Import])
        })
    }

    /// The directory of Quorate's files.
    pub(crate) fn files(&self) -> &Path {
        &self.dir.files
    }

    pub(crate) fn is_import(&self) -> bool {
        self.is_import
    }

    /// Makes etcd refuse the directory from now on.
    pub(crate) fn lock_out_etcd(&mut self) -> Result<(), LayoutError> {
        // A new member calls this twice. Taking the steps makes the second call a no-op.
        let steps = std::mem::take(&mut self.before_serving);
        let result = in_dir("take over", &self.dir.root.clone(), || self.dir.run(&steps));
        for note in self.dir.notes.drain(..) {
            tracing::warn!("{note}");
        }
        match result {
            // A member must start on a full disk, too.
            Err(error) if !self.is_import => {
                tracing::warn!(%error, "failed to write marker; do not start etcd on this data");
                Ok(())
            }
            result => result,
        }
    }
}

impl Drop for Takeover {
    fn drop(&mut self) {
        // etcd may need the disk space of an import that has not replaced it.
        if self.is_import
            && let Err(error) = self.dir.recover(true)
        {
            tracing::warn!(%error, "could not clean up after the import");
        }
    }
}

/// Turns the directory of a stopped member into etcd's. Returns notes for the operator.
///
/// # Errors
/// If the directory is in use or cannot be converted.
pub fn revert(root: &Path) -> Result<Vec<String>, LayoutError> {
    in_dir("revert", root, || {
        let mut dir = LockedDir::lock(root)?;
        let contents = dir.recover(false)?;
        dir.check_second_store(contents)?;
        let steps = plan::revert(contents)?;
        if !steps.is_empty() {
            let disk = FsDisk::open(&dir.files)?;
            let _lock = DirLock::take_to_read(&disk)?;
            quorate_log::check_format(&disk)?;
            if let Err(error) = dir.run(&steps) {
                // Frees the space of the export. If this fails, too, the next start does it.
                let _ = dir.recover(false);
                return Err(error);
            }
        }
        Ok(dir.notes)
    })
}

/// Returns the directory of Quorate's files in `root`, for a command that does not move them.
///
/// # Errors
/// If the directory cannot be read, or only etcd can use it.
pub fn files(root: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let (files, contents) = in_dir("use", root, || paths::inspect(root, false))?;
    if contents.data != Data::Absent && !contents.is_ours() {
        return Err(NotDataDir::Etcd(root.to_owned()).into());
    }
    Ok(files)
}

/// Whether Quorate's files in `root` have the current data.
///
/// # Errors
/// If the directory cannot be read.
pub fn is_ours(root: &Path) -> Result<bool, LayoutError> {
    in_dir("use", root, || Ok(paths::inspect(root, false)?.1.is_ours()))
}

/// Like [`data_dir::create`], with the layout for this program's name, and the marker.
///
/// # Errors
/// Those of `write`, and if the directory already has data.
pub fn create<T, E: From<CreateError> + From<LayoutError>>(
    root: &Path,
    write: impl FnOnce(&Path) -> Result<T, E>,
) -> Result<T, E> {
    let (files, contents) = in_dir("use", root, || paths::inspect(root, is_called_as_etcd()))?;
    if contents.is_ours() {
        return Err(CreateError::HasMember(root.to_owned()).into());
    }
    if contents.data != Data::Absent || contents.has_etcd_log || contents.has_etcd_database {
        return Err(CreateError::Exists(root.to_owned()).into());
    }
    if !root.join(paths::MEMBER).exists() {
        data_dir::check_unused(root)?;
    }
    // Note which directories are new, deepest first, so that a failure removes only those.
    let parents = files.ancestors().filter(|path| path.starts_with(root));
    let new_dirs: Vec<_> = parents.filter(|path| !path.exists()).collect();
    let written = data_dir::create(&files, write).inspect_err(|_| {
        for path in new_dirs {
            let _ = fs::remove_dir(path);
        }
    })?;
    in_dir("use", root, || {
        let mut dir = LockedDir::lock(root)?;
        dir.files = files;
        dir.run(&[SwapStep::Mark])?;
        Ok(written)
    })
    .map_err(E::from)
}

/// Whether this program runs under the name of one of etcd's, such as `etcd` or `etcdutl`.
fn is_called_as_etcd() -> bool {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let name = program.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with("etcd")
}

/// Adds the directory to the errors of `work`.
fn in_dir<T>(
    action: &'static str,
    root: &Path,
    work: impl FnOnce() -> Result<T, Cause>,
) -> Result<T, LayoutError> {
    work().map_err(|cause| LayoutError { action, root: root.to_owned(), cause: cause.into() })
}

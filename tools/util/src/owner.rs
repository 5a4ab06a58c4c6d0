//! Makes root act as the user who owns a data directory.
//!
//! That user can put links into the directory at any time, and root would follow them to files that
//! the user must not change. The server could also not read the files that root creates. Only the
//! sources and outputs that the operator has named are accessed as root.

use std::env::{current_dir, set_current_dir};
use std::error::Error;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use quorate_backup::{BackupError, ObjectStore, Repository, Request, StoreResult};
use quorate_backup_io::Location;
use quorate_node::data_dir::{NESTED, SOCKET_FILE};
use quorate_os::{effective_user, set_effective_user};

use crate::output::named;

/// The user and the group of root.
const ROOT: (u32, u32) = (0, 0);
/// The group `nogroup`.
const NO_GROUP: u32 = 65_534;
/// The length of the file `identity`.
const IDENTITY_BYTES: u64 = 56;

/// The rights with which a command works on a data directory.
#[derive(Clone)]
pub(crate) struct Owner {
    /// The path to use for the directory from now on.
    pub(crate) dir: PathBuf,
    /// The user and the group; `None` if the process has kept its own.
    ids: Option<(u32, u32)>,
    /// The original working directory, if the process has left it.
    origin: Option<PathBuf>,
}

/// If root runs this process, it continues as the owner of `data_dir`, which need not exist.
pub(crate) fn act_as_owner(data_dir: &Path) -> Result<Owner, Box<dyn Error>> {
    let file = find_owner(data_dir).filter(|file| effective_user() == 0 && file.uid() != 0);
    let ids = file.as_ref().map(ids_of);
    let mut owner = Owner { dir: data_dir.to_owned(), ids, origin: None };
    let Some((user, group)) = ids else { return Ok(owner) };
    set_effective_user(user, group).map_err(|error| {
        named(data_dir, &format!("cannot act as its owner ({error}): run this as user {user}"))
    })?;
    // The volume of a container is often below a directory that only root may enter.
    if data_dir.try_exists().is_err() {
        let origin = current_dir()?;
        owner.as_root(|| set_current_dir(data_dir)).map_err(|error| named(data_dir, &error))?;
        owner.dir = ".".into();
        owner.origin = Some(origin);
    }
    Ok(owner)
}

/// The user and the group that own a file.
fn ids_of(file: &Metadata) -> (u32, u32) {
    // `chown USER` leaves the group root, to which that user does not belong.
    (file.uid(), if file.gid() == 0 { NO_GROUP } else { file.gid() })
}

/// Returns a file of the user who controls what `data_dir` contains.
fn find_owner(data_dir: &Path) -> Option<Metadata> {
    let path: PathBuf = std::path::absolute(data_dir).ok()?.components().collect();
    // A link can lead anywhere, so its owner counts, and not that of its target.
    let parts = path.ancestors().filter_map(|part| part.symlink_metadata().ok());
    let link = parts.filter(|part| part.is_symlink() && part.uid() != 0).last();
    // The server's own file comes first: a volume may be root's, or a server may run as root. To
    // pass for such a server, it is not enough to rename some other file of root.
    let names = ["identity", SOCKET_FILE];
    let files = names.iter().flat_map(|name| [path.join(name), path.join(NESTED).join(name)]);
    let mut files = files.filter_map(|file| file.symlink_metadata().ok());
    let server_file = files.find(|file| file.uid() != 0 || file.len() == IDENTITY_BYTES);
    link.or(server_file).or_else(|| path.ancestors().find_map(|part| part.metadata().ok()))
}

impl Owner {
    /// Runs `work` with the original rights and working directory. It must not use the data
    /// directory, and neither may another thread meanwhile.
    pub(crate) fn as_root<T>(&self, work: impl FnOnce() -> T) -> T {
        let Some((user, group)) = self.ids else { return work() };
        set_effective_user(0, 0).expect("root has started this process");
        let entered = self.origin.as_ref().map(|origin| {
            let entered = current_dir();
            set_current_dir(origin).and(entered).expect("root may enter both directories")
        });
        let result = work();
        entered.into_iter().try_for_each(set_current_dir).expect("root may enter it");
        set_effective_user(user, group).expect("it has succeeded before");
        result
    }

    /// Opens a backup, whose key file and directory may be readable only by root.
    pub(crate) fn open(&self, location: &Location) -> Result<Repository, BackupError> {
        let repository = self.as_root(|| location.open())?;
        // The server's own backup directory is no safer than its data directory.
        let is_own = |path: &Path| path.metadata().is_ok_and(|dir| dir.uid() == effective_user());
        Ok(match self.as_root(|| local_path(location).canonicalize()) {
            Ok(path) if self.ids.is_some() && !is_own(&path) => self.store_as(ROOT, repository),
            _ => repository,
        })
    }

    /// Like [`Self::open`], but a directory is accessed as the user whose server writes to it. That
    /// server could not continue a backup in folders that root has created.
    pub(crate) fn open_for_writing(&self, location: &Location) -> Result<Repository, BackupError> {
        let is_root = self.ids.is_some() || effective_user() == 0;
        match self.as_root(|| find_writer(local_path(location))) {
            Some(file) if is_root => {
                Ok(self.store_as(ids_of(&file), self.as_root(|| location.open())?))
            }
            _ => self.open(location),
        }
    }

    fn store_as(&self, ids: (u32, u32), repository: Repository) -> Repository {
        Repository(Rc::new(StoreAs { owner: self.clone(), ids, repository }))
    }
}

/// The directory of a backup. For an object store, no such path exists.
fn local_path(location: &Location) -> &Path {
    Path::new(location.url.trim_start_matches("file://"))
}

/// Returns a backup directory or one of its folders, if another user than root owns it. A volume
/// may be root's, and writable for a group.
fn find_writer(directory: &Path) -> Option<Metadata> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let folders = entries.filter_map(|entry| entry.metadata().ok()).filter(Metadata::is_dir);
    directory.metadata().into_iter().chain(folders).find(|file| file.uid() != 0)
}

/// A backup directory that is accessed as another user, one request at a time.
struct StoreAs {
    owner: Owner,
    ids: (u32, u32),
    repository: Repository,
}

impl ObjectStore for StoreAs {
    fn execute(&self, request: Request) -> StoreResult {
        let (user, group) = self.ids;
        self.owner.as_root(|| {
            set_effective_user(user, group).map_err(|error| {
                BackupError::Store(format!("cannot act as the directory's owner, {user}: {error}"))
            })?;
            let response = self.repository.0.execute(request);
            set_effective_user(0, 0).expect("root has started this process");
            response
        })
    }
}

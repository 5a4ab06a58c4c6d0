//! Performs the steps of a plan on a locked data directory.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};

use quorate_backup_io::ScratchDisk;
use quorate_etcd_files::{self as etcd_files, DataDir, HashCheck, Import, ImportError, Options};
use quorate_log::{Config as JournalConfig, Disk as _, FileKind, Identity};
use quorate_node::data_dir::{exists, file_kind};
use quorate_node::disk::FsDisk;
use quorate_node::{MemoryBudget, journal_config, random};
use quorate_rescue::{ClusterId, NewCluster, NewMember};
use quorate_store::{AlarmKind, MemberInfo, Revision};
use rustix::fs::{CWD, FlockOperation, RenameFlags, fcntl_lock, renameat_with};
use rustix::io::Errno;

use super::capacity::{Limits, Shortage};
use super::error::Cause;
use super::paths::{
    self, DATABASE, EXPORT, EXPORTED, MEMBER, NEW_MEMBER, NOTE, NOTE_NAME, ORIGINAL, PROVISIONAL,
    RETIRED, SNAP, WAL,
};
use super::plan::{self, Conflict, Contents, SwapStep};
use super::risks;

const NOTE_TEXT: &str = "This data directory belongs to Quorate. Do not delete this file: it keeps \
    etcd from serving an empty store.\nTo go back to etcd with all data, stop the server, and run \
    `quorate util revert --data-dir DIR`. Then start etcd without --wal-dir.\n";

/// A database without keys has a few pages, but etcd 3.5 and later extend its file by 16 MiB. A
/// larger file is not even read.
const MAX_EMPTY_DATABASE_BYTES: u64 = 17 << 20;
/// k0s sets this for its etcd. It joins its cluster again unless `member/snap/db` exists.
const K0S_VARIABLE: &str = "_K0S_MANAGED";

/// A data directory in which no other process starts a server or a revert.
#[derive(Default)]
pub(super) struct LockedDir {
    pub(super) root: PathBuf,
    /// The directory of Quorate's files.
    pub(super) files: PathBuf,
    /// For [`SwapStep::MarkWalDir`]; an absolute path.
    pub(super) wal_dir: PathBuf,
    /// For an imported member of which etcd has recorded none.
    pub(super) peer_urls: Vec<String>,
    /// For [`SwapStep::Import`].
    pub(super) config: Option<quorate_node::Config>,
    /// The import may leave out history.
    pub(super) may_drop_history: bool,
    /// What the operator should know about the steps so far.
    pub(super) notes: Vec<String>,
    /// Whether to leave out syncs.
    pub(super) skips_syncs: bool,
    locks: Vec<File>,
}

impl LockedDir {
    pub(super) fn lock(root: &Path) -> Result<Self, Cause> {
        let file = File::open(root)?;
        // NFS cannot lock a directory. The member's lock file still excludes a second server.
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(Cause::InUse);
        }
        let mut dir = Self { root: root.to_owned(), locks: vec![file], ..Self::default() };
        dir.lock_etcd()?;
        Ok(dir)
    }

    /// Takes the locks that a running etcd holds: flock on its database, and fcntl on its log.
    fn lock_etcd(&mut self) -> Result<(), Cause> {
        let logs = paths::logs(&self.root)?;
        if !logs.is_empty() && exists(&self.path(DATABASE))? {
            let file = File::open(self.path(DATABASE))?;
            // A shared lock is enough to conflict with etcd's exclusive one.
            match file.try_lock_shared() {
                Ok(()) => self.locks.push(file),
                Err(TryLockError::WouldBlock) => return Err(Cause::EtcdRuns),
                Err(TryLockError::Error(error)) => return Err(error.into()),
            }
        }
        // File names begin with a fixed-width sequence number. etcd always locks the newest file.
        if let Some(newest) = logs.iter().max() {
            let file = File::open(newest)?;
            match fcntl_lock(&file, FlockOperation::NonBlockingLockShared) {
                Ok(()) => self.locks.push(file),
                // POSIX allows either error for a conflicting lock.
                Err(Errno::AGAIN | Errno::ACCESS) => return Err(Cause::EtcdRuns),
                Err(error) => return Err(Cause::Io(error.into())),
            }
        }
        Ok(())
    }

    /// Finishes or undoes interrupted work, and returns what the directory contains then.
    pub(super) fn recover(&mut self, prefers_nested: bool) -> Result<Contents, Cause> {
        let mut contents;
        (self.files, contents) = paths::inspect(&self.root, prefers_nested)?;
        self.run(&plan::recover(contents))?;
        (self.files, contents) = paths::inspect(&self.root, prefers_nested)?;
        Ok(contents)
    }

    /// Refuses to choose between Quorate's data and that of an etcd to which clients have written.
    /// An etcd that was only started by mistake is moved aside later.
    pub(super) fn check_second_store(&mut self, contents: Contents) -> Result<(), Cause> {
        if !contents.is_ours() || !contents.has_etcd_log {
            return Ok(());
        }
        let is_unused = has_no_keys(&self.path(DATABASE)) && is_unused_etcd(&self.root)?;
        // Closing any descriptor of the log has released the fcntl lock.
        self.lock_etcd()?;
        if is_unused { Ok(()) } else { Err(Conflict::TwoStores.into()) }
    }

    pub(super) fn run(&mut self, steps: &[SwapStep]) -> Result<(), Cause> {
        for step in steps {
            self.perform(*step)?;
            // Crash recovery infers progress from the files, so steps must reach the disk in order.
            self.sync(&self.path(MEMBER))?;
        }
        Ok(())
    }

    fn perform(&mut self, step: SwapStep) -> Result<(), Cause> {
        let original = self.path(ORIGINAL);
        let export = self.path(EXPORT);
        match step {
            SwapStep::Import => self.import()?,
            SwapStep::DiscardImport => self.discard_import()?,
            SwapStep::PrepareMarker => self.write(&original.join(NOTE), NOTE_TEXT)?,
            SwapStep::ExchangeLog => self.exchange(WAL, &original.join(WAL))?,
            SwapStep::ConfirmImport => self.remove(&self.files.join(PROVISIONAL))?,
            // An etcd that is refused creates `member/snap` again.
            SwapStep::MoveDatabase
                if exists(&original.join(SNAP))? || !exists(&self.path(SNAP))? => {}
            SwapStep::MoveDatabase => self.move_into(&[self.path(SNAP)], &original.join(MEMBER))?,
            SwapStep::KeepOriginal => self.keep(ORIGINAL, "etcd")?,
            SwapStep::Mark => self.mark()?,
            SwapStep::MarkWalDir => self.write(&self.wal_dir.join(NOTE_NAME), NOTE_TEXT)?,
            SwapStep::Export => self.export()?,
            SwapStep::InstallDatabase => {
                self.move_into(&paths::list(&export.join(SNAP))?, &self.path(SNAP))?;
            }
            SwapStep::FlagExported => self.write(&self.files.join(EXPORTED), "")?,
            SwapStep::InstallLog => self.move_into(&paths::logs(&export)?, &self.path(WAL))?,
            SwapStep::CancelRevert => self.cancel_revert()?,
            SwapStep::RemoveExport => self.remove(&export)?,
            SwapStep::Retire => self.retire()?,
        }
        Ok(())
    }

    fn import(&mut self) -> Result<(), Cause> {
        tracing::info!(data_dir = %self.root.display(), "importing etcd's data directory");
        let (database, etcd_dir) = DataDir::open(&self.root, None, Some(""))?;
        // Closing any descriptor of the log has released the fcntl lock.
        self.lock_etcd()?;
        let cluster = etcd_dir.cluster(&database).map_err(|error| Cause::Import(error.into()))?;
        let cluster = cluster.ok_or(Conflict::NoLog)?;
        let id = cluster.member_id;
        let members = &cluster.members;
        if members.len() > 1 && cluster.is_restored {
            return Err(Cause::RestoredByEtcd(members.len()));
        }
        if members.len() > 1 {
            return Err(Cause::SeveralMembers(members.len()));
        }
        let peer_urls = members.get(&id).ok_or(Cause::Removed)?.clone();
        let member = MemberInfo {
            id,
            peer_urls: peer_urls.unwrap_or_else(|| self.peer_urls.clone()),
            ..MemberInfo::default()
        };
        // Write the flag before any data, or a crash would leave a partial import that looks live.
        self.write(&self.files.join(PROVISIONAL), "")?;
        let new_member = NewMember {
            disk: FsDisk::open(&self.files)?,
            journal: JournalConfig::default(),
            directory: random(),
            // Keep etcd's IDs, so that clients see the same cluster and member. After a restore,
            // members of the cluster that made the snapshot may still run (HANDSHAKE-1).
            cluster: if cluster.is_restored {
                ClusterId::OfState(cluster.id)
            } else {
                ClusterId::Given(cluster.id)
            },
            id,
        };
        self.write_member(new_member, member, &database, etcd_dir)
    }

    fn write_member(
        &mut self,
        new_member: NewMember<FsDisk>,
        member: MemberInfo,
        database: &etcd_files::bolt::Database,
        etcd_dir: DataDir,
    ) -> Result<(), Cause> {
        let config = self.config.as_ref().expect("only a server imports");
        let memory = MemoryBudget::of(config);
        let disk = new_member.disk.clone();
        let mut was_full = config.quota_bytes.is_some_and(|quota| database.bytes() >= quota);
        let mut keys = 0;
        let mut leases = 0;
        let written = new_member.write(|journal| {
            let state_bytes = memory.state_bytes();
            let import = Import::read_within(database, Some(etcd_dir), journal, state_bytes)?;
            risks::check(&import.risks(), config.auto_compaction, self.may_drop_history)?;
            let mut alarms = import.head.alarms.iter();
            was_full |= alarms.any(|(alarm, _)| alarm.kind == AlarmKind::NoSpace);
            let imported = import.write(vec![member], Options::default())?;
            keys = imported.keys;
            leases = imported.leases;
            Ok(imported.notes)
        });
        let cluster = written.map_err(|error| match error.downcast_ref() {
            Some(&ImportError::Memory { keys }) => {
                Shortage::ManyKeys { keys, limit: memory.bytes }.into()
            }
            _ => Cause::Import(error),
        })?;
        let limits = Limits {
            // If etcd refuses writes, too, a full quota is no reason to keep it.
            quota_bytes: if was_full { None } else { config.quota_bytes },
            memory,
            free_bytes: disk.free_bytes().unwrap_or(u64::MAX),
            segment_bytes: journal_config(&disk, config)?.segment_bytes.into(),
        };
        limits.check(&cluster)?;
        let NewCluster { revision, notes, .. } = cluster;
        tracing::info!(keys, leases, revision, "imported etcd's data directory");
        self.notes.extend(notes);
        Ok(())
    }

    fn cancel_revert(&self) -> io::Result<()> {
        self.remove(&self.files.join(EXPORTED))?;
        for path in paths::exported_files(&self.root)? {
            self.remove(&path)?;
        }
        if paths::list(&self.path(SNAP))?.is_empty() {
            self.remove(&self.path(SNAP))?;
        }
        self.mark()
    }

    fn discard_import(&self) -> io::Result<()> {
        for path in paths::member_files(&self.files)? {
            self.remove(&path)?;
        }
        // Remove the flag last, so that an interrupted cleanup is repeated.
        self.remove_flag(PROVISIONAL)
    }

    /// Removes the last of Quorate's files, and their directory if it is empty then.
    fn remove_flag(&self, name: &str) -> io::Result<()> {
        self.remove(&self.files.join(name))?;
        if paths::list(&self.files)?.is_empty() {
            fs::remove_dir(&self.files)?;
        }
        Ok(())
    }

    /// Two renames would leave a moment without `name`, in which etcd begins a new log.
    fn exchange(&self, name: &'static str, marker: &Path) -> Result<(), Cause> {
        renameat_with(CWD, self.path(name), CWD, marker, RenameFlags::EXCHANGE)
            .map_err(|error| Cause::Exchange(name, error.into()))?;
        Ok(self.sync(parent(marker))?)
    }

    fn mark(&self) -> io::Result<()> {
        if self.files == self.root && !self.path(MEMBER).is_dir() {
            // One file is enough: etcd cannot create its directory in its place.
            return self.write(&self.path(MEMBER), NOTE_TEXT);
        }
        self.write(&self.path(NOTE), NOTE_TEXT)?;
        let database = self.path(DATABASE);
        if std::env::var_os(K0S_VARIABLE).is_some() {
            return self.write(&database, "");
        }
        // Backup scripts would copy it without an error.
        if has_no_keys(&database) {
            self.remove(&database)?;
        }
        Ok(())
    }

    fn export(&mut self) -> Result<(), Cause> {
        let disk = FsDisk::open(&self.files)?;
        let identity = Identity::load(&disk)?.ok_or(Conflict::NoData)?;
        let member = etcd_files::StoppedMember::open(disk, &identity)?;
        if self.path(MEMBER).is_file() {
            // Replace the marker file by a directory, without a moment in which etcd can start.
            self.remove(&self.path(NEW_MEMBER))?;
            self.write(&self.path(NEW_MEMBER).join("wal/README.wal"), NOTE_TEXT)?;
            self.exchange(MEMBER, &self.path(NEW_MEMBER))?;
            self.remove(&self.path(NEW_MEMBER))?;
        }
        let dirs = [SNAP, WAL].map(|name| self.path(EXPORT).join(name));
        self.remove(&self.path(EXPORT))?;
        dirs.iter().try_for_each(|dir| self.create_dir(dir))?;
        let revision = member.write_for_etcd(&dirs[0], &dirs[1])?;
        for dir in &dirs {
            for path in paths::list(dir)? {
                self.set_owner(&path)?;
            }
        }
        self.notes.push(format!("exported revision {revision}"));
        Ok(())
    }

    fn retire(&mut self) -> io::Result<()> {
        self.remove(&self.path(NOTE))?;
        for path in paths::member_files(&self.files)? {
            // Spare segments hold no live data and are not worth keeping.
            if file_kind(&path) == Some(FileKind::Spare) {
                self.remove(&path)?;
            } else {
                self.move_into(&[path], &self.path(RETIRED))?;
            }
        }
        if exists(&self.path(RETIRED))? {
            self.keep(RETIRED, "quorate")?;
        }
        // Remove the flag last, so that recovery finishes an interrupted move.
        self.remove_flag(EXPORTED)
    }

    /// Gives the directory with a program's earlier files its final name.
    fn keep(&mut self, moving: &str, program: &str) -> io::Result<()> {
        // Earlier imports and reverts may have left directories, which must be kept (SWAP-3).
        let mut paths =
            (1..u32::MAX).map(|number| self.path(&format!("member/{program}-{number}")));
        let path = paths.find(|path| !path.exists()).unwrap_or_default();
        fs::rename(self.path(moving), &path)?;
        self.notes.push(format!(
            "moved the old {program} files to {}; delete them when you no longer need them",
            path.display()
        ));
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Creates a file with its parents, unless it exists.
    fn write(&self, path: &Path, text: &str) -> io::Result<()> {
        self.create_dir(parent(path))?;
        if exists(path)? {
            return Ok(());
        }
        fs::write(path, text)?;
        self.set_owner(path)?;
        self.sync(path)?;
        self.sync(parent(path))
    }

    pub(super) fn create_dir(&self, path: &Path) -> io::Result<()> {
        if path.is_dir() || path == self.root {
            return Ok(());
        }
        self.create_dir(parent(path))?;
        fs::DirBuilder::new().mode(0o700).create(path)?;
        self.set_owner(path)?;
        self.sync(parent(path))
    }

    /// Root may import or revert the directory of a server that runs as another user.
    fn set_owner(&self, path: &Path) -> io::Result<()> {
        let existing = [self.files.join("identity"), self.path(MEMBER)];
        let mut owners = existing.iter().filter_map(|path| path.metadata().ok());
        match owners.find(|owner| owner.uid() != 0) {
            Some(owner) if rustix::process::geteuid().is_root() => {
                lchown(path, Some(owner.uid()), Some(owner.gid()))
            }
            _ => Ok(()),
        }
    }

    fn move_into(&self, paths: &[PathBuf], dir: &Path) -> io::Result<()> {
        self.create_dir(dir)?;
        for path in paths {
            fs::rename(path, dir.join(path.file_name().unwrap_or_default()))?;
            // A rename changes two directories, and both must be durable.
            self.sync(dir)?;
            self.sync(parent(path))?;
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            fs::remove_dir_all(path)?;
        } else if path.try_exists()? {
            fs::remove_file(path)?;
        }
        self.sync(parent(path))
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        if self.skips_syncs {
            return Ok(());
        }
        File::open(path)?.sync_all()
    }
}

/// Whether a file is the empty database of the marker for k0s, or of an etcd that the marker has
/// stopped.
fn has_no_keys(path: &Path) -> bool {
    let Ok(file) = path.metadata() else { return false };
    if !file.is_file() || file.len() > MAX_EMPTY_DATABASE_BYTES {
        return false;
    }
    let Ok(database) = etcd_files::open(path, HashCheck::Skipped) else {
        return file.len() == 0;
    };
    etcd_files::status(&database).is_ok_and(|status| status.revision == 0)
}

/// Whether etcd's directory has no key, also not in its log or its v2 store.
fn is_unused_etcd(root: &Path) -> Result<bool, Cause> {
    let (database, etcd_dir) = DataDir::open(root, None, Some(""))?;
    let mut journal = ScratchDisk::journal()?;
    let import = Import::read(&database, Some(etcd_dir), &mut journal, false);
    Ok(import.is_ok_and(|import| import.head.revision == Revision::FIRST))
}

fn parent(path: &Path) -> &Path {
    path.parent().expect("it is below the data directory")
}

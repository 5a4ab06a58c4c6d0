//! The data directory of a member that is about to start.

use std::os::unix::fs::DirBuilderExt;

use quorate_log::{
    Config as JournalConfig, Disk as _, DiskError, DiskErrorKind, Identity, LogError, check_format,
};
use quorate_member::handshake::PeerUrls;
use quorate_member::startup::Plan;
use quorate_member::{Advice, has_no_state, write_genesis};
use quorate_os::random;

use super::OpenError;
use crate::config::Config;
use crate::data_dir::{self, advise, aside};
use crate::disk::{DirLock, FsDisk};

/// If the disk has room for fewer segments than this, segments are shorter.
const SEGMENTS_ON_DISK: u64 = 16;
/// Segments that a new member needs room for: two being written, one preallocated, the reserve, and
/// two that the next checkpoints will free.
pub const SEGMENTS_NEEDED: u64 = 6;
const MIN_SEGMENT_BYTES: u64 = 4 << 20;
/// Length of the first segment with `--unsafe-no-fsync`. A start reads all of it.
const UNSYNCED_SEGMENT_BYTES: u32 = 1 << 20;

/// The data directory of a member that is about to start, locked against other processes.
pub struct MemberDir {
    pub(super) disk: FsDisk,
    pub(super) lock: DirLock,
    pub(super) journal: JournalConfig,
    /// `None` in a new directory, or if the file is corrupt.
    pub(super) identity: Option<Identity>,
    /// Whether it had a state, or a corrupt identity, when it was opened.
    pub(super) has_state: bool,
    /// The other members, if the state does not contain them yet.
    pub(super) others: PeerUrls,
}

impl MemberDir {
    /// Creates the directory if there is none, and locks it.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(config: &Config) -> Result<Self, OpenError> {
        let path = &config.data_dir;
        // Check first, so that not even a lock file is written to etcd's directory.
        if data_dir::is_of_etcd(path) {
            return Err(OpenError::Etcd {
                path: quorate_proto::shell::quote_path(path),
                flags: config.import_flags.clone(),
            });
        }
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        made.map_err(|error| OpenError::Directory { path: path.display().to_string(), error })?;
        let disk = FsDisk::open(path).map_err(LogError::from)?;
        let lock = DirLock::take(&disk)?;
        // Before anything changes, and before a caller can decide to replace the files. The check
        // has a disk of its own, because a disk caches descriptors, and the files may be moved.
        check_format(&FsDisk::open(path).map_err(LogError::from)?)?;
        // Only under the lock, because this moves and deletes files.
        aside::finish_interrupted(path)
            .map_err(|error| OpenError::Directory { path: path.display().to_string(), error })?;
        data_dir::check_finished(path)?;
        let (mut identity, has_state) = match Identity::load(&disk) {
            // The start-up reports it.
            Err(LogError::Corrupt(_)) => (None, true),
            Ok(Some(identity)) => (Some(identity), !has_no_state(&disk)?),
            other => (other?, false),
        };
        // Counting starts lets the cluster detect an old copy of this directory, and keeps request
        // IDs unique across restarts.
        if let Some(identity) = &mut identity {
            identity.increase_incarnation(&disk)?;
        }
        Ok(Self {
            journal: journal_config(&disk, config)?,
            disk,
            lock,
            identity,
            has_state,
            others: Vec::new(),
        })
    }

    /// Its files.
    pub fn disk(&self) -> &FsDisk {
        &self.disk
    }

    /// Moves the files of a member into a subdirectory, unless it is the planned one, and has no
    /// state yet.
    ///
    /// # Errors
    /// [`OpenError::Directory`].
    pub fn make_room_for(&mut self, config: &Config, plan: &Plan) -> Result<(), OpenError> {
        let planned = (plan.cluster_id, plan.member_id);
        let is_other = |old: &Identity| (old.cluster, old.member) != planned;
        if self.has_state || self.identity.as_ref().is_some_and(is_other) {
            let path = &config.data_dir;
            let moved = aside::begin_move(path).and_then(|_| aside::finish_interrupted(path));
            moved.map_err(|error| OpenError::Directory {
                path: path.display().to_string(),
                error,
            })?;
            self.identity = None;
            self.has_state = false;
            // The old one still has the moved files open, under their names.
            self.disk = FsDisk::open(&config.data_dir).map_err(LogError::from)?;
        }
        Ok(())
    }

    /// Whether the directory has a member. If not, it needs [`Self::create_member`].
    pub fn has_member(&self) -> bool {
        self.has_state
    }

    /// Whether an earlier start was interrupted while it created the member.
    pub fn is_retry(&self) -> bool {
        self.identity.is_some() && !self.has_state
    }

    /// Checks that the disk has room for a new member.
    ///
    /// # Errors
    /// [`OpenError::NoRoom`], and those of the disk.
    pub fn check_room(&self, config: &Config) -> Result<(), OpenError> {
        let needed = u64::from(self.journal.segment_bytes) * SEGMENTS_NEEDED;
        let free = room_bytes(&self.disk).map_err(LogError::from)?;
        if free < needed {
            let needed = needed >> 20;
            let free = free >> 20;
            let reason = format!("{needed} MiB required, {free} MiB available");
            return Err(OpenError::NoRoom(config.data_dir.display().to_string(), reason));
        }
        Ok(())
    }

    /// Creates the identity of the planned member and, for a new cluster, its initial state.
    ///
    /// # Errors
    /// [`OpenError::OtherMember`], [`OpenError::NoRoom`], and those of the disk.
    pub fn create_member(&mut self, config: &Config, plan: &Plan) -> Result<(), OpenError> {
        let path = || config.data_dir.display().to_string();
        let no_room = |error| match error {
            LogError::Disk(error) | LogError::Full(error) if error.kind == DiskErrorKind::Full => {
                OpenError::NoRoom(path(), error.to_string())
            }
            other => other.into(),
        };
        self.check_room(config)?;
        let cluster = plan.cluster_id;
        let member = plan.member_id;
        let identity = match self.identity.take() {
            Some(identity) if (identity.cluster, identity.member) != (cluster, member) => {
                return Err(OpenError::OtherMember {
                    member: identity.member,
                    cluster: identity.cluster,
                    advice: advise(Advice::Rejoin, &config.data_dir),
                });
            }
            // An earlier start was interrupted after it wrote the identity.
            Some(identity) => identity,
            None => {
                let mut journal = self.journal;
                if config.unsafe_no_fsync && !plan.joining && plan.members.len() == 1 {
                    self.disk.skip_syncs().map_err(LogError::from)?;
                    journal = JournalConfig::fixed(UNSYNCED_SEGMENT_BYTES);
                }
                Identity::create(&self.disk, journal, random(), cluster, member).map_err(no_room)?
            }
        };
        // A joining member gets its state from the cluster instead.
        if !plan.joining {
            let members = plan.first_members();
            write_genesis(self.disk.clone(), identity.directory, members).map_err(no_room)?;
        }
        self.identity = Some(identity);
        let others = plan.members.iter().filter(|one| one.id != member);
        self.others = others.map(|one| (one.id, one.peer_urls.clone())).collect();
        Ok(())
    }
}

/// Length in bytes of the first segments, and of all on a small disk. The longest request must fit
/// into one.
fn min_segment_bytes(config: &Config) -> u64 {
    MIN_SEGMENT_BYTES.max((2 * config.max_request_bytes).next_power_of_two())
}

/// The lengths of new segments. They grow to the default, or to less if a small disk would have
/// room for only a few.
///
/// # Errors
/// Those of the disk.
pub fn journal_config(disk: &FsDisk, config: &Config) -> Result<JournalConfig, LogError> {
    let usual = JournalConfig::default().segment_bytes;
    let min = min_segment_bytes(config);
    // A power of two, so that it rarely changes between starts.
    let fitting = room_bytes(disk)? / SEGMENTS_ON_DISK;
    let fitting = fitting.min(config.max_segment_bytes.into()).max(min);
    let fitting = u32::try_from(1_u64 << fitting.ilog2()).unwrap_or(usual);
    let segment_bytes = fitting.min(usual);
    Ok(JournalConfig { min_segment_bytes: min.min(segment_bytes.into()) as u32, segment_bytes })
}

/// Total size of the directory's files plus the free space of its file system, in bytes.
fn room_bytes(disk: &FsDisk) -> Result<u64, DiskError> {
    Ok(disk.used_bytes()?.saturating_add(disk.free_bytes().unwrap_or(u64::MAX)))
}

//! Makes a data directory of Quorate from etcd's files.
//!
//! Long values go into the journal. All else goes into a checkpoint, which refers to them.

mod keys;

use std::fs::File;

use bytes::Bytes;
use quorate_log::{Config as JournalConfig, DirectoryId, Disk, HardState, Journal};
use quorate_member::{Opened, begin_restored};
use quorate_store::{
    AlarmBy, AlarmKind, ClusterTime, DirVersion, Head, Key, KeyVersion, Loader, MemberInfo,
    Revision, dir_row, key_row,
};

use super::bolt::Database;
use super::data_dir::DataDir;
use super::database::{Metadata, state_rows, unknown_buckets};
use super::error::ImportError;
use super::replay::Replay;
use super::v2_store::V2Contents;
use keys::Keys;
use quorate_member::DiskValues;

/// Versions of a key in one row of a checkpoint.
const ROW_VERSIONS: usize = 256;

/// The data directory that an import fills. It contains an identity and nothing else.
pub struct Target<D> {
    /// The directory.
    pub disk: D,
    /// The id in its identity.
    pub directory: DirectoryId,
    /// The first members of the new cluster.
    pub members: Vec<MemberInfo>,
}

/// What to change in an import.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Leave out users and roles.
    pub without_auth: bool,
    /// Add this to the last revision.
    pub bump_revision: u64,
    /// Mark all revisions as compacted.
    pub mark_compacted: bool,
}

impl Options {
    /// Changes the head of a state, and adds notes for the operator.
    ///
    /// # Errors
    /// [`ImportError::Revision`].
    pub fn apply(self, head: &mut Head, notes: &mut Vec<String>) -> Result<(), ImportError> {
        let bumped = head.revision.get().checked_add(self.bump_revision);
        let max = head.revision.max(Revision::MAX_ASSIGNED);
        let bumped = bumped.filter(|revision| *revision <= max.get());
        let revision = bumped.ok_or(ImportError::Revision(self.bump_revision))?;
        head.revision = Revision::new(revision);
        if self.mark_compacted {
            head.compacted = head.revision.to_wire();
        }
        if self.without_auth {
            let auth = std::mem::take(&mut head.auth);
            let (users, roles) = (auth.users().len(), auth.roles().len());
            if auth.is_enabled() || users + roles > 0 {
                let was = if auth.is_enabled() { "enabled" } else { "disabled" };
                notes.push(format!(
                    "skipped {users} users and {roles} roles (--without-auth); authentication was \
                     {was}"
                ));
            }
        }
        Ok(())
    }
}

/// What was imported.
#[derive(Clone, Debug)]
pub struct Imported {
    /// Keys, including deleted ones that are still in the history.
    pub keys: usize,
    /// Versions of all keys.
    pub versions: usize,
    /// Leases.
    pub leases: usize,
    /// The last revision.
    pub revision: u64,
    /// The revision of the last compaction, -1 if there was none.
    pub compacted: i64,
    /// Cluster time of the state.
    pub time: ClusterTime,
    /// [`quorate_store::ReplicatedState::digest_with_history`] of the state.
    pub digest: u64,
    /// What an operator should know.
    pub notes: Vec<String>,
}

/// Fills `target` from `database`. `data_dir` is the rest of the data directory that contains it.
///
/// # Errors
/// [`ImportError`]; `target` is unusable then.
pub fn import<D: Disk>(
    database: &Database<File>,
    data_dir: Option<DataDir>,
    target: Target<D>,
    options: Options,
) -> Result<Imported, ImportError> {
    let directory = target.directory;
    let mut import = Import::begin(database, target)?;
    let term = data_dir.as_ref().map(DataDir::term);
    if let Some(mut data_dir) = data_dir {
        import.replay(&data_dir)?;
        let Metadata { applied, members, .. } = import.metadata;
        import.notes.extend(data_dir.notes(applied, members));
        if let Some(v2) = data_dir.take_v2(import.metadata.time())? {
            import.add_v2(v2, options)?;
        }
    }
    for (alarm, by) in &mut import.head.alarms {
        // The file does not say who raised it. Let the leader clear it once the quota has space.
        if alarm.kind == AlarmKind::NoSpace {
            *by = AlarmBy::Member;
        }
    }
    options.apply(&mut import.head, &mut import.notes)?;
    import.write()?;
    if let Some(term) = term.filter(|term| *term > 1) {
        import.raise_term(term)?;
    }
    let digest = import.check(directory)?;
    Ok(import.summary(digest))
}

/// A state that is being imported.
struct Import<'a, D> {
    database: &'a Database<File>,
    metadata: Metadata,
    head: Head,
    keys: Keys<D>,
    /// From the v2 store, in the order of their paths.
    directories: Vec<(Key, DirVersion)>,
    notes: Vec<String>,
}

impl<'a, D: Disk> Import<'a, D> {
    /// Reads the database.
    fn begin(database: &'a Database<File>, target: Target<D>) -> Result<Self, ImportError> {
        let mut metadata = Metadata::read(database)?;
        let unknown = unknown_buckets(database)?.into_iter();
        let mut notes: Vec<_> =
            unknown.map(|name| format!("skipped unknown bucket {name:?}")).collect();
        let (disk, directory) = (target.disk, target.directory);
        let (journal, _) = Journal::open(disk, directory, JournalConfig::default(), None)?;
        let mut keys = Keys::new(journal);
        let last = metadata.versions(database, &mut |row| Ok(keys.add(row)?))?;
        keys.flush()?;
        let detached = keys.detach_leases(|id| metadata.leases.contains_key(&id));
        if detached > 0 {
            notes.push(format!("detached {detached} keys from leases that do not exist"));
        }
        Ok(Self {
            database,
            head: head(&mut metadata, last, target.members),
            metadata,
            keys,
            directories: Vec::new(),
            notes,
        })
    }

    /// Replays the part of etcd's log that is not in its database.
    fn replay(&mut self, data_dir: &DataDir) -> Result<(), ImportError> {
        let entries = data_dir.entries_after(self.metadata.applied);
        if entries.is_empty() {
            return Ok(());
        }
        self.keys.journal.sync()?;
        let mut loader = Loader::default();
        self.rows(&mut |row| Ok(loader.row(Bytes::copy_from_slice(row))?))?;
        let values = DiskValues(self.keys.journal.disk().clone());
        let mut replay = Replay::new(loader.finish()?.into_default_store(), &values);
        replay.apply_entries(entries, self.metadata.time())?;
        for row in replay.versions_after(self.head.revision) {
            self.keys.add(row?)?;
        }
        self.keys.flush()?;
        self.head.members.sort_by_key(|member| member.id);
        self.head = Head {
            members: std::mem::take(&mut self.head.members),
            written: Some(0),
            ..replay.store.head()
        };
        Ok(())
    }

    /// Adds the v2 store with its indexes. Its history is unknown, so revisions before its last
    /// index are compacted.
    fn add_v2(&mut self, v2: V2Contents, options: Options) -> Result<(), ImportError> {
        let is_in_both = |key: &[u8]| {
            let last = self.keys.versions.get(key).and_then(|all| all.last());
            last.is_some_and(|last| last.count > 0 || last.revision > v2.index)
        };
        let mut in_both = v2.keys.iter().filter(|row| is_in_both(&row.key));
        if let Some(first) = in_both.next() {
            return Err(ImportError::InBothStores {
                count: 1 + in_both.count(),
                key: String::from_utf8_lossy(&first.key).into_owned(),
            });
        }
        self.notes.push(format!(
            "imported {} keys and {} directories from etcd's v2 store at index {}; older revisions \
             are compacted",
            v2.keys.len(),
            v2.directories.len(),
            v2.index
        ));
        for row in v2.keys {
            self.keys.versions.remove(&row.key[..]);
            self.keys.add(row)?;
        }
        self.keys.flush()?;
        self.directories = v2.directories;
        self.head.revision = self.head.revision.max(v2.index);
        self.head.compacted = self.head.compacted.max(v2.index.to_wire());
        if options.without_auth || v2.auth.users().is_empty() {
            return Ok(());
        }
        if !self.head.auth.users().is_empty() {
            return Err(ImportError::TwoSetsOfUsers);
        }
        if v2.auth.is_enabled() {
            let note =
                "authentication was enabled for v2 clients and now applies to v3 clients too";
            self.notes.push(note.to_owned());
        }
        self.head.auth = v2.auth;
        Ok(())
    }

    /// Passes the rows of a checkpoint to `out`.
    fn rows(
        &self,
        out: &mut dyn FnMut(&[u8]) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        let mut rows = Vec::new();
        self.head.rows(&mut |row| rows.push(row.to_vec()));
        rows.iter().try_for_each(|row| out(row))?;
        let mut row = Vec::new();
        for (key, versions) in &self.keys.versions {
            for versions in versions.chunks(ROW_VERSIONS) {
                let versions: Vec<&KeyVersion> = versions.iter().collect();
                key_row(key, &versions, &mut row);
                out(&row)?;
            }
        }
        if self.directories.is_empty() {
            return state_rows(self.database, out);
        }
        for (path, version) in &self.directories {
            dir_row(path, &[version], &mut row);
            out(&row)?;
        }
        Ok(())
    }

    /// Completes the journal and writes the checkpoint.
    fn write(&mut self) -> Result<(), ImportError> {
        let mut writer = begin_restored(&mut self.keys.journal, self.metadata.time())?;
        self.rows(&mut |row| Ok(writer.row(row)?))?;
        Ok(writer.finish()?)
    }

    /// Clients such as Patroni refuse a member whose term is lower than one that they have seen.
    fn raise_term(&mut self, term: u64) -> Result<(), ImportError> {
        // The journal lowers this to its commit index.
        let (vote, commit) = (0, u64::MAX);
        let (journal, hard) = (&mut self.keys.journal, HardState { term, vote, commit });
        journal.append(Some(hard), &[], 0, &mut Vec::new())?;
        journal.sync()?;
        journal.idle_mark()?;
        Ok(())
    }

    /// SNAPSHOT-2: opens the directory as a member does when it starts. Returns its digest.
    fn check(&self, directory: DirectoryId) -> Result<u64, ImportError> {
        let disk = self.keys.journal.disk();
        let (disk, values) = (disk.clone(), DiskValues(disk.clone()));
        let config = JournalConfig::default();
        let opened = Opened::read(disk, directory, config, 0, &values, &mut |_| {})?;
        let revision = opened.state_machine.default_store().revision();
        assert_eq!(revision, self.head.revision, "SNAPSHOT-2");
        Ok(opened.state_machine.state().digest_with_history())
    }

    fn summary(self, digest: u64) -> Imported {
        Imported {
            time: self.metadata.time(),
            digest,
            keys: self.keys.versions.len(),
            versions: self.keys.versions.values().map(Vec::len).sum(),
            leases: self.head.leases.len(),
            revision: self.head.revision.get(),
            compacted: self.head.compacted,
            notes: self.notes,
        }
    }
}

/// The part of a checkpoint before the keys. `last` is the revision of the last version of a key.
fn head(metadata: &mut Metadata, last: u64, members: Vec<MemberInfo>) -> Head {
    let quorate = metadata.quorate.map_or(0, |head| head.revision.get());
    let compacted = u64::try_from(metadata.compacted).unwrap_or(0);
    let revision = last.max(quorate).max(compacted).max(Revision::FIRST.get());
    let (leases, alarms) = (metadata.leases.values(), metadata.alarms.iter());
    Head {
        revision: Revision::new(revision),
        compacted: metadata.compacted,
        written: Some(0),
        leases: leases.map(|row| row.lease(metadata.time())).collect(),
        members,
        removed: Vec::new(),
        size: None,
        alarms: alarms.map(|alarm| (*alarm, AlarmBy::Client)).collect(),
        auth: std::mem::take(&mut metadata.auth),
        mirror: None,
    }
}

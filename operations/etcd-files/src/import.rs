//! Fills the log of a new member from etcd's files.
//!
//! Long values go into the journal. All else goes into a checkpoint, which refers to them.

mod keys;
mod risks;

use bytes::Bytes;
use quorate_log::{Config as JournalConfig, Disk, HardState, Journal};
use quorate_member::{DiskValues, begin_restored};
use quorate_store::tree::View;
use quorate_store::{
    AlarmBy, AlarmKind, DirVersion, Head, Key, KeyVersion, LeaseTimes, Loader, MemberInfo,
    Revision, dir_row, key_row,
};

use super::bolt::Database;
use super::data_dir::DataDir;
use super::database::{Metadata, state_rows, unknown_buckets};
use super::error::ImportError;
use super::replay::Replay;
use super::v2_store::V2Contents;
use keys::{Keys, check_size};
use risks::ALWAYS_RETAINED_REVISIONS;
pub use risks::ImportRisk;

/// Versions of a key in one row of a checkpoint.
const ROW_VERSIONS: usize = 256;

/// What to change in an import.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Leave out users and roles.
    pub without_auth: bool,
    /// Leave out all leases. The caller must also leave out their keys.
    pub without_leases: bool,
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
        if self.without_leases {
            head.leases = LeaseTimes::default();
        }
        if self.without_auth {
            let auth = std::mem::take(&mut head.auth);
            let users = auth.users().len();
            let roles = auth.roles().len();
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
    /// Leases.
    pub leases: usize,
    /// The revision of the last compaction, -1 if there was none.
    pub compacted: i64,
    /// What an operator should know.
    pub notes: Vec<String>,
}

/// A state from etcd's files, whose long values are in a journal.
pub struct Import<'a, D> {
    /// The revision, the leases and the users. It has no members.
    pub head: Head,
    database: &'a Database,
    metadata: Metadata,
    keys: Keys<'a, D>,
    /// From the v2 store, in the order of their paths.
    directories: Vec<(Key, DirVersion)>,
    /// etcd's last term; 0 for a snapshot.
    term: u64,
    notes: Vec<String>,
    risks: Vec<ImportRisk>,
}

impl<'a, D: Disk> Import<'a, D> {
    /// Reads `database` into an empty journal. `data_dir` is the rest of the data directory that
    /// contains it. `without_auth` skips the users of the v2 store.
    ///
    /// # Errors
    /// [`ImportError`]; the journal is unusable then.
    pub fn read(
        database: &'a Database,
        data_dir: Option<DataDir>,
        journal: &'a mut Journal<D>,
        without_auth: bool,
    ) -> Result<Self, ImportError> {
        Self::begin(database, data_dir.as_ref(), journal, u64::MAX)?
            .complete(data_dir, without_auth)
    }

    /// As [`Self::read`], for a member that has `state_bytes` of memory for its keys and history.
    /// Leaves out the oldest history if it does not fit, which is one of its [`Self::risks`].
    ///
    /// # Errors
    /// Also [`ImportError::Memory`].
    pub fn read_within(
        database: &'a Database,
        data_dir: Option<DataDir>,
        journal: &'a mut Journal<D>,
        state_bytes: u64,
    ) -> Result<Self, ImportError> {
        let mut import = Self::begin(database, data_dir.as_ref(), journal, state_bytes)?
            .complete(data_dir, false)?;
        // Only now, or the replay would refuse transactions that read older revisions.
        let compacted = import.keys.compacted.map_or(-1, Revision::to_wire);
        if compacted > import.head.compacted {
            import.head.compacted = compacted;
            import.risks.push(ImportRisk::Memory(compacted));
            import.notes.push(format!(
                "left out the history before revision {compacted}, which does not fit into the \
                 memory limit; etcd's files still have it"
            ));
        }
        Ok(import)
    }

    /// Adds the rest of the data directory to the database.
    fn complete(
        mut self,
        data_dir: Option<DataDir>,
        without_auth: bool,
    ) -> Result<Self, ImportError> {
        if let Some(mut data_dir) = data_dir {
            self.term = data_dir.term();
            self.replay(&data_dir)?;
            let Metadata { applied, members, .. } = self.metadata;
            self.notes.extend(data_dir.notes(applied));
            if members > 1 {
                let (term, index) = data_dir.last_entry().unwrap_or((self.term, applied));
                self.risks.push(ImportRisk::OtherMembers { members, term, index });
            }
            let last_sub = self.keys.versions.values().flatten().map(KeyVersion::sub).max();
            if let Some(v2) = data_dir.take_v2(self.metadata.time(), last_sub.unwrap_or(0))? {
                self.add_v2(v2, without_auth)?;
            }
        }
        for (alarm, by) in &mut self.head.alarms {
            // The file does not say who raised it. Let the leader clear it once there is space.
            if alarm.kind == AlarmKind::NoSpace {
                *by = AlarmBy::Member;
            }
        }
        Ok(self)
    }

    /// What the operator must accept before a server uses this data.
    pub fn risks(&self) -> Vec<ImportRisk> {
        let mut risks = self.risks.clone();
        // Kubernetes compacts by itself, so only a cluster that is minutes old was never compacted.
        let is_kubernetes = self.keys.versions.keys().any(|key| key.starts_with(b"/registry/"));
        let has_old_history =
            self.head.compacted <= 0 && self.head.revision.get() > ALWAYS_RETAINED_REVISIONS;
        if has_old_history && !is_kubernetes && self.metadata.quorate.is_none() {
            risks.push(ImportRisk::NeverCompacted);
        }
        risks
    }

    /// The keys that expire with a lease, a TTL, or the TTL of a v2 directory, in order.
    ///
    /// # Errors
    /// [`ImportError`], if the directories are invalid.
    pub fn leased_keys(&self) -> Result<Vec<Key>, ImportError> {
        let mut loader = Loader::default();
        let mut load = |row: &[u8]| Ok(loader.row(Bytes::copy_from_slice(row))?);
        head_rows(&self.head, &mut load)?;
        self.directory_rows(&mut load)?;
        let directories = loader.finish()?.into_store();
        let tree = View::new(&directories, self.head.revision);
        let mut keys = Vec::new();
        for (key, versions) in &self.keys.versions {
            let Some(last) = versions.last().filter(|last| last.count() > 0) else { continue };
            if last.expiry().ends().is_some() || tree.expires_with_directory(key) {
                keys.push(key.clone());
            }
        }
        keys.sort_unstable();
        Ok(keys)
    }

    /// Leaves out a key, with all its versions.
    pub fn omit(&mut self, key: &Key) {
        self.keys.versions.remove(key);
    }

    /// Completes the journal, and writes the first checkpoint of a cluster with these members.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn write(
        mut self,
        members: Vec<MemberInfo>,
        options: Options,
    ) -> Result<Imported, ImportError> {
        self.head.members = members;
        self.head.members.sort_by_key(|member| member.id);
        options.apply(&mut self.head, &mut self.notes)?;
        let mut writer =
            begin_restored(self.keys.journal, self.metadata.format(), self.metadata.time())?;
        self.rows(&mut |row| Ok(writer.row(row)?))?;
        writer.finish()?;
        if self.term > 1 {
            self.raise_term()?;
        }
        Ok(Imported {
            keys: self.keys.versions.len(),
            leases: self.head.leases.len(),
            compacted: self.head.compacted,
            notes: self.notes,
        })
    }

    /// Reads the database.
    fn begin(
        database: &'a Database,
        data_dir: Option<&DataDir>,
        journal: &'a mut Journal<D>,
        state_bytes: u64,
    ) -> Result<Self, ImportError> {
        let mut metadata = Metadata::read(database)?;
        // An entry may revoke such a lease, and must then take a revision, as it did in etcd.
        if data_dir.is_some_and(|data_dir| !data_dir.entries_after(metadata.applied).is_empty()) {
            metadata.keep_ttl_leases();
        }
        let unknown = unknown_buckets(database)?.into_iter();
        let mut notes: Vec<_> =
            unknown.map(|name| format!("skipped unknown bucket {name:?}")).collect();
        let mut keys = Keys::new(journal, state_bytes);
        let last = metadata.versions(database, &mut |row| keys.add(row))?;
        keys.flush()?;
        let detached = keys.detach_leases(|id| metadata.leases.contains_key(&id));
        if detached > 0 {
            notes.push(format!("detached {detached} keys from leases that do not exist"));
        }
        Ok(Self {
            database,
            head: head(&mut metadata, last),
            metadata,
            keys,
            directories: Vec::new(),
            term: 0,
            notes,
            risks: Vec::new(),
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
        let mut replay = Replay::new(loader.finish()?.into_store(), &values);
        replay.apply_entries(entries, self.metadata.time())?;
        for row in replay.versions_after(self.head.revision) {
            self.keys.add(row?)?;
        }
        self.keys.flush()?;
        self.head = Head { written: 0, ..replay.store.head() };
        Ok(())
    }

    /// Adds the v2 store with its indexes. Its history is unknown, so revisions before its last
    /// index are compacted.
    fn add_v2(&mut self, v2: V2Contents, without_auth: bool) -> Result<(), ImportError> {
        let is_in_both = |key: &[u8]| {
            let last = self.keys.versions.get(key).and_then(|all| all.last());
            last.is_some_and(|last| last.count() > 0 || last.revision() > v2.index)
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
        let oldest = Revision::oldest_after(self.head.compacted).max(Revision::FIRST);
        if oldest < self.head.revision.min(v2.index) {
            self.risks.push(ImportRisk::V2Keys(v2.index.get()));
        }
        self.head.revision = self.head.revision.max(v2.index);
        self.head.compacted = self.head.compacted.max(v2.index.to_wire());
        if without_auth || v2.auth.users().is_empty() {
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
        head_rows(&self.head, out)?;
        let mut row = Vec::new();
        let mut keys: Vec<_> =
            self.keys.versions.iter().map(|(key, all)| (key.clone(), &all[..])).collect();
        keys.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        let oldest = Revision::oldest_after(self.head.compacted);
        for (key, versions) in keys {
            // A loader would drop the versions before the one that the compaction has kept.
            let compacted = versions.partition_point(|version| version.revision() <= oldest);
            for versions in versions[compacted.saturating_sub(1)..].chunks(ROW_VERSIONS) {
                let versions: Vec<&KeyVersion> = versions.iter().collect();
                key_row(&key, &versions, &mut row);
                out(&row)?;
            }
        }
        self.directory_rows(out)
    }

    /// The rows after the keys. Those of a snapshot also have clock times.
    fn directory_rows(
        &self,
        out: &mut dyn FnMut(&[u8]) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        if self.directories.is_empty() {
            return state_rows(self.database, out);
        }
        let mut row = Vec::new();
        for (path, version) in &self.directories {
            dir_row(path, &[version], &mut row);
            out(&row)?;
        }
        Ok(())
    }

    /// Clients such as Patroni refuse a member whose term is lower than one that they have seen.
    fn raise_term(&mut self) -> Result<(), ImportError> {
        // The journal lowers `commit` to its own commit index.
        let hard = HardState { term: self.term, vote: 0, commit: u64::MAX };
        let journal = &mut *self.keys.journal;
        journal.append(Some(hard), &[], 0, &mut Vec::new())?;
        journal.sync()?;
        journal.record_end()?;
        Ok(())
    }
}

/// Reads each item as an import does, but keeps no keys or values.
pub(crate) fn check_items(database: &Database) -> Result<(), ImportError> {
    let mut metadata = Metadata::read(database)?;
    unknown_buckets(database)?;
    let max_bytes = JournalConfig::default().longest_entry();
    let last = metadata.versions(database, &mut |row| check_size(&row, max_bytes))?;
    let mut loader = Loader::default();
    let mut load = |row: &[u8]| Ok(loader.row(Bytes::copy_from_slice(row))?);
    head_rows(&head(&mut metadata, last), &mut load)?;
    state_rows(database, &mut load)?;
    loader.finish()?;
    Ok(())
}

/// Reads all of a file without importing it.
#[cfg(fuzzing)]
pub fn fuzz(file: std::fs::File) {
    if let Ok(database) = Database::open(file) {
        let _ = check_items(&database);
    }
}

fn head_rows(
    head: &Head,
    out: &mut dyn FnMut(&[u8]) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let mut rows = Vec::new();
    head.rows(&mut |row| rows.push(row.to_vec()));
    rows.iter().try_for_each(|row| out(row))
}

/// The part of a checkpoint before the keys. `last` is the revision of the last version of a key.
fn head(metadata: &mut Metadata, last: u64) -> Head {
    let quorate = metadata.quorate.map_or(0, |head| head.revision.get());
    let compacted = u64::try_from(metadata.compacted).unwrap_or(0);
    let revision = last.max(quorate).max(compacted).max(Revision::FIRST.get());
    let leases = metadata.leases.values();
    let alarms = metadata.alarms.iter();
    Head {
        revision: Revision::new(revision),
        compacted: metadata.compacted,
        written: 0,
        leases: leases.map(|row| row.lease(metadata.time())).collect(),
        alarms: alarms.map(|alarm| (*alarm, AlarmBy::Client)).collect(),
        auth: std::mem::take(&mut metadata.auth),
        ..Head::default()
    }
}

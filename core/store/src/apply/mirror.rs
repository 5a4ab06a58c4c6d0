//! Applies the writes of another cluster to its mirror.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_planted::planted;

use crate::mirror::{Batch, Change, Mirror, Refusal, V2Batch, V2Tree, Write};
use crate::store::WriteBatch;
use crate::{
    Auth, ClusterTime, Expiry, Key, KeyKind, LeaseTime, LogPosition, Revision, Store, UnixMs,
    V2Event, VersionFields, tree,
};

impl Store {
    /// Applies a command to a mirror. `first` has the wall clock and the position of the command.
    pub(crate) fn change_mirror(
        &mut self,
        change: Change,
        first: &WriteBatch,
    ) -> Result<(), Refusal> {
        match change {
            Change::Begin { source, complete_at, attempt } => {
                self.begin_mirror(source, complete_at, attempt)
            }
            Change::Write(batch) => self.repeat(batch, first),
            Change::WriteV2(batch) => self.repeat_v2(batch, first),
            Change::Leases(leases) => self.repeat_leases(leases),
            Change::End { revision, v2, attempt } => self.end_mirror(revision, v2, attempt, first),
            Change::Freeze => self.freeze(),
            Change::Users(auth) => self.repeat_users(*auth),
            Change::ResumeExpiry => self.resume_expiry(),
        }
    }

    fn begin_mirror(
        &mut self,
        source: u64,
        complete_at: Revision,
        attempt: u64,
    ) -> Result<(), Refusal> {
        match self.mirror() {
            Some(before) if before.source != source => {
                return Err(Refusal::OtherSource(before.source));
            }
            // The source's revisions can be repeated only in a store that has used none of its own.
            None if self.revision > Revision::FIRST || !self.leases.is_empty() => {
                return Err(Refusal::NotEmpty(self.revision));
            }
            _ => {}
        }
        self.mirror = Some(Mirror {
            source,
            complete_at,
            ended_at: Revision::ZERO,
            is_frozen: false,
            has_users: self.mirror().is_some_and(|before| before.has_users),
            is_v2: self.mirror().is_some_and(|before| before.is_v2),
            // MIRROR-4: the attempt never goes back, also if an earlier mirror has ended.
            attempt: self.mirror.map_or(0, |before| before.attempt).max(attempt),
            // `end_mirror` sets these two.
            copied_to: Revision::ZERO,
            has_paused_ttls: false,
        });
        // Nothing expires in a mirror anyway. The next end decides again what is paused.
        self.deadlines.append(&mut self.paused_deadlines);
        Ok(())
    }

    fn end_mirror(
        &mut self,
        revision: Revision,
        v2: V2Tree,
        attempt: u64,
        first: &WriteBatch,
    ) -> Result<(), Refusal> {
        let mirror = self.current_mirror()?;
        // A newer attempt fences this one (MIRROR-4).
        if attempt != mirror.attempt {
            return Err(Refusal::OtherAttempt);
        }
        // The caller has compared both clusters at this revision. Any later write voids that.
        self.check_latest(revision)?;
        self.check_complete()?;
        // This is the last step that can refuse, and it checks before it writes (STORE-5).
        tree::import(self, v2, first)
            .map_err(|path| Refusal::V2Conflict(String::from_utf8_lossy(path.as_bytes()).into()))?;
        // The source may still renew the copied leases, so they are paused (MIRROR-3). A cancelled
        // return pauses nothing new: its clients have never left.
        let pauses = attempt > 0 && !mirror.is_frozen;
        for lease in self.lease_times.clone().iter() {
            let mut is_paused = pauses || lease.is_paused();
            if planted!(CopiedLeasesExpire) {
                is_paused = lease.is_paused();
            }
            // Without a logged end, a lease starts again with its full TTL.
            let ends = is_paused.then_some(ClusterTime::NEVER);
            self.set_lease_end(lease.id, ends);
        }
        let mut ended = Mirror { is_frozen: false, ..mirror };
        // A cancelled return keeps the revision of the original end.
        if !mirror.is_frozen {
            ended.ended_at = revision;
        }
        if pauses {
            ended.copied_to = self.revision;
            ended.has_paused_ttls = true;
        }
        self.mirror = Some(ended);
        self.pause_copied_ttls();
        Ok(())
    }

    /// Moves the deadlines of copied v2 nodes out of the queue for expiry, if they are paused.
    pub(crate) fn pause_copied_ttls(&mut self) {
        let Some(mirror) = self.mirror.filter(|mirror| mirror.has_paused_ttls) else {
            return;
        };
        let keys = &self.keys;
        let dirs = &self.dirs;
        let written_at = |key: &Key, kind: KeyKind| match kind {
            KeyKind::Key => Some(keys.get(key)?.live()?.revision()),
            KeyKind::Dir => Some(dirs.get(key)?.live()?.revision),
        };
        let deadlines = core::mem::take(&mut self.deadlines).into_iter();
        // A node that was written after the copy has been renewed here, so its TTL runs.
        let (mut copied, local): (BTreeSet<_>, _) =
            deadlines.partition(|(_, key, kind)| written_at(key, *kind) <= Some(mirror.copied_to));
        self.deadlines = local;
        self.paused_deadlines.append(&mut copied);
    }

    fn resume_expiry(&mut self) -> Result<(), Refusal> {
        if self.mirror().is_some() {
            return Err(Refusal::ReadOnly);
        }
        for id in self.paused_leases().collect::<Vec<_>>() {
            self.set_lease_end(id, None);
        }
        self.deadlines.append(&mut self.paused_deadlines);
        if let Some(mirror) = &mut self.mirror {
            mirror.has_paused_ttls = false;
        }
        Ok(())
    }

    fn freeze(&mut self) -> Result<(), Refusal> {
        let mirror = self.mirror.as_mut().ok_or(Refusal::NotMirror)?;
        // A mirror that has not ended is read-only already.
        mirror.is_frozen = mirror.ended_at > Revision::ZERO;
        Ok(())
    }

    fn repeat_users(&mut self, auth: Auth) -> Result<(), Refusal> {
        let mirror = self.current_mirror()?;
        // Copied users may be replaced by a newer copy, but an operator's own may not.
        if !mirror.has_users && !self.auth.is_empty() {
            return Err(Refusal::OwnUsers);
        }
        self.auth.replace(auth);
        self.mirror = Some(Mirror { has_users: true, ..mirror });
        Ok(())
    }

    fn current_mirror(&self) -> Result<Mirror, Refusal> {
        self.mirror().copied().ok_or(Refusal::NotMirror)
    }

    fn check_latest(&self, revision: Revision) -> Result<(), Refusal> {
        if self.revision == revision { Ok(()) } else { Err(Refusal::OtherRevision(self.revision)) }
    }

    /// Applies a batch of the source's writes, with their revisions and leases (MIRROR-1).
    fn repeat(&mut self, batch: Batch, first: &WriteBatch) -> Result<(), Refusal> {
        let mirror = self.current_mirror()?;
        // This refuses a batch that was already applied (MIRROR-2).
        self.check_latest(batch.after)?;
        // Check all leases before the first write, so that a refused batch changes nothing
        // (STORE-5).
        let new: BTreeSet<i64> = batch.leases.iter().map(|(id, _)| *id).collect();
        let exists = |id| id == 0 || self.leases.contains_key(&id) || new.contains(&id);
        if let Some(orphan) = batch.writes.iter().find(|write| !exists(write.lease)) {
            return Err(Refusal::LeaseMissing(orphan.lease));
        }
        for (id, ttl_s) in batch.leases {
            self.set_lease(id, ttl_s);
        }
        for write in batch.writes {
            // The source does not say when it was written, and a migration may pause for days.
            let has_time = first.is_converted && write.revision > mirror.complete_at;
            let wall = if has_time { first.wall } else { UnixMs(0) };
            self.repeat_write(write, wall, first.position);
        }
        // The source may have revisions without writes, or whose writes it has compacted.
        self.revision = batch.revision;
        // A compaction ahead of the copy is repeated with a later batch.
        if batch.compacted <= self.revision.to_wire() {
            self.compacted = self.compacted.max(batch.compacted);
        }
        Ok(())
    }

    /// Writes the revision in a [`Change::Write`] to a store that is not a mirror. For imports:
    /// etcd's log has transactions that no command can express.
    ///
    /// # Panics
    /// If the batch is not the next revision, or uses a lease that does not exist.
    pub fn import_revision(&mut self, batch: Batch, position: LogPosition) {
        assert_eq!((batch.after, batch.revision), (self.revision, self.revision.next()));
        for write in batch.writes {
            self.repeat_write(write, UnixMs(0), position);
        }
    }

    fn repeat_v2(&mut self, batch: V2Batch, first: &WriteBatch) -> Result<(), Refusal> {
        let mirror = self.current_mirror()?;
        // This refuses a batch that was already applied (MIRROR-2).
        self.check_latest(batch.after)?;
        self.mirror = Some(Mirror { is_v2: true, ..mirror });
        tree::repeat(self, &batch.writes, first);
        self.revision = batch.revision;
        // The events between the two states are unknown, so no watch may start before this
        // revision.
        self.compacted = batch.revision.to_wire();
        Ok(())
    }

    fn repeat_write(&mut self, write: Write, wall: UnixMs, position: LogPosition) {
        // MIRROR-1: revision and order are the source's, not the next ones of this store.
        let mut batch = WriteBatch::of(write.revision, write.sub, wall, position);
        // Only an update or a deletion can share the name with a live key.
        let found = if write.version == 1 { None } else { self.keys.get_key_value(&write.key[..]) };
        let key: Key = found.map_or_else(|| Key::from(&write.key[..]), |(key, _)| key.clone());
        let is_deletion = write.version == 0;
        let version = VersionFields {
            revision: write.revision,
            create: if is_deletion { write.revision } else { write.create },
            count: write.version,
            sub: self.record(&mut batch, KeyKind::Key, &key),
            v2_event: V2Event::of_count(write.version),
            value: batch.value(&write.value),
            expiry: Expiry::from_lease(write.lease),
        };
        self.write_key(&key, version, |version, previous| {
            // The source's delete event lacks the revision that created the key.
            if is_deletion {
                version.create = previous.create();
            }
        });
        self.revision = write.revision;
    }

    fn repeat_leases(&mut self, leases: Vec<(i64, i64)>) -> Result<(), Refusal> {
        self.current_mirror()?;
        let leases: BTreeMap<i64, i64> = leases.into_iter().collect();
        let ended = self.leases.iter();
        // STORE-4: a lease with keys stays until their deletion has been repeated, too.
        let ended = ended.filter(|(id, lease)| lease.keys.is_empty() && !leases.contains_key(id));
        for id in ended.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.take_lease(id);
        }
        for (id, ttl_s) in leases {
            self.set_lease(id, ttl_s);
        }
        Ok(())
    }

    /// Adds a lease, or changes its TTL.
    fn set_lease(&mut self, id: i64, ttl_s: i64) {
        let keys = match self.leases.get(&id) {
            Some(lease) if lease.ttl_s == ttl_s => return,
            // Remove and add it, so that the digest follows. Its keys stay attached.
            Some(_) => self.take_lease(id).map(|lease| lease.keys),
            None => None,
        };
        self.add_lease(LeaseTime { id, ttl_s, ends: None });
        let lease = self.leases.get_mut(&id).expect("it was just added");
        lease.keys = keys.unwrap_or_default();
    }
}

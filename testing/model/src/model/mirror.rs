//! The commands that copy data into the store of a job.
//!
//! The model has what a job's worker sends. It keeps no v2 events for a copy, and does not know the
//! end of a migration from etcd, nor the return there.

use std::collections::BTreeMap;

use quorate_store::Revision;
use quorate_store::mirror::{Batch, Change, Refusal, V2Batch, V2Write};
use quorate_store::tree::Write;

use super::apply::Apply;
use super::users::Users;
use super::{Dir, File, Lease, Mirror, Model};

impl Model {
    /// Whether it is a copy that still lacks keys.
    pub fn is_incomplete(&self) -> bool {
        (self.mirror).is_some_and(|mirror| self.revision < mirror.complete_at)
    }

    fn begin_mirror(&mut self, source: u64, complete_at: u64) -> Result<(), Refusal> {
        match self.mirror {
            Some(mirror) if mirror.source != source => Err(Refusal::OtherSource(mirror.source)),
            None if self.revision > 1 || !self.leases.is_empty() => {
                Err(Refusal::NotEmpty(Revision::new(self.revision)))
            }
            _ => {
                self.mirror = Some(Mirror {
                    source,
                    complete_at,
                    is_v2: self.mirror.is_some_and(|mirror| mirror.is_v2),
                });
                Ok(())
            }
        }
    }

    /// MIRROR-2
    fn check_turn(&self, after: Revision) -> Result<(), Refusal> {
        if after.get() != self.revision {
            return Err(Refusal::OtherRevision(Revision::new(self.revision)));
        }
        Ok(())
    }

    fn set_leases(&mut self, leases: &[(i64, i64)]) {
        let leases = leases.iter().map(|(id, ttl_s)| (*id, Lease::new(*ttl_s)));
        self.leases.extend(leases);
    }

    /// A lease with keys stays until their deletion is copied.
    fn replace_leases(&mut self, leases: &[(i64, i64)]) {
        let files = &self.files;
        (self.leases).retain(|id, _| files.values().any(|file| file.lease == *id));
        self.set_leases(leases);
    }
}

impl Apply<'_> {
    pub(super) fn mirror(&mut self, change: &Change) -> Result<(), Refusal> {
        match change {
            Change::Begin { source, complete_at, .. } => {
                return self.model.begin_mirror(*source, complete_at.get());
            }
            _ if self.model.mirror.is_none() => return Err(Refusal::NotMirror),
            Change::Write(batch) => self.copy_keys(batch)?,
            Change::WriteV2(batch) => self.copy_nodes(batch)?,
            Change::Leases(leases) => self.model.replace_leases(leases),
            Change::Users(auth) => self.model.users = Users::of(auth),
            Change::End { .. } | Change::Freeze | Change::ResumeExpiry => {
                unreachable!("no worker of a job sends {change:?}")
            }
        }
        Ok(())
    }

    fn copy_keys(&mut self, batch: &Batch) -> Result<(), Refusal> {
        self.model.check_turn(batch.after)?;
        let granted: BTreeMap<i64, i64> = batch.leases.iter().copied().collect();
        let exists =
            |id| id == 0 || self.model.leases.contains_key(&id) || granted.contains_key(&id);
        if let Some(orphan) = batch.writes.iter().find(|write| !exists(write.lease)) {
            return Err(Refusal::LeaseMissing(orphan.lease));
        }
        self.model.set_leases(&batch.leases);
        for write in &batch.writes {
            self.revision = write.revision.get();
            if write.version == 0 {
                self.delete_silently(&write.key);
                continue;
            }
            let file = File {
                create: write.create.get(),
                version: write.version,
                lease: write.lease,
                ..self.file(write.value.bytes.clone(), None)
            };
            self.write_silently(&write.key, file);
        }
        self.model.revision = batch.revision.get();
        if batch.compacted <= batch.revision.to_wire() {
            self.model.compacted = self.model.compacted.max(batch.compacted);
        }
        Ok(())
    }

    fn copy_nodes(&mut self, batch: &V2Batch) -> Result<(), Refusal> {
        self.model.check_turn(batch.after)?;
        self.model.mirror.iter_mut().for_each(|mirror| mirror.is_v2 = true);
        for write in &batch.writes {
            self.copy_node(write);
            self.make_ancestors(write.node.path.as_bytes());
        }
        self.model.revision = batch.revision.get();
        self.model.compacted = batch.revision.to_wire();
        Ok(())
    }

    fn copy_node(&mut self, write: &V2Write) {
        let (node, create) = (&write.node, write.create.get());
        self.revision = write.revision.get();
        let due = self.due(&Write { value: node.value.clone(), ttl_s: node.ttl_s, refresh: false });
        if node.is_dir {
            let dir = Dir { created: create, modified: create, due };
            return self.write_dir(node.path.as_bytes(), Some(dir));
        }
        let file = File {
            create,
            version: 1 + u64::from(create < self.revision),
            ..self.file(node.value.bytes.clone(), due)
        };
        self.write_silently(node.path.as_bytes(), file);
    }
}

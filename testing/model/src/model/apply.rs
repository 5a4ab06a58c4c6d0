//! The effects of commands.

use quorate_store::command::{Command, DeleteRange, Op, Operation, Put};
use quorate_store::{
    Action, AlarmBy, AlarmKind, KeyRange, KeyValue, Outcome, Refusal, Reply, Revision, tree,
};

use super::records::contains;
use super::{Due, File, Lease, Model, Name, Times, key_value};

pub(super) struct Apply<'a> {
    pub(super) model: &'a mut Model,
    pub(super) command: &'a Command,
    pub(super) times: Times,
    /// The revision of the command if it writes.
    pub(super) revision: u64,
    /// Number of changes before this command.
    pub(super) written: usize,
}

impl Apply<'_> {
    pub(super) fn perform(&mut self, operation: &Operation) -> Result<Reply, Refusal> {
        let model = &self.model;
        model.users.permit(&self.command.requester, operation, &model.files)?;
        model.check_alarms(operation, self.command.format)?;
        Ok(match operation {
            Operation::Put(put) => {
                self.check_put(put)?;
                self.put(put)
            }
            Operation::DeleteRange(delete) => self.delete_range(delete),
            Operation::Txn(txn) => {
                self.check_txn(txn)?;
                let before = self.model.files.clone();
                Reply::Txn(self.txn(txn, &before))
            }
            Operation::Compact { revision } => {
                self.model.check_compaction(*revision)?;
                self.model.compacted = *revision;
                Reply::Compacted
            }
            Operation::LeaseGrant { id, ttl_s } => self.grant(*id, *ttl_s)?,
            Operation::LeaseRevoke { id } => self.revoke(*id)?,
            Operation::LeaseRenew { id } => {
                let ttl_s = self.renew(*id).ok_or(Refusal::LeaseNotFound { id: *id })?;
                Reply::LeaseRenewed { ttl_s }
            }
            Operation::LeaseRenewBatch { ids } => {
                Reply::LeasesRenewed(ids.iter().map(|id| self.renew(*id)).collect())
            }
            Operation::LeaseEnds { leases } => {
                for (id, ends) in leases {
                    let lease = self.model.leases.entry(*id);
                    lease.and_modify(|lease| lease.logged = Some(ends.0));
                }
                Reply::Done
            }
            Operation::Alarm { alarm, raise, by } => {
                let raised_by = self.model.alarms.get(alarm).copied();
                // Members cannot change alarms that a client has raised.
                let stays = raised_by == Some(AlarmBy::Client) && *by != AlarmBy::Client;
                if *raise && !stays {
                    self.model.alarms.insert(*alarm, *by);
                } else if !stays {
                    self.model.alarms.remove(alarm);
                }
                let is_reported = *raise || (raised_by.is_some() && !stays);
                Reply::Alarm(is_reported.then_some(*alarm))
            }
            Operation::Tree(request) => Reply::Tree(Box::new(self.tree(request)?)),
            Operation::Expire => {
                self.expire();
                Reply::Done
            }
            Operation::Member { id, change } => {
                self.model.change_member(*id, change)?;
                Reply::Done
            }
            Operation::Auth(change) => Reply::Auth(self.model.users.change(change)?),
            Operation::Tick | Operation::UpgradeFormat => Reply::Done,
            Operation::Mirror(_) => unreachable!("the model is never a mirror"),
        })
    }

    pub(super) fn check_put(&self, put: &Put) -> Result<(), Refusal> {
        if put.lease != 0 && !self.model.leases.contains_key(&put.lease) {
            return Err(Refusal::LeaseNotFound { id: put.lease });
        }
        let keeps = put.ignore_value || put.ignore_lease;
        if keeps && !self.model.files.contains_key(&put.key[..]) {
            return Err(Refusal::KeyNotFound);
        }
        Ok(())
    }

    pub(super) fn put(&mut self, put: &Put) -> Reply {
        let old = self.model.files.get(&put.key[..]).cloned();
        let mut file = self.file(put.value.bytes.clone(), None);
        file.lease = put.lease;
        if let Some(old) = &old {
            (file.create, file.version) = (old.create, old.version + 1);
            if put.ignore_value {
                (file.value, file.value_from) = (old.value.clone(), old.value_from);
            }
            if put.ignore_lease {
                (file.lease, file.due) = (old.lease, old.due);
            }
        }
        let action = if old.is_some() { Action::Update } else { Action::Create };
        self.write(&put.key, file, action);
        let prev = old.filter(|_| put.prev_kv);
        Reply::Put { prev: prev.map(|old| key_value(&put.key, &old)) }
    }

    /// A newly created key.
    pub(super) fn file(&self, value: bytes::Bytes, due: Option<Due>) -> File {
        let (value_from, create, modified) = (self.revision, self.revision, self.revision);
        File { value, value_from, create, modified, version: 1, lease: 0, due }
    }

    /// Writes a key and notifies v2's watchers.
    pub(super) fn write(&mut self, key: &[u8], file: File, action: Action) {
        let event = self.file_event(action, key, Some(&file));
        self.write_silently(key, file);
        self.model.tree_log.extend(event);
    }

    pub(super) fn write_silently(&mut self, key: &[u8], file: File) {
        self.model.files.insert(key.to_vec(), file.clone());
        self.model.file_log.push(self.revision, key, Some(file));
    }

    /// Deletes a key and notifies v2's watchers.
    pub(super) fn delete(&mut self, key: &[u8], action: Action) {
        let event = self.file_event(action, key, None);
        self.delete_silently(key);
        self.model.tree_log.extend(event);
    }

    pub(super) fn delete_silently(&mut self, key: &[u8]) {
        self.model.files.remove(key);
        self.model.file_log.push(self.revision, key, None);
    }

    pub(super) fn delete_range(&mut self, delete: &DeleteRange) -> Reply {
        let keys = self.keys_in(&delete.range);
        let found = keys.iter().map(|key| key_value(key, &self.model.files[key]));
        let prev: Vec<KeyValue> = found.filter(|_| delete.prev_kv).collect();
        for key in &keys {
            self.delete(key, Action::Delete);
        }
        Reply::Deleted { count: keys.len() as u64, prev }
    }

    fn keys_in(&self, range: &KeyRange) -> Vec<Name> {
        let keys = self.model.files.keys();
        keys.filter(|key| contains(range, key)).cloned().collect()
    }

    fn grant(&mut self, id: i64, ttl_s: i64) -> Result<Reply, Refusal> {
        if self.model.leases.contains_key(&id) {
            return Err(Refusal::LeaseExists { id });
        }
        let mut lease = Lease::new(ttl_s);
        lease.renewed(self.times.now);
        self.model.leases.insert(id, lease);
        Ok(Reply::LeaseGranted { id, ttl_s })
    }

    fn renew(&mut self, id: i64) -> Option<i64> {
        let lease = self.model.leases.get_mut(&id)?;
        lease.renewed(self.times.now);
        lease.logged = None;
        Some(lease.ttl_s)
    }

    fn revoke(&mut self, id: i64) -> Result<Reply, Refusal> {
        let lease = self.model.leases.remove(&id);
        let lease = lease.ok_or(Refusal::LeaseNotFound { id })?;
        // Commands of the leader itself have no counter.
        if self.command.id.counter == 0 {
            let early_ms = lease.ends.saturating_sub(self.times.now);
            assert!(early_ms == 0, "P5: lease {id} ended {early_ms} ms early");
        }
        let attached = self.model.files.iter().filter(|(_, file)| file.lease == id);
        let attached: Vec<Name> = attached.map(|(key, _)| key.clone()).collect();
        for key in attached {
            self.delete(&key, Action::Expire);
        }
        Ok(Reply::LeaseRevoked)
    }

    /// The revision shown in responses within a transaction.
    pub(super) fn header_revision(&self) -> Revision {
        let has_written = self.model.file_log.len() + self.model.dir_log.len() > self.written;
        Revision::new(self.revision - u64::from(!has_written))
    }
}

impl Model {
    /// Applies a command and returns the expected response.
    ///
    /// # Panics
    /// If a lease or TTL expires too early (P5).
    pub fn apply(&mut self, command: &Command, times: Times) -> Outcome {
        let written = self.file_log.len() + self.dir_log.len();
        let mut apply = Apply { revision: self.revision + 1, command, times, written, model: self };
        let result = apply.perform(&command.operation);
        if self.file_log.len() + self.dir_log.len() > written {
            assert!(result.is_ok(), "a refused command changes nothing");
            // An expiry has a revision for each node.
            self.revision = self.file_log.last_revision().max(self.dir_log.last_revision());
            self.file_log.index();
            self.dir_log.index();
        }
        Outcome { revision: Revision::new(self.revision), result }
    }

    /// Under an alarm, only commands that free space, expire something or clear the alarm are
    /// allowed. If members have diverged, not even deletes are allowed.
    fn check_alarms(&self, operation: &Operation, format: u8) -> Result<(), Refusal> {
        let raised = |kind| self.alarms.keys().any(|alarm| alarm.kind == kind);
        let only_frees = match operation {
            Operation::LeaseRevoke { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Alarm { .. }
            | Operation::Expire
            | Operation::Tick
            | Operation::UpgradeFormat
            | Operation::Member { .. }
            | Operation::Auth(_) => return Ok(()),
            Operation::DeleteRange(_) | Operation::Compact { .. } => true,
            Operation::Tree(request) => {
                matches!(request.op, tree::Op::Delete { .. } | tree::Op::CompareAndDelete { .. })
                    || format >= 7 && self.renews_ttl(request)
            }
            Operation::Txn(txn) => {
                let mut ops = txn.success.iter().chain(&txn.failure);
                !ops.any(|op| matches!(op, Op::Put(_)))
            }
            Operation::Put(_) | Operation::LeaseGrant { .. } | Operation::Mirror(_) => false,
        };
        if raised(AlarmKind::Corrupt) {
            return Err(Refusal::Corrupt);
        }
        if raised(AlarmKind::NoSpace) && !only_frees {
            return Err(Refusal::NoSpace);
        }
        Ok(())
    }

    /// Whether a write only extends the life of a node with a TTL and a short value.
    fn renews_ttl(&self, request: &tree::Request) -> bool {
        let (tree::Op::Set { dir: false, write }
        | tree::Op::Update { write }
        | tree::Op::CompareAndSwap { write, .. }) = &request.op
        else {
            return false;
        };
        let path = request.path.as_bytes();
        let has_ttl = match self.files.get(path) {
            Some(file) => {
                file.due.is_some() && (write.value.bytes.len()..=4096).contains(&file.value.len())
            }
            None => self.dirs.get(path).is_some_and(|dir| dir.due.is_some()),
        };
        has_ttl && write.ttl_s.is_some()
    }

    fn check_compaction(&self, requested: i64) -> Result<(), Refusal> {
        if requested <= self.compacted {
            let oldest = Revision::new(self.oldest());
            return Err(Refusal::Compacted { requested, oldest });
        }
        self.check_future(requested)
    }

    pub(super) fn check_future(&self, requested: i64) -> Result<(), Refusal> {
        let latest = Revision::new(self.revision);
        if requested > latest.to_wire() {
            return Err(Refusal::Future { requested, latest });
        }
        Ok(())
    }
}

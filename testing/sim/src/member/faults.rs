//! Injects divergence and disk corruption into a member, and repairs values.
//!
//! Source of the repair: `node::repair`.

use bytes::Bytes;
use quorate_driver::Relocation;
use quorate_log::segment_name;
use quorate_member::{Applied, Committed, Halt, LiveValue, Recipients};
use quorate_store::Command;
use quorate_store::command::{Operation, Proposal};

use super::SimMember;
use super::cold::SliceValues;
use crate::rng::Rng;

impl SimMember {
    /// Skips the next put when it is applied, as if a bit of memory had flipped.
    pub(crate) fn miss_next_put(&mut self) {
        self.misses_put = true;
    }

    /// Cancels [`Self::miss_next_put`] if no put was skipped yet.
    pub(crate) fn miss_nothing(&mut self) {
        self.misses_put = false;
    }

    /// Whether the state may have diverged, or will with the next put.
    pub(crate) fn is_diverging(&self) -> bool {
        self.has_diverged || self.misses_put
    }

    /// Lists the values in the member's log, with their keys and revisions.
    pub(crate) fn logged(&self) -> Vec<LiveValue> {
        let mut found = Vec::new();
        self.state_machine.store().logged_versions(
            &mut None,
            usize::MAX,
            &mut |key, revision, at| {
                found.push(LiveValue { key: key.clone(), revision, at });
                true
            },
        );
        found
    }

    /// Flips a bit of a random value on the disk. Returns the file's name and original content.
    pub(crate) fn corrupt_value(&mut self, rng: &mut Rng) -> Option<(String, Vec<u8>)> {
        let values = self.logged();
        if values.is_empty() {
            return None;
        }
        let at = rng.pick(&values).at;
        let (disk, name) = (&self.values.0, segment_name(at.segment));
        let before = disk.content(&name)?;
        let mut content = before.clone();
        let byte = u64::from(at.offset) + rng.below(at.len.into());
        content[byte as usize] ^= 1 << rng.below(8);
        disk.put_file(&name, content);
        self.is_corrupt = true;
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.may_be_corrupt = true;
        }
        Some((name, before))
    }

    /// Lists the values that cannot be read because they are corrupt.
    pub(crate) fn corrupt_values(&self) -> Vec<LiveValue> {
        let mut found = self.logged();
        found.retain(|live_value| self.value(live_value).is_none());
        found
    }

    /// Returns the value that the member would send to a peer for a repair.
    pub(crate) fn value(&self, of: &LiveValue) -> Option<Bytes> {
        let store = self.state_machine.store();
        let version = store.version_written_at(&of.key, of.revision)?;
        let value = version.read(&of.key, &self.values).ok()?;
        Some(Bytes::copy_from_slice(&value))
    }

    /// Replaces a corrupt value with the data from a peer.
    pub(crate) fn repair(&mut self, live_value: LiveValue, data: Bytes) {
        if self.repairing.is_none() {
            let copy = live_value.with(data);
            let (relocation, request) =
                Relocation::begin(&mut self.state_machine, vec![(live_value, copy)]);
            self.requests.push_back(request);
            self.repairing = Some(relocation);
        }
    }

    /// Makes the state refer to the replacement, once that is durable.
    pub(super) fn finish_repair(&mut self) {
        if let Some(relocation) = self.repairing.take() {
            match relocation.locations.try_recv() {
                Ok(locations) => relocation.finish(&mut self.state_machine, locations),
                Err(_) => self.repairing = Some(relocation),
            }
        }
    }

    pub(super) fn apply(&mut self, mut batch: Vec<Committed>) -> Result<Applied, Halt> {
        // The state has a hash of each term's first command, so its bytes must stay as they are.
        let command_term = self.command_term;
        let is_put = |entry: &&mut Committed| {
            let command = Command::decode(&entry.data);
            entry.term == command_term
                && command.is_ok_and(|command| matches!(command.operation, Operation::Put(_)))
        };
        // Entries that come again with their locations are not applied.
        let is_new = !self.member.is_paused()
            && batch.first().is_some_and(|entry| entry.index > self.state_machine.applied().0);
        if self.misses_put
            && is_new
            && let Some(missed) = batch.iter_mut().find(is_put)
        {
            (self.misses_put, self.has_diverged) = (false, true);
            self.missed = Some(missed.clone());
            missed.data = without_effect(&missed.data);
        }
        let awaits_values = self.loader.advance() || self.is_apply_paused;
        let max_keys = if awaits_values { 0 } else { self.slice_keys };
        let values = SliceValues(&self.values, &self.loader);
        // Unlike the server, it keeps all replies: the ledger compares them.
        let mut applied =
            self.state_machine.apply_slice(batch, &values, max_keys, Recipients::All)?;
        // The ledger compares the entries with those of the other members.
        for entry in &mut applied.entries {
            if !entry.data.is_empty() {
                self.command_term = entry.term;
            }
            if let Some(missed) = self.missed.take_if(|missed| missed.index == entry.index) {
                *entry = missed;
            }
        }
        Ok(applied)
    }
}

fn without_effect(data: &Bytes) -> Bytes {
    let command = Command::decode(data).expect("it was decoded before");
    Proposal::new(command.id, command.wall, &Operation::Tick).stamp(command.time)
}

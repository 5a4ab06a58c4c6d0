//! Lists the writes that a rescue loses, and those that it brings back.

use std::collections::BTreeSet;
use std::fmt;

use quorate_log::FoundEntry;
use quorate_planted::planted;
use quorate_proto::text::escape;
use quorate_store::command::{Op, Txn};
use quorate_store::{Command, Difference, KeyEnd, KeyRange, Operation, StatePart, Store};

use crate::WriteError;
use crate::rebuild::{Rebuilt, Replay, Segments};
use crate::source::Source;
use crate::timeline::FoundTimeline;

/// The most items that are printed of a list of losses, and of any other list.
const MAX_PRINTED_LOSSES: usize = 10_000;
const MAX_PRINTED: usize = 50;

/// Parts of a state, such as keys and users, each as a line for the operator.
#[derive(Clone, Debug, Default)]
pub struct Items {
    /// What they have in common.
    pub heading: String,
    /// The new cluster lacks them.
    pub are_lost: bool,
    /// The lines, such as `key "/config"`.
    pub lines: BTreeSet<String>,
}

impl Items {
    pub(crate) fn new(heading: impl Into<String>) -> Self {
        Self { heading: heading.into(), ..Self::default() }
    }

    pub(crate) fn lost(reason: impl fmt::Display) -> Self {
        Self { are_lost: true, ..Self::new(format!("LOST, because {reason}")) }
    }

    pub(crate) fn add_key(&mut self, key: &[u8]) {
        self.add(format!("key \"{}\"", key.escape_ascii()));
    }

    fn add(&mut self, line: String) {
        self.lines.insert(line);
    }

    /// Adds what a command may have changed.
    fn add_command(&mut self, command: &Command) {
        let item = match &command.operation {
            Operation::Put(put) => return self.add_key(&put.key),
            Operation::DeleteRange(delete) => deletion(&delete.range),
            Operation::Txn(txn) => return self.add_txn(txn),
            Operation::Tree(request) => return self.add_key(request.path.as_bytes()),
            Operation::LeaseGrant { id, .. } => format!("lease {id:x}"),
            Operation::LeaseRevoke { id } => format!("the end of lease {id:x}"),
            Operation::Auth(_) => "a change of users or roles".to_owned(),
            Operation::Mirror(_) => "writes of `quorate migrate`".to_owned(),
            // The new cluster repeats these by itself, or does not need them.
            Operation::Compact { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Alarm { .. }
            | Operation::Expire
            | Operation::Tick
            | Operation::UpgradeFormat
            | Operation::Member { .. } => return,
        };
        self.add(item);
    }

    fn add_txn(&mut self, txn: &Txn) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => self.add_key(&put.key),
                Op::DeleteRange(delete) => self.add(deletion(&delete.range)),
                Op::Txn(txn) => self.add_txn(txn),
                Op::Range(_) => {}
            }
        }
    }

    fn add_parts(&mut self, parts: Vec<StatePart>) {
        for part in parts {
            match part {
                StatePart::Key(key) => self.add_key(&key),
                StatePart::Directory(path) => {
                    self.add(format!("directory \"{}\"", path.escape_ascii()));
                }
                StatePart::Lease(id) => self.add(format!("lease {id:x}")),
                StatePart::User(name) => self.add(format!("user {name:?}")),
                StatePart::Role(name) => self.add(format!("role {name:?}")),
                StatePart::AuthEnabled(true) => self.add("`auth enable`".to_owned()),
                StatePart::AuthEnabled(false) => self.add("`auth disable`".to_owned()),
            }
        }
    }

    /// Adds what `old` has, and `new` lacks or has with other contents.
    fn add_losses(&mut self, old: &Store, new: &Store) {
        let Difference { missing, changed } = old.difference(new);
        self.add_parts(missing);
        self.add_parts(changed);
    }
}

/// Finds the writes that a source shows, but that the new cluster will lack (RESCUE-1).
pub(crate) struct Losses<'a> {
    pub(crate) sources: &'a [Source],
    pub(crate) chosen: &'a FoundTimeline,
    /// The state of `chosen`.
    pub(crate) rebuilt: &'a Rebuilt,
}

impl Losses<'_> {
    /// What the chosen timeline loses to damage.
    pub(crate) fn of_damage(&self) -> Result<Vec<Items>, WriteError> {
        let mut corrupt = Items::lost("no source has an intact copy of its value");
        self.rebuilt.lost_values.iter().for_each(|key| corrupt.add_key(key));
        let revision = self.rebuilt.state_machine.store().revision();
        let mut cut_off = Items::lost(format!("the log is damaged after revision {revision}"));
        self.add_cut_off(&mut cut_off, self.chosen, |_| true)?;
        Ok(vec![corrupt, cut_off])
    }

    /// What keeping the chosen timeline means for the clients of the others. Losses come first.
    /// `is_replaced` tells which of them the new cluster replaces.
    pub(crate) fn of_others(
        &self,
        timelines: &[FoundTimeline],
        is_replaced: impl Fn(&FoundTimeline) -> bool,
    ) -> Result<Vec<Items>, WriteError> {
        let store = self.rebuilt.state_machine.store();
        let is_kept = |entry: &FoundEntry| {
            self.chosen.sources.iter().any(|position| self.sources[*position].has(entry))
        };
        let mut items = Vec::new();
        for other in timelines.iter().filter(|other| !std::ptr::eq(*other, self.chosen)) {
            let name = &other.name;
            let mut lost = Items::lost(format!("only the timeline of {name} has it"));
            if !is_replaced(other) {
                lost.heading =
                    format!("Not included, because only the separate timeline of {name} has it");
            }
            let mut returning =
                Items::new(format!("Comes back, but the timeline of {name} lacks it"));
            let mut cut_off =
                Items::lost(format!("it follows the damage in the timeline of {name}"));
            if let Some(rebuilt) = &other.rebuilt {
                let other_store = rebuilt.state_machine.store();
                lost.add_losses(other_store, store);
                returning.add_parts(store.difference(other_store).missing);
            }
            let mut lists_log = other.rebuilt.is_some() || !other.is_optional;
            if planted!(ForgetsOtherLog) {
                lists_log = false;
            }
            if lists_log {
                self.add_cut_off(&mut cut_off, other, |entry| !is_kept(entry))?;
            }
            items.extend([lost, cut_off, returning]);
        }
        items.sort_by_key(|items| !items.are_lost);
        Ok(items)
    }

    /// The keys that only an optional timeline has. The plan does not keep its state.
    pub(crate) fn of_optional(&self, other: &FoundTimeline) -> Items {
        let heading = format!("Not included, because only the timeline of {} has it", other.name);
        let mut items = Items { are_lost: true, ..Items::new(heading) };
        match Replay::new(self.sources, &other.sources).best() {
            Ok(Some(rebuilt)) => {
                let store = self.rebuilt.state_machine.store();
                items.add_losses(rebuilt.state_machine.store(), store);
            }
            Ok(None) => {}
            // Files that the rescue does not need must not prevent it.
            Err(error) => items.add(format!("keys that cannot be listed: {error}")),
        }
        items
    }

    /// The writes that are kept, although no source knows that they were committed. A log learns
    /// that only with its next write, so the last acknowledged write is usually among them.
    pub(crate) fn unconfirmed(&self) -> Result<Items, WriteError> {
        let mut items =
            Items::new("Kept: the last writes, whose clients got either a success or an error");
        if self.rebuilt.voters().len() > 1 {
            let indexes = self.chosen.committed(self.sources).1 + 1..=self.rebuilt.mark().1;
            self.add_commands(&mut items, self.chosen, |entry| indexes.contains(&entry.index))?;
        }
        Ok(items)
    }

    /// Adds the writes of a timeline that its replay does not reach, if they pass `filter`.
    fn add_cut_off(
        &self,
        items: &mut Items,
        timeline: &FoundTimeline,
        filter: impl Fn(&FoundEntry) -> bool,
    ) -> Result<(), WriteError> {
        let reached = timeline.rebuilt.as_ref().map_or((0, 0), Rebuilt::mark);
        let is_later = |entry: &FoundEntry| (entry.term, entry.index) > reached && filter(entry);
        self.add_commands(items, timeline, is_later)?;
        let is_cut_off = |source: &Source| {
            let hides_entries = source.damage.iter().any(|damage| source.may_hide_entries(damage));
            source.tip() > reached || source.tip() == reached && hides_entries
        };
        if timeline.sources.iter().any(|position| is_cut_off(&self.sources[*position])) {
            items.add(
                "any writes in the damaged part, whose number and keys are unknown".to_owned(),
            );
        }
        Ok(())
    }

    fn add_commands(
        &self,
        items: &mut Items,
        timeline: &FoundTimeline,
        filter: impl Fn(&FoundEntry) -> bool,
    ) -> Result<(), WriteError> {
        let replay = Replay::new(self.sources, &timeline.sources);
        let mut values = Segments::new(self.sources, 0);
        for (source, entry) in replay.chain.entries().filter(|(_, entry)| filter(entry)) {
            let Some(entry) = values.entry(source, entry)? else { continue };
            if let Ok(command) = Command::decode(&entry.data) {
                items.add_command(&command);
            }
        }
        Ok(())
    }
}

fn deletion(range: &KeyRange) -> String {
    let start = range.start.escape_ascii();
    match &range.end {
        KeyEnd::Point => format!("the deletion of key \"{start}\""),
        KeyEnd::Before(end) => format!("the deletion of \"{start}\" to \"{}\"", end.escape_ascii()),
        KeyEnd::Open => format!("the deletion of all keys from \"{start}\" on"),
    }
}

impl fmt::Display for Items {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lines.is_empty() {
            return Ok(());
        }
        writeln!(out, "{}:", escape(&self.heading))?;
        let max = if self.are_lost { MAX_PRINTED_LOSSES } else { MAX_PRINTED };
        self.lines.iter().take(max).try_for_each(|line| writeln!(out, "  {}", escape(line)))?;
        match self.lines.len().saturating_sub(max) {
            0 => Ok(()),
            more => writeln!(out, "  and {more} more"),
        }
    }
}

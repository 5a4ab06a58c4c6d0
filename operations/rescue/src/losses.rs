//! Finds the writes that a rescue loses, and those that it brings back (RESCUE-1).

use std::collections::{BTreeMap, BTreeSet};

use quorate_backup::Folder;
use quorate_log::FoundEntry;
use quorate_planted::planted;
use quorate_store::command::{Op, Txn};
use quorate_store::{Command, Difference, KeyEnd, KeyRange, Operation, StatePart, Store};

use crate::WriteError;
use crate::items::{Category, ItemChange, Items, Subject};
use crate::locks::Locks;
use crate::rebuild::{Rebuilt, Replay, Segments};
use crate::relatives::Relatives;
use crate::source::Source;
use crate::timeline::FoundTimeline;

/// Collects the differences between the sources and the new cluster.
pub(crate) struct Losses<'a> {
    sources: &'a [Source],
    chosen: &'a FoundTimeline,
    /// The state of `chosen`.
    rebuilt: &'a Rebuilt,
    /// The state of the new cluster, with all options applied.
    new_store: &'a Store,
    pub(crate) items: Vec<Items>,
    /// See [`crate::Plan::unknown_losses`].
    pub(crate) unknown: BTreeSet<String>,
}

impl<'a> Losses<'a> {
    pub(crate) fn new(
        sources: &'a [Source],
        chosen: &'a FoundTimeline,
        rebuilt: &'a Rebuilt,
        new_store: &'a Store,
    ) -> Self {
        Self { sources, chosen, rebuilt, new_store, items: Vec::new(), unknown: BTreeSet::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unknown.is_empty() && self.items.iter().all(Items::is_empty)
    }

    /// Adds what the chosen timeline loses to damage.
    pub(crate) fn add_damage(&mut self) -> Result<(), WriteError> {
        let mut corrupt = Items::lost("no source has an intact copy of its value");
        for key in &self.rebuilt.lost_values {
            corrupt.changes.insert(Subject::Key(key.clone()), ItemChange::Deleted);
        }
        let revision = self.rebuilt.state_machine.store().revision();
        let mut cut_off = Items::lost(format!("the log is damaged after revision {revision}"));
        self.add_cut_off(&mut cut_off, self.chosen, |_| true)?;
        self.items.extend([corrupt, cut_off]);
        Ok(())
    }

    /// Adds a folder of the backup that may have had writes which no source has (RESCUE-9).
    pub(crate) fn add_lost_uploads(&mut self, folder: &Folder) {
        let reason = match folder.damage() {
            Some(_) => "the backup may have had them, but cannot show that",
            None => "the backup has recorded them, but lacks their objects",
        };
        self.unknown.insert(format!("the last writes of timeline {}: {reason}", folder.describe()));
    }

    /// Adds what keeping the chosen timeline means for the clients of the others.
    pub(crate) fn add_others(
        &mut self,
        timelines: &[FoundTimeline],
        relatives: &Relatives,
    ) -> Result<(), WriteError> {
        let Self { sources, chosen, .. } = *self;
        for other in timelines.iter().filter(|other| !std::ptr::eq(*other, chosen)) {
            if let Some(rebuilt) = &other.rebuilt {
                let store = rebuilt.state_machine.store();
                self.items.push(self.compare(&other.name, store, relatives.has_timeline(other)));
            }
            let mut lists_log = other.rebuilt.is_some() || !other.is_optional;
            if planted!(ForgetsOtherLog) {
                lists_log = false;
            }
            if !lists_log {
                continue;
            }
            let name = &other.name;
            let mut cut_off =
                Items::lost(format!("it follows the damage in the timeline of {name}"));
            self.add_cut_off(&mut cut_off, other, |entry| {
                !chosen.sources.iter().any(|position| sources[*position].has(entry))
            })?;
            self.items.push(cut_off);
        }
        Ok(())
    }

    /// Compares the new cluster with `store`, the state of the timeline with this name.
    fn compare(&self, name: &str, store: &Store, is_replaced: bool) -> Items {
        if !is_replaced {
            let heading =
                format!("Not included, because only the separate timeline of {name} has it");
            return Items {
                category: Category::NotIncluded,
                heading,
                changes: losses(store, self.new_store),
            };
        }
        let mut changes = losses(store, self.new_store);
        for part in self.new_store.difference(store).missing {
            changes.insert(subject(part), ItemChange::Added);
        }
        let revision = store.revision();
        let heading = format!("LOST, compared with the timeline of {name} at revision {revision}");
        Items { category: Category::Lost, heading, changes }
    }

    /// Adds what the options omit from the chosen data.
    pub(crate) fn add_left_out(&mut self, omits_auth: bool) {
        let mut leased =
            Items::new(Category::LeftOut, "Left out, because of --without-leased-keys");
        let mut auth = Items::new(Category::LeftOut, "Left out, because of --without-auth");
        for part in self.rebuilt.state_machine.store().difference(self.new_store).missing {
            let items = match &part {
                StatePart::Key(key) if self.rebuilt.lost_values.contains(key) => continue,
                StatePart::Key(_) | StatePart::Directory(_) | StatePart::Lease(_) => &mut leased,
                // With --keep-auth, the operator wants none of the restored users.
                StatePart::User(_) | StatePart::Role(_) if !omits_auth => continue,
                StatePart::User(_) | StatePart::Role(_) | StatePart::AuthEnabled(_) => &mut auth,
            };
            items.changes.insert(subject(part), ItemChange::Deleted);
        }
        self.items.extend([leased, auth]);
    }

    /// Adds what an optional timeline has, and none of the `related` states. The plan does not keep
    /// its state.
    pub(crate) fn add_optional(&mut self, other: &FoundTimeline, related: &[&Rebuilt]) {
        let heading = format!("Not included, because only the timeline of {} has it", other.name);
        let mut items = Items::new(Category::NotIncluded, heading);
        match Replay::new(self.sources, &other.sources).best() {
            Ok(Some(rebuilt)) => {
                let store = rebuilt.state_machine.store();
                items.changes = losses(store, self.new_store);
                for state in related {
                    let lacking = losses(store, state.state_machine.store());
                    items.changes.retain(|subject, _| lacking.contains_key(subject));
                }
            }
            Ok(None) => {}
            // Files that the rescue does not need must not prevent it.
            Err(error) => {
                items.list(Subject::Command(format!("writes that cannot be read: {error}")));
            }
        }
        self.items.push(items);
    }

    /// Adds the keys that may be locks, and the writes that no source knows to be committed. A log
    /// learns that only with its next write, so the last acknowledged write is usually among them.
    pub(crate) fn add_kept(&mut self) -> Result<(), WriteError> {
        let heading = "Kept: the last writes, whose clients got either a success or an error";
        let mut unconfirmed = Items::new(Category::Kept, heading);
        if self.rebuilt.voters().len() > 1 {
            let indexes = self.chosen.committed(self.sources).1 + 1..=self.rebuilt.mark().1;
            self.add_commands(&mut unconfirmed, self.chosen, |entry| {
                indexes.contains(&entry.index)
            })?;
        }
        for left_out in self.items.iter().filter(|items| items.category == Category::LeftOut) {
            unconfirmed.changes.retain(|subject, _| !left_out.changes.contains_key(subject));
        }
        let heading = "Kept with its lease or TTL (see --without-leased-keys)";
        let mut leased = Items::new(Category::Kept, heading);
        if self.rebuilt.state_machine.store().mirror().is_none() {
            Locks::of(self.new_store).keys().iter().for_each(|key| leased.list_key(key));
        }
        self.items.extend([unconfirmed, leased]);
        Ok(())
    }

    /// Adds the writes of a timeline that its replay does not reach, if they pass `filter`.
    fn add_cut_off(
        &mut self,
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
            let name = &timeline.name;
            self.unknown
                .insert(format!("any writes in the damaged part of the timeline of {name}"));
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
                list_command(items, &command);
            }
        }
        Ok(())
    }
}

/// What `old` has, and `new` lacks or has with other contents.
fn losses(old: &Store, new: &Store) -> BTreeMap<Subject, ItemChange> {
    let Difference { missing, changed } = old.difference(new);
    let mut changes = BTreeMap::new();
    for part in missing {
        changes.insert(subject(part), ItemChange::Deleted);
    }
    for part in changed {
        let change = match &part {
            StatePart::User(name) if password(old, name) != password(new, name) => {
                ItemChange::Password
            }
            StatePart::AuthEnabled(true) if !new.auth().is_enabled() => ItemChange::Deleted,
            StatePart::AuthEnabled(false) if new.auth().is_enabled() => ItemChange::Added,
            StatePart::Key(_)
            | StatePart::Directory(_)
            | StatePart::Lease(_)
            | StatePart::User(_)
            | StatePart::Role(_)
            | StatePart::AuthEnabled(_) => ItemChange::Changed,
        };
        changes.insert(subject(part), change);
    }
    changes
}

fn password<'a>(store: &'a Store, user: &str) -> Option<&'a str> {
    store.auth().users().get(user)?.password.as_deref()
}

fn subject(part: StatePart) -> Subject {
    match part {
        StatePart::Key(key) => Subject::Key(key),
        StatePart::Directory(path) => Subject::Directory(path),
        StatePart::Lease(id) => Subject::Lease(id),
        StatePart::User(name) => Subject::User(name),
        StatePart::Role(name) => Subject::Role(name),
        StatePart::AuthEnabled(_) => Subject::Authentication,
    }
}

/// Lists what a command may have changed.
fn list_command(items: &mut Items, command: &Command) {
    let description = match &command.operation {
        Operation::Put(put) => return items.list_key(&put.key),
        Operation::DeleteRange(delete) => deletion(&delete.range),
        Operation::Txn(txn) => return list_txn(items, txn),
        Operation::Tree(request) => return items.list_key(request.path.as_bytes()),
        Operation::LeaseGrant { id, .. } => return items.list(Subject::Lease(*id)),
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
    items.list(Subject::Command(description));
}

fn list_txn(items: &mut Items, txn: &Txn) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Put(put) => items.list_key(&put.key),
            Op::DeleteRange(delete) => items.list(Subject::Command(deletion(&delete.range))),
            Op::Txn(txn) => list_txn(items, txn),
            Op::Range(_) => {}
        }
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

//! What a rescue or a restore would do, as data, as text and as JSON. `planner` decides it.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use quorate_backup::rfc3339;
use quorate_proto::text::escape;
use quorate_store::{KeyEnd, KeyRange, Store, UnixMs};
use serde_json::{Value, json};

use crate::directory::FirstState;
use crate::items::{Category, Items};
use crate::refusal::Refusal;

/// What a rescue would do.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Writes that may be lost, but that no source can list.
    pub unknown_losses: BTreeSet<String>,
    /// What the new cluster lacks, and what it keeps although that may surprise.
    pub items: Vec<Items>,
    /// The chosen data lacks writes that no other timeline shows.
    pub(crate) has_lost_writes: bool,
    /// The names of the members that the operator must confirm as lost.
    pub missing: Vec<String>,
    /// The names of the servers that will stop although they have a leader. The operator must
    /// confirm them, too.
    pub working: Vec<String>,
    /// The ids of the timelines that the operator gives up: those of the servers that stop, and
    /// those that it closes in the backup location.
    pub(crate) ending_timelines: BTreeSet<String>,
    /// Why it must not be carried out.
    pub refusal: Option<Refusal>,
    /// The name of the timeline to keep; empty if there is none.
    pub timeline: String,
    /// The position of the timeline to keep, if there is one with a state.
    pub(crate) chosen: Option<usize>,
    /// The positions of the servers that must stop.
    pub(crate) stopping: Vec<usize>,
    pub(crate) stopping_names: Vec<String>,
    /// The operator has accepted that the old cluster keeps running.
    pub(crate) leaves_cluster_running: bool,
    /// The first revision of the new cluster.
    pub(crate) revision: u64,
    /// How the new cluster differs from the chosen timeline.
    pub(crate) first_state: FirstState,
    /// `None` if a refusal has come before it.
    pub(crate) new_state: Option<NewState>,
    /// In a restore from the server's backup: the id of the timeline there.
    pub(crate) restored_timeline: Option<String>,
    /// The server's backup location belongs to another cluster.
    pub(crate) has_foreign_location: bool,
    /// Print all items instead of examples.
    pub(crate) is_verbose: bool,
    /// The result, the servers and the sources.
    pub(crate) lines: Vec<String>,
}

/// The first state of the new cluster, in numbers.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct NewState {
    /// The last revision of the data that it starts from.
    pub(crate) source_revision: u64,
    /// The time of that revision, if it is known.
    pub(crate) last_write: Option<UnixMs>,
    pub(crate) first_revision: u64,
    pub(crate) keys: usize,
    pub(crate) leases: usize,
    pub(crate) users: usize,
    pub(crate) roles: usize,
    pub(crate) is_auth_enabled: bool,
}

impl NewState {
    /// Counts `store`, which was made from `source`.
    pub(crate) fn new(source: &Store, store: &Store) -> Self {
        let all_keys = KeyRange { start: Bytes::new(), end: KeyEnd::Open };
        Self {
            source_revision: source.revision().get(),
            last_write: source.newest_wall().filter(|wall| wall.0 > 0),
            first_revision: store.revision().get(),
            keys: store.scan(&all_keys, store.revision()).count(),
            leases: store.leases().len(),
            users: store.auth().users().len(),
            roles: store.auth().roles().len(),
            is_auth_enabled: store.auth().is_enabled(),
        }
    }

    fn json(&self) -> Value {
        json!({
            "source_revision": self.source_revision,
            "source_time": self.last_write.map(|time| rfc3339(time).to_string()),
            "first_revision": self.first_revision,
            "keys": self.keys,
            "leases": self.leases,
            "users": self.users,
            "roles": self.roles,
            "auth_enabled": self.is_auth_enabled,
        })
    }
}

impl Plan {
    pub(crate) fn refuse(self, refusal: Refusal) -> Self {
        Self { refusal: Some(refusal), ..self }
    }

    /// The first part of the text: what is unknown, and what is lost.
    pub(crate) fn describe_losses(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.unknown_losses.is_empty() {
            lines.push("The loss cannot be fully known. It includes:".to_owned());
            lines.extend(self.unknown_losses.iter().map(|loss| format!("  {loss}")));
        }
        let mut items = self.sorted_items();
        items.retain(|items| items.category != Category::Kept);
        let has_losses = items.iter().any(|items| items.category <= Category::LeftOut);
        if lines.is_empty() && !has_losses && self.new_state.is_some() {
            lines.push("Nothing is lost.".to_owned());
        }
        lines.extend(items.iter().flat_map(|items| items.describe(self.is_verbose)));
        lines
    }

    /// The rest of the text: what is kept, the result, the servers and the sources.
    pub(crate) fn describe_details(&self) -> Vec<String> {
        let kept = self.sorted_items().into_iter().filter(|items| items.category == Category::Kept);
        let kept_lines = kept.flat_map(|items| items.describe(self.is_verbose));
        kept_lines.chain(self.lines.clone()).collect()
    }

    /// The fields are documented in docs/rescue.md.
    pub(crate) fn json(&self) -> Value {
        let items = self.sorted_items().into_iter();
        json!({
            "unknown_losses": self.unknown_losses,
            "changes": items.map(|items| items.json(self.is_verbose)).collect::<Vec<_>>(),
            "result": self.new_state.as_ref().map(NewState::json),
            "stopping": self.stopping_names,
            "missing": self.missing,
            "details": self.lines,
        })
    }

    fn sorted_items(&self) -> Vec<&Items> {
        let mut items: Vec<_> = self.items.iter().filter(|items| !items.is_empty()).collect();
        items.sort_by_key(|items| items.category);
        items
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = [self.describe_losses(), self.describe_details()].concat();
        lines.iter().try_for_each(|line| writeln!(out, "{}", escape(line)))
    }
}

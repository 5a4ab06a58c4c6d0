//! Groups deletions into incidents.
//!
//! The store does not know which request to the API server has caused a write. So an object belongs
//! to the first of these that was being deleted at the time: its namespace, its Helm release, its
//! CRD. The remaining objects of a namespace are one incident while they follow each other closely.

use std::collections::BTreeMap;

use super::record::{Record, Stamp};
use crate::filter::Filter;
use crate::selection::{is_definition, is_namespace};

/// A longer pause between two deletions begins a new incident, in milliseconds.
const PAUSE_MS: u64 = 2_000;
/// Maximum number of objects that an incident lists, and that a command names.
pub(super) const MAX_OBJECTS: usize = 50;

/// What was deleted as a whole.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Cause<'a> {
    Namespace(&'a str),
    /// Its namespace and name.
    Release(&'a str, &'a str),
    /// `RESOURCE.GROUP`.
    Definition(String),
    /// Single objects, with their namespace.
    Objects(Option<&'a str>),
}

pub(super) struct Group<'a> {
    pub(super) cause: Cause<'a>,
    pub(super) began: Stamp,
    /// In the order of their deletion.
    pub(super) records: Vec<&'a Record>,
}

/// The records of namespaces, CRDs and uninstalled releases, in order.
struct Parents<'a> {
    filter: &'a Filter,
    by_cause: BTreeMap<Cause<'a>, Vec<&'a Record>>,
    releases_by_namespace: BTreeMap<&'a str, Vec<&'a Record>>,
}

/// Returns the incidents, the oldest first.
pub(super) fn incidents<'a>(
    records: &'a [Record],
    filter: &'a Filter,
    is_pruned: impl Fn(&Record) -> bool,
) -> Vec<Group<'a>> {
    let parents = Parents::of(records, filter);
    let mut groups = Vec::<Group<'a>>::new();
    let mut open = BTreeMap::<_, usize>::new();
    for record in records {
        let parent = parents.find(record);
        if parent.is_none() && is_pruned(record) {
            continue;
        }
        let cause = parent.and_then(|parent| cause_of(parent, filter));
        let cause = cause.unwrap_or(Cause::Objects(record.name(filter).namespace));
        let id = (cause.clone(), parent.map(|parent| parent.began.revision));
        let position = open.get(&id).copied().filter(|&position| {
            let earlier = &groups[position].records;
            parent.is_some() || continues(earlier, record)
        });
        if let Some(position) = position {
            groups[position].records.push(record);
            continue;
        }
        open.insert(id, groups.len());
        let first = parent.filter(|parent| !parent.began_earlier).unwrap_or(record);
        groups.push(Group {
            cause,
            began: first.uninstall.unwrap_or(first.began),
            records: vec![record],
        });
    }
    groups.sort_by_key(|group| group.began.revision);
    groups
}

/// Whether a single object belongs to those that were deleted before it.
fn continues(earlier: &[&Record], record: &Record) -> bool {
    earlier.len() < MAX_OBJECTS
        && (earlier.last()).is_some_and(|last| last.began.is_near(record.began, PAUSE_MS))
        && earlier.iter().all(|other| other.key != record.key)
}

/// `None` unless other objects are deleted with this one.
fn cause_of<'a>(record: &'a Record, filter: &Filter) -> Option<Cause<'a>> {
    let key = record.name(filter);
    if is_namespace(key) {
        Some(Cause::Namespace(key.name))
    } else if is_definition(key) {
        Some(Cause::Definition(key.name.to_owned()))
    } else {
        let (namespace, name) = record.uninstall.and(record.release.as_ref())?;
        Some(Cause::Release(namespace, name))
    }
}

impl<'a> Parents<'a> {
    fn of(records: &'a [Record], filter: &'a Filter) -> Self {
        let mut parents =
            Self { filter, by_cause: BTreeMap::new(), releases_by_namespace: BTreeMap::new() };
        for record in records {
            let Some(cause) = cause_of(record, filter) else {
                continue;
            };
            if let Cause::Release(namespace, _) = cause {
                // Then Kubernetes has deleted the Secret, not Helm.
                if (parents.covering(&Cause::Namespace(namespace), record)).is_some() {
                    continue;
                }
                let releases = parents.releases_by_namespace.entry(namespace);
                releases.or_default().push(record);
            }
            parents.by_cause.entry(cause).or_default().push(record);
        }
        parents
    }

    /// The record with which this one was deleted. That may be itself.
    fn find(&self, record: &'a Record) -> Option<&'a Record> {
        let key = record.name(self.filter);
        if is_namespace(key) {
            return Some(record);
        }
        let release = || match &record.release {
            Some((namespace, name)) => self.covering(&Cause::Release(namespace, name), record),
            // Its annotations cannot be read, so only the time tells.
            None if record.is_encrypted => {
                let parent = covering(self.releases_by_namespace.get(key.namespace?)?, record);
                parent.filter(|parent| record.began.revision <= parent.began.revision)
            }
            None => None,
        };
        // The CRD may belong to a release itself.
        let definition = || {
            if is_definition(key) {
                return Some(record);
            }
            self.find(self.covering(&Cause::Definition(key.qualified_resource()), record)?)
        };
        (key.namespace)
            .and_then(|name| self.covering(&Cause::Namespace(name), record))
            .or_else(release)
            .or_else(definition)
    }

    fn covering(&self, cause: &Cause<'a>, record: &Record) -> Option<&'a Record> {
        covering(self.by_cause.get(cause)?, record)
    }
}

/// Finds the parent that was being deleted when the deletion of `record` began.
fn covering<'a>(parents: &[&'a Record], record: &Record) -> Option<&'a Record> {
    let began = record.began;
    let is_over =
        |parent: &&Record| (parent.ended).is_some_and(|end| end.revision < began.revision);
    let (over, running) = parents.split_at(parents.partition_point(is_over));
    let current = running.first().filter(|parent| match parent.uninstall {
        Some(start) => start.revision <= began.revision,
        None => parent.began_earlier || parent.began.revision <= began.revision,
    });
    // Helm deletes the Secrets of a release in any order.
    let is_purging =
        |parent: &&&Record| parent.uninstall.is_some() && parent.began.is_near(began, PAUSE_MS);
    current.or(over.last().filter(is_purging)).copied()
}

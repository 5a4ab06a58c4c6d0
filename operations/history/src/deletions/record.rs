//! What is kept of one deletion.

use quorate_kubernetes::{Object, ObjectKey};
use quorate_store::{Key, Revision, UnixMs};

use crate::filter::Filter;
use crate::scan::Write;

/// The namespace and the name of a Helm release.
pub(super) type Release = (String, String);

/// When a write happened.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    pub(super) revision: Revision,
    pub(super) time: UnixMs,
}

impl Stamp {
    pub(super) fn of(write: &Write) -> Self {
        Self { revision: write.position.revision, time: write.time }
    }

    pub(super) fn is_near(self, other: Self, max_ms: u64) -> bool {
        self.time.0.abs_diff(other.time.0) <= max_ms
    }
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) key: Key,
    /// The write that made the object terminate, or else deleted it.
    pub(super) began: Stamp,
    /// `None` while it is terminating.
    pub(super) ended: Option<Stamp>,
    /// Whether it was already terminating before the period.
    pub(super) began_earlier: bool,
    pub(super) release: Option<Release>,
    /// For the newest Secret of an uninstalled release: when the uninstallation began.
    pub(super) uninstall: Option<Stamp>,
    pub(super) is_encrypted: bool,
    pub(super) exists_again: bool,
    pub(super) is_deleted_again: bool,
}

impl Record {
    pub(super) fn name(&self, filter: &Filter) -> ObjectKey<'_> {
        filter.parse(&self.key).expect("only objects are followed")
    }
}

/// The release whose revision a Secret stores, and the number of that revision.
pub(super) fn release_secret(key: ObjectKey<'_>) -> Option<(Release, u64)> {
    if key.resource != "secrets" {
        return None;
    }
    let (name, number) = key.name.strip_prefix("sh.helm.release.v1.")?.rsplit_once(".v")?;
    Some(((key.namespace?.into(), name.into()), number.parse().ok()?))
}

/// The release that has installed an object.
pub(super) fn release_of(object: &Object) -> Option<Release> {
    let (namespace, name) = object.helm_release()?;
    Some((namespace.into(), name.into()))
}

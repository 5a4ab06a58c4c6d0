//! The object store of a backup location. No request fails, as some do in `crate::backup`, but the
//! store may hide or lose what it has acknowledged.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_backup::{ObjectStore, Request, Response, StoreResult};

use crate::folders::folders_in;
use crate::rng::Rng;

/// What happens to the objects that were written since [`MemoryStore::mark`]. Records are spared.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum StoreFault {
    /// The location is a replica, which they reach only later.
    Lag,
    /// They can be read, but listings omit them.
    ShortListing,
    /// Some of them are gone for good.
    Loss,
}

#[derive(Default)]
pub(super) struct MemoryStore {
    objects: RefCell<BTreeMap<String, Bytes>>,
    /// The names that no fault affects.
    marked: RefCell<BTreeSet<String>>,
    unlisted: RefCell<BTreeSet<String>>,
    delayed: RefCell<BTreeMap<String, Bytes>>,
}

impl StoreFault {
    pub(super) const ALL: [Self; 3] = [Self::Lag, Self::ShortListing, Self::Loss];
}

impl MemoryStore {
    /// Protects the present objects from faults.
    pub(super) fn mark(&self) {
        self.marked.replace(self.objects.borrow().keys().cloned().collect());
    }

    pub(super) fn inject(&self, fault: StoreFault, rng: &mut Rng) {
        let mut objects = self.objects.borrow_mut();
        let mut names: Vec<_> = objects.keys().cloned().collect();
        names.retain(|name| !name.ends_with("/record") && !self.marked.borrow().contains(name));
        for name in names {
            match fault {
                StoreFault::Lag => self.delayed.borrow_mut().extend(objects.remove_entry(&name)),
                StoreFault::ShortListing => drop(self.unlisted.borrow_mut().insert(name)),
                StoreFault::Loss if rng.one_in(2) => drop(objects.remove(&name)),
                StoreFault::Loss => {}
            }
        }
    }

    /// Ends a lag or a short listing.
    pub(super) fn heal(&self) {
        self.unlisted.take();
        for (name, content) in self.delayed.take() {
            self.objects.borrow_mut().entry(name).or_insert(content);
        }
    }
}

impl ObjectStore for MemoryStore {
    fn execute(&self, request: Request) -> StoreResult {
        let mut objects = self.objects.borrow_mut();
        match request {
            Request::Put(name, content) => drop(objects.insert(name, content.into())),
            Request::ListFolders(folder) => {
                return Ok(Response::Names(folders_in(&folder, objects.keys())));
            }
            Request::Get(name) | Request::GetAtMost(name, _) => {
                return Ok(Response::Object(objects.get(&name).cloned()));
            }
            Request::List(folder, after) | Request::ListPage(folder, after) => {
                let unlisted = self.unlisted.borrow();
                let names = objects.range(after..).map(|(name, _)| name.clone());
                let names = names.filter(|name| name.starts_with(&folder));
                return Ok(Response::Names(
                    names.filter(|name| !unlisted.contains(name)).collect(),
                ));
            }
            Request::Delete(names) => objects.retain(|name, _| !names.contains(name)),
        }
        Ok(Response::Done)
    }
}

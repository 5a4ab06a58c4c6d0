//! Watchers of both APIs, as cursors into the history that are checked against the model (P4).
//!
//! After a restart, a watcher resumes after the last event that it received.

use quorate_store::tree::{Event, Path, Scan, Watch};
use quorate_store::{Action, KeyKind, KeyRange, Position, Revision, Store, Values};

use quorate_model::{Model, is_below};

/// A v3 watcher.
#[derive(Clone, Debug)]
pub(crate) struct Watcher {
    range: KeyRange,
    /// The first revision not delivered yet.
    pub(crate) next: u64,
}

impl Watcher {
    pub(crate) fn new(range: KeyRange, next: u64) -> Self {
        Self { range, next }
    }

    /// Delivers the events of up to `max` changes, and all further events of the last one's revision.
    pub(crate) fn poll(
        &mut self,
        store: &Store,
        values: &dyn Values,
        model: &Model,
        max: usize,
    ) -> usize {
        // If its next revision is compacted, the watcher is cancelled and restarts at the oldest one retained.
        self.next = self.next.max(model.oldest());
        let mut upto = known_to(store, model);
        if self.next > upto {
            return 0;
        }
        let mut told = Vec::new();
        let from = Revision::new(self.next);
        let (changes, last) = store.changes_for(&self.range, from, &mut 0);
        upto = upto.min(last.get());
        for (nth, change) in changes.enumerate() {
            let revision = change.revision.get();
            if revision > upto {
                break;
            }
            if nth + 1 == max {
                upto = revision;
            }
            if change.kind == KeyKind::File && self.range.contains(&change.key) {
                let version = store.file_written_at(&change.key, change.revision);
                let version = version.expect("a change has a version");
                let value = (version.count > 0).then(|| {
                    let value = version.read(&change.key, values);
                    value.expect("P6: a watched value is there").into_owned()
                });
                told.push((revision, change.key.to_vec(), value));
            }
        }
        let at = |revision| model.file_log.partition_point(|(at, ..)| *at < revision);
        let log = model.file_log[at(self.next)..at(upto + 1)].iter();
        let expected: Vec<_> = log
            .filter(|(_, key, _)| self.range.contains(key))
            .map(|(at, key, file)| (*at, key.clone(), file.as_ref().map(|f| f.value.to_vec())))
            .collect();
        assert_eq!(told, expected, "P4: a watch from {} to {upto}", self.next);
        self.next = upto + 1;
        told.len()
    }
}

/// A recursive v2 watcher.
#[derive(Clone, Debug)]
pub(crate) struct TreeWatcher {
    watch: Watch,
    position: Position,
    /// Index of the next expected event in the model's log.
    expected: usize,
    /// The revision of the last delivered event.
    last: u64,
}

impl TreeWatcher {
    pub(crate) fn new(path: &'static str, from: u64, model: &Model) -> Self {
        let path = Path::parse(path.as_bytes().into()).expect("scripts use clean paths");
        let accepted = Revision::new(model.revision);
        let watch = Watch {
            path,
            recursive: true,
            accepted,
        };
        let mut watcher = Self {
            watch,
            position: Position::start_of(Revision::ZERO),
            expected: 0,
            last: 0,
        };
        watcher.start(from, model);
        watcher
    }

    /// Resumes the watcher, perhaps on another member, whose revision is `accepted`. Some events of the last
    /// delivered revision may still be missing.
    pub(crate) fn resume(&mut self, model: &Model, accepted: u64, skip: u64) {
        let is_of_last = |event: &Event| event.revision.get() == self.last;
        let delivered = model.tree_log[..self.expected].iter().rposition(is_of_last);
        let has_all = delivered.is_some_and(|at| {
            let mut rest = model.tree_log[at + 1..].iter();
            !rest.any(|event| is_of_last(event) && self.sees(event, model))
        });
        let from = self.last + u64::from(has_all);
        self.watch.accepted = Revision::new(accepted);
        self.start(from + skip, model);
        if skip > 0 {
            // The expected position ignores `skip`, so that the check must detect the gap.
            self.expected = self.first_at(from, model);
        }
    }

    fn start(&mut self, from: u64, model: &Model) {
        let from = from.max(model.oldest() + 1);
        self.position = Position::start_of(Revision::new(from));
        self.expected = self.first_at(from, model);
    }

    fn first_at(&self, from: u64, model: &Model) -> usize {
        let log = &model.tree_log;
        log.partition_point(|event| event.revision.get() < from)
    }

    /// Matches the watched path, paths below it, and the deletion of a directory above it. For new events, the latter
    /// counts only if the watched path existed.
    fn sees(&self, event: &Event, model: &Model) -> bool {
        let path = self.watch.path.as_bytes();
        let ends = matches!(event.action, Action::Delete | Action::Expire);
        let changed = &event.node.path[..];
        changed == path
            || is_below(changed, path)
            || (ends
                && is_below(path, changed)
                && (event.revision <= self.watch.accepted
                    || model.existed(path, event.revision.get() - 1)))
    }

    pub(crate) fn poll(
        &mut self,
        store: &Store,
        values: &dyn Values,
        model: &Model,
        mut budget: usize,
    ) -> usize {
        if self.position.revision.get() <= model.oldest() {
            // v2's error 401: the watcher restarts at the oldest revision that it can get.
            self.start(model.oldest() + 1, model);
        }
        let mut told = 0;
        loop {
            match self.watch.scan(store, &mut self.position, &mut budget) {
                Scan::Match(change) => {
                    let event = Event::of(store, change, values);
                    let event = event.expect("P6: a watched value is there");
                    let event = event.expect("what matches has an event");
                    self.skip_unseen(model);
                    let expected = model.tree_log.get(self.expected);
                    assert_eq!(Some(&event), expected, "P4: a v2 watch");
                    self.expected += 1;
                    self.last = event.revision.get();
                    told += 1;
                }
                Scan::Pause => return told,
                Scan::End => {
                    self.skip_unseen(model);
                    let upto = known_to(store, model);
                    let missed = model.tree_log.get(self.expected);
                    let missed = missed.filter(|event| event.revision.get() <= upto);
                    assert_eq!(None, missed, "P4: a v2 watch came to the end");
                    self.last = self.last.max(upto);
                    return told;
                }
            }
        }
    }

    fn skip_unseen(&mut self, model: &Model) {
        let rest = model.tree_log[self.expected..].iter();
        let unseen = rest.take_while(|event| !self.sees(event, model));
        self.expected += unseen.count();
    }
}

/// The last revision that both the member and the model have.
fn known_to(store: &Store, model: &Model) -> u64 {
    model.revision.min(store.revision().get())
}

//! Compares the events of all members (HISTORY-1), and the watchers with these events (HISTORY-5).

use std::collections::{BTreeMap, BTreeSet};

use super::violation::{Kind, Violations};
use crate::history::{Api, Event, History, Watch};

type Events<'a> = BTreeMap<u64, Vec<&'a Event>>;

/// The history as the members report it.
#[derive(Default)]
pub(super) struct Log<'a> {
    v3: Events<'a>,
    /// `None` if no member was asked for it.
    v2: Option<Events<'a>>,
}

impl<'a> Log<'a> {
    pub(super) fn revisions(&self) -> impl Iterator<Item = u64> {
        let v2 = self.v2.iter().flat_map(BTreeMap::keys);
        let all: BTreeSet<u64> = self.v3.keys().chain(v2).copied().collect();
        all.into_iter()
    }

    /// The events of a revision, in v3 and in v2.
    pub(super) fn at(&self, revision: u64) -> (&[&'a Event], Option<&[&'a Event]>) {
        fn at<'b, 'a>(events: &'b Events<'a>, revision: u64) -> &'b [&'a Event] {
            events.get(&revision).map_or(&[], Vec::as_slice)
        }
        (at(&self.v3, revision), self.v2.as_ref().map(|v2| at(v2, revision)))
    }
}

/// Returns the events if all members agree. `None` if they are not in order.
pub(super) fn common_log<'a>(history: &'a History, violations: &mut Violations) -> Option<Log<'a>> {
    let mut log = Log::default();
    for api in [Api::V3, Api::V2] {
        let logs = history.logs.iter().filter(|watch| watch.api == api);
        let logs: Vec<_> = logs.collect();
        let Some((first, others)) = logs.split_first() else {
            continue;
        };
        let events = common_events(first, others, history.base.revision, violations)?;
        match api {
            Api::V3 => log.v3 = events,
            Api::V2 => log.v2 = Some(events),
        }
    }
    let found: BTreeSet<u64> = log.revisions().collect();
    for revision in history.base.revision + 1..=history.end_revision {
        if !found.contains(&revision) && !history.elsewhere.contains(&revision) {
            violations.push(Kind::MissingRevision, format!("revision {revision} has no event"));
        }
    }
    Some(log)
}

fn common_events<'a>(
    first: &'a Watch,
    others: &[&Watch],
    base: u64,
    violations: &mut Violations,
) -> Option<Events<'a>> {
    let mut events = Events::new();
    let mut last = base;
    for event in &first.events {
        if event.revision < last {
            let text = format!("{} steps back from {last} to {event:?}", first.name);
            violations.push(Kind::WatchRepeats, text);
            return None;
        }
        last = event.revision;
        events.entry(last).or_default().push(event);
    }
    for other in others {
        let differs = |(one, other): &(&Event, &Event)| {
            (one.revision, &one.key, &one.change) != (other.revision, &other.key, &other.change)
        };
        let mut pairs = first.events.iter().zip(&other.events);
        let counts = (first.events.len(), other.events.len());
        let what = match pairs.find(differs) {
            Some((one, other)) => format!("{one:?}\n    {other:?}"),
            None if counts.0 != counts.1 => format!("{} and {} events", counts.0, counts.1),
            None => continue,
        };
        let text = format!("{} and {}: {what}", first.name, other.name);
        violations.push(Kind::MembersDiffer, text);
    }
    Some(events)
}

/// Compares a watcher with the log until the first difference.
pub(super) fn compare(watch: &Watch, log: &Log<'_>, end: u64, violations: &mut Violations) {
    let events = match watch.api {
        Api::V2 => log.v2.as_ref(),
        Api::V3 => Some(&log.v3),
    };
    let events = events.expect("there is a log for each API that is watched");
    let mut expected = events.range(watch.from..=end).flat_map(|(_, events)| events);
    let mut last: Option<&Event> = None;
    for event in &watch.events {
        let is_torn = last
            .is_some_and(|last| last.revision == event.revision && last.message != event.message);
        if watch.api == Api::V3 && is_torn {
            let text = format!("{}: revision {} came in two messages", watch.name, event.revision);
            return violations.push(Kind::WatchSplitsRevision, text);
        }
        let Some(expected_event) = expected.next() else {
            let text = format!("{}: after the end: {event:?}", watch.name);
            return violations.push(Kind::WatchRepeats, text);
        };
        if let Some(kind) = difference(expected_event, event) {
            let text = format!(
                "{}:\n    got    {event:?}\n    wanted {expected_event:?}\n    after  {last:?}",
                watch.name
            );
            return violations.push(kind, text);
        }
        last = Some(event);
    }
    if let Some(missing) = expected.next() {
        let text = format!("{}: ended before {missing:?}", watch.name);
        violations.push(Kind::WatchGap, text);
    }
}

fn difference(expected_event: &Event, actual: &Event) -> Option<Kind> {
    if actual.revision > expected_event.revision {
        return Some(Kind::WatchGap);
    }
    if actual.revision < expected_event.revision {
        return Some(Kind::WatchRepeats);
    }
    let is_same = actual.key == expected_event.key && actual.change.matches(&expected_event.change);
    (!is_same).then_some(Kind::WatchWrongEvent)
}

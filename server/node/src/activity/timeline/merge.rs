//! Combines the events of all members into one list.
//!
//! EVENTS-2: an event that several members saw appears once; one that happened twice, twice.

use std::collections::BTreeMap;

use quorate_proto::inspect::{ClusterEvent, MemberActivity};

/// Equal events that different members saw within this time are the same one.
const SAME_EVENT_MS: u64 = 5_000;

/// One occurrence of an event.
struct Occurrence {
    event: ClusterEvent,
    /// The positions of the members that saw it.
    observers: Vec<usize>,
}

/// Takes the events out of `members`, and returns the newest `limit` of them, the newest first.
pub(crate) fn take_events(members: &mut [MemberActivity], limit: usize) -> Vec<ClusterEvent> {
    let mut sightings = Vec::new();
    for (observer, member) in members.iter_mut().enumerate() {
        sightings.extend(member.events.drain(..).map(|event| (observer, event)));
    }
    // In time order, so that a merged event keeps the time of its earliest sighting.
    sightings.sort_by_key(|(_, event)| event.at);
    let mut merged: Vec<Occurrence> = Vec::new();
    // For each subject and text, the positions in `merged`.
    let mut positions = BTreeMap::<_, Vec<usize>>::new();
    for (observer, event) in sightings {
        let key = (event.member_id, event.text.clone());
        let equal = positions.entry(key).or_default();
        let is_recent = |at: &usize| event.at - merged[*at].event.at <= SAME_EVENT_MS;
        let recent = equal.iter().copied().rev().take_while(is_recent);
        // A member reports each occurrence once. If it already saw the earlier one, this is a
        // repeat.
        let same = if event.is_unique {
            equal.first().copied()
        } else {
            recent.filter(|at| !merged[*at].observers.contains(&observer)).min()
        };
        match same {
            Some(at) => merged[at].observers.push(observer),
            None => {
                equal.push(merged.len());
                merged.push(Occurrence { event, observers: vec![observer] });
            }
        }
    }
    let newest = merged.into_iter().rev().take(limit);
    newest.map(|Occurrence { event, observers }| with_names(event, observers, members)).collect()
}

fn with_names(
    mut event: ClusterEvent,
    mut observers: Vec<usize>,
    members: &[MemberActivity],
) -> ClusterEvent {
    observers.sort_unstable();
    observers.dedup();
    event.seen_by = observers.iter().map(|at| members[*at].name.clone()).collect::<Vec<_>>();
    // A member has no name yet when it is added. One that was removed keeps that of the event.
    if let Some(member) = members.iter().find(|member| member.id == event.member_id) {
        event.member_name.clone_from(&member.name);
    }
    event
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Merges what the members a, b and c saw, by seconds. Only "elected" is unique.
    fn merge(seen: [&[(u64, &str)]; 3], limit: usize) -> Vec<String> {
        let event = |&(seconds, text): &(u64, &str)| ClusterEvent {
            at: seconds * 1_000,
            member_id: 1,
            text: text.to_owned(),
            is_unique: text == "elected",
            ..ClusterEvent::default()
        };
        let mut members = [(0, "a"), (1, "b"), (2, "c")].map(|(id, name)| MemberActivity {
            id,
            name: name.to_owned(),
            events: seen[id as usize].iter().map(event).collect(),
            ..MemberActivity::default()
        });
        let events = take_events(&mut members, limit).into_iter().map(|event| {
            let seconds = event.at / 1_000;
            let seen_by = event.seen_by.concat();
            format!("{seconds} {} {} {seen_by}", event.member_name, event.text)
        });
        events.collect()
    }

    #[test]
    fn events_2_a_unique_event_appears_once_at_its_earliest_time() {
        let early = [(2, "elected")];
        let late = [(3, "elected"), (900, "elected")];
        assert_eq!(merge([&late, &early, &[]], 9), ["2 b elected ab"]);
    }

    #[test]
    fn events_2_an_event_that_repeats_is_matched_by_time() {
        let a = [(1, "down"), (3, "down"), (60, "down")];
        let c = [(4, "down"), (5, "down"), (70, "down")];
        let expected = ["70 b down c", "60 b down a", "3 b down ac", "1 b down ac"];
        assert_eq!(merge([&a, &[], &c], 9), expected);
        assert_eq!(merge([&a, &[], &c], 2), expected[..2]);
    }
}

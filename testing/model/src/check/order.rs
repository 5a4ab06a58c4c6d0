//! Checks the order in real time (HISTORY-4).

use std::collections::HashMap;

use super::replay::Replayed;
use super::violation::{Kind, Violations};
use crate::history::{Call, History, Nanos, Request};

/// A call or event with its revision.
struct Span<'a> {
    invoked: Nanos,
    /// `None` if it never returned.
    returned: Option<Nanos>,
    revision: u64,
    is_write: bool,
    /// The call itself may return an older state, but later calls must not return an older one than
    /// this.
    may_be_old: bool,
    call: Option<&'a Call>,
}

impl Span<'_> {
    fn name(&self) -> String {
        let watch = || format!("a watch, at {} ns", self.invoked);
        self.call.map_or_else(watch, ToString::to_string)
    }
}

/// Finds calls that return an older state than a call which had completed before they were sent.
pub(super) fn real_time(history: &History, replayed: &Replayed, violations: &mut Violations) {
    let mut spans = Vec::new();
    for (at, call) in history.calls.iter().enumerate() {
        let (revision, returned) = match (call.response(), replayed.unknown_done.get(&at)) {
            (Some(response), _) => (response.revision, Some(call.returned)),
            (None, Some(revision)) => (*revision, None),
            (None, None) => continue,
        };
        // The member creates the response's header before it asks the leader.
        if matches!(call.request, Request::KeepAlive { .. }) {
            continue;
        }
        spans.push(Span {
            invoked: call.invoked,
            returned,
            revision,
            is_write: replayed.writers.contains(&at),
            may_be_old: call.is_local(),
            call: Some(call),
        });
    }
    let events = history.watches.iter().flat_map(|watch| &watch.events);
    spans.extend(events.map(|event| Span {
        invoked: event.at,
        returned: Some(event.at),
        revision: event.revision,
        is_write: false,
        may_be_old: true,
        call: None,
    }));
    find_stale(&spans, violations);
}

fn find_stale(spans: &[Span<'_>], violations: &mut Violations) {
    let mut ends: Vec<(Nanos, &Span<'_>)> =
        spans.iter().filter_map(|span| Some((span.returned?, span))).collect();
    ends.sort_by_key(|(at, _)| *at);
    let mut begins: Vec<&Span<'_>> = spans.iter().filter(|span| !span.may_be_old).collect();
    begins.sort_by_key(|span| span.invoked);
    let mut ends = ends.into_iter().peekable();
    let mut newest: Option<&Span<'_>> = None;
    for span in begins {
        while let Some((_, ended)) = ends.next_if(|(at, _)| *at < span.invoked) {
            if newest.is_none_or(|newest| ended.revision > newest.revision) {
                newest = Some(ended);
            }
        }
        let Some(newest) = newest else { continue };
        let is_behind =
            span.revision < newest.revision || (span.is_write && span.revision == newest.revision);
        if is_behind {
            let text = format!(
                "revision {} was seen before revision {} was asked for\n    by {}\n    then {}",
                newest.revision,
                span.revision,
                newest.name(),
                span.name()
            );
            violations.push(Kind::StaleRead, text);
        }
    }
}

/// Finds local reads that are older than a previous response of the same process.
pub(super) fn local_reads(history: &History, violations: &mut Violations) {
    let mut runs: HashMap<(usize, u32), Vec<&Call>> = HashMap::new();
    for call in &history.calls {
        if let (Some(run), Some(_)) = (call.run, call.response()) {
            runs.entry((call.member, run)).or_default().push(call);
        }
    }
    for calls in runs.values() {
        let span = |call: &&&Call| !matches!(call.request, Request::KeepAlive { .. });
        let spans: Vec<Span<'_>> = calls.iter().filter(span).map(|call| local(call)).collect();
        let mut found = Violations::default();
        find_stale(&spans, &mut found);
        for violation in found.0 {
            violations.push(Kind::StaleLocalRead, violation.text);
        }
    }
}

fn local(call: &Call) -> Span<'_> {
    Span {
        invoked: call.invoked,
        returned: Some(call.returned),
        revision: call.response().map_or(0, |response| response.revision),
        is_write: false,
        may_be_old: !call.is_local(),
        call: Some(call),
    }
}

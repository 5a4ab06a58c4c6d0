//! Adds each kind of violation to a correct history; the checker must find it.

mod builder;

use quorate_store::command::Operation;

use super::Kind;
use crate::history::{Api, Change, Observation, Outcome, Request};
use builder::{BASE, HistoryBuilder, delete, directory, pair, put};

const SECOND: u64 = 1_000_000_000;

fn unknown() -> Outcome {
    Outcome::Unknown("the connection broke".into())
}

/// A history with several kinds of calls, at revisions `BASE + 1` to `BASE + 3`.
fn some() -> HistoryBuilder {
    let mut builder = HistoryBuilder::new();
    builder.put("/k", "k1");
    builder.read(false);
    builder.call(pair("k1"));
    builder.call(pair("k1"));
    builder.read_at(BASE + 1, false);
    builder.call(delete("/l"));
    builder.read(true);
    builder
}

#[test]
fn a_correct_history_has_no_violations() {
    some().is_good();
}

#[test]
fn history_1_members_show_the_same_events() {
    let mut builder = some();
    if let Change::Put(observed) = &mut builder.history.logs[1].events[0].change {
        observed.value = Some("other".into());
    }
    builder.finds(Kind::MembersDiffer);
    let mut builder = some();
    builder.history.logs[1].events.pop();
    builder.finds(Kind::MembersDiffer);
}

#[test]
fn history_1_a_revision_without_events_is_missing() {
    let mut builder = some();
    builder.forget(|event| event.revision == BASE + 2);
    builder.finds(Kind::MissingRevision);
}

#[test]
fn history_2_an_acknowledged_write_that_no_member_has_is_lost() {
    let mut builder = some();
    builder.put("/k", "last");
    builder.forget(|event| event.revision == BASE + 4);
    builder.history.end_revision = BASE + 3;
    builder.finds(Kind::LostWrite);
}

#[test]
fn history_2_two_writes_never_have_one_revision() {
    let mut builder = some();
    let written = builder.put("/k", "k3");
    let mut twin = builder.history.calls[written].clone();
    twin.request = Request::Command(put("/l", "other", 0));
    builder.history.calls.push(twin);
    builder.finds(Kind::DuplicateRevision);
}

#[test]
fn history_2_the_events_of_a_write_match_its_request() {
    let mut builder = some();
    for event in builder.events_at(BASE + 1) {
        event.key = "/other".into();
    }
    builder.finds(Kind::WrongWrite);
}

#[test]
fn history_2_a_partially_applied_txn_is_detected() {
    let half = |builder: &mut HistoryBuilder| {
        builder.forget(|event| event.revision == BASE + 2 && event.key == b"/l")
    };
    let mut builder = some();
    half(&mut builder);
    builder.finds(Kind::WrongWrite);
    let mut builder = some();
    builder.history.calls[2].outcome = unknown();
    builder.is_good();
    half(&mut builder);
    builder.finds(Kind::UnexplainedChange);
}

#[test]
fn history_2_a_write_with_an_unknown_outcome_is_applied_at_most_once() {
    let mut builder = some();
    let lost = builder.put("/k", "k3");
    builder.history.calls[lost].outcome = unknown();
    builder.is_good();
    builder.note(Request::Command(put("/k", "never", 0)), unknown());
    builder.is_good();
    builder.apply(&put("/k", "k3", 0));
    builder.finds(Kind::UnexplainedChange);
}

#[test]
fn history_2_a_delete_with_an_unknown_outcome_may_be_applied() {
    let mut builder = some();
    let lost = builder.call(delete("/k"));
    builder.history.calls[lost].outcome = unknown();
    builder.is_good();
    builder.history.calls.remove(lost);
    builder.finds(Kind::UnexplainedChange);
}

#[test]
fn history_2_directory_writes_are_visible_only_in_v2() {
    let mut builder = some();
    let made = builder.call(directory("/d", true));
    builder.put("/d/file", "in it");
    let deleted = builder.call(directory("/d", false));
    builder.is_good();
    for call in [made, deleted] {
        builder.history.calls[call].outcome = unknown();
    }
    builder.is_good();
    // The file still exists, but the directory does not.
    builder.forget(|event| event.revision == BASE + 6 && event.key == b"/d/file");
    builder.finds(Kind::UnexplainedChange);
}

#[test]
fn history_2_a_refused_write_is_not_performed() {
    let mut builder = some();
    let refused = builder.put("/k", "k3");
    builder.history.calls[refused].outcome = Outcome::NotDone("no leader".into());
    builder.finds(Kind::RefusedWriteDone);
}

#[test]
fn history_3_a_txn_takes_the_right_branch() {
    let mut builder = some();
    builder.response(3).succeeded = true;
    builder.finds(Kind::DuplicateRevision);
    let mut builder = some();
    builder.history.calls[2].request = Request::Command(pair("other"));
    builder.finds(Kind::WrongResponse);
}

#[test]
fn history_3_a_write_returns_the_previous_value() {
    let mut builder = some();
    let written = builder.put("/k", "k3");
    builder.response(written).results[0].clear();
    builder.finds(Kind::WrongResponse);
}

#[test]
fn history_3_a_read_shows_the_state_of_its_revision() {
    let mut builder = some();
    builder.response(1).results[0].clear();
    builder.finds(Kind::WrongResponse);
    // A later state with an earlier revision.
    let mut builder = some();
    builder.response(1).revision = BASE;
    builder.finds(Kind::WrongResponse);
}

#[test]
fn history_3_a_read_of_a_past_revision_shows_its_state() {
    let mut builder = some();
    let read = builder.read_at(BASE + 1, false);
    builder.is_good();
    builder.response(read).results[0].clear();
    builder.finds(Kind::WrongResponse);
}

#[test]
fn history_3_a_revoked_lease_leaves_no_keys() {
    let revoke = || Request::Command(Operation::LeaseRevoke { id: 7 });
    let response =
        |revision| Outcome::Ok(Observation { revision, succeeded: true, results: Vec::new() });
    let mut builder = leased();
    builder.apply(&Operation::LeaseRevoke { id: 7 });
    builder.note(revoke(), response(BASE + 2));
    builder.is_good();
    let mut builder = leased();
    builder.note(revoke(), response(BASE + 1));
    builder.finds(Kind::WrongResponse);
}

#[test]
fn history_4_a_read_that_misses_an_acknowledged_write_is_stale() {
    let mut builder = HistoryBuilder::new();
    let old = builder.read(false);
    builder.put("/k", "k1");
    let now = builder.now;
    let call = &mut builder.history.calls[old];
    (call.invoked, call.returned) = (now, now + 9);
    builder.finds(Kind::StaleRead);
}

#[test]
fn history_4_a_read_that_misses_a_watched_event_is_stale() {
    let mut builder = HistoryBuilder::new();
    let old = builder.read(false);
    let written = builder.put("/k", "k1");
    let now = builder.now;
    builder.history.calls[written].returned = now + 1000;
    let call = &mut builder.history.calls[old];
    (call.invoked, call.returned) = (now, now + 9);
    builder.finds(Kind::StaleRead);
}

#[test]
fn history_4_a_write_is_newer_than_all_revisions_observed_before_it() {
    for outcome in [None, Some(unknown())] {
        let mut builder = HistoryBuilder::new();
        let written = builder.put("/k", "k1");
        builder.read(false);
        let now = builder.now;
        let call = &mut builder.history.calls[written];
        (call.invoked, call.returned) = (now, now + 9);
        call.outcome = outcome.unwrap_or(call.outcome.clone());
        builder.finds(Kind::StaleRead);
    }
}

#[test]
fn history_4_local_reads_may_be_stale_but_are_monotonic() {
    let mut builder = HistoryBuilder::new();
    let old = builder.read(true);
    builder.put("/k", "k1");
    builder.history.calls[1].member = 1;
    let now = builder.now;
    let call = &mut builder.history.calls[old];
    (call.invoked, call.returned) = (now, now + 9);
    builder.now += 10;
    builder.is_good();
    let new = builder.read(true);
    builder.history.calls.swap(old, new);
    let (first, second) = (now, now + 20);
    for (call, at) in [(old, first), (new, second)] {
        let call = &mut builder.history.calls[call];
        (call.invoked, call.returned) = (at, at + 9);
    }
    builder.finds(Kind::StaleLocalRead);
    // Another process of the same member may be older.
    builder.history.calls[new].run = Some(1);
    builder.is_good();
}

#[test]
fn history_5_a_watch_misses_nothing() {
    for watch in 0..2 {
        let mut builder = some();
        builder.history.watches[watch].events.remove(0);
        builder.finds(Kind::WatchGap);
        let mut builder = some();
        builder.history.watches[watch].events.pop();
        builder.finds(Kind::WatchGap);
    }
}

#[test]
fn history_5_duplicate_and_reordered_events_are_detected() {
    let mut builder = some();
    let first = builder.history.watches[0].events[0].clone();
    builder.history.watches[0].events.insert(1, first);
    builder.finds(Kind::WatchRepeats);
    let mut builder = some();
    builder.put("/k", "k4");
    builder.history.watches[0].events.swap(3, 4);
    builder.finds(Kind::WatchGap);
}

#[test]
fn history_5_watch_events_match_the_writes() {
    let mut builder = some();
    builder.history.watches[0].events[0].change = Change::Delete;
    builder.finds(Kind::WatchWrongEvent);
}

#[test]
fn history_5_v3_sends_a_revision_in_one_message() {
    let mut builder = some();
    builder.history.watches[0].events[2].message = 99;
    builder.finds(Kind::WatchSplitsRevision);
    let mut builder = some();
    assert_eq!(builder.history.watches[1].api, Api::V2);
    builder.history.watches[1].events[2].message = 99;
    builder.is_good();
}

/// A lease of two seconds with one key, granted at the start.
fn leased() -> HistoryBuilder {
    let mut builder = HistoryBuilder::new();
    builder.grant(7, 2);
    builder.call(put("/k", "k1", 7));
    builder
}

#[test]
fn history_6_a_lease_does_not_end_early() {
    let mut builder = leased();
    builder.now = 2 * SECOND;
    builder.apply(&Operation::LeaseRevoke { id: 7 });
    builder.is_good();
    let mut builder = leased();
    builder.now = SECOND;
    builder.apply(&Operation::LeaseRevoke { id: 7 });
    builder.finds(Kind::EarlyExpiry);
}

#[test]
fn history_6_a_renewed_lease_ends_later() {
    let mut builder = leased();
    builder.now = SECOND;
    let renewed = Outcome::Ok(Observation::default());
    builder.note(Request::KeepAlive { lease: 7, ttl_s: 2 }, renewed);
    builder.now = 2 * SECOND;
    builder.apply(&Operation::LeaseRevoke { id: 7 });
    builder.finds(Kind::EarlyExpiry);
}

//! Opens a damaged directory without its peers, and compares the result with `verify`, and with
//! what the intact directory had.

use quorate_log::{END_RECORD_FILE, HardState, Report, scan, segment_name, segment_number, verify};

use super::damage::Damage;
use super::history::{DAMAGED, Image, SavedState};
use super::script::open;
use crate::disk::SimDisk;
use crate::member::{RecoveredState, SimMember};
use crate::trace::Trace;

const IDENTITY_FILE: &str = "identity";

/// A loss that no member can detect in its own files (P6, P7). With either, no file may still have
/// an intact entry after the last one that the member starts with.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Excuse {
    /// The member was killed while busy, and a damaged segment has lost only entries that were
    /// written after the member was last idle. That looks like a torn write.
    BusyEnd,
    /// Each file of an earlier moment is back, and no other file is from a later start.
    EarlierState,
}

/// Entries that a member has lost without an error.
#[derive(Clone, Copy, Debug)]
pub(super) struct SilentLoss {
    pub(super) excuse: Excuse,
    /// The position of the moment up to which nothing may be lost.
    pub(super) moment: usize,
}

/// What a start makes of the directory.
#[derive(Clone, Copy, Debug)]
pub(super) enum Start {
    Complete,
    /// It has all entries, but some values are unreadable.
    BadValues,
    Shortened(SilentLoss),
    Quarantined,
    Refused,
}

/// # Panics
/// If a promise is broken.
pub(super) fn inspect(state: &SavedState, damage: &Damage, trace: &mut Trace) -> Start {
    let disk = damage.apply(state);
    let report = verify(&disk).expect("SWEEP-3: verify reports corruption, and does not fail");
    trace.note(format_args!("{report}"));
    let before = Image::of(&disk);
    let start = match open(&disk) {
        Ok((member, found)) => {
            trace.note(format_args!("the member starts, and reports {:?}", found.rejected));
            check_accepted(state, damage, &report, &member, &found)
        }
        Err(reason) => {
            trace.note(format_args!("the member does not start: {reason}"));
            check_refused(state, damage, &reason.to_string());
            check_unchanged(state, damage, before, &disk);
            Start::Refused
        }
    };
    if matches!(start, Start::Refused | Start::Quarantined | Start::BadValues) {
        assert!(!report.is_sound(), "SWEEP-3: verify finds no corruption, but it is {start:?}");
    }
    if matches!(damage, Damage::None) {
        assert!(report.is_sound() && report.torn.is_none(), "SWEEP-3: a false alarm: {report}");
    }
    if matches!(damage, Damage::None) || damage.file() == Some(END_RECORD_FILE) {
        assert!(matches!(start, Start::Complete), "END-3: the log is intact, but it is {start:?}");
    }
    start
}

/// Checks that a member has neither lowered its term, nor changed its vote in that term (SWEEP-2).
pub(super) fn check_vote(host: usize, before: HardState, after: HardState) {
    let keeps_vote = after.term == before.term && (before.vote == 0 || after.vote == before.vote);
    assert!(
        after.term > before.term || keeps_vote,
        "SWEEP-2: host {host} had term {} and vote {}, and now has term {} and vote {}",
        before.term,
        before.vote,
        after.term,
        after.vote
    );
}

fn check_accepted(
    state: &SavedState,
    damage: &Damage,
    report: &Report,
    member: &SimMember,
    found: &RecoveredState,
) -> Start {
    assert!(!mixes_starts(state, damage), "LOG-9: files from different starts are accepted");
    let intact = state.log_ends[DAMAGED];
    if member.is_quarantined() {
        let errors: Vec<_> = found.rejected.iter().map(ToString::to_string).collect();
        check_names_file(damage, &errors.join("; "));
        check_vote(DAMAGED, intact.hard, found.hard);
        return Start::Quarantined;
    }
    if report.is_sound() {
        assert_eq!(report.last_index, found.last_index, "SWEEP-3: the last entry differs");
    }
    let mut loss = None;
    if found.last_index < intact.last_index || found.hard.term < intact.hard.term {
        loss = Some(excuse_loss(state, damage, found.last_index));
    }
    if loss.is_none_or(|loss| loss.excuse != Excuse::EarlierState) {
        check_vote(DAMAGED, intact.hard, found.hard);
    }
    let unreadable = member.corrupt_values();
    for value in &unreadable {
        let segment = segment_name(value.at.segment);
        let is_bad_block = matches!(damage, Damage::Block { file, .. } if *file == segment);
        assert!(is_bad_block, "LOG-9: the member starts without a value in {segment}");
    }
    match loss {
        Some(loss) => Start::Shortened(loss),
        None if unreadable.is_empty() => Start::Complete,
        None => Start::BadValues,
    }
}

/// # Panics
/// Unless an [`Excuse`] covers a start whose log ends at `last_index`.
fn excuse_loss(state: &SavedState, damage: &Damage, last_index: u64) -> SilentLoss {
    let loss = if let Damage::EarlierDirectory { moment } = damage {
        SilentLoss { excuse: Excuse::EarlierState, moment: *moment }
    } else {
        assert!(damage.file().and_then(segment_number).is_some(), "SWEEP-1: a silent loss");
        let last_idle = state.moments.iter().rposition(|moment| moment.is_idle);
        SilentLoss { excuse: Excuse::BusyEnd, moment: last_idle.expect("it has stopped before") }
    };
    let earlier = verify(&state.moments[loss.moment].image.to_disk()).expect("an intact disk");
    assert!(
        last_index >= earlier.last_index,
        "SWEEP-1: a silent loss: the log ends at entry {last_index} instead of {} or later",
        earlier.last_index
    );
    let remains = scan(&damage.apply(state)).ok().flatten().expect("the member has started");
    let entries = remains.runs.iter().flat_map(|run| &run.entries).map(|entry| entry.index);
    let newest = entries.chain(remains.checkpoints.iter().map(|head| head.index)).max();
    assert!(
        newest <= Some(last_index),
        "SWEEP-1: a silent loss: the log ends at entry {last_index}, but a file has {newest:?}"
    );
    loss
}

fn check_refused(state: &SavedState, damage: &Damage, error: &str) {
    check_names_file(damage, error);
    if matches!(damage, Damage::EarlierDirectory { .. }) {
        assert!(error.contains("an empty directory"), "LOG-9: no advice for a mixture: {error}");
    }
    let is_earlier = damage.is_from_earlier_moment(state);
    assert!(
        state.size() == 1
            || is_earlier
            || damage.hits_only_checkpoint(state)
            || damage.file() == Some(IDENTITY_FILE),
        "SWEEP-5: the member needs an operator: {error}"
    );
}

fn check_names_file(damage: &Damage, error: &str) {
    let name = match damage {
        // No other file has the name of a checkpoint.
        Damage::Deleted { file } if file.ends_with(".checkpoint") => "checkpoint",
        _ => damage.file().unwrap_or_default(),
    };
    assert!(error.contains(name), "SWEEP-1: the error does not name the damaged file: {error}");
}

/// SWEEP-4, after a start that was refused.
fn check_unchanged(state: &SavedState, damage: &Damage, before: Image, disk: &SimDisk) {
    assert!(open(disk).is_err(), "SWEEP-4: the second start is not refused");
    let after = Image::of(disk);
    if mixes_starts(state, damage) {
        assert!(before == after, "SWEEP-4: a mixture was changed");
    }
    assert!(before.data_files() == after.data_files(), "SWEEP-4: a refused start changes data");
}

/// Whether the identity is from an earlier start than another file (LOG-9).
fn mixes_starts(state: &SavedState, damage: &Damage) -> bool {
    let copy = match damage {
        Damage::EarlierFile { file, .. } => return file == IDENTITY_FILE,
        Damage::EarlierDirectory { moment } => &state.moments[*moment],
        Damage::None | Damage::Block { .. } | Damage::Deleted { .. } | Damage::Cut { .. } => {
            return false;
        }
    };
    state.image().clone().data_files().0.keys().any(|name| {
        let created = state.moments.iter().find(|moment| moment.image.0.contains_key(name));
        created.is_some_and(|created| created.incarnation > copy.incarnation)
    })
}

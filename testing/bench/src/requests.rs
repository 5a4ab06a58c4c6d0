//! `requests`: short loads, each of which measures one kind of request.
//!
//! Only one server is under load at a time. The rounds of a case alternate: etcd, Quorate, etcd,
//! Quorate.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::cases::{self, CASES, Case, Set};
use super::pair::{self, Program, Side};
use super::results::{Figures, report};
use super::rounds::{self, Length};
use super::{against, beside, busy, fill, logins, sync, watch};

const LENGTH: Length = Length { rounds: 2, round: Duration::from_millis(1_500) };
const QUICK_LENGTH: Length = Length { rounds: 1, round: Duration::from_secs(1) };
/// The time that each sync of [`Set::Slow`] takes longer.
const SYNC_DELAY: Duration = Duration::from_millis(2);

/// Cases with more than one kind of request.
const OTHERS: [(&str, &str); 5] = [
    ("watch", "puts at 500/s, sent to 100 watchers; per event"),
    ("beside", "puts at 1,000/s beside 10 clients that list 1,000 keys"),
    ("logins", "puts beside new TLS connections and logins"),
    ("busy", "puts at 5,000/s beside compactions, checkpoints and snapshots"),
    ("fill", "1 M keys of 24 B with values of 256 B: memory, disk, restart"),
];

#[derive(clap::Args, Default)]
#[command(after_help = case_list())]
pub(super) struct Requests {
    /// Measure only these cases. `put` selects all cases named `put-…`.
    cases: Vec<String>,
}

impl Requests {
    pub(super) fn measure(&self, programs: &[Program], is_quick: bool) -> Result<()> {
        for name in &self.cases {
            let is_known = all_cases().any(|(case, _)| selects(name, case));
            ensure!(is_known, "there is no case {name:?}; see cargo xtask bench requests --help");
        }
        report("sync", "disk", &sync::measure()?)?;
        let length = if is_quick { QUICK_LENGTH } else { LENGTH };
        for set in CASES.chunk_by(|left, right| left.set == right.set) {
            let cases: Vec<_> = set.iter().filter(|case| self.wants(case.name)).collect();
            if !cases.is_empty() {
                measure_set(&cases, programs, length)?;
            }
        }
        if self.wants("watch") {
            measure_in_turns("watch", &mut start(programs, 1)?, length, watch::measure)?;
        }
        if self.wants("beside") {
            let mut sides = start(programs, 1)?;
            sides.iter().try_for_each(|side| pair::fill_all(side, cases::put()))?;
            measure_in_turns("beside", &mut sides, length, beside::measure)?;
        }
        if self.wants("logins") {
            let time = length.rounds * length.round;
            measure_alone("logins", programs, |side| logins::measure(side, time))?;
        }
        if self.wants("busy") {
            measure_alone("busy", programs, |side| busy::measure(side, 2 * length.round))?;
        }
        if self.wants("fill") {
            let keys = if is_quick { 100_000 } else { 1_000_000 };
            measure_alone("fill", programs, |side| fill::measure(side, keys))?;
        }
        Ok(())
    }

    fn wants(&self, case: &str) -> bool {
        self.cases.is_empty() || self.cases.iter().any(|name| selects(name, case))
    }
}

/// Names and descriptions of all cases.
fn all_cases() -> impl Iterator<Item = (&'static str, &'static str)> {
    CASES.iter().map(|case| (case.name, case.about)).chain(OTHERS)
}

fn case_list() -> String {
    let lines = all_cases().map(|(name, about)| format!("  {name:14} {about}\n"));
    format!("Cases, in order:\n{}", lines.collect::<String>())
}

fn selects(name: &str, case: &str) -> bool {
    case.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

fn start(programs: &[Program], members: usize) -> Result<Vec<Side>> {
    programs.iter().map(|(name, program)| Side::start(name, program, members)).collect()
}

/// Measures cases of one set, which share their servers.
fn measure_set(cases: &[&Case], programs: &[Program], length: Length) -> Result<()> {
    let set = cases[0].set;
    let mut sides = start(programs, if matches!(set, Set::Three | Set::Slow) { 3 } else { 1 })?;
    if set == Set::V2 && !sides.iter().all(Side::serves_v2) {
        println!("skipping the v2 cases: etcd 3.6 has removed that API");
        return Ok(());
    }
    if set == Set::Raft {
        sides.retain(|side| !side.member.is_etcd());
    }
    for side in &mut sides {
        match set {
            Set::V3 | Set::Three => pair::fill_all(side, cases::put())?,
            Set::V2 => pair::fill_all(side, cases::v2_put())?,
            Set::Lease => {}
            Set::Slow => {
                pair::fill_all(side, cases::put())?;
                side.delay_syncs(SYNC_DELAY)?;
            }
            Set::Raft => {
                side.member.client_threads = Some(1);
                side.member.restart();
                side.member.wait_ready();
                pair::fill_all(side, cases::put())?;
            }
        }
    }
    for case in cases {
        let measure = |sides: &[Side], length| rounds::measure(sides, case, length);
        measure_in_turns(case.name, &mut sides, length, measure)?;
    }
    Ok(())
}

/// Measures a case in alternating rounds.
fn measure_in_turns(
    case: &'static str,
    sides: &mut [Side],
    length: Length,
    measure: impl Fn(&[Side], Length) -> Result<Vec<Figures>>,
) -> Result<()> {
    if sides.iter().any(|side| side.name == against::BEFORE) {
        return against::compare(case, sides, measure).context(case);
    }
    for (side, figures) in sides.iter().zip(measure(sides, length).context(case)?) {
        report(case, side.name, &figures)?;
    }
    Ok(())
}

/// Measures one server after the other, so that background work and disk writes of the first do
/// not affect the second.
fn measure_alone(
    case: &'static str,
    programs: &[Program],
    measure: impl Fn(&mut Side) -> Result<Figures>,
) -> Result<()> {
    for (name, program) in programs {
        let mut side = Side::start(name, program, 1)?;
        report(case, name, &measure(&mut side).context(case)?)?;
    }
    Ok(())
}

//! Finds the position of a wall-clock time in the log, although clocks may have been wrong. No I/O.
//!
//! Each command has two timestamps: the wall clock of the member that received it, and the cluster
//! time, which is monotonic. With correct clocks, their difference (the *offset*) is constant while
//! the cluster runs, and grows while it is down. It never shrinks. So if it does, some clock was
//! wrong: the longest consistent sequence of offsets is trusted, and the other commands are dated
//! by their cluster time.
//!
//! A clock that jumps forward and stays there looks like downtime. That cannot be decided, so a
//! time within such a jump is reported as doubtful.

use std::time::Duration;

use quorate_planted::planted;
use quorate_store::{ClusterTime, UnixMs};

/// Clock differences up to this are normal: commands wait, and members' clocks differ.
pub(crate) const TOLERANCE_MS: u64 = 2_000;

/// The timestamps of one log entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) index: u64,
    pub(crate) wall: UnixMs,
    pub(crate) time: ClusterTime,
}

/// The position of a time in a sequence.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Cut {
    /// Number of items up to that time.
    pub(crate) position: usize,
    /// The size of a clock jump that affects the position.
    pub(crate) jump: Option<Duration>,
}

/// Consecutive readings with about the same offset.
struct Run<'a> {
    readings: &'a [Reading],
    /// Rank of the offset among all that occur.
    level: usize,
}

/// Notices that a clock has shown the target time twice, in constant memory. It takes the readings
/// before a cut, of which a search has seen only some.
#[derive(Debug)]
pub(crate) struct Repetition {
    target: UnixMs,
    last: Option<Reading>,
    /// The highest offset of a clock that had passed the target by the next entry.
    passed: Option<i128>,
}

impl Repetition {
    pub(crate) fn new(target: UnixMs) -> Self {
        Self { target, last: None, passed: None }
    }

    /// Takes the next reading in the order of the log.
    pub(crate) fn add(&mut self, reading: Reading) {
        let offset = self.last.replace(reading).map(|previous| previous.offset());
        let has_passed = |offset: &i128| i128::from(reading.time.0) + offset > self.target.0.into();
        self.passed = self.passed.max(offset.filter(has_passed));
    }

    /// How far that clock was ahead of the one at the cut.
    pub(crate) fn jump(&self) -> Option<Duration> {
        let jump_ms = self.passed? - self.last?.offset();
        Cut::new(0, u64::try_from(jump_ms).ok()?).jump
    }
}

impl Reading {
    fn offset(&self) -> i128 {
        i128::from(self.wall.0) - i128::from(self.time.0)
    }
}

/// The position of `target` among readings in the order of the log.
pub(crate) fn cut(readings: &[Reading], target: UnixMs) -> Cut {
    if planted!(RestoresByOneTimestamp) {
        let earlier = readings.iter().take_while(|reading| reading.wall <= target);
        return Cut::new(earlier.count(), 0);
    }
    let offsets = trusted_offsets(readings);
    let target = i128::from(target.0);
    let date = |position: usize| i128::from(readings[position].time.0) + offsets[position];
    let first_later = (0..readings.len()).find(|position| date(*position) > target);
    let position = match first_later {
        // The trusted clock has no such time, but two consecutive readings of another one have.
        Some(0) => (1..readings.len())
            .filter(|at| readings[*at].offset() != offsets[*at])
            .find(|at| surround(readings[at - 1], readings[*at], target))
            .unwrap_or(0),
        Some(position) => position,
        None => readings.len(),
    };
    // Timestamps that put their entry on the other side of the cut.
    let errors = readings.iter().enumerate().map(|(at, reading)| {
        let wall = i128::from(reading.wall.0);
        let is_on_its_side = (at < position) == (wall <= target);
        if is_on_its_side {
            return 0;
        }
        if wall == date(at) { target - wall } else { wall - date(at) }
    });
    // Without a jump at the cut, one of its neighbours would be on the other side.
    let step = (1..readings.len()).contains(&position).then(|| {
        let step = offsets[position] - offsets[position - 1];
        let matters = date(position) - step <= target || date(position - 1) + step > target;
        if matters { step } else { 0 }
    });
    // Distrusted clocks by which the next entry towards the cut is on the other side.
    let doubts = readings.iter().enumerate().map(|(at, reading)| {
        let neighbour = if at < position {
            (at + 1).min(position - 1)
        } else {
            at.saturating_sub(1).max(position)
        };
        let is_before = i128::from(readings[neighbour].time.0) + reading.offset() <= target;
        if is_before == (at < position) { 0 } else { reading.offset() - offsets[at] }
    });
    let largest = errors.chain(step).chain(doubts).map(i128::unsigned_abs).max();
    let jump_ms = largest.map_or(0, |jump| u64::try_from(jump).unwrap_or(u64::MAX));
    Cut::new(position, jump_ms)
}

/// Whether two readings agree on the offset, and `target` is between them.
fn surround(first: Reading, second: Reading, target: i128) -> bool {
    first.offset().abs_diff(second.offset()) <= u128::from(TOLERANCE_MS)
        && (i128::from(first.wall.0)..i128::from(second.wall.0)).contains(&target)
}

/// The position of `target` among wall-clock times without cluster times: the earliest one that the
/// fewest of them contradict.
pub(crate) fn majority_cut(walls: &[UnixMs], target: UnixMs) -> Cut {
    let mut position = 0;
    let mut lead = 0_i64;
    for (at, wall) in walls.iter().enumerate() {
        lead += if *wall <= target { 1 } else { -1 };
        if lead > 0 {
            position = at + 1;
            lead = 0;
        }
    }
    let (before, after) = walls.split_at(position);
    let ahead = before.iter().map(|wall| wall.0.saturating_sub(target.0));
    // The sequence should not go back across the target.
    let mut newest = UnixMs(0);
    let behind = after.iter().map(|&wall| {
        newest = newest.max(wall);
        if wall <= target { newest.0 - wall.0 } else { 0 }
    });
    Cut::new(position, ahead.chain(behind).max().unwrap_or(0))
}

impl Cut {
    fn new(position: usize, jump_ms: u64) -> Self {
        let seconds = jump_ms.saturating_add(500) / 1_000;
        let jump = (jump_ms > TOLERANCE_MS).then(|| Duration::from_secs(seconds));
        Self { position, jump }
    }
}

/// For each reading its own offset, or that of the closest trusted one before it.
fn trusted_offsets(readings: &[Reading]) -> Vec<i128> {
    let runs = runs(readings);
    let is_trusted = consistent(&runs);
    let first = runs.iter().zip(&is_trusted).find(|(_, trusted)| **trusted);
    let mut offset = first.map_or(0, |(run, _)| run.readings[0].offset());
    let mut offsets = Vec::with_capacity(readings.len());
    for (run, is_trusted) in runs.iter().zip(is_trusted) {
        for reading in run.readings {
            if is_trusted {
                offset = reading.offset();
            }
            offsets.push(offset);
        }
    }
    offsets
}

fn runs(readings: &[Reading]) -> Vec<Run<'_>> {
    let mut offsets: Vec<_> = readings.iter().map(Reading::offset).collect();
    offsets.sort_unstable();
    let levels = offsets.chunk_by(|low, high| high - low <= i128::from(TOLERANCE_MS));
    let levels: Vec<_> = levels.map(|offsets| offsets[0]).collect();
    let level = |reading: &Reading| levels.partition_point(|low| *low <= reading.offset()) - 1;
    let runs = readings.chunk_by(|one, next| level(one) == level(next));
    runs.map(|readings| Run { readings, level: level(&readings[0]) }).collect()
}

/// The quality of a sequence of runs. Its fields are compared in this order.
#[derive(Clone, Copy, Default, Eq, Ord, PartialEq, PartialOrd)]
struct Score {
    /// One for each run, and one for each return to an earlier offset.
    points: u64,
    duration_ms: u64,
    readings: usize,
    /// `None` for the empty sequence.
    last_run: Option<usize>,
}

/// Which runs belong to the best sequence whose offsets never shrink.
fn consistent(runs: &[Run<'_>]) -> Vec<bool> {
    let levels = runs.iter().map(|run| run.level + 1).max().unwrap_or(0);
    // The best sequence that ends at each level, and a Fenwick tree for the best below a level.
    let mut at_level = vec![Score::default(); levels];
    let mut below = vec![Score::default(); levels + 1];
    let mut previous = Vec::with_capacity(runs.len());
    for (number, run) in runs.iter().enumerate() {
        let mut best = at_level[run.level];
        // A clock that returns to an earlier offset confirms it, which earns another point.
        if best.last_run.is_some() {
            best.points += 1;
        }
        let mut node = run.level;
        while node > 0 {
            best = best.max(below[node]);
            node &= node - 1;
        }
        previous.push(best.last_run);
        let first = run.readings[0];
        let last = run.readings[run.readings.len() - 1];
        let span = last.time.0.saturating_sub(first.time.0);
        let score = Score {
            points: best.points + 1,
            duration_ms: best.duration_ms.saturating_add(span),
            readings: best.readings + run.readings.len(),
            last_run: Some(number),
        };
        at_level[run.level] = score;
        let mut node = run.level + 1;
        while node <= levels {
            below[node] = below[node].max(score);
            node += node.isolate_lowest_one();
        }
    }
    let mut is_trusted = vec![false; runs.len()];
    let last = at_level.into_iter().max().and_then(|score| score.last_run);
    for number in std::iter::successors(last, |number| previous[*number]) {
        is_trusted[number] = true;
    }
    is_trusted
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    /// An entry each second. Its clock is correct (`.`), an hour ahead (`+`) or behind (`-`).
    fn readings(clocks: &str) -> Vec<Reading> {
        let reading = |(index, clock): (u64, char)| Reading {
            index,
            wall: UnixMs(index * 1_000 + HOUR * "-.+".find(clock).unwrap() as u64),
            time: ClusterTime(index * 1_000),
        };
        (0..).zip(clocks.chars()).map(reading).collect()
    }

    /// The correct time shortly before the entry at this position.
    fn before(position: usize) -> UnixMs {
        UnixMs(HOUR + position as u64 * 1_000 - 1)
    }

    #[test]
    fn a_clock_that_was_wrong_for_a_while_does_not_move_the_cut() {
        for clocks in [
            "......",
            ".+....",
            "....-.",
            ".++++++++.",
            ".--------.",
            "++....",
            "....--",
            ".+.-.+.",
            "..+-..",
        ] {
            for position in 0..=clocks.len() {
                let cut = cut(&readings(clocks), before(position));
                assert_eq!(cut.position, position, "{clocks}");
                let (earlier, later) = clocks.split_at(position);
                let is_contradicted = earlier.contains('+') || later.contains('-');
                assert_eq!(cut.jump.is_some(), is_contradicted, "{clocks} {position}");
            }
        }
    }

    #[test]
    fn a_time_within_a_lasting_forward_jump_is_doubtful() {
        for (clocks, position) in [("..++++", 4), ("----..", 2)] {
            let cut = cut(&readings(clocks), before(position));
            assert_eq!(cut.jump, Some(Duration::from_secs(3_600)), "{clocks}");
        }
        assert_eq!(cut(&readings("..++++"), before(1)), Cut::new(1, 0));
    }

    #[test]
    fn a_time_just_before_a_lasting_backward_jump_is_doubtful() {
        let cut = cut(&readings("..------"), before(2));
        assert_eq!(cut.jump, Some(Duration::from_secs(3_600)));
    }

    #[test]
    fn a_time_after_a_correction_is_found_although_the_wrong_clock_ran_longer() {
        let cut = cut(&readings("++++++..."), before(8));
        assert_eq!((cut.position, cut.jump.is_some()), (8, true));
    }

    #[test]
    fn a_time_that_a_clock_has_shown_before_it_was_set_back_is_noticed() {
        for (clocks, is_repeated) in [("......", false), ("--....", false), (".++...", true)] {
            let mut repetition = Repetition::new(before(6));
            readings(clocks).into_iter().for_each(|reading| repetition.add(reading));
            let hour = Duration::from_secs(3_600);
            assert_eq!(repetition.jump(), is_repeated.then_some(hour), "{clocks}");
        }
    }

    #[test]
    fn without_cluster_times_the_majority_decides() {
        for (clocks, position) in [(".+.....", 5), ("......-", 3), ("....", 2)] {
            let walls: Vec<_> = readings(clocks).iter().map(|reading| reading.wall).collect();
            let cut = majority_cut(&walls, before(position));
            assert_eq!(cut.position, position, "{clocks}");
            assert_eq!(cut.jump.is_some(), clocks != "....", "{clocks}");
        }
    }
}

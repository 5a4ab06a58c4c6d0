//! Sorts sources into timelines.
//!
//! Two sources belong to different timelines if their cluster ids differ, or if they cannot both be
//! right about what was committed. That happens after disks were rolled back, or after a cluster
//! was created twice with one id. Sources in which members have started belong to one timeline only
//! with a proof. A source from before the fork belongs to both sides, and so does the part of any
//! other one that precedes the fork.
//!
//! A member frees its log, so its own files may not show a fork. So the result is checked, too: a
//! source that two timelines claim becomes a timeline of its own if their logs diverge within what
//! it has committed. A fork that no two logs show, nor a state, is missed (docs/rescue.md).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_log::Run;
use quorate_planted::planted;
use quorate_store::Ownership;

use crate::WriteError;
use crate::rebuild::{Rebuilt, Replay};
use crate::source::{Mark, Source, is_in_run};

/// The sources of one timeline.
pub(crate) struct FoundTimeline {
    /// The name of one of its sources, by which the operator chooses it.
    pub(crate) name: String,
    /// The position of the source with its newest entry. No earlier timeline has it.
    pub(crate) newest: usize,
    /// The positions of all its sources, in ascending order.
    pub(crate) sources: Vec<usize>,
    /// `None` if it has no checkpoint, or is optional and was not asked for.
    pub(crate) rebuilt: Option<Rebuilt>,
    /// The operator need not choose between it and another one.
    pub(crate) is_optional: bool,
}

/// Finds all timelines, newest first. Rebuilds those that are not optional, or have the source with
/// the name `chosen`.
pub(crate) fn timelines(
    sources: &[Source],
    chosen: Option<&str>,
) -> Result<Vec<FoundTimeline>, WriteError> {
    let pairs = (0..sources.len()).flat_map(|one| (0..sources.len()).map(move |two| (one, two)));
    let is_fork = |(one, two): &(usize, usize)| contradicts(&sources[*one], &sources[*two]);
    let mut forks: BTreeSet<_> = pairs.filter(|(one, two)| one != two).filter(is_fork).collect();
    loop {
        forks.extend(inherited_forks(sources, &forks));
        let mut timelines = group(sources, &forks);
        let count = forks.len();
        let are_all_optional = timelines.iter().all(|timeline| timeline.is_optional);
        for timeline in &mut timelines {
            timeline.is_optional &= !are_all_optional;
            let is_chosen = timeline.sources.iter().any(|at| Some(&*sources[*at].name) == chosen);
            if is_chosen || !timeline.is_optional {
                timeline.rebuilt = Replay::new(sources, &timeline.sources).best()?;
                forks.extend(timeline.contradictions(sources));
            }
        }
        if forks.len() == count {
            forks.extend(unproven_sides(sources, &forks, &timelines));
        }
        if forks.len() == count {
            return Ok(timelines);
        }
    }
}

/// The forks that a source's own log no longer shows, because it has freed that part. Another
/// source still has it, and shares a later command with the first one.
fn inherited_forks(sources: &[Source], forks: &BTreeSet<(usize, usize)>) -> Vec<(usize, usize)> {
    let mut inherited = Vec::new();
    for (witness, other) in forks.iter().flat_map(|&(one, two)| [(one, two), (two, one)]) {
        if !is_same_cluster(&sources[witness], &sources[other]) {
            continue;
        }
        for (position, source) in sources.iter().enumerate() {
            let continues_witness = |run| continues(run, &sources[witness], &sources[other]);
            if position != witness && position != other && source.runs.iter().any(continues_witness)
            {
                inherited.push((position, other));
            }
        }
    }
    inherited
}

/// Whether a run has committed a part of the log of `witness` that `other` contradicts.
fn continues(run: &Run, witness: &Source, other: &Source) -> bool {
    // The other side may have replaced the entries that the run has not committed.
    let past = witness.common_past(|entry| is_in_run(entry, run));
    past.is_some_and(|past| logs_diverge(&past.up_to(run.commit), other))
}

/// Separates a source from both sides of a fork if it counts for both, although it has committed
/// entries after the fork. Nothing shows its side then, and its data must not reach the wrong one.
fn unproven_sides(
    sources: &[Source],
    forks: &BTreeSet<(usize, usize)>,
    timelines: &[FoundTimeline],
) -> Vec<(usize, usize)> {
    let mut separations = Vec::new();
    for (position, source) in sources.iter().enumerate() {
        let claimants: Vec<_> =
            timelines.iter().filter(|timeline| timeline.sources.contains(&position)).collect();
        // Nobody uses the data of a timeline that was given up.
        if claimants.iter().all(|timeline| timeline.is_optional && timeline.rebuilt.is_none()) {
            continue;
        }
        let companions: BTreeSet<_> =
            claimants.iter().flat_map(|timeline| &timeline.sources).collect();
        let index = source.commit_index();
        for &(one, two) in forks {
            if companions.contains(&one)
                && companions.contains(&two)
                && ![one, two].contains(&position)
                && is_same_cluster(&sources[one], &sources[two])
                && logs_diverge(&sources[one].up_to(index), &sources[two].up_to(index))
            {
                separations.extend([(position, one), (position, two)]);
            }
        }
    }
    separations
}

fn group(sources: &[Source], forks: &BTreeSet<(usize, usize)>) -> Vec<FoundTimeline> {
    let mut order: Vec<_> = (0..sources.len()).collect();
    order.sort_by_key(|at| Reverse(sources[*at].tip()));
    let mut timelines: Vec<FoundTimeline> = Vec::new();
    for newest in order.iter().copied() {
        if timelines.iter().any(|timeline| timeline.sources.contains(&newest)) {
            continue;
        }
        let mut group = vec![newest];
        for next in order.iter().copied().filter(|next| *next != newest) {
            let is_fork = |at: &usize| forks.contains(&(*at, next)) || forks.contains(&(next, *at));
            if !group.iter().any(is_fork) {
                group.push(next);
            }
        }
        group.sort_unstable();
        let is_optional = group.iter().all(|at| sources[*at].is_optional)
            || has_no_writes_after_rescue(sources, &group);
        let name = String::new();
        timelines.push(FoundTimeline { name, newest, sources: group, rebuilt: None, is_optional });
    }
    for position in 0..timelines.len() {
        timelines[position].name = name(sources, &timelines, &timelines[position]);
    }
    timelines
}

/// Whether a finished rescue has read all entries of these sources. A member that it missed, and
/// that has only returned since, then leaves nothing to choose.
fn has_no_writes_after_rescue(sources: &[Source], group: &[usize]) -> bool {
    let group = || group.iter().map(|position| &sources[*position]);
    let Some(rescued_tip) = group().filter_map(|source| source.rescued_up_to).max() else {
        return false;
    };
    group().all(|source| source.tip() <= rescued_tip && source.tip().1 <= rescued_tip.1)
}

/// Names a timeline after the first source that no other timeline has. Which source is the newest
/// changes with each write, but the name must last from the plan to `--apply`.
fn name(sources: &[Source], timelines: &[FoundTimeline], timeline: &FoundTimeline) -> String {
    let is_shared = |position: &usize| {
        timelines.iter().filter(|other| other.sources.contains(position)).count() > 1
    };
    let exclusive = timeline.sources.iter().copied().filter(|position| !is_shared(position));
    let first = exclusive.min_by_key(|position| (sources[*position].is_optional, *position));
    sources[first.unwrap_or(timeline.newest)].name.clone()
}

impl FoundTimeline {
    /// The forks that only its state reveals, because the logs of the sources do not overlap.
    fn contradictions(&self, sources: &[Source]) -> Vec<(usize, usize)> {
        let Some(Rebuilt { state_machine, values, .. }) = &self.rebuilt else {
            return Vec::new();
        };
        if planted!(MergesForks) {
            return Vec::new();
        }
        let foreign = self.sources.iter().copied().filter(|at| {
            let summary = &sources[*at].summary;
            let ownership =
                state_machine.ancestry().epochs.ownership(summary.ancestry.epochs.last());
            summary.applied <= state_machine.applied().0
                && (ownership == Ownership::Foreign
                    || summary.writes.are_missing_from(state_machine.store()))
        });
        let pairs =
            foreign.map(|at| (at, if at == values.base { self.newest } else { values.base }));
        pairs.filter(|(one, two)| one != two).collect()
    }

    /// Its newest entry that is known to be committed.
    pub(crate) fn committed(&self, sources: &[Source]) -> Mark {
        self.sources.iter().map(|at| sources[*at].committed()).max().unwrap_or_default()
    }

    /// The part of a directory of another timeline that precedes the fork.
    pub(crate) fn common_past(&self, sources: &[Source], other: &Source) -> Option<Source> {
        if other.backup.is_some() {
            return None;
        }
        other.common_past(|entry| self.sources.iter().any(|at| sources[*at].has(entry)))
    }

    /// Whether the rebuilt state has everything that its sources show.
    pub(crate) fn is_complete(&self, sources: &[Source]) -> bool {
        let rebuilt = self.rebuilt.as_ref();
        let tip = self.sources.iter().map(|at| sources[*at].tip()).max().unwrap_or_default();
        rebuilt.is_some_and(|rebuilt| rebuilt.mark() >= tip && rebuilt.lost_values.is_empty())
    }
}

/// Whether `other` cannot belong to the timeline in which the entries of `one` were committed.
fn contradicts(one: &Source, other: &Source) -> bool {
    if !is_same_cluster(one, other) {
        return true;
    }
    if planted!(MergesForks) {
        return false;
    }
    // A cluster never changes its record of a member's directory.
    let has_other_directory = one.summary.members.iter().any(|member| {
        let same = other.summary.members.iter().filter(|theirs| theirs.id == member.id);
        let mut ids = same.map(|theirs| [theirs.storage.directory, member.storage.directory]);
        ids.any(|[theirs, ours]| theirs != ours && theirs.min(ours) != 0)
    });
    has_other_directory || logs_contradict(one, other)
}

fn logs_diverge(one: &Source, other: &Source) -> bool {
    logs_contradict(one, other) || logs_contradict(other, one)
}

/// Whether the log of `other` cannot precede or continue the committed entries of `one`.
fn logs_contradict(one: &Source, other: &Source) -> bool {
    let has_other_entry = one.runs.iter().any(|run| other.runs.iter().any(|two| differ(run, two)));
    // Terms never fall along a log, and a later leader has all committed entries.
    let (term, index) = one.committed();
    let excludes = |(other_term, other_index): Mark| {
        other_index <= index && other_term > term || other_index >= index && other_term < term
    };
    let at_index = other.runs.last().and_then(|run| run.get(index));
    let lacks_committed = excludes(other.committed())
        || other.tip() > one.tip()
            && (excludes(other.tip()) || at_index.is_some_and(|entry| entry.term != term));
    has_other_entry || (index > 0 && lacks_committed)
}

/// Whether two sources belong to the same cluster. That needs a proof: equal settings give equal
/// ids, and the logs of different clusters need not contradict each other.
pub(crate) fn is_same_cluster(one: &Source, other: &Source) -> bool {
    let Some((one_id, other_id)) = one.cluster.zip(other.cluster) else {
        if planted!(GuessesCluster) {
            return true;
        }
        return one.is_related(other);
    };
    // A backup shows its members only once it is downloaded, which happens before its data is used.
    let fits_any = |source: &Source| source.is_blank() || source.needs_download();
    one_id == other_id && (fits_any(one) || fits_any(other) || one.is_related(other))
}

/// Whether two runs have different entries with one term, or different committed ones.
fn differ(one: &Run, other: &Run) -> bool {
    let mut pairs = one.entries.iter().filter_map(|ours| Some((ours, other.get(ours.index)?)));
    pairs.any(|(ours, theirs)| {
        if ours.term == theirs.term {
            (ours.len, ours.crc) != (theirs.len, theirs.crc)
        } else {
            ours.index <= one.commit.min(other.commit)
        }
    })
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use quorate_log::{DirectoryId, EntryAt, Files, FoundEntry, MemoryDisk};

    use super::*;

    /// The first index at which the two sides differ.
    const FORK: u64 = 5;
    const LAST: u64 = 9;

    /// What is left of a log of one side. Both sides use the same term, which hides most.
    fn source(side: u8, indexes: RangeInclusive<u64>, commit: u64) -> Source {
        let mut entries = Vec::new();
        for index in indexes.clone() {
            let command = [index as u8, if index < FORK { 0 } else { side }];
            entries.push(FoundEntry::new(index, 2, EntryAt::default(), &command));
        }
        let name = format!("side {side}, {indexes:?}, committed up to {commit}");
        let mut source = Source::new(name, Files::of(MemoryDisk::default()), DirectoryId([1; 16]));
        source.cluster = Some(1);
        source.runs = vec![Run { entries, commit }];
        source
    }

    /// Two sources show the fork. Tries every part of the log for a third one.
    #[test]
    fn a_source_after_a_fork_never_joins_the_other_side() {
        for witness_end in FORK..=LAST {
            for first in 3..=LAST {
                for last in first..=LAST {
                    for commit in (first - 1)..=last {
                        let witness = source(1, 3..=witness_end, witness_end);
                        check_sides([
                            witness,
                            source(2, 3..=FORK, FORK),
                            source(1, first..=last, commit),
                        ]);
                    }
                }
            }
        }
    }

    fn check_sides(sources: [Source; 3]) {
        let [witness, _, third] = &sources;
        let found = timelines(&sources, None).unwrap();
        let joins = |position| {
            found.iter().any(|one| one.sources.contains(&2) && one.sources.contains(&position))
        };
        let case = format!("{} beside {}", third.name, witness.name);
        assert_eq!(joins(1), third.tip().1 < FORK, "{case}");
        assert_eq!(joins(0), third.commands().any(|entry| witness.has(entry)), "{case}");
    }

    #[test]
    fn a_replaced_entry_does_not_tie_a_source_to_the_side_that_committed_it() {
        let mut third = source(1, 3..=FORK, FORK - 1);
        let mut other = source(2, FORK..=LAST, LAST);
        for entry in &mut other.runs[0].entries {
            entry.term += 1;
        }
        let entries = other.runs[0].entries[2..].to_vec();
        third.runs.push(Run { entries, commit: LAST });
        let found = timelines(&[source(1, 3..=FORK, FORK), other, third], None).unwrap();
        let groups: Vec<_> = found.into_iter().map(|timeline| timeline.sources).collect();
        assert_eq!(groups, [vec![1, 2], vec![0]]);
    }
}

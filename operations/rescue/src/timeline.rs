//! Sorts sources into timelines.
//!
//! A timeline is the log of its newest source. An older source belongs to it only with a proof that
//! this log has all of its committed commands: [`Ancestry::compare`] says so, or else the two logs
//! share the last of these commands. So a source from before a fork belongs to both sides. Without
//! a proof, a source is a timeline of its own, and the operator chooses (RESCUE-2).
//!
//! Logs that overlap are compared entry by entry, too: copies of a leader's memory share an epoch.

use std::cmp::Reverse;

use quorate_log::Run;
use quorate_planted::planted;
use quorate_store::Comparison::{Equal, Prefix, Unknown};
use quorate_store::command::CONVERTED_FORMAT;
use quorate_store::{Ancestry, Command};

use crate::WriteError;
use crate::rebuild::{Rebuilt, Replay, Segments};
use crate::source::{Mark, Source, Summary, committed_entries, is_among};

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
    let timelines = group(sources, chosen, GivenUp::Optional)?;
    if timelines.iter().all(|timeline| timeline.is_optional) {
        drop(timelines);
        return group(sources, chosen, GivenUp::Offered);
    }
    Ok(timelines)
}

/// What becomes of a timeline that the operator has given up before.
#[derive(Clone, Copy, Eq, PartialEq)]
enum GivenUp {
    Optional,
    /// There is no other kind of timeline.
    Offered,
}

fn group(
    sources: &[Source],
    chosen: Option<&str>,
    given_up: GivenUp,
) -> Result<Vec<FoundTimeline>, WriteError> {
    let mut order: Vec<_> = (0..sources.len()).collect();
    order.sort_by_key(|at| Reverse(sources[*at].tip()));
    let mut timelines: Vec<FoundTimeline> = Vec::new();
    for newest in order.iter().copied() {
        if timelines.iter().any(|timeline| timeline.sources.contains(&newest)) {
            continue;
        }
        let mut group = vec![newest];
        for next in order.iter().copied() {
            if next != newest && belongs(&sources[next], sources, &group) {
                group.push(next);
            }
        }
        group.sort_unstable();
        let is_given_up = group.iter().all(|at| sources[*at].is_optional)
            || has_no_writes_after_rescue(sources, &group);
        let is_optional = is_given_up && given_up == GivenUp::Optional;
        let is_chosen = group.iter().any(|at| Some(&*sources[*at].name) == chosen);
        let name = String::new();
        let mut timeline =
            FoundTimeline { name, newest, sources: group, rebuilt: None, is_optional };
        if is_chosen || !is_optional {
            timeline.rebuild(sources)?;
        }
        timelines.push(timeline);
    }
    for position in 0..timelines.len() {
        timelines[position].name = name(sources, &timelines, &timelines[position]);
    }
    Ok(timelines)
}

/// Whether a source belongs to the timeline of a group, which begins with its newest source.
fn belongs(source: &Source, sources: &[Source], group: &[usize]) -> bool {
    let newest = &sources[group[0]];
    let members: Vec<_> = group.iter().map(|position| &sources[*position]).collect();
    if source.tip() > newest.tip() {
        return false;
    }
    if planted!(MergesForks) {
        return is_same_cluster(source, newest);
    }
    if planted!(GuessesCluster) && source.cluster.and(newest.cluster).is_none() {
        return !logs_differ(source, newest);
    }
    if members.iter().any(|member| contradicts(source, member)) {
        return false;
    }
    match source.last_committed_command() {
        None => members.iter().any(|member| is_same_cluster(source, member)),
        Some(last) => {
            is_prefix_by_epochs(source, last, &members) || is_prefix_by_logs(source, last, &members)
        }
    }
}

/// Whether the epochs of a member prove that it has the commands of `source` up to `last`.
fn is_prefix_by_epochs(source: &Source, last: Mark, members: &[&Source]) -> bool {
    let (_, index) = last;
    let ours = source.pasts().into_iter().find(|past| past.epochs.last().last_index == index);
    let mut theirs = members.iter().flat_map(|member| member.pasts());
    ours.is_some_and(|ours| theirs.any(|past| matches!(ours.compare(past), Equal | Prefix)))
}

/// Whether the log of a member has the command `last` of `source`, or a later one. A command has a
/// request id and a time, so two logs that share it also share all before it.
fn is_prefix_by_logs(source: &Source, last: Mark, members: &[&Source]) -> bool {
    let (term, index) = last;
    let mut commands: Vec<_> = source.comparable_runs().flat_map(|run| &run.entries).collect();
    commands.retain(|entry| entry.len > 0 && entry.term >= term && entry.index >= index);
    let runs = members.iter().flat_map(|member| member.comparable_runs());
    // The uncommitted entries of all but the newest member may have been replaced.
    let mut logs = runs.map(committed_entries).chain([members[0].tail()]);
    logs.any(|log| commands.iter().any(|command| is_among(command, log)))
}

/// Whether two sources cannot both be right about what was committed.
fn contradicts(one: &Source, other: &Source) -> bool {
    for ours in one.pasts() {
        if other.pasts().iter().any(|theirs| ours.compare(theirs).is_conflict()) {
            return true;
        }
    }
    one.cluster.zip(other.cluster).is_some_and(|(one, other)| one != other)
        || logs_differ(one, other)
}

/// Extends the past of a directory's own state by the committed entries that no replay has reached.
pub(crate) fn committed_past(source: &Source) -> Result<Ancestry, WriteError> {
    let mut past = source.summary.ancestry.clone();
    let mut segments = Segments::new(std::slice::from_ref(source), 0);
    let mut previous_index = source.summary.applied;
    // A term whose first command may be in a hole gets no epoch.
    let mut unknown_term = None;
    let committed = source.runs.iter().flat_map(committed_entries);
    for found in committed.filter(|entry| entry.index > source.summary.applied) {
        let Some(entry) = segments.entry(0, found)? else { continue };
        if entry.index != previous_index + 1 && entry.term != past.epochs.last().term {
            past = Ancestry::default();
            unknown_term = (found.len > 0).then_some(entry.term);
        }
        let has_epoch = Command::format_of(&entry.data).is_some_and(|one| one != CONVERTED_FORMAT);
        if has_epoch && unknown_term != Some(entry.term) {
            past.epochs.append(entry.index, entry.term, &entry.data);
        }
        previous_index = entry.index;
    }
    Ok(past)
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
    /// Replays its log, without the sources that turn out to be from a copied leader.
    fn rebuild(&mut self, sources: &[Source]) -> Result<(), WriteError> {
        self.rebuilt = Replay::new(sources, &self.sources).best()?;
        let Some(foreign) = self.find_foreign_source(sources) else { return Ok(()) };
        self.sources.retain(|position| *position != foreign);
        self.rebuilt = None;
        self.rebuild(sources)
    }

    /// A source whose last write the rebuilt state lacks, or the source of that state's checkpoint
    /// if the write is the newest source's. Only this test detects a copy of a leader's memory
    /// whose log does not overlap.
    fn find_foreign_source(&self, sources: &[Source]) -> Option<usize> {
        let Rebuilt { state_machine, values, .. } = self.rebuilt.as_ref()?;
        let position = self.sources.iter().copied().find(|position| {
            let Summary { applied, newest_write, .. } = sources[*position].summary;
            applied <= state_machine.applied().0
                && newest_write.is_some_and(|write| state_machine.store().lacks_write(write))
        })?;
        let foreign = if position == self.newest { values.base } else { position };
        (foreign != self.newest).then_some(foreign)
    }

    /// Whether only the lack of a proof keeps it apart from a newer timeline.
    pub(crate) fn may_precede(&self, newer: &Self, sources: &[Source]) -> bool {
        let ours = &sources[self.newest];
        let theirs = &sources[newer.newest];
        is_same_cluster(ours, theirs)
            && ours.past.compare(&theirs.past) == Unknown
            && newer.sources.iter().all(|at| !contradicts(ours, &sources[*at]))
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

/// Whether two sources belong to the same cluster. That needs a proof: equal settings give equal
/// ids, and the logs of different clusters need not contradict each other.
pub(crate) fn is_same_cluster(one: &Source, other: &Source) -> bool {
    let Some((one_id, other_id)) = one.cluster.zip(other.cluster) else {
        return one.is_related(other);
    };
    // A backup shows its members only once it is downloaded, which happens before its data is used.
    let fits_any = |source: &Source| source.is_blank() || source.needs_download();
    one_id == other_id && (fits_any(one) || fits_any(other) || one.is_related(other))
}

fn logs_differ(one: &Source, other: &Source) -> bool {
    one.comparable_runs().any(|ours| other.comparable_runs().any(|theirs| differ(ours, theirs)))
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
mod tests;

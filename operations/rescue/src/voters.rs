//! Compares the voters of a timeline with the servers that have responded: which are missing, and
//! whether the others can recover by themselves.

use std::collections::BTreeSet;

use quorate_store::{MemberInfo, Role};

use crate::rebuild::Rebuilt;
use crate::server::Activity;
use crate::source::Source;
use crate::survey::{Survey, Survivor};
use crate::timeline::FoundTimeline;

/// The voters of one timeline.
pub(crate) struct Voters<'a> {
    survey: &'a Survey,
    timeline: &'a FoundTimeline,
    /// The voters after its last entry, which may not be committed.
    members: Vec<MemberInfo>,
}

impl<'a> Voters<'a> {
    pub(crate) fn of(survey: &'a Survey, timeline: &'a FoundTimeline, rebuilt: &Rebuilt) -> Self {
        Self { survey, timeline, members: rebuilt.voters() }
    }

    /// A snapshot has no voters.
    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// What shows that Raft can recover the timeline by itself, if anything does (RESCUE-3).
    pub(crate) fn proof_of_quorum(&self) -> Option<String> {
        for (server, _) in self.intact_servers() {
            if server.server.activity == Activity::Working {
                return Some(format!("{} has a leader", server.server.name));
            }
        }
        let intact_voters = self.intact_voters();
        let intact_ids: BTreeSet<_> = intact_voters.iter().map(|source| source.member).collect();
        if intact_ids.len() <= self.members.len() / 2 {
            return None;
        }
        // Disks that were all rolled back are a quorum, too, but lack committed entries.
        let committed = self.timeline.committed(&self.survey.sources);
        if intact_voters.iter().all(|source| source.tip() < committed) {
            return None;
        }
        // An election needs the voters that are known to be committed, even if later entries change
        // them.
        let newest = intact_voters.iter().max_by_key(|source| source.summary.applied);
        let committed_members = &newest.expect("a majority is not empty").summary.members;
        let electors = committed_members.iter().filter(|member| member.role == Role::Voter);
        let (present, absent): (Vec<_>, Vec<&MemberInfo>) =
            electors.partition(|member| intact_ids.contains(&Some(member.id)));
        if !absent.is_empty() && present.len() <= absent.len() {
            return None;
        }
        Some(format!("{} of its {} voters have intact data", intact_ids.len(), self.members.len()))
    }

    /// Whether this server can be a member of the timeline with its files.
    pub(crate) fn has_local_server(&self) -> bool {
        self.intact_servers().any(|(server, _)| std::ptr::eq(server, self.survey.local()))
    }

    /// Whether this server is a member, and the timeline's only voter is intact.
    pub(crate) fn is_only_voter_intact(&self) -> bool {
        self.has_local_server() && self.members.len() == 1 && !self.intact_voters().is_empty()
    }

    /// The voters whose own data directory no server has shown.
    pub(crate) fn missing(&self) -> Vec<MemberInfo> {
        self.members.iter().filter(|voter| !self.has_directory(voter)).cloned().collect()
    }

    fn has_directory(&self, voter: &MemberInfo) -> bool {
        // A voter that has never started has no directory on record.
        if voter.storage.directory == 0 {
            return self.servers().any(|(_, source)| is_directory_of(source, voter));
        }
        // The directory may have another timeline by now, or may have been moved aside.
        let servers = self.survey.servers.iter();
        let mut positions = servers.flat_map(|server| server.source.iter().chain(&server.moved));
        positions.any(|position| is_directory_of(&self.survey.sources[*position], voter))
    }

    /// The servers whose current directories belong to the timeline.
    fn servers(&self) -> impl Iterator<Item = (&'a Survivor, &'a Source)> {
        let Self { survey, timeline, .. } = *self;
        survey.servers.iter().filter_map(move |server| {
            let position = server.source.filter(|position| timeline.sources.contains(position))?;
            Some((server, &survey.sources[position]))
        })
    }

    fn intact_servers(&self) -> impl Iterator<Item = (&'a Survivor, &'a Source)> {
        self.servers().filter(|(server, _)| server.is_intact)
    }

    fn intact_voters(&self) -> Vec<&'a Source> {
        let sources = self.intact_servers().map(|(_, source)| source);
        let is_voter =
            |source: &&Source| self.members.iter().any(|voter| is_directory_of(source, voter));
        sources.filter(is_voter).collect()
    }
}

/// Whether a source is the directory with which this member may run.
fn is_directory_of(source: &Source, member: &MemberInfo) -> bool {
    source.member == Some(member.id) && [0, source.storage()].contains(&member.storage.directory)
}

/// The name by which the operator confirms that a member is lost.
pub(crate) fn member_name(member: &MemberInfo) -> String {
    if member.has_started() { member.name.clone() } else { format!("{:x}", member.id) }
}

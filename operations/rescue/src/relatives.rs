//! Finds the servers that a rescue may stop (RESCUE-6).
//!
//! These are the servers of this server's cluster, of the chosen one, and of their predecessors and
//! successors. Only random numbers prove such a relation:
//!
//! - Two sources of one cluster know the same directory, or have the same command.
//! - A fence names the cluster that succeeds its directory's, and a rescue draws that id at random.
//!
//! A shared backup location, join secret or address proves nothing, because settings get copied.
//! Neither does any other cluster id, because equal settings give equal ids.
//!
//! Data gets copied, too. So a relative may stop only if it is also a *neighbour*: this server's
//! settings lead to it, or to a member of a cluster that it belongs to.

use std::collections::BTreeSet;

use quorate_planted::planted;
use quorate_store::{MemberInfo, Timeline};

use crate::source::Source;
use crate::survey::{Settings, Survey, Survivor};
use crate::timeline::FoundTimeline;

/// The sources that are related to this server or to the chosen timeline.
pub(crate) struct Relatives<'a> {
    survey: &'a Survey,
    /// Their positions.
    sources: BTreeSet<usize>,
    /// The ids of the clusters that rescues have created from them, or have begun to create.
    successors: BTreeSet<u64>,
}

impl<'a> Relatives<'a> {
    pub(crate) fn of(survey: &'a Survey, chosen: &FoundTimeline) -> Self {
        let local = survey.local();
        let mut relatives = Self {
            survey,
            sources: [chosen.newest].into_iter().chain(local.source).collect(),
            successors: local.fence.iter().map(|fence| fence.successor).collect(),
        };
        // A restore on a new server takes the place of the cluster in its backup location.
        let is_used =
            local.source.is_some_and(|at| survey.sources[at].summary.ancestry.client_writes > 0);
        if survey.restore_source.is_some() && !is_used {
            let positions = 0..survey.sources.len();
            relatives.sources.extend(positions.filter(|at| survey.sources[*at].backup.is_some()));
        }
        // So does a restore of an unrelated cluster's timeline from there.
        if let Some(point) = &survey.restored_point {
            for (position, source) in survey.sources.iter().enumerate() {
                let id = source.timeline().map(|timeline| timeline.id);
                if source.backup.is_some() && id == Some(point.timeline) {
                    relatives.sources.insert(position);
                }
            }
        }
        // A corrupt fence names no cluster.
        relatives.successors.remove(&0);
        while relatives.grow() {}
        relatives
    }

    /// Adds what is directly related to the relatives so far. Returns whether there was any.
    fn grow(&mut self) -> bool {
        let count = self.sources.len() + self.successors.len();
        let Survey { sources, fences, .. } = self.survey;
        // A rescue that has left its cluster running has only made a copy of it, such as staging.
        for (position, fence) in fences.iter().filter(|(_, fence)| fence.last_entry.is_some()) {
            let is_on_relative = position.is_some_and(|position| self.sources.contains(&position));
            let names_relative =
                self.sources.iter().any(|at| sources[*at].cluster == Some(fence.successor));
            if is_on_relative || names_relative {
                self.successors.insert(fence.successor);
            }
            if self.successors.contains(&fence.successor) {
                self.sources.extend(*position);
            }
        }
        for (position, source) in sources.iter().enumerate() {
            if self.sources.contains(&position) {
                continue;
            }
            let is_successor = source.cluster.is_some_and(|id| self.successors.contains(&id));
            if is_successor || self.sources.iter().any(|at| sources[*at].is_related(source)) {
                self.sources.insert(position);
            }
        }
        self.sources.len() + self.successors.len() > count
    }

    /// Only its newest source counts. Another one may have so little data that it fits into the
    /// timelines of several clusters with one id.
    pub(crate) fn has_timeline(&self, timeline: &FoundTimeline) -> bool {
        self.sources.contains(&timeline.newest)
    }

    /// Whether the server's current directory is related. Those that it has moved aside do not
    /// count: it may have joined any cluster since.
    pub(crate) fn has_server(&self, server: &Survivor) -> bool {
        if planted!(StopsUnrelatedServers) {
            return true;
        }
        if std::ptr::eq(server, self.survey.local()) {
            return true;
        }
        if server.source.is_some_and(|position| self.sources.contains(&position)) {
            return true;
        }
        // The directory may be too damaged, or too new, to be a source.
        if server.fence.as_ref().is_some_and(|fence| self.successors.contains(&fence.successor)) {
            return true;
        }
        if self.members().any(|(_, member)| Some(member.storage.directory) == server.directory) {
            return true;
        }
        self.is_unstarted_member(server)
    }

    /// Whether a related cluster would admit the server as a member that has never started. Its ids
    /// are then all that can be compared, and no client has written to it.
    fn is_unstarted_member(&self, server: &Survivor) -> bool {
        if server.source.is_some_and(|position| !self.survey.sources[position].is_blank()) {
            return false;
        }
        let Some(identity) = &server.identity else {
            return false;
        };
        self.members().any(|(cluster, member)| {
            cluster == Some(identity.cluster)
                && member.id == identity.member
                && member.storage.directory == 0
        })
    }

    /// A related server that is no neighbour of this one, or has the original of its directory.
    pub(crate) fn distant_server(&self, urls: &BTreeSet<&String>) -> Option<&'a Survivor> {
        if planted!(StopsDistantServers) {
            return None;
        }
        let survey = self.survey;
        let local_directory = survey.local().directory;
        let is_distant = |(position, server): &(usize, &Survivor)| {
            urls.iter().all(|url| survey.server_at(url) != Some(*position))
                || local_directory.is_some() && server.directory == local_directory
        };
        let others = survey.servers.iter().enumerate().skip(1);
        let mut distant = others.filter(is_distant).map(|(_, server)| server);
        distant.find(|server| server.has_files && self.has_server(server))
    }

    /// Their timelines, each with its clients' writes. The source of a restore is only read, so its
    /// timeline is not among them (FOLDER-7).
    pub(crate) fn timelines(&self) -> Vec<(&'a Timeline, u64)> {
        let mut timelines = Vec::new();
        for position in &self.sources {
            let source = &self.survey.sources[*position];
            if let Some(timeline) = source.timeline()
                && self.survey.restore_source != Some(*position)
            {
                timelines.push((timeline, source.summary.ancestry.client_writes));
            }
        }
        timelines
    }

    fn sources(&self) -> impl Iterator<Item = &'a Source> {
        let survey = self.survey;
        self.sources.iter().map(move |position| &survey.sources[*position])
    }

    /// The members that the relatives know, each with the id of its cluster.
    fn members(&self) -> impl Iterator<Item = (Option<u64>, &'a MemberInfo)> {
        self.sources()
            .flat_map(|source| source.summary.members.iter().map(|one| (source.cluster, one)))
    }
}

/// The peer URLs of this server and in its settings, and those of all members of each cluster that
/// has one of them. Its own files are no evidence: they may be a copy.
pub(crate) fn neighbour_urls<'a>(
    survey: &'a Survey,
    settings: &'a Settings,
) -> BTreeSet<&'a String> {
    let urls_of = |source: &'a Source| source.summary.members.iter().flat_map(|one| &one.peer_urls);
    let mut urls: BTreeSet<_> = settings.peer_urls.iter().chain(&settings.other_urls).collect();
    // A directory that was moved aside shows only where its server used to belong.
    let is_moved = |at: &usize| survey.servers.iter().any(|server| server.moved.contains(at));
    let positions = (0..survey.sources.len()).filter(|position| !is_moved(position));
    let sources: Vec<_> = positions.map(|position| &survey.sources[position]).collect();
    loop {
        let count = urls.len();
        // A server may respond at several URLs, such as a name and an IP address.
        let known = urls.iter().filter_map(|url| survey.server_at(url));
        let servers: BTreeSet<_> = known.chain([0]).collect();
        let is_alias =
            |url: &&String| survey.server_at(url).is_some_and(|at| servers.contains(&at));
        urls.extend(survey.contacts.keys().filter(is_alias));
        for source in &sources {
            if urls_of(source).any(|url| urls.contains(url)) {
                urls.extend(urls_of(source));
            }
        }
        if urls.len() == count {
            return urls;
        }
    }
}

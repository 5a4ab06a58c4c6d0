//! Decides which servers stop, and which voters are missing (RESCUE-4, RESCUE-6).

use std::collections::BTreeSet;

use quorate_store::MemberInfo;

use super::Planner;
use crate::server::Activity;
use crate::survey::Mode;
use crate::voters::{Voters, member_name};

/// What a rescue means for the servers of all related timelines.
#[derive(Default)]
pub(super) struct Servers {
    /// The positions of those that must stop.
    pub(super) stopping: Vec<usize>,
    /// The names of those that stop although they have a leader.
    pub(super) working: Vec<String>,
    /// The ids of the timelines of those that stop.
    pub(super) ending_timelines: BTreeSet<String>,
    /// The positions of those that have data, and keep running.
    pub(super) separate: Vec<usize>,
    /// The voters whose data no server has shown.
    pub(super) missing_voters: Vec<MemberInfo>,
}

impl Planner<'_> {
    /// If the old cluster keeps running, only this server stops.
    pub(super) fn servers(&self, leaves_cluster_running: bool) -> Servers {
        let mut servers = Servers { missing_voters: self.missing_voters(), ..Servers::default() };
        for (position, server) in self.survey.servers.iter().enumerate() {
            if !server.has_files {
                continue;
            }
            let is_local = position == 0;
            if !self.relatives.has_server(server) || leaves_cluster_running && !is_local {
                if server.source.is_some() {
                    servers.separate.push(position);
                }
                continue;
            }
            // The older commands are about this server, so they name it.
            let is_named = is_local && self.options.mode != Mode::Rescue;
            if server.server.activity == Activity::Working && !is_named {
                servers.working.push(server.server.name.clone());
            }
            let timeline = server.source.and_then(|at| self.survey.sources[at].timeline());
            servers.ending_timelines.extend(timeline.map(|timeline| timeline.id.to_string()));
            servers.stopping.push(position);
        }
        servers
    }

    /// The missing voters of all related timelines. If none has members, as a snapshot has none,
    /// any server that the flags name may be one.
    fn missing_voters(&self) -> Vec<MemberInfo> {
        let mut missing = Vec::new();
        let mut knows_voters = false;
        for (timeline, rebuilt) in self.related_states() {
            let voters = Voters::of(self.survey, timeline, rebuilt);
            knows_voters |= !voters.is_empty();
            missing.extend(voters.missing());
        }
        if !knows_voters {
            let urls = self.settings.other_urls.iter();
            let silent_urls = urls.filter(|url| self.survey.server_at(url).is_none());
            missing.extend(silent_urls.map(|url| MemberInfo {
                name: url.clone(),
                peer_urls: vec![url.clone()],
                ..MemberInfo::default()
            }));
        }
        let mut seen = BTreeSet::new();
        missing.retain(|voter| seen.insert((member_name(voter), voter.peer_urls.clone())));
        missing
    }

    /// The names of the missing voters that the operator must confirm as lost.
    pub(super) fn names_to_confirm(&self, servers: &Servers) -> Vec<String> {
        let others = servers.missing_voters.iter().filter(|voter| !self.is_local(voter));
        others.map(member_name).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Whether a voter ran on this server. The operator need not declare that lost. With `--join`,
    /// a server keeps its name, but perhaps not its address.
    fn is_local(&self, voter: &MemberInfo) -> bool {
        voter.peer_urls.iter().any(|url| self.settings.peer_urls.contains(url))
            || self.settings.cluster_size.is_some() && voter.name == self.survey.local().server.name
    }
}

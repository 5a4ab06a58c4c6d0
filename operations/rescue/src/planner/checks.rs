//! The checks that can refuse a plan, before anything changes.

use quorate_member::Advice;
use quorate_planted::planted;

use super::Planner;
use super::servers::Servers;
use crate::locks::{self, Locks, StaleLocks};
use crate::plan::Plan;
use crate::refusal::Refusal;
use crate::survey::{Contact, Mode, Options, Survivor};
use crate::voters::Voters;

impl Planner<'_> {
    /// The refusal, if the chosen timeline needs no new cluster (RESCUE-3).
    pub(super) fn works(&self) -> Option<Refusal> {
        if planted!(ForcesDespiteLeader) {
            return None;
        }
        // The clients of the other timeline may have seen higher revisions (RESCUE-7).
        let mut gives_up_timeline = self.gives_up_timeline();
        if planted!(KeepsChosenCluster) {
            gives_up_timeline = false;
        }
        if gives_up_timeline {
            return None;
        }
        let voters = Voters::of(self.survey, self.chosen, self.rebuilt);
        // With --force-new-cluster, the only voter leaves its learners, as in etcd.
        let is_flag = self.options.mode == Mode::Flag;
        if is_flag && voters.is_only_voter_intact() && !self.survey.is_alone() {
            return None;
        }
        let reason = voters.proof_of_quorum()?;
        let must_rejoin = self.survey.local().has_files && !voters.has_local_server();
        Some(Refusal::Works { reason, advice: must_rejoin.then_some(Advice::Rejoin) })
    }

    /// Whether the operator chooses between two timelines with this command.
    fn gives_up_timeline(&self) -> bool {
        let candidates = self.timelines.iter().filter(|timeline| timeline.rebuilt.is_some());
        let mut others = candidates.filter(|other| !std::ptr::eq(*other, self.chosen));
        let cluster = self.survey.sources[self.chosen.newest].cluster;
        let fence = self.survey.local().fence.as_ref();
        if fence.is_some_and(|fence| Some(fence.successor) == cluster) {
            // The rescue that has stopped this server has chosen already, and has left the
            // unrelated timelines where they are.
            return others.any(|other| self.relatives.has_timeline(other));
        }
        others.next().is_some()
    }

    /// The older commands lack the flags of a rescue. A restore must not be sent to one, which
    /// would keep other data.
    pub(super) fn describe_retry(&self) -> &'static str {
        if self.options.restore.is_some() { "run this restore" } else { "run `quorate rescue`" }
    }

    /// Checks the servers and the disk. May add to the names that the operator must confirm.
    pub(super) fn check_site(&self, plan: &mut Plan, servers: &Servers) -> Result<(), Refusal> {
        self.check_directory(plan)?;
        self.check_signs_of_life(servers)?;
        self.check_listed_servers()?;
        for name in self.lost_rescuers()? {
            if !plan.missing.contains(&name) {
                plan.missing.push(name);
            }
        }
        let needed_bytes = self.rebuilt.value_bytes() + self.settings.empty_bytes;
        if needed_bytes > self.settings.free_bytes {
            let lacking_bytes = needed_bytes - self.settings.free_bytes;
            return Err(Refusal::NoRoom(lacking_bytes.div_ceil(1 << 20)));
        }
        Ok(())
    }

    /// Refuses a restore that would stop the very server whose settings it has borrowed.
    fn check_directory(&self, plan: &Plan) -> Result<(), Refusal> {
        if self.options.restore.is_none() || self.survey.local().has_files {
            return Ok(());
        }
        for url in &self.settings.peer_urls {
            if self.survey.server_at(url).is_some_and(|at| plan.stopping.contains(&at)) {
                return Err(Refusal::OtherDirectory(url.clone()));
            }
        }
        Ok(())
    }

    /// Refuses if something that cannot be read may be a missing voter (RESCUE-3).
    fn check_signs_of_life(&self, servers: &Servers) -> Result<(), Refusal> {
        let missing = &servers.missing_voters;
        if missing.is_empty() || self.options.accepts_split_brain {
            return Ok(());
        }
        let recorded = missing.iter().flat_map(|voter| &voter.peer_urls);
        // A missing voter may have moved to any address that the flags name.
        for url in recorded.chain(&self.settings.other_urls) {
            if let Some(Contact::Alive(reason)) = self.survey.contacts.get(url) {
                let retry = self.describe_retry();
                return Err(Refusal::Alive { url: url.clone(), reason: reason.clone(), retry });
            }
        }
        Ok(())
    }

    /// A snapshot on an empty server is related to nothing, so no old member would stop. Refuses if
    /// the settings list a server that has data.
    fn check_listed_servers(&self) -> Result<(), Refusal> {
        let has_relatives =
            !self.rebuilt.voters().is_empty() || self.survey.local().source.is_some();
        if has_relatives || self.options.accepts_split_brain {
            return Ok(());
        }
        for url in &self.settings.other_urls {
            let Some(position) = self.survey.server_at(url) else { continue };
            let server = &self.survey.servers[position];
            if server.source.is_some() && !self.relatives.has_server(server) {
                return Err(Refusal::Unreplaced(server.server.name.clone()));
            }
        }
        Ok(())
    }

    /// The names of the servers that have begun another rescue, and have not responded. Refuses if
    /// such a server is still there.
    fn lost_rescuers(&self) -> Result<Vec<String>, Refusal> {
        let servers = self.survey.servers.iter();
        let related: Vec<&Survivor> = servers
            .filter(|server| server.has_files && self.relatives.has_server(server))
            .collect();
        let fences = related.iter().filter_map(|server| server.fence.as_ref());
        // A rescue whose cluster exists has finished.
        let fences = fences.filter(|fence| !self.survey.has_cluster(fence.successor));
        let rescuers: Vec<_> = fences.map(|fence| &fence.server).collect();
        let local = &self.survey.local().server.name;
        let has_begun_here = rescuers.contains(&local);
        let mut lost = Vec::new();
        for name in rescuers.into_iter().filter(|name| *name != local && !name.is_empty()) {
            let Some(rescuer) = related.iter().find(|server| server.server.name == *name) else {
                lost.push(name.clone());
                continue;
            };
            // Of two rescues that have not finished, the one with the lower name continues.
            let takes_over = rescuer.fence.is_some() && has_begun_here && local < name;
            if !takes_over {
                return Err(Refusal::Begun(name.clone()));
            }
        }
        Ok(lost)
    }

    /// Refuses to replace a later state's locks unless the operator has chosen how (HOLDERS-1).
    pub(super) fn check_locks(&self, plan: &Plan) -> Result<(), StaleLocks> {
        let options = self.options;
        let store = self.rebuilt.state_machine.store();
        let has_chosen = options.keeps_leased_keys || options.omits_leased_keys;
        // The older commands run unattended, and the clients of a mirror still use etcd.
        if has_chosen || options.mode != Mode::Rescue || store.mirror().is_some() {
            return Ok(());
        }
        let locks = Locks::of(store);
        for (_, discarded) in self.discarded_states() {
            locks.check_against(&Locks::of(discarded.state_machine.store()))?;
        }
        if self.knows_latest_state() && !plan.has_lost_writes {
            return Ok(());
        }
        locks::check_against_unknown(locks.keys())
    }

    /// Whether the chosen or a discarded timeline has the old cluster's latest state.
    fn knows_latest_state(&self) -> bool {
        let Self { survey, options, .. } = *self;
        let point = survey.restored_point.as_ref();
        let is_latest_point = point.map_or(options.is_latest_point, |point| point.is_latest);
        // A snapshot has no members, and may be of any age.
        let is_rescue_of_members = options.restore.is_none() && !self.rebuilt.voters().is_empty();
        if is_rescue_of_members || is_latest_point {
            return true;
        }
        self.discarded_states().any(|(other, rebuilt)| {
            let has_backup = other.sources.iter().any(|at| survey.sources[*at].backup.is_some());
            let missing = Voters::of(survey, other, rebuilt).missing().len();
            has_backup || 2 * missing < rebuilt.voters().len()
        })
    }

    /// Refuses unless the command names the lost members, and the servers with a leader. Their
    /// names survive a restore, so only the timelines show which cluster the operator means.
    pub(super) fn check_confirmations(&self, plan: &Plan) -> Result<(), Refusal> {
        let Options { mode, applies, confirmed_timelines, .. } = self.options;
        if !applies {
            return Ok(());
        }
        let is_from_plan = !confirmed_timelines.is_empty();
        let unconfirmed = plan.ending_timelines.iter().find(|id| !confirmed_timelines.contains(id));
        if is_from_plan && let Some(id) = unconfirmed {
            return Err(Refusal::OutdatedPlan(id.clone()));
        }
        // A replica may have had the newest data, and is not among the missing members.
        let planned = self.options.confirmed_revision;
        if self.revision() < planned {
            return Err(Refusal::OlderData { planned, found: self.revision() });
        }
        // The older commands count all missing members as lost.
        if *mode == Mode::Rescue && !self.options.names_as_lost(&plan.missing) {
            return Err(Refusal::Unnamed(plan.missing.join(",")));
        }
        if planted!(ForcesDespiteLeader) {
            return Ok(());
        }
        if planted!(StopsUnnamedServers) {
            return Ok(());
        }
        let is_confirmed = is_from_plan && self.options.names_to_stop(&plan.working);
        if !plan.working.is_empty() && !is_confirmed {
            return Err(Refusal::HasLeader(plan.working.join(",")));
        }
        Ok(())
    }
}

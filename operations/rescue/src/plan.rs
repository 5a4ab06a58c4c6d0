//! Decides from a survey what a rescue would do, or why it must not.
//!
//! [`Planner::plan`] follows the steps in docs/rescue.md. The new cluster starts from one timeline,
//! but replaces all that are related to it or to this server. So only its contents depend on the
//! choice: the servers to stop and the missing members are those of all related timelines.

use std::collections::BTreeSet;
use std::fmt;

use quorate_backup::Folder;
use quorate_member::Advice;
use quorate_planted::planted;
use quorate_proto::shell::quote;
use quorate_proto::text::escape;
use quorate_store::{Ancestor, Ancestry, Key, MemberInfo, Replaced, Timeline};

use crate::locks::{self, Locks, StaleLocks};
use crate::losses::{Items, Losses};
use crate::rebuild::Rebuilt;
use crate::relatives::Relatives;
use crate::revisions::{
    ClockIsBehind, ReusedRevisions, allow_for_unread, first_revision, is_below_clock,
    overflow_warning,
};
use crate::server::Activity;
use crate::source::Summary;
use crate::survey::{Contact, Mode, Options, Settings, Survey, Survivor};
use crate::timeline::FoundTimeline;
use crate::voters::{Voters, member_name};
use crate::{WriteError, backups, relatives, report};

/// Why a rescue does not act.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// No source has a state.
    #[error(
        "no source has a state to start from. Start the servers that may have data, or pass a \
         directory, snapshot or backup with --from"
    )]
    NoData,
    /// The operator must choose one of the timelines with these names.
    #[error(
        "the sources have different timelines, which cannot be merged. To see what keeping one of \
         them loses, repeat the command with --timeline={}",
        .0.iter().map(|name| quote(name)).collect::<Vec<_>>().join(" or --timeline=")
    )]
    Fork(Vec<String>),
    /// No timeline with a state has a source of this name.
    #[error("no timeline with a state has a source named {0}: check --timeline")]
    NoSuchTimeline(String),
    /// The backup has recorded writes that no source has (RESCUE-9).
    #[error(
        "the backup may have had newer writes than any source: {folder}. Its objects are missing \
         or damaged, or the store does not list them. If the location is a copy, wait until it is \
         complete. To give those writes up, repeat the command with --timeline={}", quote(.kept)
    )]
    LostUploads {
        /// Describes the folder.
        folder: String,
        /// The name of the timeline that the rescue can keep.
        kept: String,
    },
    /// The cluster can recover by itself. The advice is for this server, if it is not part of that.
    #[error(
        "this timeline needs no rescue: {reason}. Restart its members if they are stopped. If they \
         elect no leader, `quoratectl doctor` shows why"
    )]
    Works {
        /// What shows it.
        reason: String,
        /// For a server that cannot be a member with its files.
        advice: Option<Advice>,
    },
    /// The server with this name is related, but no neighbour. The second text says which command
    /// to run.
    #[error(
        "this data is that of the cluster on {0}, and may be a copy: nothing shows that this \
         server belongs to that cluster. If it does, start it or load its settings. To replace the \
         cluster from here, stop its servers first. To start a separate cluster with a copy of the \
         data, {1} with --accept-split-brain"
    )]
    Elsewhere(String, &'static str),
    /// A missing voter may be at this URL.
    #[error(
        "something accepts connections at {url}, but cannot be read: {reason}. If it belongs to an \
         unrelated cluster, or is only a proxy, leave it alone, and {retry} with \
         --accept-split-brain. Otherwise it may have newer data, so {retry} there, \
         too, and compare. To keep that data, follow the plan there. If that cluster works and \
         this server's data belongs to it, run `quorate util move-aside --data-dir=DIR` here, and \
         join it. If this server has served another cluster, copy its data directory there and \
         pass it with --from, so that the revisions rise above both. To keep the data shown here, \
         fix that error or stop that server, and repeat the command"
    )]
    Alive {
        /// The peer URL.
        url: String,
        /// The error.
        reason: String,
        /// Says which command to run.
        retry: &'static str,
    },
    /// The server of this name has begun another rescue.
    #[error(
        "a rescue or a restore has already begun on {0}. If it did not finish, repeat the same \
         command there. If it did, this server can join its cluster"
    )]
    Begun(String),
    /// The operator has not named these members as lost.
    #[error(
        "the data of {names} is missing. Start those servers, or confirm that they are lost with \
         --lost={word}", names = .0, word = quote(.0)
    )]
    Unnamed(String),
    /// The operator has not named these servers, which have a leader.
    #[error(
        "this command would stop a working cluster on {0}. Run it without --apply to see what that \
         loses, and the command that confirms it with --stop"
    )]
    HasLeader(String),
    /// The command is from a plan that has not found the timeline with this id (RESCUE-10).
    #[error(
        "this command would replace timeline {0}, which its plan did not describe. It may have \
         been carried out already. Run it without --apply to see what it would lose now"
    )]
    OutdatedPlan(String),
    /// The chosen data has no members, and this listed server has data that is not related to it.
    #[error(
        "{0} is in this server's settings, and has data that this rescue would not replace, so two \
         clusters could accept writes. Run the command there, or add --accept-split-brain"
    )]
    Unreplaced(String),
    /// A restore into an empty directory has the settings of the server at this peer URL.
    #[error(
        "this directory is empty, but the settings are those of the server at {0}, which runs with \
         another directory. For a trial, add --backup-to=''. To replace that server's cluster, \
         pass its --data-dir"
    )]
    OtherDirectory(String),
    /// The operator's jump is too small.
    #[error(transparent)]
    ReusedRevisions(ReusedRevisions),
    /// The operator must choose the jump.
    #[error(transparent)]
    ClockIsBehind(ClockIsBehind),
    /// The operator must choose whether to keep the keys with a lease or TTL.
    #[error(transparent)]
    StaleLocks(#[from] StaleLocks),
    /// The disk has too little free space: the MiB that are needed beyond it.
    #[error(
        "the disk needs {0} MiB more for the new files, because the old ones are kept. Expand it, \
         or run the command on another server"
    )]
    NoRoom(u64),
}

/// What a rescue would do.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// What cannot be saved, and then what comes back.
    pub items: Vec<Items>,
    /// The names of the members that the operator must confirm as lost.
    pub missing: Vec<String>,
    /// The names of the servers that will stop although they have a leader. The operator must
    /// confirm them, too.
    pub working: Vec<String>,
    /// The ids of the timelines that the operator gives up: those of the servers that stop, and
    /// those that it closes in the backup location.
    pub(crate) ending_timelines: BTreeSet<String>,
    /// Why it must not be carried out.
    pub refusal: Option<Refusal>,
    /// The name of the timeline to keep; empty if there is none.
    pub timeline: String,
    /// The position of the timeline to keep, if there is one with a state.
    pub(crate) chosen: Option<usize>,
    /// The positions of the servers that must stop.
    pub(crate) stopping: Vec<usize>,
    /// The operator has accepted that the old cluster keeps running.
    pub(crate) leaves_cluster_running: bool,
    /// The first revision of the new cluster.
    pub(crate) revision: u64,
    /// The keys that the operator wants to leave out.
    pub(crate) omitted: BTreeSet<Key>,
    /// All leases are left out with them.
    pub(crate) omits_leases: bool,
    /// The backup timelines that the new cluster replaces.
    pub(crate) replaced: Vec<Replaced>,
    /// Those whose backups have its past.
    pub(crate) ancestors: Vec<Ancestor>,
    /// In a restore from the server's backup: the id of the timeline there.
    pub(crate) restored_timeline: Option<String>,
    /// The server's backup location belongs to another cluster.
    pub(crate) has_foreign_location: bool,
    /// The sources, the result and the servers, as lines.
    lines: Vec<String>,
}

/// The facts from which a plan is made.
pub(crate) struct Planner<'a> {
    pub(crate) survey: &'a Survey,
    pub(crate) timelines: &'a [FoundTimeline],
    pub(crate) settings: &'a Settings,
    pub(crate) options: &'a Options,
}

impl Plan {
    fn refuse(self, refusal: Refusal) -> Self {
        Self { refusal: Some(refusal), ..self }
    }
}

impl Planner<'_> {
    pub(crate) fn plan(&self) -> Result<Plan, WriteError> {
        let Self { survey, timelines, settings, options } = *self;
        let lines = report::sources(survey, timelines, settings, options);
        let mut plan = Plan { lines, ..Plan::default() };

        // Choose a timeline.
        let position = match self.choose() {
            Ok(position) => position,
            Err(refusal) => return Ok(plan.refuse(refusal)),
        };
        plan.chosen = Some(position);
        let chosen = &timelines[position];
        plan.timeline.clone_from(&chosen.name);
        let rebuilt = chosen.rebuilt.as_ref().expect("a timeline is chosen only with a state");
        let relatives = Relatives::of(survey, chosen);
        let losses = Losses { sources: &survey.sources, chosen, rebuilt };
        let of_others = losses.of_others(timelines, |other| relatives.has_timeline(other))?;

        // Leave a cluster alone that can recover by itself, or of which this server has only a
        // copy.
        let urls = relatives::neighbour_urls(survey, settings);
        let distant = relatives.distant_server(&urls);
        let elsewhere =
            distant.map(|one| Refusal::Elsewhere(one.server.name.clone(), self.describe_retry()));
        let works = self.works(chosen, rebuilt, &relatives).or(elsewhere);
        // The cluster may also run where this server cannot read it.
        let is_copy = is_of_other_addresses(rebuilt, &urls);
        plan.leaves_cluster_running = works.is_some() || is_copy && options.accepts_split_brain;
        if let Some(refusal) = works
            && !options.accepts_split_brain
        {
            plan.items = of_others;
            return Ok(plan.refuse(refusal));
        }

        // List what the new cluster lacks, and what it brings back.
        plan.items = losses.of_damage()?;
        let has_lost_writes = plan.items.iter().any(|items| !items.lines.is_empty())
            || !self.lost_uploads().is_empty();
        let unread = survey.unread_timelines(timelines, chosen);
        plan.items.extend(unread.map(|other| losses.of_optional(other)));
        plan.items.extend(of_others);
        for folder in self.lost_uploads() {
            let reason = match folder.damage() {
                Some(_) => "the backup may have had it, but cannot show that",
                None => "the backup has recorded it, but lacks its objects",
            };
            let folder = format!("timeline {}", folder.describe());
            if options.timeline.is_none() && options.restore.is_none() {
                return Ok(plan.refuse(Refusal::LostUploads { folder, kept: chosen.name.clone() }));
            }
            let mut items = Items::lost(reason);
            items.lines.insert(format!("the last writes of {folder}"));
            plan.items.push(items);
        }
        plan.items.push(losses.unconfirmed()?);
        self.list_leased_keys(&mut plan, rebuilt);

        // Choose its first revision.
        let revision = rebuilt.state_machine.store().revision().get();
        plan.revision = match self.first_revision(revision, self.highest_revision(revision)) {
            Ok(first) => first,
            Err(refusal) => return Ok(plan.refuse(refusal)),
        };
        self.describe_result(&mut plan, chosen, rebuilt);
        self.plan_backup(&mut plan, &relatives, rebuilt, is_copy);

        // Name the servers that will stop, and those that cannot be stopped.
        self.list_servers(&mut plan, &relatives);
        let missing = self.missing_voters(&relatives);
        plan.lines.extend(report::missing_voters(survey, &missing, settings));
        let others = missing.iter().filter(|voter| !self.is_local(voter));
        plan.missing = others.map(member_name).collect::<BTreeSet<_>>().into_iter().collect();

        let checked = self.check(&mut plan, &relatives, &missing, rebuilt);
        let checked =
            checked.and_then(|()| Ok(self.check_locks(&relatives, rebuilt, has_lost_writes)?));
        plan.refusal = checked.and_then(|()| self.check_confirmations(&plan)).err();
        Ok(plan)
    }

    /// The older commands lack the flags of a rescue. A restore must not be sent to one, which
    /// would keep other data.
    fn describe_retry(&self) -> &'static str {
        if self.options.restore.is_some() { "run this restore" } else { "run `quorate rescue`" }
    }

    /// The positions of the timelines that have a state, and that the operator may mean.
    fn candidates(&self) -> Vec<usize> {
        (0..self.timelines.len()).filter(|at| self.timelines[*at].rebuilt.is_some()).collect()
    }

    /// Between two timelines, only the operator chooses (RESCUE-2).
    fn choose(&self) -> Result<usize, Refusal> {
        let candidates = self.candidates();
        if candidates.is_empty() {
            return Err(Refusal::NoData);
        }
        let Some(name) = self.survey.chosen_name(self.options) else {
            if let [only] = candidates[..] {
                return Ok(only);
            }
            let names = candidates.iter().map(|at| self.timelines[*at].name.clone());
            return Err(Refusal::Fork(names.collect()));
        };
        let has_name = |at: &&usize| self.timelines[**at].name == name;
        let has_source = |at: &&usize| {
            let mut positions = self.timelines[**at].sources.iter();
            positions.any(|position| self.survey.sources[*position].name == name)
        };
        let named = candidates.iter().find(has_name).or(candidates.iter().find(has_source));
        named.copied().ok_or_else(|| Refusal::NoSuchTimeline(name.to_owned()))
    }

    /// The refusal, if the chosen timeline needs no new cluster (RESCUE-3).
    fn works(
        &self,
        chosen: &FoundTimeline,
        rebuilt: &Rebuilt,
        relatives: &Relatives,
    ) -> Option<Refusal> {
        if planted!(ForcesDespiteLeader) {
            return None;
        }
        // The clients of the other timeline may have seen higher revisions (RESCUE-7).
        let mut gives_up_timeline = self.gives_up_timeline(chosen, relatives);
        if planted!(KeepsChosenCluster) {
            gives_up_timeline = false;
        }
        if gives_up_timeline {
            return None;
        }
        let voters = Voters::of(self.survey, chosen, rebuilt);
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
    fn gives_up_timeline(&self, chosen: &FoundTimeline, relatives: &Relatives) -> bool {
        let candidates = self.candidates().into_iter().map(|at| &self.timelines[at]);
        let mut others = candidates.filter(|other| !std::ptr::eq(*other, chosen));
        let cluster = self.survey.sources[chosen.newest].cluster;
        let fence = self.survey.local().fence.as_ref();
        if fence.is_some_and(|fence| Some(fence.successor) == cluster) {
            // The rescue that has stopped this server has chosen already, and has left the
            // unrelated timelines where they are.
            return others.any(|other| relatives.has_timeline(other));
        }
        others.next().is_some()
    }

    /// The folders that may have had writes which no source has (RESCUE-9).
    fn lost_uploads(&self) -> Vec<&Folder> {
        let Some((_, location)) = &self.survey.location else { return Vec::new() };
        if planted!(TrustsListing) {
            return Vec::new();
        }
        let mut folders = Vec::new();
        for folder in self.survey.open_folders.iter().filter_map(|id| location.get(*id)) {
            let mut states = self.timelines.iter().filter_map(|timeline| timeline.rebuilt.as_ref());
            let is_kept =
                states.any(|one| backups::has_all_writes(one.state_machine.ancestry(), folder));
            // An intact listing is a source, and the plan lists what its damaged objects lose.
            let is_listed = folder.end().is_some() && folder.check_end().is_ok();
            if folder.damage().is_some() || !is_kept && !is_listed {
                folders.push(folder);
            }
        }
        folders
    }

    /// Decides what the new cluster replaces in the backup location, and where its past is.
    /// `is_copy`: its data is that of a cluster at other addresses.
    fn plan_backup(
        &self,
        plan: &mut Plan,
        relatives: &Relatives,
        rebuilt: &Rebuilt,
        is_copy: bool,
    ) {
        let survey = self.survey;
        let location = survey.location.as_ref().map(|(_, timelines)| timelines);
        let ancestry = rebuilt.state_machine.ancestry();
        let revision = rebuilt.state_machine.store().revision().get();
        let mut given_up = relatives.timelines();
        if survey.restore_source.is_some() {
            let parent = ancestry.timeline.as_ref();
            plan.ancestors = parent.map_or(Vec::new(), |parent| parent.ancestors_up_to(revision));
        } else {
            plan.ancestors = backups::ancestors(location, ancestry, revision);
            given_up.extend(ancestry.timeline.as_ref().map(|one| (one, ancestry.client_writes)));
        }
        given_up.extend(self.discarded_states(relatives, rebuilt));
        if let Some(point) = &survey.restored_point {
            plan.restored_timeline = Some(point.timeline.to_string());
            plan.lines.extend(point.notes.iter().map(|note| format!("Note: {note}.")));
        }
        // A cluster that keeps running keeps its backup location.
        if plan.leaves_cluster_running {
            given_up.clear();
        }
        plan.replaced = backups::replaced(location, &given_up);
        let Some(location) = location else { return };
        for folder in location.open() {
            // An interrupted attempt may have announced a timeline, which has never served.
            if folder.is_used() && plan.replaced.iter().any(|one| one.id == folder.id()) {
                plan.ending_timelines.insert(folder.id().to_string());
            }
        }
        plan.has_foreign_location =
            location.is_foreign_to(given_up.iter().map(|(timeline, _)| *timeline).collect());
        plan.lines.extend(report::backup(location, &plan.replaced, plan.has_foreign_location));
        if is_copy && !plan.replaced.is_empty() {
            plan.lines.push(report::TAKES_OVER_BACKUP.to_owned());
        }
    }

    /// The related timelines other than that of `kept`, each with its clients' writes at the end of
    /// its log. A replaced machine commits that end when it boots, without any client (FOLDER-2).
    fn discarded_states(&self, relatives: &Relatives, kept: &Rebuilt) -> Vec<(&Timeline, u64)> {
        let mut states = Vec::new();
        for found in self.timelines.iter().filter(|found| relatives.has_timeline(found)) {
            if let Some(rebuilt) = &found.rebuilt
                && !std::ptr::eq(rebuilt, kept)
            {
                let Ancestry { timeline, client_writes, .. } = rebuilt.state_machine.ancestry();
                states.extend(timeline.as_ref().map(|timeline| (timeline, *client_writes)));
            }
        }
        states
    }

    fn list_leased_keys(&self, plan: &mut Plan, rebuilt: &Rebuilt) {
        let store = rebuilt.state_machine.store();
        if store.mirror().is_some() {
            return;
        }
        let keys = Locks::of(store).keys();
        let mut items = Items::new(if self.options.omits_leased_keys {
            "Left out, because of --without-leased-keys"
        } else {
            "Kept with its lease or TTL (see --without-leased-keys)"
        });
        keys.iter().for_each(|key| items.add_key(key));
        plan.items.push(items);
        if self.options.omits_leased_keys {
            plan.omitted.extend(keys);
            plan.omits_leases = true;
        }
    }

    /// Refuses to replace a later state's locks unless the operator has chosen how (HOLDERS-1).
    /// `has_lost_writes`: the data lacks writes that no other timeline shows.
    fn check_locks(
        &self,
        relatives: &Relatives,
        kept: &Rebuilt,
        has_lost_writes: bool,
    ) -> Result<(), StaleLocks> {
        let Self { survey, options, .. } = *self;
        let store = kept.state_machine.store();
        let has_chosen = options.keeps_leased_keys || options.omits_leased_keys;
        // The older commands run unattended, and the clients of a mirror still use etcd.
        if has_chosen || options.mode != Mode::Rescue || store.mirror().is_some() {
            return Ok(());
        }
        let locks = Locks::of(store);
        let point = survey.restored_point.as_ref();
        let is_latest_point = point.map_or(options.is_latest_point, |point| point.is_latest);
        // A snapshot has no members, and may be of any age.
        let is_rescue_of_members = options.restore.is_none() && !kept.voters().is_empty();
        let mut knows_latest = is_rescue_of_members || is_latest_point;
        for other in self.timelines.iter().filter(|other| relatives.has_timeline(other)) {
            let Some(rebuilt) = &other.rebuilt else { continue };
            if std::ptr::eq(rebuilt, kept) {
                continue;
            }
            locks.check_against(&Locks::of(rebuilt.state_machine.store()))?;
            let has_backup = other.sources.iter().any(|at| survey.sources[*at].backup.is_some());
            let missing = Voters::of(survey, other, rebuilt).missing().len();
            knows_latest |= has_backup || 2 * missing < rebuilt.voters().len();
        }
        if knows_latest && !has_lost_writes {
            return Ok(());
        }
        locks::check_against_unknown(locks.keys())
    }

    /// The highest revision that clients may have seen, as far as the sources show.
    fn highest_revision(&self, revision: u64) -> u64 {
        let summarized = self.survey.sources.iter().filter(|source| source.summary.revision > 0);
        let source_revisions = summarized.map(|source| {
            // Each entry that a source could not apply may have had a revision.
            let unapplied = source.tip().1.saturating_sub(source.summary.applied);
            source.summary.revision.saturating_add(unapplied)
        });
        // The cluster of an earlier rescue may have served, and be lost.
        let earlier = self.survey.earlier_fences(self.settings).map(|fence| fence.revision);
        let backed_up = self.survey.location.iter().map(|(_, all)| all.highest_revision());
        let others = earlier.chain(backed_up).chain([self.options.from_revision]);
        source_revisions.chain(others).fold(revision, u64::max)
    }

    /// The first revision of the new cluster, whose data is at `revision` (RESCUE-5).
    fn first_revision(&self, revision: u64, highest: u64) -> Result<u64, Refusal> {
        if planted!(RescueKeepsRevisions) {
            return Ok(revision);
        }
        let Options { mode, bump_revision, .. } = *self.options;
        let now = self.settings.now;
        let location = self.survey.location.as_ref().map(|(_, timelines)| timelines);
        let highest = allow_for_unread(highest, location, now);
        let first = first_revision(revision, highest, bump_revision, now)
            .map_err(Refusal::ReusedRevisions)?;
        let is_recorded = location.is_some_and(|all| all.shows_all_revisions());
        // The older commands have no --bump-revision.
        let can_choose = mode == Mode::Rescue && bump_revision.is_none();
        if can_choose && !is_recorded && !is_below_clock(highest, now) {
            return Err(Refusal::ClockIsBehind(ClockIsBehind { highest, bump: first - revision }));
        }
        assert!(first > highest, "RESCUE-5: a revision would be reused");
        // This rescue's own fences have replaced earlier ones, and are above those.
        Ok(self.survey.fences.iter().map(|(_, fence)| fence.revision).fold(first, u64::max))
    }

    fn describe_result(&self, plan: &mut Plan, chosen: &FoundTimeline, rebuilt: &Rebuilt) {
        let summary = Summary::of(&rebuilt.state_machine);
        let keys = rebuilt.current_keys().filter(|key| !plan.omitted.contains(*key)).count();
        plan.lines.push(format!(
            "Result: the timeline of {}, up to {}, with {keys} {}.",
            chosen.name,
            report::moment(&summary),
            if keys == 1 { "key" } else { "keys" },
        ));
        plan.lines.push(format!(
            "The new cluster starts on {} at revision {}, with compacted history. Leases get their \
             full TTL, and logins end.",
            self.survey.local().server.name,
            plan.revision
        ));
        let warning = overflow_warning(summary.revision, plan.revision);
        plan.lines.extend(warning.map(|text| format!("Note: {text}.")));
    }

    /// Decides which servers stop (RESCUE-4, RESCUE-6). If the old cluster keeps running, only this
    /// server does.
    fn list_servers(&self, plan: &mut Plan, relatives: &Relatives) {
        let mut stopping = Vec::new();
        let mut running = Vec::new();
        for (position, server) in self.survey.servers.iter().enumerate() {
            if !server.has_files {
                continue;
            }
            let is_local = position == 0;
            let label = report::server(self.survey, position);
            if !relatives.has_server(server) || plan.leaves_cluster_running && !is_local {
                running.extend(server.source.map(|_| label));
                continue;
            }
            // The older commands are about this server, so they name it.
            let is_named = is_local && self.options.mode != Mode::Rescue;
            if server.server.activity == Activity::Working && !is_named {
                plan.working.push(server.server.name.clone());
            }
            let timeline = server.source.and_then(|at| self.survey.sources[at].timeline());
            plan.ending_timelines.extend(timeline.map(|timeline| timeline.id.to_string()));
            plan.stopping.push(position);
            stopping.push(label);
        }
        plan.lines.extend(report::list("These members will stop for good", &stopping));
        let heading = "WARNING: these of them have a leader, and may be serving clients";
        plan.lines.extend(report::list(heading, &plan.working));
        plan.lines.extend(report::list("These stay in a separate cluster", &running));
    }

    /// The missing voters of all related timelines. If none has members, as a snapshot has none,
    /// any server that the flags name may be one.
    fn missing_voters(&self, relatives: &Relatives) -> Vec<MemberInfo> {
        let mut missing = Vec::new();
        let mut knows_voters = false;
        for timeline in self.timelines.iter().filter(|timeline| relatives.has_timeline(timeline)) {
            let Some(rebuilt) = &timeline.rebuilt else { continue };
            let voters = Voters::of(self.survey, timeline, rebuilt);
            knows_voters |= !voters.is_empty();
            missing.extend(voters.missing());
        }
        if !knows_voters {
            let urls = self.settings.other_urls.iter();
            let has_responded = |url: &&String| self.survey.server_at(url).is_some();
            missing.extend(urls.filter(|url| !has_responded(url)).map(|url| MemberInfo {
                name: url.clone(),
                peer_urls: vec![url.clone()],
                ..MemberInfo::default()
            }));
        }
        let mut seen = BTreeSet::new();
        missing.retain(|voter| seen.insert((member_name(voter), voter.peer_urls.clone())));
        missing
    }

    /// Whether a voter ran on this server. The operator need not declare that lost. With `--join`,
    /// a server keeps its name, but perhaps not its address.
    fn is_local(&self, voter: &MemberInfo) -> bool {
        voter.peer_urls.iter().any(|url| self.settings.peer_urls.contains(url))
            || self.settings.cluster_size.is_some() && voter.name == self.survey.local().server.name
    }

    /// The last checks, before anything changes. May add to the names that the operator must
    /// confirm.
    fn check(
        &self,
        plan: &mut Plan,
        relatives: &Relatives,
        missing: &[MemberInfo],
        rebuilt: &Rebuilt,
    ) -> Result<(), Refusal> {
        self.check_directory(plan)?;
        self.check_signs_of_life(missing)?;
        self.check_listed_servers(relatives, rebuilt)?;
        for name in self.lost_rescuers(relatives)? {
            if !plan.missing.contains(&name) {
                plan.missing.push(name);
            }
        }
        let needed_bytes = rebuilt.value_bytes() + self.settings.empty_bytes;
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
    fn check_signs_of_life(&self, missing: &[MemberInfo]) -> Result<(), Refusal> {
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
    fn check_listed_servers(
        &self,
        relatives: &Relatives,
        rebuilt: &Rebuilt,
    ) -> Result<(), Refusal> {
        let has_relatives = !rebuilt.voters().is_empty() || self.survey.local().source.is_some();
        if has_relatives || self.options.accepts_split_brain {
            return Ok(());
        }
        for url in &self.settings.other_urls {
            let Some(position) = self.survey.server_at(url) else { continue };
            let server = &self.survey.servers[position];
            if server.source.is_some() && !relatives.has_server(server) {
                return Err(Refusal::Unreplaced(server.server.name.clone()));
            }
        }
        Ok(())
    }

    /// The names of the servers that have begun another rescue, and have not responded. Refuses if
    /// such a server is still there.
    fn lost_rescuers(&self, relatives: &Relatives) -> Result<Vec<String>, Refusal> {
        let servers = self.survey.servers.iter();
        let related: Vec<&Survivor> =
            servers.filter(|server| server.has_files && relatives.has_server(server)).collect();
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

    /// Refuses unless the command names the lost members, and the servers with a leader. Their
    /// names survive a restore, so only the timelines show which cluster the operator means.
    fn check_confirmations(&self, plan: &Plan) -> Result<(), Refusal> {
        let Options { mode, applies, lost, stop, confirmed_timelines, .. } = self.options;
        if !applies {
            return Ok(());
        }
        let is_from_plan = !confirmed_timelines.is_empty();
        let unconfirmed = plan.ending_timelines.iter().find(|id| !confirmed_timelines.contains(id));
        if is_from_plan && let Some(id) = unconfirmed {
            return Err(Refusal::OutdatedPlan(id.clone()));
        }
        // The older commands count all missing members as lost.
        if *mode == Mode::Rescue && !plan.missing.iter().all(|name| is_listed(name, lost)) {
            return Err(Refusal::Unnamed(plan.missing.join(",")));
        }
        if planted!(ForcesDespiteLeader) {
            return Ok(());
        }
        if planted!(StopsUnnamedServers) {
            return Ok(());
        }
        if !plan.working.iter().all(|name| is_from_plan && is_listed(name, stop)) {
            return Err(Refusal::HasLeader(plan.working.join(",")));
        }
        Ok(())
    }
}

/// Whether the values of a flag contain a name. The flag splits a name that has commas.
fn is_listed(name: &str, values: &[String]) -> bool {
    format!(",{},", values.join(",")).contains(&format!(",{name},"))
}

/// Whether a state has members, none of which is at one of these peer URLs.
fn is_of_other_addresses(rebuilt: &Rebuilt, urls: &BTreeSet<&String>) -> bool {
    let members = rebuilt.state_machine.members();
    let mut recorded = members.iter().flat_map(|member| &member.peer_urls);
    !members.is_empty() && !recorded.any(|url| urls.contains(url))
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.items.iter().try_for_each(|items| items.fmt(out))?;
        self.lines.iter().try_for_each(|line| writeln!(out, "{}", escape(line)))
    }
}

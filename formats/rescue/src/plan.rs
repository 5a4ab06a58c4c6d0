//! Decides from a survey what a rescue would do, or why it must not, and says so in words.
//!
//! The new cluster starts from one history, but replaces all. So only its contents depend on that
//! choice. The silent voters and the losses are those of every history that is not optional.

use std::collections::BTreeSet;
use std::fmt;

use quorate_backup::Point;
use quorate_log::FoundEntry;
use quorate_member::{Advice, Fence};
use quorate_planted::planted;
use quorate_store::{Command, Key, MemberInfo, Role};

use crate::WriteError;
use crate::history::History;
use crate::losses::{Items, expiring_keys};
use crate::rebuild::{Rebuilt, Replay, Segments};
use crate::revisions::{ReusedRevisions, first_revision, overflow_warning};
use crate::server::Activity;
use crate::source::{Source, Summary};
use crate::survey::{Contact, Mode, Options, Settings, Survey, Survivor};

/// Why a rescue does not act.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// No source has a state.
    #[error(
        "no source has a state to start from. Start the servers that may have data, or pass a \
         directory, snapshot or backup with --from"
    )]
    NoData,
    /// The operator must choose one of the histories with these names.
    #[error(
        "the sources have different histories, which cannot be merged. To see what keeping one of \
         them loses, repeat the command with --history={}", .0.join(" or --history=")
    )]
    Fork(Vec<String>),
    /// No history with a state has a source of this name.
    #[error("no history with a state has a source named {0}: check --history")]
    NoSuchHistory(String),
    /// The cluster can recover by itself. The advice is for this server, if it is not part of that.
    #[error(
        "this history needs no rescue: {reason}. Restart its members if they are stopped. If they \
         elect no leader, `quoratectl doctor` shows why"
    )]
    Works {
        /// What shows it.
        reason: String,
        /// For a server that cannot be a member with its files.
        advice: Option<Advice>,
    },
    /// A silent voter may be at this URL.
    #[error(
        "something accepts connections at {url}, but cannot be surveyed: {reason}. It may have \
         newer data, so run `quorate rescue` there, too, and compare. To keep that data, follow the \
         plan there; if that cluster works, run `quorate util move-aside` here, and join it. To keep \
         the data shown here, fix that error or stop that server, and repeat the command. If it is \
         only a proxy, run `quorate rescue` with --accept-split-brain"
    )]
    Alive {
        /// The peer URL.
        url: String,
        /// The error.
        reason: String,
    },
    /// The server of this name has begun another rescue.
    #[error(
        "a rescue has already begun on {0}. If it did not finish, run `quorate rescue` there again. \
         If it did, this server can join its cluster"
    )]
    Begun(String),
    /// The operator has not named these members as lost.
    #[error(
        "the data of {0} was not surveyed. Start those servers, or confirm that they are lost with \
         --lost={0}"
    )]
    Unnamed(String),
    /// The operator has named a server as lost that has data, or is no silent voter.
    #[error("{0} is not one of the silent voters: remove it from --lost")]
    NotLost(String),
    /// The operator's jump is too small.
    #[error(transparent)]
    ReusedRevisions(ReusedRevisions),
    /// The disk has too little free space: the MiB that are needed beyond it.
    #[error(
        "the disk needs {0} MiB more for the new files, because the old ones are kept. Expand it, or \
         run the command on another server"
    )]
    NoRoom(u64),
}

/// What a rescue would do.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// What cannot be saved, and then what comes back.
    pub items: Vec<Items>,
    /// The names of the members that the operator must confirm as lost.
    pub silent: Vec<String>,
    /// Why it must not be carried out.
    pub refusal: Option<Refusal>,
    /// The first revision of the new cluster.
    pub(crate) revision: u64,
    /// The keys that the operator wants to leave out.
    pub(crate) omitted: BTreeSet<Key>,
    /// All leases are left out with them.
    pub(crate) omits_leases: bool,
    /// The old cluster works, and must not be fenced.
    pub(crate) splits: bool,
    /// The sources, the result and the silent members, as lines.
    lines: Vec<String>,
}

/// The facts from which a plan is made.
pub(crate) struct Planner<'a> {
    pub(crate) survey: &'a Survey,
    pub(crate) settings: &'a Settings,
    pub(crate) options: &'a Options,
}

impl Planner<'_> {
    /// Also returns the position of the history to keep, if there is one with a state.
    pub(crate) fn plan(&self, histories: &[History]) -> Result<(Plan, Option<usize>), WriteError> {
        let mut plan = Plan { lines: self.describe(histories), ..Plan::default() };
        let chosen = match self.choose(histories) {
            Ok(chosen) => chosen,
            Err(refusal) => return Ok((Plan { refusal: Some(refusal), ..plan }, None)),
        };
        let history = &histories[chosen];
        let rebuilt = history.rebuilt.as_ref().expect("a history is chosen only with a state");
        let works = self.works(history, rebuilt);
        plan.splits = works.is_some();
        if works.is_some() && !self.options.accepts_split_brain {
            let items = self.compare(histories, history, rebuilt)?;
            return Ok((Plan { refusal: works, items, ..plan }, None));
        }
        self.list_losses(&mut plan, histories, history, rebuilt)?;
        let revision = rebuilt.state_machine.store().revision().get();
        plan.revision = match self.first_revision(revision, self.highest_revision(revision)?) {
            Ok(first) => first,
            Err(refusal) => return Ok((Plan { refusal: Some(refusal), ..plan }, None)),
        };
        let name = self.name(history);
        let summary = Summary::of(&rebuilt.state_machine);
        plan.lines.push(format!(
            "Result: the history of {name}, up to {}.\nThe new cluster starts on {} at revision {}, \
             with compacted history. Leases get their full TTL, and logins end.",
            moment(&summary),
            self.survey.servers[0].server.name,
            plan.revision
        ));
        let warning = overflow_warning(revision, plan.revision);
        plan.lines.extend(warning.map(|text| format!("Note: {text}.")));
        let silent = self.all_silent_voters(histories);
        plan.lines.extend(self.describe_silent(&silent));
        plan.silent = silent.iter().map(member_name).collect::<BTreeSet<_>>().into_iter().collect();
        plan.refusal = self.check(&mut plan.silent, &silent, rebuilt).err();
        Ok((plan, Some(chosen)))
    }

    fn name(&self, history: &History) -> &str {
        &self.survey.sources[history.newest].name
    }

    /// RESCUE-2: between two histories, only the operator chooses.
    fn choose(&self, histories: &[History]) -> Result<usize, Refusal> {
        let has_name =
            |at: &usize| Some(&self.survey.sources[*at].name) == self.options.history.as_ref();
        let usable = || (0..histories.len()).filter(|at| histories[*at].rebuilt.is_some());
        let names = || usable().map(|at| self.name(&histories[at]).to_owned()).collect();
        match (usable().count(), &self.options.history) {
            (0, _) => Err(Refusal::NoData),
            (1, None) => usable().next().ok_or(Refusal::NoData),
            _ => {
                let named = usable().find(|at| has_name(&histories[*at].newest));
                let named =
                    named.or(usable().find(|at| histories[*at].sources.iter().any(has_name)));
                let name = self.options.history.clone();
                named.ok_or_else(|| {
                    name.map_or_else(|| Refusal::Fork(names()), Refusal::NoSuchHistory)
                })
            }
        }
    }

    /// The servers whose data directories belong to a history.
    fn survivors(&self, history: &History) -> Vec<(&Survivor, &Source)> {
        let servers = self.survey.servers.iter().filter_map(|survivor| {
            let source = survivor.source.filter(|source| history.sources.contains(source))?;
            Some((survivor, &self.survey.sources[source]))
        });
        servers.collect()
    }

    /// RESCUE-3: the refusal, if Raft can recover this history by itself.
    fn works(&self, history: &History, rebuilt: &Rebuilt) -> Option<Refusal> {
        let voters = voters(rebuilt);
        let mut intact = self.survivors(history);
        intact.retain(|(survivor, _)| survivor.is_intact);
        let has_local = intact.iter().any(|(one, _)| std::ptr::eq(*one, &self.survey.servers[0]));
        let follower = intact.iter().find(|(one, _)| one.server.activity == Activity::Working);
        let follower = follower.map(|(survivor, _)| survivor.server.name.clone());
        intact.retain(|(_, source)| voters.iter().any(|voter| is_directory_of(source, voter)));
        let ids: BTreeSet<_> = intact.iter().map(|(_, source)| source.member).collect();
        // Disks that were all rolled back are a quorum, too.
        let committed = history.committed(&self.survey.sources);
        let has_all = intact.iter().any(|(_, source)| source.tip() >= committed);
        // An election needs the voters that are known to be committed, even if the tail changes
        // them.
        let summaries = intact.iter().map(|(_, source)| &source.summary);
        let can_elect = summaries.max_by_key(|summary| summary.applied).is_none_or(|summary| {
            let electors = summary.members.iter().filter(|member| member.role == Role::Voter);
            let (present, absent): (Vec<&MemberInfo>, _) =
                electors.partition(|one| ids.contains(&Some(one.id)));
            absent.is_empty() || present.len() > absent.len()
        });
        let leaves_learners = self.options.mode == Mode::Flag
            && (has_local && voters.len() == 1 && ids.len() == 1)
            && !self.survey.is_alone();
        if leaves_learners {
            return None;
        }
        if planted!(ForcesDespiteLeader) {
            return None;
        }
        let reason = match follower {
            Some(name) => format!("{name} has a leader"),
            None if ids.len() > voters.len() / 2 && has_all && can_elect => {
                format!("{} of its {} voters have intact data", ids.len(), voters.len())
            }
            None => return None,
        };
        let has_files = self.survey.servers[0].has_files;
        Some(Refusal::Works { reason, advice: (has_files && !has_local).then_some(Advice::Rejoin) })
    }

    /// The silent voters of all histories. If none has members, as a snapshot has none, any server
    /// that the flags name may be one.
    fn all_silent_voters(&self, histories: &[History]) -> Vec<MemberInfo> {
        let rebuilt = || histories.iter().filter_map(|one| Some((one, one.rebuilt.as_ref()?)));
        let silent = rebuilt().flat_map(|(history, rebuilt)| self.silent_voters(history, rebuilt));
        let mut silent: Vec<_> = silent.collect();
        if rebuilt().all(|(_, rebuilt)| voters(rebuilt).is_empty()) {
            let urls = self.settings.other_urls.iter();
            let urls = urls
                .filter(|url| !matches!(self.survey.contacts.get(*url), Some(Contact::Surveyed)));
            silent.extend(urls.map(|url| MemberInfo {
                name: url.clone(),
                peer_urls: vec![url.clone()],
                ..MemberInfo::default()
            }));
        }
        let mut seen = BTreeSet::new();
        silent.retain(|voter| seen.insert((member_name(voter), voter.peer_urls.clone())));
        silent
    }

    /// The voters whose own data directory no server has shown.
    fn silent_voters(&self, history: &History, rebuilt: &Rebuilt) -> Vec<MemberInfo> {
        let mut voters = voters(rebuilt);
        // A server with another history of this directory is fenced, too.
        let servers = self.survey.servers.iter();
        let servers = servers.flat_map(|one| one.source.iter().chain(&one.moved).copied());
        let current = |source: &Source| {
            self.survivors(history).iter().any(|(_, other)| other.name == source.name)
        };
        for source in servers.map(|source| &self.survey.sources[source]) {
            let is_shown = |voter: &MemberInfo| {
                is_directory_of(source, voter) && (voter.storage.directory != 0 || current(source))
            };
            voters.retain(|voter| !is_shown(voter));
        }
        voters
    }

    /// The checks of a plan whose history cannot recover by itself. Adds to the `names` that the
    /// operator must confirm.
    fn check(
        &self,
        names: &mut Vec<String>,
        silent: &[MemberInfo],
        rebuilt: &Rebuilt,
    ) -> Result<(), Refusal> {
        let servers = &self.survey.servers;
        let options = self.options;
        if !silent.is_empty() && !options.accepts_split_brain {
            let recorded = silent.iter().flat_map(|voter| &voter.peer_urls);
            // A silent voter may have moved to any address that the flags name.
            for url in recorded.chain(&self.settings.other_urls) {
                if let Some(Contact::Alive(reason)) = self.survey.contacts.get(url) {
                    return Err(Refusal::Alive { url: url.clone(), reason: reason.clone() });
                }
            }
        }
        let rescuers = servers.iter().filter_map(|one| Some(&one.fence.as_ref()?.server));
        let local = &servers[0].server.name;
        let has_begun = rescuers.clone().any(|name| name == local);
        for name in rescuers.filter(|name| *name != local && !name.is_empty()) {
            match servers.iter().find(|one| one.server.name == *name && one.has_files) {
                // Of two rescues that have not finished, the one with the lower name continues.
                Some(other) if other.fence.is_some() && has_begun && local < name => continue,
                Some(_) => return Err(Refusal::Begun(name.clone())),
                None => {}
            }
            if !names.contains(name) {
                names.push(name.clone());
            }
        }
        if let Some(name) = options.lost.iter().find(|name| !names.contains(name)) {
            return Err(Refusal::NotLost(name.clone()));
        }
        let missing_bytes = (rebuilt.value_bytes() + self.settings.empty_bytes)
            .saturating_sub(self.settings.free_bytes);
        if missing_bytes > 0 {
            return Err(Refusal::NoRoom(missing_bytes.div_ceil(1 << 20)));
        }
        let is_named = names.iter().all(|name| options.lost.contains(name));
        if options.applies && options.mode == Mode::Rescue && !is_named {
            return Err(Refusal::Unnamed(names.join(",")));
        }
        Ok(())
    }

    /// Lists the writes that a source shows, but the new cluster will lack (RESCUE-1).
    fn list_losses(
        &self,
        plan: &mut Plan,
        histories: &[History],
        history: &History,
        rebuilt: &Rebuilt,
    ) -> Result<(), WriteError> {
        let sources = &self.survey.sources;
        let store = rebuilt.state_machine.store();
        let reached = rebuilt.mark();
        let committed = history.committed(sources).1;
        let mut lost = Items::lost("no source has an intact copy of its value");
        rebuilt.lost_values.iter().for_each(|key| lost.add_key(key));
        let mut cut_off = Items::lost(format!("the log is damaged after entry {}", reached.1));
        self.add_cut_off(&mut cut_off, history, |_| true)?;
        let mut unanswered = Items::new("Kept, although their clients may have got an error");
        if voters(rebuilt).len() > 1 {
            let is_open = |entry: &FoundEntry| (committed + 1..=reached.1).contains(&entry.index);
            self.add_commands(&mut unanswered, history, is_open)?;
        }
        plan.items = vec![lost, cut_off];
        plan.items.extend(self.compare(histories, history, rebuilt)?);
        let mut leased = Items::new(if self.options.omits_leased_keys {
            "Left out, because of --without-leased-keys"
        } else {
            "Comes back with its lease or TTL; its holder may have changed (see --without-leased-keys)"
        });
        if store.mirror().is_none() {
            let keys = expiring_keys(store, store.revision());
            keys.iter().for_each(|key| leased.add_key(key));
            if self.options.omits_leased_keys {
                plan.omitted.extend(keys);
                plan.omits_leases = true;
            }
        }
        plan.items.extend([unanswered, leased]);
        Ok(())
    }

    /// Adds the writes of a history that its replay does not reach, if they pass `filter`.
    fn add_cut_off(
        &self,
        items: &mut Items,
        history: &History,
        filter: impl Fn(&FoundEntry) -> bool,
    ) -> Result<(), WriteError> {
        let reached = history.rebuilt.as_ref().map_or((0, 0), Rebuilt::mark);
        let is_later = |entry: &FoundEntry| (entry.term, entry.index) > reached && filter(entry);
        self.add_commands(items, history, is_later)?;
        let is_cut_off = |source: &Source| {
            let hides_entries = source.damage.iter().any(|damage| source.may_hide_entries(damage));
            source.tip() > reached || source.tip() == reached && hides_entries
        };
        if history.sources.iter().any(|at| is_cut_off(&self.survey.sources[*at])) {
            items.lines.insert("any writes in the damaged part itself".to_owned());
        }
        Ok(())
    }

    fn add_commands(
        &self,
        items: &mut Items,
        history: &History,
        filter: impl Fn(&FoundEntry) -> bool,
    ) -> Result<(), WriteError> {
        let sources = &self.survey.sources;
        let replay = Replay::new(sources, &history.sources);
        let mut values = Segments::new(sources, 0);
        for (source, entry) in replay.chain.entries().filter(|(_, entry)| filter(entry)) {
            let command = values.entry(source, entry)?.map(|entry| Command::decode(&entry.data));
            command.into_iter().flatten().for_each(|command| items.add_command(&command));
        }
        Ok(())
    }

    /// What keeping one history means for those who have used the others.
    fn compare(
        &self,
        histories: &[History],
        history: &History,
        rebuilt: &Rebuilt,
    ) -> Result<Vec<Items>, WriteError> {
        let store = rebuilt.state_machine.store();
        let mut items = Vec::new();
        let is_kept = |entry: &FoundEntry| {
            let mut sources = history.sources.iter().map(|at| &self.survey.sources[*at]);
            sources.any(|source| source.has(entry))
        };
        for other in histories.iter().filter(|other| other.newest != history.newest) {
            let name = self.name(other);
            let theirs = other.rebuilt.as_ref();
            let theirs = theirs.map(|theirs| theirs.state_machine.store());
            let mut lost = Items::lost(format!("only the history of {name} has it"));
            let mut back = Items::new(format!("Comes back, but the history of {name} lacks it"));
            let mut cut_off =
                Items::lost(format!("it follows the damage in the history of {name}"));
            if let Some(theirs) = theirs {
                lost.add_surplus(theirs, store, true);
                back.add_surplus(store, theirs, false);
            }
            let mut lists_log = theirs.is_some() || !other.is_optional;
            if planted!(ForgetsOtherLog) {
                lists_log = false;
            }
            if lists_log {
                self.add_cut_off(&mut cut_off, other, |one| !is_kept(one))?;
            }
            items.extend([lost, cut_off, back]);
        }
        items.sort_by_key(|items| !items.are_lost);
        Ok(items)
    }

    /// The highest revision that clients may have seen, as far as the sources show.
    fn highest_revision(&self, revision: u64) -> Result<u64, WriteError> {
        let summarized = self.survey.sources.iter().filter(|source| source.summary.revision > 0);
        let source_revisions = summarized.map(|source| {
            // Each entry that a source could not apply may have had a revision.
            let unapplied = source.tip().1.saturating_sub(source.summary.applied);
            source.summary.revision.saturating_add(unapplied)
        });
        // The cluster of an earlier rescue may have served, and be lost.
        let earlier = self.earlier_fences().map(|fence| fence.revision);
        let mut highest = source_revisions.chain(earlier).fold(revision, u64::max);
        for (location, _) in &self.survey.locations {
            highest = location.highest_revision(self.settings.random, highest)?;
        }
        Ok(highest)
    }

    /// The first revision of the new cluster, whose data is at `revision` (RESCUE-5).
    fn first_revision(&self, revision: u64, highest: u64) -> Result<u64, Refusal> {
        if planted!(RescueKeepsRevisions) {
            return Ok(revision);
        }
        let first = first_revision(revision, highest, self.options.bump_revision)
            .map_err(Refusal::ReusedRevisions)?;
        // This rescue's own fences have replaced the earlier ones, and are above them.
        Ok(self.survey.fences.iter().map(|(_, fence)| fence.revision).fold(first, u64::max))
    }

    /// The fences of other rescues.
    fn earlier_fences(&self) -> impl Iterator<Item = &Fence> {
        let fences = self.survey.fences.iter().map(|(_, fence)| fence);
        fences.filter(|fence| fence.successor != self.settings.random)
    }

    /// One line for each source, by history, and for each server without data.
    fn describe(&self, histories: &[History]) -> Vec<String> {
        let mut lines = Vec::new();
        for history in histories {
            let cluster = history.sources.iter().find_map(|at| self.survey.sources[*at].cluster);
            let cluster = cluster.map_or("unknown".to_owned(), |id| format!("{id:x}"));
            let remark = if history.is_optional { "; used only with --history" } else { "" };
            lines.push(format!("History of {} (cluster {cluster}{remark}):", self.name(history)));
            for source in history.sources.iter().map(|at| &self.survey.sources[*at]) {
                let (term, index) = source.tip();
                let name = &source.name;
                let moment = moment(&source.summary);
                lines.push(format!(
                    "  {name}: log up to entry {index} (term {term}), known to be committed up to {moment}"
                ));
                lines.extend(source.damage.iter().take(3).map(|damage| format!("    {damage}")));
            }
        }
        let empty = self.survey.servers.iter().filter(|survivor| survivor.source.is_none());
        lines.extend(
            empty.map(|survivor| format!("{} has no readable data.", survivor.server.name)),
        );
        for (url, contact) in &self.survey.contacts {
            if let Contact::Alive(reason) = contact {
                lines.push(format!(
                    "The server at {url} could not be read: {reason}. Run the command there, too."
                ));
            }
        }
        let exists = |id| self.survey.sources.iter().any(|source| source.cluster == Some(id));
        let unknown = self.earlier_fences().filter(|fence| !exists(fence.successor));
        lines
            .extend(unknown.map(|fence| &fence.server).collect::<BTreeSet<_>>().iter().map(|name| {
            format!(
                "A rescue had begun on {name}. If it finished, its cluster's writes are not here."
            )
        }));
        if self.settings.are_guessed {
            let remark = "The server is not running, so its settings come from the ETCD_* variables. \
                If it has peer certificates, --join or a backup, set them, or start it first.";
            lines.push(remark.to_owned());
        }
        if self.survey.locations.is_empty() {
            let remark = "No backup was surveyed. If there is one, pass it with --from. If another \
                rescue or restore of this data has run and is lost, too, pass a --bump-revision \
                above the revision that it reached.";
            lines.push(remark.to_owned());
        }
        lines
    }

    fn describe_silent(&self, silent: &[MemberInfo]) -> Vec<String> {
        let describe = |voter: &MemberInfo| {
            let errors = voter.peer_urls.iter().map(|url| match self.survey.contacts.get(url) {
                Some(Contact::Silent(error) | Contact::Alive(error)) => format!("{url}: {error}"),
                Some(Contact::Surveyed) | None => format!("{url} does not have its data"),
            });
            format!(
                "Silent voter: {} ({})",
                member_name(voter),
                errors.collect::<Vec<_>>().join("; ")
            )
        };
        let warning = "Writes that reached only silent voters are lost, unless you pass a copy of their \
            directories with --from. They cannot be fenced: if a majority of them is behind a \
            partition, or returns, two clusters accept writes.";
        let warning = (!silent.is_empty()).then(|| warning.to_owned());
        silent.iter().map(describe).chain(warning).collect()
    }
}

fn voters(rebuilt: &Rebuilt) -> Vec<MemberInfo> {
    let members = rebuilt.state_machine.members().into_iter();
    members.filter(|member| member.role == Role::Voter).collect()
}

/// Whether a source is the directory with which this member may run.
fn is_directory_of(source: &Source, member: &MemberInfo) -> bool {
    source.member == Some(member.id) && [0, source.storage()].contains(&member.storage.directory)
}

fn member_name(member: &MemberInfo) -> String {
    if member.has_started() { member.name.clone() } else { format!("{:x}", member.id) }
}

fn moment(summary: &Summary) -> String {
    match (summary.revision, summary.last_write) {
        (0, _) => "no state".to_owned(),
        (revision, Some(time)) => Point { index: 0, revision, time }.to_string(),
        (revision, None) => format!("revision {revision}"),
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.items.iter().try_for_each(|items| items.fmt(out))?;
        self.lines.iter().try_for_each(|line| writeln!(out, "{line}"))
    }
}

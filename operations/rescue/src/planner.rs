//! Decides from a survey what a rescue would do, or why it must not.
//!
//! [`plan`] follows the steps in docs/rescue.md. The new cluster starts from one timeline, but
//! replaces all that are related to it or to this server. So only its contents depend on the
//! choice: the servers to stop and the missing members are those of all related timelines.
//!
//! The planner loads the new cluster's first state in memory, from the same rows that the rescue
//! later writes. All losses and counts come from comparisons with that state (RESCUE-12).

mod backup;
mod checks;
mod first_state;
mod servers;
mod users;

use std::collections::BTreeSet;

use quorate_store::Store;

use self::backup::BackupChange;
use self::servers::Servers;
use crate::losses::Losses;
use crate::plan::{NewState, Plan};
use crate::rebuild::Rebuilt;
use crate::refusal::Refusal;
use crate::relatives::Relatives;
use crate::survey::{Options, Settings, Survey};
use crate::timeline::FoundTimeline;
use crate::voters::{Voters, member_name};
use crate::{WriteError, relatives, report};

/// The facts from which a plan is made, once a timeline is chosen.
struct Planner<'a> {
    survey: &'a Survey,
    timelines: &'a [FoundTimeline],
    settings: &'a Settings,
    options: &'a Options,
    chosen: &'a FoundTimeline,
    /// The state of `chosen`.
    rebuilt: &'a Rebuilt,
    relatives: Relatives<'a>,
}

/// Plans a rescue or a restore. A refusal is a plan, too, with what was found up to that point.
pub(crate) fn plan(
    survey: &Survey,
    timelines: &[FoundTimeline],
    settings: &Settings,
    options: &Options,
) -> Result<Plan, WriteError> {
    let mut plan = match choose(survey, timelines, options) {
        Err(refusal) => Plan::default().refuse(refusal),
        Ok(position) => {
            let chosen = &timelines[position];
            let rebuilt = chosen.rebuilt.as_ref().expect("a timeline is chosen only with a state");
            let relatives = Relatives::of(survey, chosen);
            let planner =
                Planner { survey, timelines, settings, options, chosen, rebuilt, relatives };
            Plan { chosen: Some(position), timeline: chosen.name.clone(), ..planner.plan()? }
        }
    };
    plan.is_verbose = options.is_verbose;
    // After a refusal, the operator may have to choose among all timelines.
    let is_brief = plan.new_state.is_some() && !options.is_verbose;
    let (unused, described): (Vec<_>, Vec<_>) = timelines
        .iter()
        .partition(|timeline| is_brief && timeline.is_optional && timeline.rebuilt.is_none());
    plan.lines.extend(report::sources(survey, &described, settings, options));
    plan.lines.extend(report::unused_timelines(&unused));
    Ok(plan)
}

/// Returns the position of the timeline to keep. Between two, only the operator chooses (RESCUE-2).
fn choose(
    survey: &Survey,
    timelines: &[FoundTimeline],
    options: &Options,
) -> Result<usize, Refusal> {
    let candidates: Vec<_> =
        (0..timelines.len()).filter(|at| timelines[*at].rebuilt.is_some()).collect();
    if candidates.is_empty() {
        return Err(Refusal::NoData);
    }
    let Some(name) = survey.chosen_name(options) else {
        if let [only] = candidates[..] {
            return Ok(only);
        }
        let names = candidates.iter().map(|at| timelines[*at].name.clone());
        return Err(Refusal::Fork(names.collect()));
    };
    let by_name = candidates.iter().find(|at| timelines[**at].name == name);
    let by_source = candidates.iter().find(|at| {
        timelines[**at].sources.iter().any(|position| survey.sources[*position].name == name)
    });
    by_name.or(by_source).copied().ok_or_else(|| Refusal::NoSuchTimeline(name.to_owned()))
}

impl<'a> Planner<'a> {
    /// Leaves a cluster alone that can recover by itself, or of which this server has only a copy.
    fn plan(&self) -> Result<Plan, WriteError> {
        let urls = relatives::neighbour_urls(self.survey, self.settings);
        let distant = self.relatives.distant_server(&urls);
        let elsewhere = distant.map(|survivor| {
            Refusal::Elsewhere(survivor.server.name.clone(), self.describe_retry())
        });
        let refusal = self.works().or(elsewhere);
        // The cluster may also run where this server cannot read it.
        let is_copy = is_of_other_addresses(self.rebuilt, &urls);
        let leaves_cluster_running =
            refusal.is_some() || is_copy && self.options.accepts_split_brain;
        if let Some(refusal) = refusal
            && !self.options.accepts_split_brain
        {
            let mut losses = self.losses(self.rebuilt.state_machine.store());
            losses.add_others(self.timelines, &self.relatives)?;
            return Ok(Plan { items: losses.items, ..Plan::default() }.refuse(refusal));
        }
        self.plan_cluster(Plan { leaves_cluster_running, ..Plan::default() }, is_copy)
    }

    /// `is_copy`: the chosen data is that of a cluster at other addresses.
    fn plan_cluster(&self, mut plan: Plan, is_copy: bool) -> Result<Plan, WriteError> {
        // The losses are listed even if the revision or the users need the operator's choice.
        plan.revision = self.first_revision().unwrap_or(self.revision());
        let backup = self.backup_change(plan.leaves_cluster_running);
        plan.first_state = self.first_state(plan.revision, &backup);
        let store = plan.first_state.preview(&self.rebuilt.state_machine)?;
        self.list_losses(&mut plan, &store)?;
        if let Err(refusal) = self.check_data() {
            return Ok(plan.refuse(refusal));
        }
        plan.new_state = Some(NewState::new(self.rebuilt.state_machine.store(), &store));
        let servers = self.servers(plan.leaves_cluster_running);
        self.add_effects(&mut plan, &servers, &backup);
        plan.lines = self.describe(&plan, &servers, &backup, is_copy);
        plan.refusal = self.check(&mut plan, &servers).err();
        Ok(plan)
    }

    /// The refusals after which a plan cannot describe the new cluster.
    fn check_data(&self) -> Result<(), Refusal> {
        self.check_uploads()?;
        self.first_revision()?;
        Ok(())
    }

    /// The refusals that follow a complete plan.
    fn check(&self, plan: &mut Plan, servers: &Servers) -> Result<(), Refusal> {
        self.check_site(plan, servers)?;
        self.check_auth()?;
        self.check_locks(plan)?;
        self.check_confirmations(plan)
    }

    /// Compares the sources with `store`, the new cluster's.
    fn list_losses(&self, plan: &mut Plan, store: &Store) -> Result<(), WriteError> {
        let mut losses = self.losses(store);
        losses.add_damage()?;
        self.lost_uploads().into_iter().for_each(|folder| losses.add_lost_uploads(folder));
        plan.has_lost_writes = !losses.is_empty();
        losses.add_others(self.timelines, &self.relatives)?;
        losses.add_left_out(plan.first_state.options.without_auth);
        let states: Vec<_> = self.related_states().map(|(_, rebuilt)| rebuilt).collect();
        for timeline in self.unread_timelines() {
            losses.add_optional(timeline, &states);
        }
        losses.add_kept()?;
        plan.items = losses.items;
        plan.unknown_losses = losses.unknown;
        plan.unknown_losses.extend(self.unseen_writes());
        Ok(())
    }

    fn losses<'b>(&'b self, store: &'b Store) -> Losses<'b> {
        Losses::new(&self.survey.sources, self.chosen, self.rebuilt, store)
    }

    /// The optional timelines that no earlier plan has compared with the chosen or replaced data.
    fn unread_timelines(&self) -> Vec<&'a FoundTimeline> {
        let mut unread: Vec<_> =
            self.survey.unread_timelines(self.timelines, self.chosen).collect();
        for (discarded, _) in self.discarded_states() {
            let also_unread: Vec<_> =
                self.survey.unread_timelines(self.timelines, discarded).collect();
            unread
                .retain(|timeline| also_unread.iter().any(|other| std::ptr::eq(*timeline, *other)));
        }
        unread
    }

    /// Describes the acknowledged writes that may exist although no source has them.
    fn unseen_writes(&self) -> Vec<String> {
        if self.related_states().all(|(_, rebuilt)| rebuilt.voters().is_empty()) {
            let revision = self.revision();
            return vec![format!(
                "any writes after revision {revision}: no source shows the cluster's latest state"
            )];
        }
        let mut lines = Vec::new();
        for (timeline, rebuilt) in self.related_states() {
            // A write is acknowledged once a majority has it.
            let missing = Voters::of(self.survey, timeline, rebuilt).missing();
            if 2 * missing.len() > rebuilt.voters().len() {
                let names: BTreeSet<_> = missing.iter().map(member_name).collect();
                let names = names.into_iter().collect::<Vec<_>>().join(", ");
                lines.push(format!("writes that reached only the missing members: {names}"));
            }
        }
        lines
    }

    /// A rescue gives up recorded writes only if the operator names a timeline (RESCUE-9).
    fn check_uploads(&self) -> Result<(), Refusal> {
        let has_chosen = self.options.timeline.is_some() || self.options.restore.is_some();
        match self.lost_uploads().first() {
            Some(folder) if !has_chosen => Err(Refusal::LostUploads {
                folder: format!("timeline {}", folder.describe()),
                kept: self.chosen.name.clone(),
            }),
            Some(_) | None => Ok(()),
        }
    }

    /// Records what the rescue does, and what the operator must confirm.
    fn add_effects(&self, plan: &mut Plan, servers: &Servers, backup: &BackupChange) {
        plan.stopping.clone_from(&servers.stopping);
        plan.stopping_names = report::servers(self.survey, &servers.stopping);
        plan.working.clone_from(&servers.working);
        plan.missing = self.names_to_confirm(servers);
        plan.ending_timelines = &servers.ending_timelines | &backup.ending_timelines;
        plan.has_foreign_location = backup.is_foreign;
        plan.restored_timeline =
            self.survey.restored_point.as_ref().map(|point| point.timeline.to_string());
    }

    /// The result, the backup and the servers, as lines.
    fn describe(
        &self,
        plan: &Plan,
        servers: &Servers,
        backup: &BackupChange,
        is_copy: bool,
    ) -> Vec<String> {
        let Self { survey, settings, options, .. } = *self;
        let mut lines = report::result(plan, survey, &self.chosen.name, options);
        if let Some((_, location)) = &survey.location {
            lines.extend(report::backup(location, &backup.replaced, backup.is_foreign));
            if is_copy && !backup.replaced.is_empty() {
                lines.push(report::TAKES_OVER_BACKUP.to_owned());
            }
        }
        lines.extend(report::stopping_servers(plan, survey, settings));
        let separate = report::servers(survey, &servers.separate);
        lines.extend(report::list("These stay in a separate cluster", &separate));
        lines.extend(report::missing_voters(survey, &servers.missing_voters, settings));
        lines
    }

    /// The last revision of the chosen data.
    fn revision(&self) -> u64 {
        self.rebuilt.state_machine.store().revision().get()
    }

    /// The related timelines that have a state, including the chosen one.
    fn related_states(&self) -> impl Iterator<Item = (&'a FoundTimeline, &'a Rebuilt)> {
        let related =
            self.timelines.iter().filter(|timeline| self.relatives.has_timeline(timeline));
        related.filter_map(|timeline| Some((timeline, timeline.rebuilt.as_ref()?)))
    }

    /// The related timelines that the operator gives up for the chosen one.
    fn discarded_states(&self) -> impl Iterator<Item = (&'a FoundTimeline, &'a Rebuilt)> {
        self.related_states().filter(|(timeline, _)| !std::ptr::eq(*timeline, self.chosen))
    }
}

/// Whether a state has members, none of which is at one of these peer URLs.
fn is_of_other_addresses(rebuilt: &Rebuilt, urls: &BTreeSet<&String>) -> bool {
    let members = rebuilt.state_machine.members();
    let mut recorded = members.iter().flat_map(|member| &member.peer_urls);
    !members.is_empty() && !recorded.any(|url| urls.contains(url))
}

//! The order of the steps of a rescue.

use std::collections::BTreeSet;

use quorate_member::{EntryId, Fence};
use quorate_planted::planted;

use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::rebuild::Rebuilt;
use crate::server::{Activity, ChangedServer};
use crate::step::Step;
use crate::survey::{Mode, Options, Settings, Site, Survey, Survivor};
use crate::timeline::FoundTimeline;
use crate::{ClusterId, NewCluster, NewMember, WriteError, planner};

/// Surveys after which a rescue gives up if it still finds servers that are not fenced.
const MAX_SURVEYS: usize = 5;
/// How often a survey begins again before a missing file counts as an error.
const MAX_REPEATS: usize = 4;
/// Calls of [`Site::pause`] within which a fenced member must have stopped.
const MAX_PAUSES: usize = 300;

/// Plans a rescue, and carries it out if `options` say so. It fences this server's member like the
/// others, so that member may still be running.
///
/// # Errors
/// The text for the operator. The old files are in place, but servers may be fenced. The rescue can
/// be repeated.
pub fn rescue(
    site: &mut impl Site,
    settings: &Settings,
    options: &Options,
) -> Result<Outcome, WriteError> {
    check_backup_location(settings, options)?;
    site.report(if options.applies { Step::Checking } else { Step::Planning });
    let mut fenced = BTreeSet::new();
    attempt(site, settings, options, &mut fenced).map_err(|error| {
        let names = fenced.into_iter().collect::<Vec<_>>().join(", ");
        if names.is_empty() {
            return error;
        }
        format!("{error}. {names} stay stopped until a rescue succeeds: repeat the command").into()
    })
}

/// The new cluster keeps the server's settings, so a command cannot give it another location
/// (FOLDER-7).
fn check_backup_location(settings: &Settings, options: &Options) -> Result<(), String> {
    let Some(requested) = &options.backup_to else { return Ok(()) };
    if requested.trim_end_matches('/') == settings.backup_to.trim_end_matches('/') {
        return Ok(());
    }
    Err(format!(
        "this command has --backup-to='{requested}' (or ETCD_BACKUP_TO), but would replace the \
         cluster of a server that has --backup-to='{}', so nothing was changed. For a trial, pass \
         a new --data-dir and --backup-to='', without --apply. To read another location, use \
         --from. To back up elsewhere, change the server's setting first",
        settings.backup_to
    ))
}

fn attempt(
    site: &mut impl Site,
    settings: &Settings,
    options: &Options,
    fenced_names: &mut BTreeSet<String>,
) -> Result<Outcome, WriteError> {
    let mut fenced_urls = BTreeSet::new();
    for _ in 0..MAX_SURVEYS {
        let (survey, mut timelines, plan) = survey_and_plan(site, settings, options, &fenced_urls)?;
        let is_alone = survey.is_alone();
        let fenced = fenced_names.iter().cloned().collect();
        let acts = options.applies && !(is_alone && options.mode == Mode::Flag);
        let chosen = match plan.chosen {
            Some(chosen) if acts && plan.refusal.is_none() => chosen,
            _ => return Ok(Outcome { plan, cluster: None, fenced, is_alone }),
        };
        if fenced_names.is_empty() {
            commit(site)?;
        }
        let server = survey.local().server.name.clone();
        let fence = Fence {
            successor: settings.random,
            server,
            revision: plan.revision,
            ..Fence::default()
        };
        let servers = plan.stopping.iter().map(|position| &survey.servers[*position]);
        let mut unfenced: Vec<_> = servers.filter(|one| one.needs(&fence)).collect();
        if planted!(SkipsFence) {
            unfenced.clear();
        }
        if unfenced.is_empty() {
            site.report(Step::Writing);
            let timeline = timelines.swap_remove(chosen);
            drop(timelines);
            let cluster = write(site, &fence, &survey, &plan, timeline)?;
            return Ok(Outcome { plan, cluster: Some(cluster), fenced, is_alone });
        }
        // Of two rescues at once, only the one that fences the first server continues.
        unfenced.sort_by_key(|survivor| (&survivor.server.name, survivor.server.process));
        for survivor in unfenced {
            site.report(Step::Stopping(survivor.server.name.clone()));
            let is_final = !plan.leaves_cluster_running;
            let last_entry = is_final.then(|| survivor.last_rescued_entry(&timelines, chosen));
            survivor.stop(site, &Fence { last_entry, ..fence.clone() })?;
            fenced_names.insert(survivor.server.name.clone());
        }
        let is_stopped =
            |url: &&String| survey.server_at(url).is_some_and(|at| plan.stopping.contains(&at));
        fenced_urls.extend(survey.contacts.keys().filter(is_stopped).cloned());
        site.report(Step::Rereading);
    }
    Err("further servers keep appearing".into())
}

/// The last point at which the operator can cancel (RESCUE-11).
fn commit(site: &mut impl Site) -> Result<(), WriteError> {
    if planted!(IgnoresCancellation) {
        return Ok(());
    }
    site.commit()
}

/// Reads all sources, and begins again if a running member deletes a file meanwhile.
fn survey_and_plan(
    site: &mut impl Site,
    settings: &Settings,
    options: &Options,
    fenced_urls: &BTreeSet<String>,
) -> Result<(Survey, Vec<FoundTimeline>, Plan), WriteError> {
    let mut repeats = 0;
    loop {
        let changed_server = ChangedServer::default();
        let surveyed = Survey::take(site, settings, options, fenced_urls, &changed_server);
        let planned = surveyed.and_then(|(survey, timelines)| {
            let plan = planner::plan(&survey, &timelines, settings, options)?;
            Ok((survey, timelines, plan))
        });
        let (Err(error), Some(server)) = (&planned, changed_server.get()) else {
            return planned;
        };
        if repeats == MAX_REPEATS {
            return Err(format!(
                "{server} keeps deleting its files before they can be read ({error}): stop its \
                 clients, and repeat the command"
            )
            .into());
        }
        repeats += 1;
    }
}

impl Survivor {
    /// Whether the server must still be fenced before the new cluster serves (RESCUE-4).
    fn needs(&self, fence: &Fence) -> bool {
        let is_stopped = self.server.activity == Activity::Stopped;
        !is_stopped || self.fence.as_ref().is_none_or(|current| !current.is_same_rescue(fence))
    }

    /// Up to which entry the plan keeps or lists the writes of this server's timeline. A member
    /// that returns with later ones may have the only copy of them.
    fn last_rescued_entry(&self, timelines: &[FoundTimeline], chosen: usize) -> EntryId {
        let has_server =
            |timeline: &&FoundTimeline| self.source.is_none_or(|at| timeline.sources.contains(&at));
        let timeline = [&timelines[chosen]].into_iter().chain(timelines).find(has_server);
        let rebuilt = timeline.and_then(|timeline| timeline.rebuilt.as_ref());
        // Any member may have an intact copy of a lost value.
        let complete = rebuilt.filter(|rebuilt| rebuilt.lost_values.is_empty());
        let (term, index) = complete.map(Rebuilt::mark).unwrap_or_default();
        EntryId { term, index }
    }

    /// Fences the server, and waits until its member has stopped.
    fn stop(&self, site: &mut impl Site, fence: &Fence) -> Result<(), WriteError> {
        let client = &self.server.client;
        let name = &self.server.name;
        let failed = |error| format!("cannot stop {name}: {error}");
        if !client.fence(fence.clone(), self.fence.clone()).map_err(failed)? {
            return Err(failed("another rescue has just stopped it".to_owned()).into());
        }
        for _ in 0..MAX_PAUSES {
            if client.describe(&ChangedServer::default()).map_err(failed)?.activity
                == Activity::Stopped
            {
                return Ok(());
            }
            site.pause();
        }
        Err(failed("its member does not stop".to_owned()).into())
    }
}

/// Writes the only member of the new cluster.
fn write<S: Site>(
    site: &mut S,
    fence: &Fence,
    survey: &Survey,
    plan: &Plan,
    timeline: FoundTimeline,
) -> Result<NewCluster, WriteError> {
    let mut old_ids = timeline.sources.iter().filter_map(|at| survey.sources[*at].cluster);
    let old_id = old_ids.next();
    let rebuilt = timeline.rebuilt.expect("the plan has a state");
    let first = plan.first_state.clone();
    let member_id = first.members[0].id;
    let mut parts = Some((rebuilt, first));
    site.install(fence, member_id, &mut |new_member: NewMember<S::Disk>| {
        let (rebuilt, first) = parts.take().expect("the directory is written once");
        let mut cluster = ClusterId::Given(fence.successor);
        if planted!(ForceKeepsClusterId)
            && let Some(old_id) = old_id
        {
            cluster = ClusterId::Given(old_id);
        }
        let mut cluster =
            NewMember { cluster, ..new_member }.write(|journal| rebuilt.write(first, journal))?;
        if survey.local().directory.is_none() && !plan.missing.is_empty() {
            let note = "keep the lost members stopped: this server had no files of their cluster, \
                        so they will not stop by themselves when they reach it";
            cluster.notes.push(note.to_owned());
        }
        match &survey.location {
            Some(_) if plan.has_foreign_location => {
                let note = "the backup location belongs to another cluster: change --backup-to";
                cluster.notes.push(note.to_owned());
            }
            Some((location, _)) => cluster.announce(location).map_err(|error| {
                format!(
                    "cannot write to the backup location: {error}. Fix that, or add --ignore-backup"
                )
            })?,
            // Its leader announces it as soon as it reaches the location.
            None => {}
        }
        Ok(cluster)
    })
}

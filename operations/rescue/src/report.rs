//! Puts a survey into words for the operator. Decides nothing.

use std::collections::BTreeSet;

use quorate_backup::{Point, Timelines};
use quorate_store::{MemberInfo, Replaced, UnixMs};

use crate::plan::Plan;
use crate::revisions::overflow_warning;
use crate::source::Source;
use crate::survey::{Contact, Options, Settings, Survey};
use crate::timeline::FoundTimeline;
use crate::voters::member_name;

/// The number of damaged places that are printed for each source.
const MAX_PRINTED_DAMAGE: usize = 3;

/// For a new cluster at other addresses than the one whose backup timeline it replaces.
pub(crate) const TAKES_OVER_BACKUP: &str = "WARNING: this data is that of a cluster at other \
    addresses, and the new cluster will replace it in the backup location. If that cluster still \
    runs, add --accept-split-brain, which only makes a copy.";

/// The timelines with their sources, and what could not be read.
pub(crate) fn sources(
    survey: &Survey,
    timelines: &[&FoundTimeline],
    settings: &Settings,
    options: &Options,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (position, timeline) in timelines.iter().enumerate() {
        let sources = || timeline.sources.iter().map(|position| &survey.sources[*position]);
        // A restore point or a snapshot belongs to no cluster, and has the id 0.
        let cluster = sources().filter_map(|source| source.cluster).find(|id| *id != 0);
        let cluster = cluster.map_or(String::new(), |id| format!(" (cluster {id:x})"));
        let remark = if timeline.is_optional { ", used only with --timeline" } else { "" };
        lines.push(format!("Timeline of {}{cluster}{remark}:", timeline.name));
        lines.extend(sources().flat_map(|source| describe_source(source, options.is_verbose)));
        let mut newer = timelines[..position].iter();
        if let Some(newer) = newer.find(|newer| timeline.may_precede(newer, &survey.sources)) {
            lines.push(format!(
                "  It may be an earlier part of the timeline of {}, but too little of their logs \
                 is left to compare them.",
                newer.name
            ));
        }
    }
    for empty in survey.servers.iter().filter(|server| server.source.is_none()) {
        lines.push(format!("{} has no readable data.", empty.server.name));
    }
    for (url, contact) in &survey.contacts {
        if let Contact::Alive(reason) = contact {
            lines.push(format!(
                "The server at {url} could not be read: {reason}. Run the command there, too."
            ));
        }
    }
    let unknown =
        survey.earlier_fences(settings).filter(|fence| !survey.has_cluster(fence.successor));
    for name in unknown.map(|fence| &fence.server).collect::<BTreeSet<_>>() {
        lines.push(format!(
            "A rescue or a restore had begun on {name}. If it finished, its cluster's writes are \
             not here."
        ));
        if options.restore.is_none() {
            lines.push(format!(
                "WARNING: if a restore was interrupted, repeat its command on {name} instead. A \
                 rescue brings back the data that the restore was meant to discard."
            ));
        }
    }
    lines.extend(settings.description.clone());
    if survey.location.is_none() && options.from_revision == 0 {
        lines.push("No backup was read. If there is one, pass it with --from.".to_owned());
    }
    lines
}

/// One line for the timelines that were given up earlier, such as those in `removed-*` folders.
pub(crate) fn unused_timelines(timelines: &[&FoundTimeline]) -> Option<String> {
    let names: Vec<_> = timelines.iter().map(|timeline| timeline.name.clone()).collect();
    list("Earlier data, which stays where it is (see --verbose)", &names)
}

/// The state with which the new cluster starts. `timeline` is the name of the chosen one.
pub(crate) fn result(
    plan: &Plan,
    survey: &Survey,
    timeline: &str,
    options: &Options,
) -> Vec<String> {
    let state = plan.new_state.as_ref().expect("only a plan with a state has a result");
    let mut lines = vec![format!(
        "Result: the timeline of {timeline}, up to {}, with {} and {}.",
        moment(state.source_revision, state.last_write),
        count(state.keys, "key"),
        count(state.leases, "lease"),
    )];
    let owner = if plan.first_state.auth.is_some() { "keeps its own" } else { "has" };
    lines.push(format!(
        "The cluster {owner} {} and {}, and authentication is {}.",
        count(state.users, "user"),
        count(state.roles, "role"),
        if state.is_auth_enabled { "enabled" } else { "disabled" },
    ));
    // The clock gives the revision, and advances until the plan is carried out.
    let is_exact = options.applies || options.bump_revision.is_some();
    lines.push(format!(
        "It starts on {} at revision {}{}, with compacted history. Leases get their full TTL, and \
         logins end.",
        survey.local().server.name,
        state.first_revision,
        if is_exact { "" } else { " or above" },
    ));
    let overflow = overflow_warning(state.source_revision, state.first_revision);
    let notes = survey.restored_point.iter().flat_map(|point| &point.notes);
    lines.extend(notes.chain(&overflow).map(|note| format!("Note: {note}.")));
    lines
}

/// The servers that stop, and how they return.
pub(crate) fn stopping_servers(plan: &Plan, survey: &Survey, settings: &Settings) -> Vec<String> {
    let mut lines = Vec::new();
    if settings.cluster_size.is_some() {
        lines.extend(list("These servers restart, and join the new cluster", &plan.stopping_names));
    } else {
        // This server has the first position.
        let (local, others): (Vec<_>, Vec<_>) = plan.stopping.iter().partition(|at| **at == 0);
        lines.extend(list("This server restarts", &servers(survey, &local)));
        let heading = "These servers stop until you add them to the new cluster";
        lines.extend(list(heading, &servers(survey, &others)));
    }
    lines.extend(list("These have a leader, and may be serving clients", &plan.working));
    lines
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn describe_source(source: &Source, is_verbose: bool) -> Vec<String> {
    let moment = moment(source.summary.revision, source.summary.last_write);
    let mut line = format!("  {}: {moment}", source.name);
    if is_verbose {
        let (term, index) = source.tip();
        line += &format!("; log up to entry {index} (term {term})");
    }
    let damage = source.damage.iter().take(MAX_PRINTED_DAMAGE);
    [line].into_iter().chain(damage.map(|damage| format!("    {damage}"))).collect()
}

/// One line for each voter, and what their absence means.
pub(crate) fn missing_voters(
    survey: &Survey,
    voters: &[MemberInfo],
    settings: &Settings,
) -> Vec<String> {
    let mut lines = Vec::new();
    for voter in voters {
        let errors = voter.peer_urls.iter().map(|url| match survey.contacts.get(url) {
            Some(Contact::Unreachable(error) | Contact::Alive(error)) => format!("{url}: {error}"),
            Some(Contact::Surveyed(_)) | None => format!("{url} does not have its data"),
        });
        let errors = errors.collect::<Vec<_>>().join("; ");
        let reason = if errors.is_empty() { "its address is unknown" } else { &errors };
        lines.push(format!("Missing member: {} ({reason})", member_name(voter)));
    }
    if !voters.is_empty() {
        let warning = "This command cannot stop missing members: if a majority of them is behind a \
            partition, or returns, two clusters accept writes. A rescue reads a copy of their \
            directories with --from.";
        lines.push(warning.to_owned());
    }
    let mut unreached = Vec::new();
    for voter in voters {
        let is_local = voter.peer_urls.iter().any(|url| settings.peer_urls.contains(url));
        if !is_local && voter.peer_urls.iter().all(|url| survey.server_at(url).is_none()) {
            unreached.push(member_name(voter));
        }
    }
    if !unreached.is_empty() {
        lines.push(format!(
            "Before you start the server on {}, run this there with its data directory, or it may \
             serve the old data:",
            unreached.join(" or ")
        ));
        lines.push("  quorate util move-aside --data-dir=DIR".to_owned());
    }
    lines
}

/// What becomes of the timelines in the server's backup location.
pub(crate) fn backup(
    location: &Timelines,
    replaced: &[Replaced],
    is_foreign: bool,
) -> Option<String> {
    if is_foreign {
        let warning = "WARNING: the backup location belongs to another cluster, so the new one \
                       will not be backed up until you change --backup-to.";
        return Some(warning.to_owned());
    }
    let mut open = location.open();
    open.retain(|folder| replaced.iter().any(|replaced| replaced.id == folder.id()));
    let ids: Vec<_> = open.iter().map(|folder| folder.id().to_string()).collect();
    list("In the backup location, it replaces these timelines, whose folders stay", &ids)
}

/// The names of the servers at these positions.
pub(crate) fn servers(survey: &Survey, positions: &[usize]) -> Vec<String> {
    positions.iter().map(|position| server(survey, *position)).collect()
}

/// The name of the server at a position, with its address if another one has the same name.
fn server(survey: &Survey, position: usize) -> String {
    let name = &survey.servers[position].server.name;
    if survey.servers.iter().filter(|other| other.server.name == *name).count() == 1 {
        return name.clone();
    }
    let url = survey.contacts.keys().find(|url| survey.server_at(url) == Some(position));
    format!("{name} ({})", url.map_or("this server", String::as_str))
}

/// A line with a list of names, unless that is empty.
pub(crate) fn list(heading: &str, names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| format!("{heading}: {}.", names.join(", ")))
}

/// The last revision of a state, with its time if that is known.
fn moment(revision: u64, last_write: Option<UnixMs>) -> String {
    match (revision, last_write) {
        (0, _) => "no state".to_owned(),
        (revision, Some(time)) => Point { index: 0, revision, time }.to_string(),
        (revision, None) => format!("revision {revision}"),
    }
}

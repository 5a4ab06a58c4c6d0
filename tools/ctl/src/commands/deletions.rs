use std::time::Duration;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::{MOMENT, moment};
use quorate_proto::inspect::{DeletionsRequest, DeletionsResponse, Incident, Moment};
use quorate_proto::time::rfc3339;

use super::changes::{
    COMPACTED, Filter, NOT_IN_BACKUP, check_complete, check_period, note_gap, refuse_stale,
};
use crate::context::{Context, with_min_timeout};
use crate::from_backup::{self, Backup, FromBackup, failed};
use crate::print::{Text, note};

/// A member searches its backup in one request.
const MIN_TIMEOUT: Duration = Duration::from_secs(3_600);

/// List deleted Kubernetes objects and the commands to recover them.
///
/// Deletions are grouped into incidents, newest first. A namespace, Helm release or CRD counts as
/// one incident. If you are root, the member also searches its continuous backup for compacted
/// history.
///
/// --since and --until take a duration (10m, 1d), a timestamp (2026-12-24T18:30:00Z) or a revision.
#[derive(clap::Args)]
pub(crate) struct Deletions {
    /// Start of the time range.
    #[arg(long, value_name = MOMENT, value_parser = moment, default_value = "1h")]
    since: Moment,
    /// End of the time range [default: now].
    #[arg(long, value_name = MOMENT, value_parser = moment)]
    until: Option<Moment>,
    #[command(flatten)]
    filter: Filter,
    /// Maximum incidents to list.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(i64).range(1..=10_000))]
    limit: i64,
    #[command(flatten)]
    backup: FromBackup,
}

impl Deletions {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        check_period(self.since, self.until, "1h")?;
        let request = DeletionsRequest {
            since: Some(self.since),
            until: self.until,
            with_backup: true,
            filter: Some(self.filter.into()),
            limit: self.limit,
        };
        let response = if let Some(location) = self.backup.location() {
            let flags = location.flags();
            let read = move |backup: &Backup| read_backup(backup, &request, &flags);
            from_backup::read(location, read).await?
        } else {
            let client = with_min_timeout(&context.client, MIN_TIMEOUT).await?;
            Context { client, print: context.print }.inspect(request).await?
        };
        context.print.response(&response, |out| {
            response.incidents.iter().for_each(|incident| show(out, incident));
        })?;
        report(&response)
    }
}

fn read_backup(
    backup: &Backup,
    request: &DeletionsRequest,
    flags: &[String],
) -> Result<DeletionsResponse, Failure> {
    let mut deletions = quorate_recorder::Deletions::new(request);
    let since = quorate_recorder::Moment::from_wire(request.since);
    let since = since.expect("--since is a revision from 1, or a time after 1970");
    let end = backup.replay(since, &mut |source| deletions.add_all(source).map_err(failed))?;
    let mut response = deletions.finish(flags);
    backup.blame_damage(&mut response.gaps);
    response.gaps.extend(end.gap);
    response.backup.get_or_insert_default();
    Ok(response)
}

fn show(out: &mut Text, incident: &Incident) {
    // Names come from keys, which may have control characters.
    let mut line = |text: String| out.line(text.replace(char::is_control, "\u{fffd}"));
    let time = rfc3339(incident.deleted_at);
    let title = &incident.title;
    let namespace = match &incident.namespace[..] {
        "" => String::new(),
        name => format!(" in {name}"),
    };
    let count = match incident.object_count {
        1 => String::new(),
        count => format!(" ({count} objects)"),
    };
    line(format!("{time}  {title}{namespace}{count}"));
    line(format!("  {}", incident.command));
    incident.notes.iter().for_each(|text| line(format!("  # {text}")));
}

/// Says what the list may lack.
fn report(response: &DeletionsResponse) -> Result<(), Failure> {
    let backup = response.backup.as_ref();
    let problems = backup.map_or(&[][..], |backup| &backup.problems);
    let is_searched = backup.is_some() && problems.is_empty();
    let reason = if is_searched { NOT_IN_BACKUP } else { COMPACTED };
    response.gaps.iter().for_each(|gap| note_gap(gap, reason));
    let coverage = check_complete(&response.gaps);
    if let Some(Moment { revision, time }) = response.incomplete_until {
        note(format_args!(
            "there are too many deletions in this time range, so the list is complete only after \
             {}: for earlier ones, use --until {revision}",
            rfc3339(time)
        ));
    } else if response.more {
        note("older incidents are not shown: use --limit, --until or --namespace");
    } else if response.incidents.is_empty() && problems.is_empty() && coverage.is_ok() {
        note("no deletions in this time range: use --since to look further back");
    }
    if !problems.is_empty() {
        let problems = problems.join("; ");
        return Err(failed(format!("the list may be incomplete: {problems}")));
    }
    if response.is_stale {
        refuse_stale(response.header)?;
    }
    coverage
}

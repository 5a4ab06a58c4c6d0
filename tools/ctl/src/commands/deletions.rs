//! `changes --deleted` as text: the revisions, then the incidents of Kubernetes objects.

use quorate_client::Reason;
use quorate_client::cli::failure::Failure;
use quorate_kubernetes::DEFAULT_ROOT;
use quorate_proto::inspect::{
    DeletionsRequest, DeletionsResponse, Incident, Moment, ObjectFilter, RevisionsRequest,
};
use quorate_proto::time::rfc3339;

use super::listing::{
    Listing, check_complete, check_period, check_problems, check_searched, describe_empty,
    note_gap, note_gaps, note_untimed, refuse_stale,
};
use crate::context::Context;
use crate::from_backup::{self, Backup, FromBackup};
use crate::print::{Text, note};

/// The arguments of `changes --deleted`.
pub(super) struct Deletions {
    pub(super) since: Moment,
    pub(super) until: Option<Moment>,
    pub(super) filter: Filter,
    /// Maximum revisions and incidents to list.
    pub(super) limit: i64,
    pub(super) backup: FromBackup,
}

/// The flags that select Kubernetes objects.
#[derive(clap::Args)]
pub(super) struct Filter {
    /// Only this Kubernetes namespace and its objects.
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only Kubernetes objects of this kind.
    ///
    /// Examples: deployment, svc, widgets.example.com.
    #[arg(long)]
    kind: Option<String>,
    /// Kubernetes key prefix.
    ///
    /// Same as kube-apiserver's --etcd-prefix.
    #[arg(long, value_name = "PREFIX", default_value = DEFAULT_ROOT)]
    etcd_prefix: String,
}

impl Filter {
    /// Whether it selects only Kubernetes objects.
    pub(super) fn is_set(&self) -> bool {
        self.namespace.is_some() || self.kind.is_some()
    }
}

impl From<Filter> for ObjectFilter {
    fn from(filter: Filter) -> Self {
        Self {
            namespace: filter.namespace.unwrap_or_default(),
            kind: filter.kind.unwrap_or_default(),
            root: filter.etcd_prefix,
        }
    }
}

impl Deletions {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        check_period(self.since, self.until, "1h")?;
        let has_filter = self.filter.is_set();
        let request = RevisionsRequest {
            since: Some(self.since),
            until: self.until,
            filter: Some(self.filter.into()),
            limit: self.limit,
            only_deletions: true,
            without_objects: true,
            fold: true,
            ..RevisionsRequest::default()
        };
        let mut listing = None;
        if !has_filter {
            listing = Some(Listing::print(context, request.clone(), self.backup.location()).await?);
        }
        let has_rows = listing.as_ref().is_some_and(|listing| listing.row_count > 0);
        if has_rows {
            note("to revert one of these rows, use `undo --revision REVISION`");
            listing.iter().for_each(Listing::note_limit);
        }
        let completeness = listing.iter().try_for_each(Listing::check);
        let response = match (incidents(context, &request, &self.backup).await, &listing) {
            // Incidents need the permission to read all Kubernetes objects.
            (Err(failure), Some(_)) if failure.reason == Some(Reason::PermissionDenied) => {
                note(
                    "Kubernetes objects are not listed here for this user: use `changes --deleted \
                     --all`",
                );
                DeletionsResponse::default()
            }
            (result, _) => result?,
        };
        context.print.response(&response, |out| {
            response.incidents.iter().for_each(|incident| show(out, incident));
        })?;
        report(&response, listing.as_ref())?;
        completeness?;
        if !has_rows && response.incidents.is_empty() && response.incomplete_until.is_none() {
            check_searched(&request, &response.gaps)?;
            let text = describe_empty(&request, &response.gaps, response.backup.is_some());
            note(format_args!(
                "{text}: use --since to look further back, or `changes --deleted --all` to \
                 include objects that Kubernetes recreates"
            ));
        }
        Ok(())
    }
}

async fn incidents(
    context: &Context,
    request: &RevisionsRequest,
    backup: &FromBackup,
) -> Result<DeletionsResponse, Failure> {
    let RevisionsRequest { since, until, filter, limit, .. } = request.clone();
    let request = DeletionsRequest { since, until, filter, limit, with_backup: true };
    let Some(location) = backup.location() else {
        return context.for_backup_search().await?.inspect(request).await;
    };
    let flags = location.flags();
    let period = [since, until];
    from_backup::read(location, period, move |backup| read_backup(backup, &request, &flags)).await
}

fn read_backup(
    backup: &Backup,
    request: &DeletionsRequest,
    flags: &[String],
) -> Result<DeletionsResponse, Failure> {
    let mut deletions = quorate_history::Deletions::new(request);
    let since = quorate_history::Moment::from_wire(request.since);
    let since = since.expect("--since is a revision from 1, or a time after 1970");
    let end = backup.replay(since, &mut |source| deletions.add_all(source))?;
    let mut response = deletions.finish(flags);
    backup.blame_damage(&mut response.gaps);
    response.gaps.extend(end.gap);
    response.backup.get_or_insert_default();
    Ok(response)
}

fn show(out: &mut Text, incident: &Incident) {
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
    out.line(format!("{time}  {title}{namespace}{count}"));
    out.line(format!("  {}", incident.command));
    out.lines(incident.notes.iter().map(|text| format!("  # {text}")));
}

/// Says what the list may lack.
fn report(response: &DeletionsResponse, listing: Option<&Listing>) -> Result<(), Failure> {
    let problems = response.backup.as_ref().map(|backup| &backup.problems[..]);
    match listing {
        None => {
            note_untimed(response.untimed_revision);
            note_gaps(&response.gaps, problems);
        }
        // Only the rows continue before a restore.
        Some(listing) => {
            for gap in response.gaps.iter().filter(|gap| !listing.gaps.contains(gap)) {
                note_gap(gap, "not searched for Kubernetes objects: use `changes --deleted --all`");
            }
        }
    }
    if let Some(Moment { revision, time }) = response.incomplete_until {
        note(format_args!(
            "there are too many deletions in this time range, so the list is complete only after \
             {}: for earlier ones, use --until {revision}",
            rfc3339(time)
        ));
    } else if response.more {
        note("older incidents are not shown: use --limit, --until or --namespace");
    }
    check_problems(problems)?;
    if response.is_stale {
        refuse_stale(response.header)?;
    }
    check_complete(&response.gaps)
}

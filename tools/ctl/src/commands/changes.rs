use std::ffi::OsString;

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::progress::Progress;
use quorate_client::cli::time::{MOMENT, moment};
use quorate_client::prefix_end;
use quorate_kubernetes::DEFAULT_ROOT;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::inspect::{
    ChangesRequest, Gap, Moment, ObjectFilter, RevisionSummary, RevisionsRequest, RevisionsResponse,
};
use quorate_proto::time::rfc3339;

use super::diff::{check_secrets, show_changes};
use crate::arguments::bytes;
use crate::context::Context;
use crate::from_backup::{self, Backup, BackupLocation, FromBackup, failed};
use crate::print::{Printer, Text, key, note};

/// List recent changes, newest first.
///
/// Prints one row per revision: the time, the revision, what changed, and for root also who changed
/// it. To revert a row, use `undo --revision`. For Kubernetes objects, shows the changed fields,
/// with the field manager in brackets. If you are root, the member also searches its continuous
/// backup for compacted history.
///
/// --since and --until take a duration (10m, 1h30m), a timestamp (2026-12-24T18:30:00Z) or a
/// revision.
#[derive(clap::Args)]
pub(crate) struct Changes {
    /// Start of the time range.
    #[arg(long, value_name = MOMENT, value_parser = moment, default_value = "1h")]
    since: Moment,
    /// End of the time range [default: now].
    #[arg(long, value_name = MOMENT, value_parser = moment)]
    until: Option<Moment>,
    /// Only keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    #[command(flatten)]
    filter: Filter,
    /// Only deletions.
    #[arg(long)]
    deleted: bool,
    /// List Kubernetes Lease renewals instead of counting them.
    #[arg(long)]
    renewals: bool,
    /// Maximum revisions to list.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(i64).range(1..))]
    limit: i64,
    #[command(flatten)]
    backup: FromBackup,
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

/// Prints the pages of a list of revisions.
pub(super) struct Listing {
    print: Printer,
    /// The request for the next page.
    request: RevisionsRequest,
    /// The number of printed rows.
    pub(super) rows: usize,
    renewals: i64,
    pub(super) gaps: Vec<Gap>,
    /// What went wrong in the backup; `None` if that was not searched.
    problems: Option<Vec<String>>,
    stale: Option<ResponseHeader>,
}

impl Changes {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        check_period(self.since, self.until, "1h")?;
        let request = RevisionsRequest {
            filter: self.filter.is_set().then(|| self.filter.into()),
            only_deletions: self.deleted,
            prefix: bytes(&self.prefix),
            since: Some(self.since),
            until: self.until,
            with_renewals: self.renewals,
            limit: self.limit,
            ..RevisionsRequest::default()
        };
        let listing = Listing::print(context, request, self.backup.location()).await?;
        listing.note_limit();
        if listing.renewals > 0 {
            let count = listing.renewals;
            note(format_args!("Lease renewals hidden: {count} (use --renewals to show them)"));
        }
        if listing.rows == 0 {
            note(format_args!("{}: use --since to look further back", listing.nothing_found()));
        }
        listing.check()
    }
}

impl Listing {
    /// Prints up to `request.limit` revisions, from a backup or else from the cluster.
    pub(super) async fn print(
        context: &Context,
        request: RevisionsRequest,
        backup: Option<BackupLocation>,
    ) -> Result<Self, Failure> {
        let mut listing = Self {
            print: context.print,
            request: RevisionsRequest { with_backup: true, ..request },
            rows: 0,
            renewals: 0,
            gaps: Vec::new(),
            problems: None,
            stale: None,
        };
        if let Some(location) = backup {
            let read = move |backup: &Backup| {
                while listing.add(backup.revisions(&listing.request)?)? {}
                Ok(listing)
            };
            return from_backup::read(location, read).await;
        }
        let context = context.for_backup_search().await?;
        let mut status = "";
        loop {
            let progress = Progress::new(status);
            let page = context.inspect(listing.request.clone()).await?;
            drop(progress);
            if page.is_backup_next {
                status = "searching the backup for older changes";
            }
            if !listing.add(page)? {
                return Ok(listing);
            }
        }
    }

    /// Says what was searched, for an empty list.
    pub(super) fn nothing_found(&self) -> String {
        describe_empty(&self.request, self.problems.as_ref().is_some_and(Vec::is_empty))
    }

    /// Says how to continue if the limit has ended the list.
    pub(super) fn note_limit(&self) {
        if let next @ 1.. = self.request.next_revision {
            note(format_args!("for older changes, use a higher --limit, or --until {next}"));
        }
    }

    /// Prints the gaps. Fails if the list may lack revisions.
    pub(super) fn check(&self) -> Result<(), Failure> {
        note_gaps(&self.gaps, self.problems.as_deref());
        check_problems(self.problems.as_deref())?;
        refuse_stale(self.stale)?;
        check_complete(&self.gaps)
    }

    /// Prints a page. Returns whether another one is needed.
    fn add(&mut self, page: RevisionsResponse) -> Result<bool, Failure> {
        let keys = page.revisions.iter().flat_map(|row| &row.keys);
        check_secrets(self.print, keys.flat_map(|key| key.before.iter().chain(&key.after)))?;
        if !page.revisions.is_empty() || !page.gaps.is_empty() {
            self.print
                .response(&page, |out| page.revisions.iter().for_each(|row| show(out, row)))?;
        }
        self.rows += page.revisions.len();
        self.renewals += page.renewals;
        self.gaps.extend(page.gaps);
        if let Some(backup) = page.backup {
            self.problems.get_or_insert_default().extend(backup.problems);
        }
        if page.is_stale {
            self.stale = self.stale.or(page.header);
        }
        self.request.limit -= page.revisions.len() as i64;
        self.request.next_revision = page.next_revision;
        Ok(self.request.limit > 0 && page.next_revision > 0)
    }
}

/// Such as "no deletions under /app/ since revision 7 (searched the backup too)".
pub(super) fn describe_empty(request: &RevisionsRequest, has_searched_backup: bool) -> String {
    let mut text = String::from(if request.only_deletions { "no deletions" } else { "no changes" });
    let ObjectFilter { namespace, kind, .. } = request.filter.clone().unwrap_or_default();
    let describe = |moment: Moment| match moment.revision {
        0 => rfc3339(moment.time).to_string(),
        revision => format!("revision {revision}"),
    };
    let conditions = [
        ("of kind", kind),
        ("in namespace", namespace),
        ("under", key(&request.prefix)),
        ("since", request.since.map(describe).unwrap_or_default()),
        ("until", request.until.map(describe).unwrap_or_default()),
    ];
    for (label, value) in conditions.iter().filter(|(_, value)| !value.is_empty()) {
        text += &format!(" {label} {value}");
    }
    text + if has_searched_backup {
        " (the search included the backup)"
    } else {
        " (searched the cluster's history of the keys that you may read)"
    }
}

/// Returns the number in `at`, or the revision of a range of keys at the time in `at`.
pub(super) async fn resolve(
    context: &Context,
    key: &Bytes,
    range_end: &[u8],
    at: Moment,
) -> Result<i64, Failure> {
    if at.time == 0 {
        return Ok(at.revision);
    }
    // The user may lack the permission to read other keys.
    let is_prefix = range_end.is_empty() || prefix_end(key) == range_end;
    revision_at(context, if is_prefix { key.clone() } else { Bytes::new() }, at).await
}

/// Returns a revision at which the keys with a prefix are as they were at a moment.
pub(super) async fn revision_at(
    context: &Context,
    prefix: Bytes,
    at: Moment,
) -> Result<i64, Failure> {
    let since = Some(match at.revision {
        0 => Moment { time: at.time + 1, ..at },
        revision => Moment { revision: revision.saturating_add(1), ..at },
    });
    let mut request =
        ChangesRequest { prefix, since, with_renewals: true, limit: 1, ..Default::default() };
    let mut previous_header = None;
    loop {
        let page = context.inspect(request.clone()).await?;
        if !page.gaps.is_empty() {
            return Err(failed(HISTORY_COMPACTED));
        }
        if at.revision > 0 {
            return Ok(at.revision);
        }
        if let Some(change) = page.changes.first() {
            return Ok(change.revision - 1);
        }
        // The header of this page may include a write that its search has not seen.
        if let Some(ResponseHeader { revision, .. }) = previous_header
            && !page.more
        {
            return Ok(revision);
        }
        if page.is_stale {
            refuse_stale(page.header)?;
        }
        request.next_revision = page.next_revision;
        request.next_sub = page.next_sub;
        previous_header = page.header;
    }
}

/// The error if the cluster lacks the history that a command needs.
pub(super) const HISTORY_COMPACTED: &str = "this part of the history is compacted: read it from a \
    backup with `get`, `history` or `recover` and --from-backup";
/// Why a cluster, and a backup, lack revisions.
pub(super) const COMPACTED: &str = "compacted: use --from-backup to read them from a backup";
pub(super) const NOT_IN_BACKUP: &str = "not in the backup";
/// The error after output with a hole.
const INCOMPLETE: &str = "the output may be incomplete: see the notes above";

/// Fails if a period ends before it begins. `default` is that of `--since`.
pub(super) fn check_period(
    since: Moment,
    until: Option<Moment>,
    default: &str,
) -> Result<(), Failure> {
    let until = until.unwrap_or_default();
    if (1..since.revision).contains(&until.revision) || (1..since.time).contains(&until.time) {
        return Err(Failure::arguments(format!("--until is before --since (default: {default})")));
    }
    Ok(())
}

/// Fails if there is a gap, other than that the history begins after the requested time.
pub(super) fn check_complete(gaps: &[Gap]) -> Result<(), Failure> {
    if gaps.iter().any(|gap| gap.first_revision > 0) {
        Err(Failure::error(INCOMPLETE))
    } else {
        Ok(())
    }
}

/// Fails if `stale` has the header of a stale response.
pub(super) fn refuse_stale(stale: Option<ResponseHeader>) -> Result<(), Failure> {
    stale.map_or(Ok(()), |ResponseHeader { member_id, revision, .. }| {
        Err(Failure::error(format!(
            "writes after revision {revision} may be missing because member {member_id:x} has not \
             caught up with a quorum: try again, or set --endpoints to another member"
        )))
    })
}

pub(super) fn note_gap(gap: &Gap, reason: &str) {
    let first = gap.first_revision;
    let last = gap.last_revision;
    match first {
        0 => note(format_args!("revisions up to {last} are {reason}")),
        _ => note(format_args!("revisions {first} to {last} are {reason}")),
    }
}

/// Prints the gaps of a search. `problems` is `None` if it has not included the backup.
pub(super) fn note_gaps(gaps: &[Gap], problems: Option<&[String]>) {
    let reason = match problems {
        None => COMPACTED,
        Some([]) => NOT_IN_BACKUP,
        Some(_) => "compacted, and this member could not read them from the backup",
    };
    gaps.iter().for_each(|gap| note_gap(gap, reason));
}

/// Fails if a member could not read a part of its backup.
pub(super) fn check_problems(problems: Option<&[String]>) -> Result<(), Failure> {
    match problems {
        None | Some([]) => Ok(()),
        Some(problems) => {
            Err(failed(format!("the list may be incomplete: {}", problems.join("; "))))
        }
    }
}

/// Prints a row, and the differences of the keys that it lists.
fn show(out: &mut Text, row: &RevisionSummary) {
    let count = row.created + row.updated + row.deleted;
    let mut line = format!("{}  {}", rfc3339(row.written_at), row.revision);
    if count == 1 {
        line += &format!("  {}", key(&row.key));
    }
    line += &format!("  {}", row.summary);
    if !row.manager.is_empty() {
        line += &format!("  [{}]", row.manager);
    }
    if !row.user.is_empty() {
        line += &format!("  by {}", key(row.user.as_bytes()));
    }
    out.line(line);
    for change in &row.keys {
        if count > 1 {
            out.line(format_args!(" {}", key(&change.key)));
        }
        show_changes(out, change.before.as_ref(), change.after.as_ref());
    }
    let unlisted = count - row.keys.len() as i64;
    if !row.keys.is_empty() && unlisted > 0 {
        out.line(format_args!(" and {unlisted} more"));
    }
}

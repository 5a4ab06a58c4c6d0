//! Reads and prints the list of revisions, for `changes`, `history` and `undo`. Also says what a
//! search of the history has missed.

use quorate_backup::Point;
use quorate_client::Reason;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::progress::Progress;
use quorate_history::{Rows, add_hidden};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::inspect::{
    Gap, HiddenWrites, Moment, ObjectFilter, RevisionSummary, RevisionsRequest, RevisionsResponse,
    Version,
};
use quorate_proto::time::rfc3339;

use super::diff::{check_secrets, show_changes};
use crate::context::Context;
use crate::from_backup::{self, Backup, BackupLocation, failed};
use crate::print::{Printer, Text, count, key, note};

/// The pages of a list of revisions that were read so far.
pub(super) struct Listing {
    /// The request for the next page.
    pub(super) request: RevisionsRequest,
    /// The rows that are not printed yet.
    pub(super) rows: Rows,
    /// The number of all rows.
    pub(super) row_count: usize,
    pub(super) page_count: usize,
    /// Whether the next page comes from the backup.
    pub(super) is_backup_next: bool,
    pub(super) hidden: HiddenWrites,
    pub(super) gaps: Vec<Gap>,
    pub(super) compacted_version: Option<Version>,
    untimed_revision: i64,
    /// What went wrong in the backup; `None` if that was not searched.
    problems: Option<Vec<String>>,
    /// With `--from-backup`.
    backup_end: Option<Point>,
    header: Option<ResponseHeader>,
    stale: Option<ResponseHeader>,
}

impl Listing {
    /// Prints up to `request.limit` rows, from a backup or else from the cluster.
    pub(super) async fn print(
        context: &Context,
        request: RevisionsRequest,
        backup: Option<BackupLocation>,
    ) -> Result<Self, Failure> {
        let print = context.print;
        let on_page = move |listing: &mut Self| {
            // The next page may continue a row, but a backup is too slow to wait for.
            if !listing.request.fold || listing.is_backup_next {
                listing.print_rows(print)?;
            }
            Ok(true)
        };
        let mut listing = Self::read(context, request, backup, on_page).await?;
        listing.print_rows(print)?;
        Ok(listing)
    }

    /// Reads up to `request.limit` rows. After each page but the last, `on_page` decides whether
    /// the next one is read.
    pub(super) async fn read(
        context: &Context,
        request: RevisionsRequest,
        backup: Option<BackupLocation>,
        mut on_page: impl FnMut(&mut Self) -> Result<bool, Failure> + Send + 'static,
    ) -> Result<Self, Failure> {
        let mut listing = Self::new(request);
        if let Some(location) = backup {
            let period = [listing.request.since, listing.request.until];
            let read = move |backup: &Backup| {
                while listing.add(backup.revisions(&listing.request)?) && on_page(&mut listing)? {}
                listing.backup_end = Some(backup.end());
                Ok(listing)
            };
            return from_backup::read(location, period, read).await;
        }
        let context = context.for_backup_search().await?;
        loop {
            let is_slow = listing.is_backup_next;
            let progress =
                Progress::new(if is_slow { "searching the backup for older changes" } else { "" });
            let page = context.inspect(listing.request.clone()).await?;
            drop(progress);
            if !listing.add(page) || !on_page(&mut listing)? {
                return Ok(listing);
            }
        }
    }

    fn new(request: RevisionsRequest) -> Self {
        Self {
            request: RevisionsRequest { with_backup: true, ..request },
            rows: Rows::default(),
            row_count: 0,
            page_count: 0,
            is_backup_next: false,
            hidden: HiddenWrites::default(),
            gaps: Vec::new(),
            compacted_version: None,
            untimed_revision: 0,
            problems: None,
            backup_end: None,
            header: None,
            stale: None,
        }
    }

    /// Adds a page. Returns whether there is another one.
    fn add(&mut self, page: RevisionsResponse) -> bool {
        for row in page.revisions {
            if !(self.request.fold && self.rows.fold(&row)) {
                self.rows.push(row);
                self.row_count += 1;
                self.request.limit -= 1;
            }
        }
        self.page_count += 1;
        self.is_backup_next = page.is_backup_next;
        add_hidden(&mut self.hidden, page.hidden.unwrap_or_default());
        self.gaps.extend(page.gaps);
        self.compacted_version = self.compacted_version.take().or(page.compacted_version);
        self.untimed_revision = self.untimed_revision.max(page.untimed_revision);
        if let Some(backup) = page.backup {
            self.problems.get_or_insert_default().extend(backup.problems);
        }
        self.header = page.header;
        if page.is_stale {
            self.stale = self.stale.or(page.header);
        }
        self.request.next_revision = page.next_revision;
        self.request.limit > 0 && page.next_revision > 0
    }

    /// Takes the rows that are not printed yet.
    pub(super) fn take_page(&mut self) -> RevisionsResponse {
        RevisionsResponse {
            header: self.header,
            revisions: std::mem::take(&mut self.rows).into_vec(),
            next_revision: self.request.next_revision,
            gaps: self.gaps.clone(),
            is_stale: self.stale.is_some(),
            ..RevisionsResponse::default()
        }
    }

    /// Prints the rows that are not printed yet, and returns them.
    pub(super) fn print_rows(&mut self, print: Printer) -> Result<Vec<RevisionSummary>, Failure> {
        let page = self.take_page();
        for change in page.revisions.iter().flat_map(|row| &row.keys) {
            let versions = change.before.iter().chain(&change.after);
            check_secrets(print, versions.map(|version| (&change.key[..], version)))?;
        }
        if !page.revisions.is_empty() || !page.gaps.is_empty() {
            print.response(&page, |out| {
                page.revisions.iter().for_each(|row| show(out, row, page.next_revision))
            })?;
        }
        Ok(page.revisions)
    }

    /// Says what was searched, for an empty list.
    pub(super) fn nothing_found(&self) -> String {
        describe_empty(&self.request, &self.gaps, self.problems.as_ref().is_some_and(Vec::is_empty))
    }

    /// Says how to continue if the limit has ended the list.
    pub(super) fn note_limit(&self) {
        if let next @ 1.. = self.request.next_revision {
            note(format_args!("for older changes, use a higher --limit, or --until {next}"));
        }
    }

    /// Says where an open period has ended, if that is not the present.
    pub(super) fn note_end(&self) {
        if let Some(end) = self.backup_end
            && self.request.until.is_none()
        {
            note(format_args!("the backup ends with {end}"));
        }
    }

    /// Prints the gaps. Fails if the list may lack revisions.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.request.next_revision == 0 {
            note_untimed(self.untimed_revision);
        }
        note_gaps(&self.gaps, self.problems.as_deref());
        check_problems(self.problems.as_deref())?;
        refuse_stale(self.stale)?;
        check_complete(&self.gaps).map_err(|failure| self.blame_backup(failure))
    }

    /// Adds the reason to a failure, if the search has read the backup, and that lacks revisions.
    pub(super) fn blame_backup(&self, mut failure: Failure) -> Failure {
        if self.problems.is_some() && !self.gaps.is_empty() {
            failure.reason = Some(Reason::NotInBackup);
        }
        failure
    }
}

/// Says which period was searched in vain, such as "no deletions under /app/ since revision 7".
pub(super) fn describe_empty(
    request: &RevisionsRequest,
    gaps: &[Gap],
    has_searched_backup: bool,
) -> String {
    let mut text = String::from(if request.only_deletions { "no deletions" } else { "no changes" });
    let ObjectFilter { namespace, kind, .. } = request.filter.clone().unwrap_or_default();
    let describe = |moment: Moment| match moment.revision {
        0 => rfc3339(moment.time).to_string(),
        revision => format!("revision {revision}"),
    };
    // The history may begin within the requested period.
    let first = gaps.iter().filter(|gap| gap.first_revision == 0).map(|gap| gap.last_revision + 1);
    let since = first.max().map(|revision| Moment { revision, time: 0 }).or(request.since);
    let conditions = [
        ("of kind", kind),
        ("in namespace", namespace),
        ("under", key(&request.prefix)),
        ("since", since.map(describe).unwrap_or_default()),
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

/// Why a cluster, and a backup, lack revisions.
const COMPACTED: &str = "compacted (if the cluster has a continuous backup, root can read them)";
const NOT_IN_BACKUP: &str = "not in the backup";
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

/// Fails for a search that has found nothing, if all of its period may be before the history.
pub(super) fn check_searched(request: &RevisionsRequest, gaps: &[Gap]) -> Result<(), Failure> {
    if request.until.is_some() && !gaps.is_empty() {
        return Err(Failure::error(
            "nothing was found, but the history begins within this period or after it: see the \
             notes above",
        ));
    }
    Ok(())
}

/// Says that a period begins among the imported revisions up to `last`, unless that is 0.
pub(super) fn note_untimed(last: i64) {
    if last > 0 {
        note(format_args!(
            "the revisions up to {last} were imported without their times: to search them, use \
             --since REVISION"
        ));
    }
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

/// Prints a row, and the differences of the keys that it lists. The revisions up to `unread`
/// were not read.
fn show(out: &mut Text, row: &RevisionSummary, unread: i64) {
    let key_count = row.created + row.updated + row.deleted;
    let time = if row.written_at == 0 { "(time unknown)".into() } else { rfc3339(row.written_at) };
    let mut line = format!("{time}  {}", row.revision);
    if key_count == 1 {
        line += &format!("  {}", key(&row.key));
    }
    line += &format!("  {}", row.summary);
    if let Some(folded) = row.folded {
        let writes = match row.undo {
            Some(_) => count(folded.count, "step", "steps"),
            None => count(folded.count, "update", "updates"),
        };
        line += &format!("  ({writes} since revision {})", folded.first_revision);
    }
    if row.undo.is_some_and(|undo| undo.shown_revision < unread) {
        line += "  (and perhaps earlier steps)";
    }
    if row.has_hidden_keys {
        line += "  (and keys that you may not read)";
    }
    if !row.manager.is_empty() {
        line += &format!("  [{}]", row.manager);
    }
    if !row.user.is_empty() {
        line += &format!("  by {}", row.user);
    }
    out.line(line);
    for change in &row.keys {
        if key_count > 1 {
            out.line(format_args!(" {}", key(&change.key)));
        }
        show_changes(out, &change.key, change.before.as_ref(), change.after.as_ref());
    }
    let unlisted = key_count - row.keys.len() as i64;
    if !row.keys.is_empty() && unlisted > 0 {
        out.line(format_args!(" and {unlisted} more"));
    }
}

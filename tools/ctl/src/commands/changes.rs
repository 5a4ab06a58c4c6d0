use std::ffi::OsString;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::{MOMENT, moment};
use quorate_client::prefix_end;
use quorate_kubernetes::DEFAULT_ROOT;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::inspect::{Change, ChangesRequest, ChangesResponse, Gap, Moment, ObjectFilter};
use quorate_proto::time::rfc3339;
use quorate_recorder::Source;

use crate::arguments::bytes;
use crate::context::Context;
use crate::from_backup::{self, Backup, FromBackup, failed};
use crate::print::{Format, Printer, key, note, size};

/// The number of changes in a page.
const LIMIT: i64 = 1_000;

/// List recent writes and what they changed, oldest first.
///
/// For Kubernetes objects, shows the changed fields, with the field manager in brackets.
///
/// --since and --until take a duration (10m, 1h30m), a timestamp (2026-12-24T18:30:00Z) or a
/// revision.
#[derive(clap::Args)]
pub(crate) struct Changes {
    /// Start of the time range.
    #[arg(long, value_name = MOMENT, value_parser = moment, default_value = "10m")]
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

impl From<Filter> for ObjectFilter {
    fn from(filter: Filter) -> Self {
        Self {
            namespace: filter.namespace.unwrap_or_default(),
            kind: filter.kind.unwrap_or_default(),
            root: filter.etcd_prefix,
        }
    }
}

/// Prints pages, and counts them for the last line.
struct Output {
    print: Printer,
    /// What to do about missing history.
    advice: &'static str,
    lines: usize,
    renewals: i64,
}

impl Changes {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        check_period(self.since, self.until, "10m")?;
        let has_filter = self.filter.namespace.is_some() || self.filter.kind.is_some();
        let request = ChangesRequest {
            filter: has_filter.then(|| self.filter.into()),
            only_deletions: self.deleted,
            prefix: bytes(&self.prefix),
            since: Some(self.since),
            until: self.until,
            with_renewals: self.renewals,
            limit: LIMIT,
            ..ChangesRequest::default()
        };
        let print = context.print;
        match self.backup.location() {
            Some(location) => {
                from_backup::read(location, move |backup| read_backup(backup, &request, print))
                    .await
            }
            None => read_cluster(context, request).await,
        }
    }
}

async fn read_cluster(context: &Context, mut request: ChangesRequest) -> Result<(), Failure> {
    let mut output = Output::new(context.print, COMPACTED);
    let mut last = None;
    let mut stale = None;
    loop {
        let page = context.inspect(request.clone()).await?;
        if (request.filter.is_some() || request.only_deletions) && !page.is_filtered {
            return Err(Failure::feature(
                "this member cannot filter changes: upgrade it, or use --prefix",
            ));
        }
        output.page(&page)?;
        if page.is_stale {
            stale = stale.or(page.header);
        }
        // New writes must not prolong the period.
        let last = *last.get_or_insert(page.header.map_or(0, |header| header.revision));
        if !page.more || page.next_revision > last {
            refuse_stale(stale)?;
            output.finish();
            return Ok(());
        }
        request.next_revision = page.next_revision;
        request.next_sub = page.next_sub;
    }
}

fn read_backup(backup: &Backup, request: &ChangesRequest, print: Printer) -> Result<(), Failure> {
    let mut changes = quorate_recorder::Changes::new(request);
    let mut output = Output::new(print, NOT_IN_BACKUP);
    let since = quorate_recorder::Moment::from_wire(request.since);
    let since = since.expect("--since is a revision from 1, or a time after 1970");
    let mut gaps = Vec::new();
    let end = backup.replay(since, &mut |source: Source<'_>| loop {
        while changes.add(changes.read(source).map_err(failed)?) {}
        let mut page = changes.take_page();
        backup.blame_damage(&mut page.gaps);
        if !page.changes.is_empty() {
            backup.clear_progress();
        }
        output.page(&page)?;
        gaps.extend(page.gaps);
        if changes.is_done() {
            return Ok(ControlFlow::Break(()));
        } else if !page.more {
            return Ok(ControlFlow::Continue(()));
        }
    })?;
    gaps.extend(end.gap.inspect(|gap| note_gap(gap, NOT_IN_BACKUP)));
    check_complete(&gaps)?;
    output.finish();
    Ok(())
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

impl Output {
    fn new(print: Printer, advice: &'static str) -> Self {
        Self { print, advice, lines: 0, renewals: 0 }
    }

    fn page(&mut self, page: &ChangesResponse) -> Result<(), Failure> {
        page.gaps.iter().for_each(|gap| note_gap(gap, self.advice));
        self.lines += page.changes.len() + page.gaps.len();
        self.renewals += page.renewals;
        if page.changes.is_empty() && page.gaps.is_empty() && page.renewals == 0 {
            return Ok(());
        }
        self.print
            .response(page, |out| page.changes.iter().for_each(|change| out.line(line(change))))
    }

    fn finish(&self) {
        if self.print.format != Format::Simple {
            return;
        }
        if self.renewals > 0 {
            let count = self.renewals;
            note(format_args!("Lease renewals hidden: {count} (use --renewals to show them)"));
        } else if self.lines == 0 {
            note("no writes in this time range: use --since to look further back");
        }
    }
}

fn line(change: &Change) -> String {
    let time = rfc3339(change.written_at);
    let name = key(&change.key);
    let size = if change.is_deletion { "-".into() } else { size(change.bytes) };
    let revision = change.revision;
    let summary = &change.summary;
    let line = format!("{time}  {revision}  {size:>6}  {name}  {summary}");
    if change.manager.is_empty() { line } else { format!("{line}  [{}]", change.manager) }
}

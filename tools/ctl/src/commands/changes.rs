use std::ffi::OsString;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::{MOMENT, moment};
use quorate_proto::inspect::{Moment, RevisionsRequest};

use super::deletions::{Deletions, Filter};
use super::listing::{Listing, check_period, check_searched};
use crate::arguments::bytes;
use crate::context::Context;
use crate::from_backup::FromBackup;
use crate::print::{Format, note};

/// List recent changes, newest first.
///
/// Prints one row per revision: the time, the revision, what changed, and for root also who changed
/// it. Repeated updates of a key are one row, and so are the steps of an undo. To revert a
/// revision, use `undo --revision`. For Kubernetes objects, shows the changed fields, with the
/// field manager in brackets. If you are root, the member also searches its continuous backup for
/// compacted history.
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
    /// Only deletions, and how to recover Kubernetes objects.
    ///
    /// A namespace, Helm release or CRD counts as one incident. With --all or --prefix, or in
    /// another format than `simple`, lists the revisions instead.
    #[arg(long)]
    deleted: bool,
    /// Also list each repeated update and Lease renewal.
    #[arg(long)]
    all: bool,
    /// Maximum rows to list.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(i64).range(1..))]
    limit: i64,
    #[command(flatten)]
    backup: FromBackup,
}

impl Changes {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { since, until, prefix, filter, deleted, all, limit, backup } = self;
        if deleted && !all && prefix.is_empty() && context.print.format == Format::Simple {
            return Deletions { since, until, filter, limit, backup }.run(context).await;
        }
        check_period(since, until, "1h")?;
        let request = RevisionsRequest {
            filter: filter.is_set().then(|| filter.into()),
            only_deletions: deleted,
            prefix: bytes(&prefix),
            since: Some(since),
            until,
            with_renewals: all,
            fold: !all,
            limit,
            ..RevisionsRequest::default()
        };
        let listing = Listing::print(context, request, backup.location()).await?;
        listing.note_limit();
        listing.note_end();
        if let count @ 1.. = listing.hidden.renewals {
            note(format_args!("Lease renewals hidden: {count} (use --all to show them)"));
        }
        listing.check()?;
        if listing.row_count == 0 {
            let searched = check_searched(&listing.request, &listing.gaps);
            searched.map_err(|failure| listing.blame_backup(failure))?;
            note(format_args!("{}: use --since to look further back", listing.nothing_found()));
        }
        Ok(())
    }
}

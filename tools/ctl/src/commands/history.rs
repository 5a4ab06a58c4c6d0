use std::ffi::OsString;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::{MOMENT, optional_moment};
use quorate_proto::inspect::{
    Moment, RevisionSummary, RevisionsRequest, RevisionsResponse, Version,
};
use quorate_proto::time::rfc1123;

use super::diff::{check_secrets, show_changes};
use super::listing::Listing;
use crate::arguments::bytes;
use crate::context::Context;
use crate::from_backup::FromBackup;
use crate::print::{Text, key, note};

/// With --prefix, the number of keys of each revision whose differences are printed.
const KEYS_PER_REVISION: u32 = 20;

/// Show a key's versions and what changed in each, newest first.
///
/// If you are root, the member also searches its continuous backup for compacted versions.
#[derive(clap::Args)]
pub(crate) struct History {
    // `key` is a global flag.
    #[arg(value_name = "KEY")]
    name: OsString,
    /// Show the changes of all keys that start with KEY, by revision.
    #[arg(long)]
    prefix: bool,
    /// Maximum versions to show.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Only versions before this point (0 = all).
    ///
    /// 5m means five minutes ago.
    #[arg(long, default_value = "0", value_name = MOMENT, value_parser = optional_moment)]
    before: Moment,
    #[command(flatten)]
    backup: FromBackup,
}

impl History {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let until = match self.before.revision {
            0 => (self.before.time > 0).then_some(self.before),
            revision => Some(Moment { revision: (revision - 1).max(1), time: 0 }),
        };
        let request = RevisionsRequest {
            prefix: bytes(&self.name),
            is_single_key: !self.prefix,
            until,
            limit: self.limit.into(),
            key_limit: KEYS_PER_REVISION,
            with_renewals: true,
            ..RevisionsRequest::default()
        };
        if !self.prefix {
            return self.print_versions(context, request).await;
        }
        let listing = Listing::print(context, request, self.backup.location()).await?;
        listing.note_end();
        listing.check()?;
        if listing.row_count == 0 {
            return Err(Failure::error(listing.nothing_found()));
        }
        Ok(())
    }

    async fn print_versions(
        &self,
        context: &Context,
        request: RevisionsRequest,
    ) -> Result<(), Failure> {
        // Finding an earlier key of the same name would take a replay of the whole backup.
        let on_page = |listing: &mut Listing| Ok(!listing.is_backup_next || !has_creation(listing));
        let mut listing = Listing::read(context, request, self.backup.location(), on_page).await?;
        listing.note_end();
        let compacted_version =
            if listing.request.limit > 0 { oldest_version(&listing) } else { None };
        let page = RevisionsResponse { compacted_version, ..listing.take_page() };
        let changes = page.revisions.iter().flat_map(|row| &row.keys);
        let versions = changes.flat_map(|change| &change.after).chain(&page.compacted_version);
        let name = bytes(&self.name);
        check_secrets(context.print, versions.map(|version| (&name[..], version)))?;
        if page.revisions.is_empty() && page.compacted_version.is_none() {
            listing.check()?;
            let error = format!(
                "no versions found: the key \"{}\" was never written, or its history was compacted. \
                 To include all keys that start with it, use --prefix",
                key(&name)
            );
            return Err(listing.blame_backup(Failure::error(error)));
        }
        context.print.response(&page, |out| {
            page.revisions.iter().for_each(|row| show_row(out, row));
            page.compacted_version.iter().for_each(|version| show(out, &name, version, None));
        })?;
        if listing.request.limit > 0 && page.next_revision > 0 {
            let next = page.next_revision + 1;
            note(format_args!("to search the backup for older versions, use --before {next}"));
        }
        listing.check()
    }
}

/// The version before the oldest row, or without rows the one at which the history begins.
fn oldest_version(listing: &Listing) -> Option<Version> {
    match listing.rows.as_slice().last() {
        Some(row) => row.keys.first()?.before.clone(),
        None => listing.compacted_version.clone(),
    }
}

/// Whether the versions so far go back to the creation of the key.
fn has_creation(listing: &Listing) -> bool {
    listing.rows.as_slice().last().is_some_and(|row| row.created > 0)
}

fn show_row(out: &mut Text, row: &RevisionSummary) {
    let deletion = Version {
        revision: row.revision,
        written_at: row.written_at,
        is_deletion: true,
        ..Version::default()
    };
    for change in &row.keys {
        show(out, &change.key, change.after.as_ref().unwrap_or(&deletion), change.before.as_ref());
    }
}

fn show(out: &mut Text, name: &[u8], version: &Version, previous: Option<&Version>) {
    let mut line = format!("revision {}", version.revision);
    if version.written_at > 0 {
        line += &format!(", {}", rfc1123(version.written_at));
    }
    if version.is_deletion {
        return out.line(line + ", deleted");
    }
    line += &format!(", version {}", version.version);
    if version.lease != 0 {
        line += &format!(", lease {:x}", version.lease);
    }
    out.line(line);
    show_changes(out, name, previous, Some(version));
}

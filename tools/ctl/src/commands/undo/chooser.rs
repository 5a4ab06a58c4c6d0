//! Lists the changes that a person may want to undo, and asks for one.
//!
//! Routine writes are left out or folded, but a busy cluster can still fill any list with updates.
//! So the deletions before the listed changes get rows of their own.

use std::io::{IsTerminal as _, stdin};

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::prompt::ask;
use quorate_client::cli::time::moment;
use quorate_history::add_hidden;
use quorate_proto::inspect::{HiddenWrites, RevisionSummary, RevisionsRequest, UndoOrigin};

use crate::commands::listing::Listing;
use crate::context::Context;
use crate::print::{count, note};

/// The list has up to this many changes, and earlier deletions, from this period.
const CHANGE_ROWS: i64 = 10;
const DELETION_ROWS: i64 = 5;
const PERIOD: &str = "1d";
/// The search for deletions ends after this many pages, of about 130,000 writes each.
const DELETION_PAGES: usize = 8;

/// What the user wants to undo.
pub(super) enum Choice {
    Revision(i64),
    /// All steps of an undo or a bulk write.
    Steps(UndoOrigin),
}

/// Lists the changes of the keys with a prefix, and asks for one.
pub(super) async fn choose(context: &Context, prefix: Bytes) -> Result<Choice, Failure> {
    let rows = print_rows(context, prefix).await?;
    let input = if stdin().is_terminal() {
        ask("Revision to undo (second column; Enter to cancel):")?
    } else {
        String::new()
    };
    let Ok(revision @ 1..) = input.parse() else {
        return Err(Failure::error(
            "nothing was written: choose a revision with --revision, or list more with `changes`",
        ));
    };
    let row = rows.into_iter().find(|row| row.revision == revision);
    if let Some(undo) = row.and_then(|row| row.undo) {
        return Ok(Choice::Steps(undo));
    }
    Ok(Choice::Revision(revision))
}

/// Prints the list, and returns its rows. Fails if the whole period has none.
async fn print_rows(context: &Context, prefix: Bytes) -> Result<Vec<RevisionSummary>, Failure> {
    let request = RevisionsRequest {
        prefix,
        since: moment(PERIOD).ok(),
        limit: CHANGE_ROWS,
        without_objects: true,
        without_routine: true,
        fold: true,
        ..RevisionsRequest::default()
    };
    // Only a quiet cluster reaches its backup on the first page. That of a busy one would take
    // minutes to search.
    let on_page = |listing: &mut Listing| Ok(listing.is_backup_next);
    let mut listing = Listing::read(context, request.clone(), None, on_page).await?;
    let mut rows = listing.print_rows(context.print)?;
    let mut hidden = listing.hidden;
    if listing.request.next_revision > 0 && !listing.is_backup_next {
        // A row can be undone even if older ones are missing.
        listing.check().unwrap_or_else(|failure| note(failure.text));
        let request =
            RevisionsRequest { only_deletions: true, limit: DELETION_ROWS, ..listing.request };
        let on_page = |listing: &mut Listing| {
            Ok(!listing.is_backup_next && listing.page_count < DELETION_PAGES)
        };
        listing = Listing::read(context, request, None, on_page).await?;
        if listing.row_count > 0 {
            context.print.line("Earlier deletions:")?;
        }
        rows.extend(listing.print_rows(context.print)?);
        add_hidden(&mut hidden, listing.hidden);
    }
    listing.check().unwrap_or_else(|failure| note(failure.text));
    note_hidden(hidden);
    if rows.is_empty() && listing.request.next_revision == 0 {
        let text = listing.nothing_found();
        return Err(Failure::error(format!("{text}: for older ones, use `changes --since`")));
    }
    if listing.request.next_revision > 0 {
        note("for older changes, use `changes`, or `changes --deleted`");
    }
    Ok(rows)
}

fn note_hidden(hidden: HiddenWrites) {
    let HiddenWrites { renewals, objects, unchanged, leased } = hidden;
    let counts = [
        (unchanged, "that changed no value"),
        (leased, "of keys with a lease or TTL"),
        (objects + renewals, "of Kubernetes objects (use `recover`)"),
    ];
    let mut parts = Vec::new();
    for (number, label) in counts {
        if number > 0 {
            parts.push(format!("{} {label}", count(number, "write", "writes")));
        }
    }
    if !parts.is_empty() {
        note(format_args!("not listed: {}", parts.join(", ")));
    }
}

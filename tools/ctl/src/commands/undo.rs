mod chooser;
mod preview;

use std::io::{IsTerminal as _, stdin};
use std::pin::pin;
use std::time::Duration;

use quorate_client::Reason;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::progress::Progress;
use quorate_client::cli::prompt::{QUESTION, ask, ask_for_consent};
use quorate_client::cli::time::{MOMENT, moment};
use quorate_proto::inspect::{Moment, UndoRequest, UndoResponse};
use quorate_proto::shell::quote_bytes;

use self::chooser::Choice;
use self::preview::{Preview, left_out_line, newer_keys, summary};
use super::diff::check_secrets;
use crate::arguments::{Keys, bytes};
use crate::context::Context;
use crate::print::{Format, count, note};

/// After this long, the terminal shows what the command is waiting for.
const SLOW_PREVIEW: Duration = Duration::from_secs(3);
const QUESTION_IN_STEPS: &str = "Apply these changes in steps? This is not atomic. [y/N]";

/// Undo accidental writes or deletes (for Kubernetes objects, use `recover`).
///
/// Shows a diff, asks for confirmation, and writes in one transaction if a client could. It never
/// overwrites a key that changes after the diff was shown. Keys that have or had a lease or TTL are
/// listed and skipped, because they may be locks. If you are root, compacted history is read from
/// the cluster's continuous backup.
///
/// `undo` lists the latest changes and lets you choose one.
///
/// `undo --revision 7` undoes revision 7. Add KEY, --prefix or --from-key to undo only part of it.
///
/// `undo --prefix app/ --to 6` rolls all keys under app/ back to revision 6, and `--to 5m` to
/// their state five minutes ago.
///
/// Use `changes` or `history` to find a revision.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("state"))]
pub(crate) struct Undo {
    #[command(flatten)]
    keys: Keys,
    /// Revision to undo.
    #[arg(long, group = "state", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Roll back to this point, deleting keys created since.
    #[arg(long, group = "state", value_name = MOMENT, value_parser = moment)]
    to: Option<Moment>,
    /// Revert the undo or bulk write that printed this number.
    #[arg(long, group = "state", value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    revert: Option<i64>,
    /// With --revert, select one of several operations.
    #[arg(long, value_name = "ID", requires = "revert", conflicts_with_all = ["revision", "to"], value_parser = clap::value_parser!(u32).range(1..))]
    operation: Option<u32>,
    /// Skip keys that you may not read or write.
    #[arg(long, conflicts_with = "to")]
    only_permitted_keys: bool,
    /// Leave keys alone that were changed again.
    ///
    /// That is after the undone revision, or with --to, after the diff was shown. To resume an
    /// interrupted undo, give the revision at which it began.
    #[arg(long, value_name = "REVISION", num_args = 0..=1, require_equals = true, value_parser = clap::value_parser!(i64).range(1..))]
    keep_newer: Option<Option<i64>>,
    /// Also undo keys that were changed again.
    #[arg(long, conflicts_with = "keep_newer")]
    overwrite: bool,
    /// Also change Kubernetes objects, bypassing the API server.
    ///
    /// Kubernetes may delete the objects again or reassign their IP addresses. Prefer
    /// `recover`.
    #[arg(long)]
    bypass_kubernetes: bool,
    /// Also change keys that have or had a lease or TTL.
    ///
    /// This can take a lock or a leadership from its holder, who will not notice. Keys whose lease
    /// or TTL has run out are still skipped, because restoring them would make them permanent.
    #[arg(long)]
    with_leased_keys: bool,
    /// With --yes, allow an undo that needs several transactions.
    ///
    /// That is the case for more data than a request may have, and for v2's keys. It is not
    /// atomic: other clients see the keys come back step by step.
    #[arg(long)]
    in_steps: bool,
    /// Maximum keys to show in the diff.
    #[arg(long, default_value_t = 40)]
    limit: u32,
    /// Only show the diff.
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long)]
    yes: bool,
}

impl Undo {
    pub(super) async fn run(mut self, context: &Context) -> Result<(), Failure> {
        let print = context.print;
        let is_text = print.format == Format::Simple;
        if !is_text && !self.dry_run && !self.yes {
            return Err(Failure::arguments("this output format requires --yes or --dry-run"));
        }
        // Mistakes are reported before the list.
        self.request()?;
        if self.revision.is_none() && self.to.is_none() && self.revert.is_none() {
            self.choose(context).await?;
        }
        let mut request = self.request()?;
        let context = &context.for_backup_search().await?;
        let preview = read_preview(context, &request).await?;
        if is_text || self.dry_run {
            let text = Preview { request: &request, response: &preview, limit: self.limit };
            print.response(&preview, |out| text.show(out))?;
        }
        if self.dry_run || is_text && preview.restored + preview.deleted == 0 {
            return Ok(());
        }
        self.confirm(&mut request, &preview)?;
        request.shown_revision = preview.header.map_or(0, |header| header.revision);
        if request.to_time > 0 {
            request.to_revision = preview.to_revision;
        }
        let result = if preview.needs_steps {
            self.write_in_steps(context, request, &preview).await
        } else {
            self.write_at_once(context, request, &preview).await
        };
        result.map_err(|failure| {
            if failure.reason == Some(Reason::KeyChanged) {
                let advice = "to leave the keys alone that others write, use --keep-newer";
                return failure.with_details([advice]);
            }
            failure
        })
    }

    /// Lists the latest changes, and selects the one that the user chooses.
    async fn choose(&mut self, context: &Context) -> Result<(), Failure> {
        let prefix = match &self.keys.keys[..] {
            [key] if !self.keys.from_key => bytes(key),
            _ => Default::default(),
        };
        match chooser::choose(context, prefix).await? {
            Choice::Revision(revision) => self.revision = Some(revision),
            Choice::Steps(origin) => {
                self.revert = Some(origin.shown_revision);
                self.operation = Some(origin.operation_id);
            }
        }
        Ok(())
    }

    /// Fails unless the flags or the user allow what the preview shows. The user may choose what
    /// happens to keys that were changed again.
    fn confirm(&self, request: &mut UndoRequest, preview: &UndoResponse) -> Result<(), Failure> {
        if preview.kubernetes_objects > 0 && !self.bypass_kubernetes {
            return Err(Failure::error(format!(
                "nothing was written because {} to Kubernetes: use `quoratectl recover`, or accept \
                 the risks with --bypass-kubernetes",
                count(preview.kubernetes_objects, "key belongs", "keys belong"),
            )));
        }
        if preview.changed_again > 0 && !request.overwrite && !request.keep_newer {
            return self.ask_about_conflicts(request, preview);
        }
        if !self.yes {
            let question = if preview.needs_steps { QUESTION_IN_STEPS } else { QUESTION };
            return ask_for_consent("undo", question);
        }
        if preview.needs_steps && !self.in_steps {
            return Err(Failure::error(
                "nothing was written because the undo would not be atomic: to accept that, use \
                 --in-steps",
            ));
        }
        Ok(())
    }

    fn ask_about_conflicts(
        &self,
        request: &mut UndoRequest,
        preview: &UndoResponse,
    ) -> Result<(), Failure> {
        let keys = if preview.keys.iter().any(|key| key.is_change_unknown) {
            count(preview.changed_again, "key may have been", "keys may have been")
        } else {
            count(preview.changed_again, "key was", "keys were")
        };
        let conflict = match request.revision {
            0 => format!("{keys} changed again after that undo"),
            revision => format!("{keys} changed again after revision {revision}"),
        };
        if self.yes || !stdin().is_terminal() {
            return Err(Failure::error(format!(
                "nothing was written because {conflict}: use --keep-newer to leave such keys \
                 alone, or --overwrite to also undo those changes"
            )));
        }
        let steps = if preview.needs_steps { " The undo is not atomic." } else { "" };
        let question =
            format!("{conflict}.{steps}\n[k]eep the newer values, [o]verwrite them, or [C]ancel?");
        match &ask(&question)?.to_lowercase()[..] {
            "k" | "keep" => request.keep_newer = true,
            "o" | "overwrite" => request.overwrite = true,
            _ => return Err(Failure::error("nothing was written")),
        }
        Ok(())
    }

    async fn write_at_once(
        &self,
        context: &Context,
        request: UndoRequest,
        preview: &UndoResponse,
    ) -> Result<(), Failure> {
        let outcome = context.client.write(request.clone()).await?;
        let newer_count = newer_keys(&request, &outcome);
        if !outcome.is_done && newer_count == 0 && preview.restored + preview.deleted > 0 {
            let left_out = outcome.keys.iter().filter_map(left_out_line);
            let text = "nothing was written because the keys can no longer be restored:";
            return Err(Failure::error(text).with_details(left_out));
        }
        context.print.response(&outcome, |out| {
            // A lease may have ended since the difference was printed.
            if outcome.left_out != preview.left_out {
                let left_out = outcome.keys.iter().filter_map(left_out_line);
                left_out.for_each(|line| out.line(line));
            }
            if outcome.left_out != preview.left_out || newer_count > 0 {
                out.line(summary(&outcome, newer_count, "restored", "deleted"));
            }
            if outcome.is_done {
                let revision = outcome.header.map_or(0, |header| header.revision);
                let revert =
                    format!("quoratectl undo --revision {revision}{}", self.selection_arguments());
                out.line(format_args!("done at revision {revision}; to revert this: {revert}"));
            }
        })
    }

    async fn write_in_steps(
        &self,
        context: &Context,
        mut request: UndoRequest,
        preview: &UndoResponse,
    ) -> Result<(), Failure> {
        let arguments = self.selection_arguments();
        let target = revert_arguments(request.shown_revision, preview.operation_id);
        let revert = format!("quoratectl undo {target} --in-steps{arguments}");
        let advice =
            format!("resume with the same connection flags and: {}", self.resume_command(&request));
        note(format_args!("to revert what this command writes: {revert}"));
        note(format_args!("if this is interrupted, {advice}"));
        // With --keep-newer, the preview has not counted the conflicts as writes.
        let conflicts = if self.keep_newer.is_some() { preview.changed_again } else { 0 };
        let total = preview.restored + preview.deleted + conflicts;
        let mut outcome =
            UndoResponse { restored: 0, deleted: 0, changed_again: 0, ..preview.clone() };
        let mut done = 0;
        let mut progress = Progress::new("");
        request.in_steps = true;
        loop {
            let status = format!("{done} of {total} keys");
            progress.report(|| format!("undone: {status}"));
            let step = context.client.write(request.clone()).await.map_err(|error| {
                Failure::from(error).with_details([format!("stopped after {status}; {advice}")])
            })?;
            outcome.restored += step.restored;
            outcome.deleted += step.deleted;
            outcome.changed_again += step.changed_again;
            done += step.restored + step.deleted + newer_keys(&request, &step);
            if step.is_done {
                outcome.is_done = true;
                outcome.header = step.header;
            }
            request.next_key = step.next_key;
            if request.next_key.is_empty() {
                break;
            }
        }
        progress.clear();
        // A member that has taken over skips the keys whose lease has ended since the preview.
        outcome.left_out += (total - done).max(0);
        context.print.response(&outcome, |out| {
            let revision = outcome.header.map_or(0, |header| header.revision);
            let counts = summary(&outcome, newer_keys(&request, &outcome), "restored", "deleted");
            out.line(format_args!("done at revision {revision}: {counts}"));
            out.line(format_args!("to revert this: {revert}"));
        })
    }

    /// The same undo with a revision instead of a time, which would mean a later state by then. It
    /// keeps what others write from now on.
    fn resume_command(&self, request: &UndoRequest) -> String {
        let target = match (self.revision, self.revert) {
            (Some(revision), _) => format!("--revision {revision}"),
            (None, Some(shown)) => revert_arguments(shown, request.revert_operation_id),
            (None, None) => format!("--to {}", request.to_revision),
        };
        let newer_than = match (request.newer_than_revision, self.revision.or(self.revert)) {
            (revision @ 1.., _) => revision,
            (_, Some(revision)) if request.keep_newer => revision,
            _ => request.shown_revision,
        };
        let arguments = self.selection_arguments();
        format!("quoratectl undo {target} --in-steps --keep-newer={newer_than}{arguments}")
    }

    /// The arguments that select the keys, each after a space.
    fn selection_arguments(&self) -> String {
        let keys = &self.keys;
        let has_dash = keys.keys.iter().any(|key| bytes(key).starts_with(b"-"));
        let flags = [
            (" --bypass-kubernetes", self.bypass_kubernetes),
            (" --with-leased-keys", self.with_leased_keys),
            (" --only-permitted-keys", self.only_permitted_keys),
            (" --prefix", keys.prefix),
            (" --from-key", keys.from_key),
            (" --", has_dash),
        ];
        let mut arguments = String::new();
        arguments.extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| *flag));
        arguments.extend(keys.keys.iter().map(|key| format!(" {}", quote_bytes(&bytes(key)))));
        arguments
    }

    fn request(&self) -> Result<UndoRequest, Failure> {
        // An undone revision says which keys it has changed.
        let is_unlimited = self.to.is_none() && self.keys.keys.is_empty();
        let (key, range_end) = if is_unlimited && !self.keys.prefix && !self.keys.from_key {
            Default::default()
        } else {
            self.keys.range("undo")?
        };
        Ok(UndoRequest {
            revision: self.revision.unwrap_or(0),
            to_revision: self.to.map_or(0, |to| to.revision),
            revert_revision: self.revert.unwrap_or(0),
            revert_operation_id: self.operation.unwrap_or(0),
            only_permitted_keys: self.only_permitted_keys,
            to_time: self.to.map_or(0, |to| to.time),
            key,
            range_end,
            newer_than_revision: self.keep_newer.flatten().unwrap_or(0),
            keep_newer: self.keep_newer.is_some(),
            overwrite: self.overwrite,
            bypass_kubernetes: self.bypass_kubernetes,
            with_leased_keys: self.with_leased_keys,
            // The server takes 0 for its default.
            limit: self.limit.max(1).into(),
            ..UndoRequest::default()
        })
    }
}

/// The arguments that select the steps of an operation. Its ID is 0 before data format 8.
fn revert_arguments(shown_revision: i64, operation_id: u32) -> String {
    match operation_id {
        0 => format!("--revert {shown_revision}"),
        _ => format!("--revert {shown_revision} --operation {operation_id}"),
    }
}

async fn read_preview(context: &Context, request: &UndoRequest) -> Result<UndoResponse, Failure> {
    let mut call = pin!(context.inspect(request.clone()));
    let result = match tokio::time::timeout(SLOW_PREVIEW, &mut call).await {
        Ok(result) => result,
        Err(_) => {
            let _progress = Progress::new("reading the earlier state, which may need the backup");
            call.await
        }
    };
    let preview = result.map_err(|failure| {
        if failure.reason == Some(Reason::PermissionDenied) && request.key.is_empty() {
            return failure.with_details([
                "to undo only your own keys of this revision, add --only-permitted-keys or \
                 --prefix PREFIX",
            ]);
        }
        failure
    })?;
    for difference in &preview.keys {
        let versions = difference.before.iter().chain(&difference.now);
        check_secrets(context.print, versions.map(|version| (&difference.key[..], version)))?;
    }
    Ok(preview)
}

use std::io::{BufRead as _, IsTerminal as _, Write as _, stderr, stdin};
use std::pin::pin;
use std::time::Duration;

use quorate_client::Reason;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::progress::Progress;
use quorate_client::cli::time::{MOMENT, moment};
use quorate_proto::inspect::{KeyDifference, Moment, RevisionsRequest, UndoRequest, UndoResponse};
use quorate_proto::shell::quote;

use super::changes::Listing;
use super::diff::{check_secrets, show_changes};
use crate::arguments::{Keys, bytes};
use crate::context::Context;
use crate::print::{Format, Text, key, note};

/// Without a revision, the command lists this many changes, from this period.
const LISTED_REVISIONS: i64 = 10;
const LISTED_PERIOD: &str = "1d";
/// After this long, the terminal shows what the command is waiting for.
const SLOW_PREVIEW: Duration = Duration::from_secs(3);
const QUESTION: &str = "Apply these changes? [y/N]";
const QUESTION_IN_STEPS: &str = "Apply these changes in steps? This is not atomic. [y/N]";

/// What can happen when objects are written into the database of a running Kubernetes.
const RISKS: &str = "\
Writing them here bypasses the API server:
  - An object that was terminating is deleted again, and a namespace takes its contents with it.
  - A Service can get an IP address or node port that is now used by another Service.
  - The garbage collector deletes an object whose owner is missing.
  - If a value was encrypted with a retired key, all list requests for that kind will fail.
  - A deletion skips finalizers, so volumes and load balancers are left behind.";

/// Undo accidental writes or deletes (for Kubernetes objects, use `recover`).
///
/// Shows a diff, asks for confirmation, and writes in one transaction. If another client changes
/// one of the keys in the meantime, nothing is written. Keys that have or had a lease or TTL are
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
    /// With --revision or --resume, also undo later changes.
    #[arg(long)]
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
    /// With --yes, allow an undo that is too large for one transaction.
    ///
    /// It is not atomic: other clients see the keys come back step by step.
    #[arg(long)]
    in_steps: bool,
    /// Continue an undo in steps that began at this revision.
    ///
    /// Keys that other clients have changed since then require --overwrite.
    #[arg(long, value_name = "REVISION", requires = "state", value_parser = clap::value_parser!(i64).range(1..))]
    resume: Option<i64>,
    /// Maximum keys to show in the diff.
    #[arg(long, default_value_t = 40)]
    limit: i64,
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
        let mut request = self.request()?;
        if self.revision.is_none() && self.to.is_none() {
            request.revision = self.choose(context).await?;
            self.revision = Some(request.revision);
        }
        let context = &context.for_backup_search().await?;
        let preview = preview(context, &request).await?;
        if is_text || self.dry_run {
            print.response(&preview, |out| self.show(out, &preview))?;
        }
        if self.dry_run || is_text && preview.restored + preview.deleted == 0 {
            return Ok(());
        }
        self.check_overrides(&preview)?;
        if !self.yes {
            let question = if preview.needs_steps { QUESTION_IN_STEPS } else { QUESTION };
            ask_for_consent("undo", question)?;
        }
        request.shown_revision = preview.header.map_or(0, |header| header.revision);
        if request.to_time > 0 {
            request.to_revision = preview.to_revision;
        }
        if preview.needs_steps {
            return self.write_in_steps(context, request, &preview).await;
        }
        write_at_once(context, request, &preview).await
    }

    /// Lists the latest changes, and asks for one.
    async fn choose(&self, context: &Context) -> Result<i64, Failure> {
        let prefix = match &self.keys.keys[..] {
            [key] if !self.keys.from_key => bytes(key),
            _ => Default::default(),
        };
        let request = RevisionsRequest {
            prefix,
            since: moment(LISTED_PERIOD).ok(),
            limit: LISTED_REVISIONS,
            ..RevisionsRequest::default()
        };
        let listing = Listing::print(context, request, None).await?;
        // A row can be undone even if older ones are missing.
        listing.check().unwrap_or_else(|failure| note(failure.text));
        if listing.rows == 0 {
            let text = listing.nothing_found();
            return Err(Failure::error(format!("{text}: for older ones, use `changes --since`")));
        }
        let input = if stdin().is_terminal() {
            ask("Revision to undo (second column; Enter to cancel):")?
        } else {
            String::new()
        };
        input.parse().ok().filter(|revision| *revision > 0).ok_or_else(|| {
            Failure::error(
                "nothing was written: choose a revision with --revision, or list more with \
                 `changes`",
            )
        })
    }

    async fn write_in_steps(
        &self,
        context: &Context,
        mut request: UndoRequest,
        preview: &UndoResponse,
    ) -> Result<(), Failure> {
        let advice =
            format!("resume with the same connection flags and: {}", self.resume_command(&request));
        note(format_args!("if this is interrupted, {advice}"));
        let total = preview.restored + preview.deleted;
        let mut outcome = UndoResponse { restored: 0, deleted: 0, ..preview.clone() };
        let mut progress = Progress::new("");
        request.in_steps = true;
        loop {
            let status = format!("{} of {total} keys", outcome.restored + outcome.deleted);
            progress.report(|| format!("undone: {status}"));
            let step = context.client.write(request.clone()).await.map_err(|error| {
                let mut failure = Failure::from(error);
                failure.text += &format!("\nstopped after {status}; {advice}");
                failure
            })?;
            outcome.restored += step.restored;
            outcome.deleted += step.deleted;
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
        outcome.left_out += (total - outcome.restored - outcome.deleted).max(0);
        context.print.response(&outcome, |out| {
            let revision = outcome.header.map_or(0, |header| header.revision);
            let counts = summary(&outcome, "restored", "deleted");
            out.line(format_args!("done at revision {revision}: {counts}"));
            let began = self.resume.unwrap_or(request.shown_revision);
            out.line(format_args!("to revert this, roll the same keys back with --to {began}"));
        })
    }

    /// The same undo with a revision instead of a time, which would mean a later state by then.
    fn resume_command(&self, request: &UndoRequest) -> String {
        let mut command = match self.revision {
            Some(revision) => format!("quoratectl undo --revision {revision} --in-steps"),
            None => format!("quoratectl undo --to {} --in-steps", request.to_revision),
        };
        command += &format!(" --resume {}", request.shown_revision);
        let has_dash = self.keys.keys.iter().any(|key| bytes(key).starts_with(b"-"));
        let flags = [
            (" --bypass-kubernetes", self.bypass_kubernetes),
            (" --with-leased-keys", self.with_leased_keys),
            (" --prefix", self.keys.prefix),
            (" --from-key", self.keys.from_key),
            (" --", has_dash),
        ];
        command.extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| *flag));
        command.extend(self.keys.keys.iter().map(|key| match key.to_str() {
            Some("") => " ''".to_owned(),
            Some(text) => format!(" {}", quote(text)),
            None => format!(" $'{}'", bytes(key).escape_ascii()),
        }));
        command
    }

    /// Fails if the difference needs a flag that is missing.
    fn check_overrides(&self, preview: &UndoResponse) -> Result<(), Failure> {
        if preview.kubernetes_objects > 0 && !self.bypass_kubernetes {
            return Err(Failure::error(format!(
                "nothing was written because {} to Kubernetes: use `quoratectl recover`, or accept \
                 the risks with --bypass-kubernetes",
                count(preview.kubernetes_objects, "key belongs", "keys belong"),
            )));
        }
        if preview.changed_again > 0 && !self.overwrite {
            return Err(Failure::error(format!(
                "{} changed again after revision {}: use --overwrite to also undo those changes",
                count(preview.changed_again, "key was", "keys were"),
                self.resume.or(self.revision).unwrap_or(0)
            )));
        }
        if preview.needs_steps && self.yes && !self.in_steps {
            return Err(Failure::error(
                "nothing was written because the undo would not be atomic: to accept that, use \
                 --in-steps",
            ));
        }
        Ok(())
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
            to_time: self.to.map_or(0, |to| to.time),
            key,
            range_end,
            resumed_revision: self.resume.unwrap_or(0),
            overwrite: self.overwrite,
            bypass_kubernetes: self.bypass_kubernetes,
            with_leased_keys: self.with_leased_keys,
            limit: self.limit,
            ..UndoRequest::default()
        })
    }

    fn show(&self, out: &mut Text, preview: &UndoResponse) {
        preview.keys.iter().for_each(|difference| show(out, difference));
        let all = preview.restored + preview.deleted + preview.left_out;
        let more = all - preview.keys.len() as i64;
        if more > 0 {
            out.line(format_args!("and {}", count(more, "more key", "more keys")));
        }
        out.line(summary(preview, "to restore", "to delete"));
        let is_folder = matches!(&self.keys.keys[..], [key] if bytes(key).ends_with(b"/"));
        if all == 0 && is_folder && !self.keys.prefix && !self.keys.from_key {
            out.line("to undo the keys under this one, use --prefix");
        }
        if all > 0 {
            let source =
                if preview.is_from_backup { "the backup" } else { "the cluster's history" };
            out.line(format_args!("source: {source}, at revision {}", preview.to_revision));
        }
        if preview.needs_steps {
            out.line("too large for one transaction: clients will see the keys change in steps");
        }
        if preview.kubernetes_objects > 0 {
            let keys = count(preview.kubernetes_objects, "key belongs", "keys belong");
            out.line(format_args!(
                "{keys} to Kubernetes: use `quoratectl recover` to bring objects back \
                 safely."
            ));
            if !preview.recover_command.is_empty() {
                out.line(format_args!("  {}", preview.recover_command));
            }
            out.line(RISKS);
        }
    }
}

async fn preview(context: &Context, request: &UndoRequest) -> Result<UndoResponse, Failure> {
    let mut call = pin!(context.inspect(request.clone()));
    let result = match tokio::time::timeout(SLOW_PREVIEW, &mut call).await {
        Ok(result) => result,
        Err(_) => {
            let _progress = Progress::new("reading the earlier state, which may need the backup");
            call.await
        }
    };
    let preview = result.map_err(|mut failure| {
        if failure.reason == Some(Reason::PermissionDenied) && request.key.is_empty() {
            failure.text += "\nto undo only your own keys of this revision, add --prefix PREFIX";
        }
        failure
    })?;
    let versions = preview.keys.iter().flat_map(|key| [&key.before, &key.now]);
    check_secrets(context.print, versions.flatten())?;
    Ok(preview)
}

async fn write_at_once(
    context: &Context,
    request: UndoRequest,
    preview: &UndoResponse,
) -> Result<(), Failure> {
    let outcome = context.client.write(request).await?;
    if !outcome.is_done && preview.restored + preview.deleted > 0 {
        let left_out = outcome.keys.iter().filter_map(left_out_line);
        let reasons = left_out.collect::<Vec<_>>().join("\n");
        return Err(Failure::error(format!(
            "nothing was written because the keys can no longer be restored:\n{reasons}"
        )));
    }
    context.print.response(&outcome, |out| {
        // A lease may have ended since the difference was printed.
        if outcome.left_out != preview.left_out {
            let left_out = outcome.keys.iter().filter_map(left_out_line);
            left_out.for_each(|line| out.line(line));
            out.line(summary(&outcome, "restored", "deleted"));
        }
        let revision = outcome.header.map_or(0, |header| header.revision);
        out.line(format_args!(
            "done at revision {revision}; to revert this: undo --revision {revision}"
        ));
    })
}

/// The numbers of keys by what happens to them.
fn summary(preview: &UndoResponse, restore_label: &str, delete_label: &str) -> String {
    let mut parts = Vec::new();
    let mut add = |number, label: &str| {
        if number > 0 {
            parts.push(format!("{} {label}", count(number, "key", "keys")));
        }
    };
    add(preview.restored, restore_label);
    add(preview.deleted, delete_label);
    add(preview.left_out, "skipped");
    if preview.restored + preview.deleted == 0 {
        parts.push("nothing to undo".to_owned());
    }
    parts.join(", ")
}

fn left_out_line(difference: &KeyDifference) -> Option<String> {
    let name = key(&difference.key);
    let reason = &difference.left_out;
    (!reason.is_empty()).then(|| format!("{name}: skipped, {reason}"))
}

/// Asks on the terminal.
pub(super) fn confirm(verb: &str) -> Result<(), Failure> {
    ask_for_consent(verb, QUESTION)
}

fn ask_for_consent(verb: &str, question: &str) -> Result<(), Failure> {
    if !stdin().is_terminal() {
        let text = format!("nothing was written: use --yes to {verb} non-interactively");
        return Err(Failure::error(text));
    }
    match &ask(question)?[..] {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::error("nothing was written")),
    }
}

fn ask(question: &str) -> Result<String, Failure> {
    write!(stderr(), "{question} ")?;
    let mut input = String::new();
    stdin().lock().read_line(&mut input)?;
    Ok(input.trim().to_owned())
}

/// Prints what happens to a key.
fn show(out: &mut Text, difference: &KeyDifference) {
    let before = &difference.before;
    let now = &difference.now;
    let name = key(&difference.key);
    if let Some(line) = left_out_line(difference) {
        return out.line(line);
    }
    let mut line = match before {
        None => format!("{name}: deleted"),
        Some(before) => format!("{name}: back to revision {}", before.revision),
    };
    if difference.changed_again > 0 {
        line += &format!("; changed again by revision {}", difference.changed_again);
    }
    out.line(line);
    show_changes(out, now.as_ref(), before.as_ref());
}

fn count(number: i64, singular: &str, plural: &str) -> String {
    format!("{number} {}", if number == 1 { singular } else { plural })
}

use std::io::{BufRead as _, IsTerminal as _, Write as _, stderr, stdin};

use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::{MOMENT, moment};
use quorate_proto::inspect::{KeyDifference, Moment, UndoRequest, UndoResponse};

use super::changes::resolve;
use super::history::{check_secrets, show_changes};
use crate::arguments::Keys;
use crate::context::Context;
use crate::print::{Format, Text, key};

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
/// listed and skipped, because they may be locks.
///
/// `undo --revision 7` undoes revision 7. Add KEY, --prefix or --from-key to undo only part of it.
///
/// `undo --prefix app/ --to 6` rolls all keys under app/ back to revision 6, and `--to 5m` to
/// their state five minutes ago.
///
/// Use `history` to find a key's revisions.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("state").required(true))]
pub(crate) struct Undo {
    #[command(flatten)]
    keys: Keys,
    /// Revision to undo.
    #[arg(long, group = "state", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Roll back to this point, deleting keys created since.
    #[arg(long, group = "state", value_name = MOMENT, value_parser = moment)]
    to: Option<Moment>,
    /// With --revision, also undo later changes to the same keys.
    #[arg(long, conflicts_with = "to")]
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
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let is_text = context.print.format == Format::Simple;
        let print = context.print;
        if !is_text && !self.dry_run && !self.yes {
            return Err(Failure::arguments("this output format requires --yes or --dry-run"));
        }
        let mut request = self.request(context).await?;
        let preview = context.inspect(request.clone()).await?;
        let versions = preview.keys.iter().flat_map(|key| [&key.before, &key.now]);
        check_secrets(print, versions.flatten())?;
        if is_text || self.dry_run {
            print.response(&preview, |out| self.show(out, &preview))?;
        }
        if self.dry_run || is_text && preview.restored + preview.deleted == 0 {
            return Ok(());
        }
        self.check_overrides(&preview)?;
        if !self.yes {
            confirm("undo")?;
        }
        request.shown_revision = preview.header.map_or(0, |header| header.revision);
        let outcome = context.client.write(request).await?;
        if !outcome.is_done && preview.restored + preview.deleted > 0 {
            let left_out = outcome.keys.iter().filter_map(left_out_line);
            let reasons = left_out.collect::<Vec<_>>().join("\n");
            return Err(Failure::error(format!(
                "nothing was written because the keys can no longer be restored:\n{reasons}"
            )));
        }
        print.response(&outcome, |out| {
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
                self.revision.unwrap_or(0)
            )));
        }
        Ok(())
    }

    async fn request(&self, context: &Context) -> Result<UndoRequest, Failure> {
        // An undone revision says which keys it has changed.
        let is_unlimited = self.to.is_none() && self.keys.keys.is_empty();
        let (key, range_end) = if is_unlimited && !self.keys.prefix && !self.keys.from_key {
            Default::default()
        } else {
            self.keys.range("undo")?
        };
        Ok(UndoRequest {
            revision: self.revision.unwrap_or(0),
            to_revision: resolve(context, &key, &range_end, self.to.unwrap_or_default()).await?,
            key,
            range_end,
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
        if preview.kubernetes_objects > 0 {
            let keys = count(preview.kubernetes_objects, "key belongs", "keys belong");
            out.line(format_args!(
                "{keys} to Kubernetes: use `quoratectl recover` to bring objects back \
                 safely.\n{RISKS}"
            ));
        }
    }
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
    if !stdin().is_terminal() {
        let text = format!("nothing was written: use --yes to {verb} non-interactively");
        return Err(Failure::error(text));
    }
    write!(stderr(), "Apply these changes? [y/N] ")?;
    let mut input = String::new();
    stdin().lock().read_line(&mut input)?;
    match input.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::error("nothing was written")),
    }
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

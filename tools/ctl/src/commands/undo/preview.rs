//! The text that shows what an undo would do.

use std::time::SystemTime;

use quorate_proto::inspect::{KeyDifference, UndoRequest, UndoResponse};
use quorate_proto::time::{rfc3339, unix_ms};

use crate::commands::diff::show_changes;
use crate::print::{Text, count, key};

/// What the store cannot undo. docs/guide/undo.md has the details.
const CLIENTS: &str = "\
Stop or restart clients that cache these keys without watching them, such as Vault.
Data outside the store does not come back.";

/// What can happen when objects are written into the database of a running Kubernetes.
const RISKS: &str = "\
Writing them here bypasses the API server:
  - An object that was terminating is deleted again, and a namespace takes its contents with it.
  - A Service can get an IP address or node port that is now used by another Service.
  - The garbage collector deletes an object whose owner is missing.
  - If a value was encrypted with a retired key, all list requests for that kind will fail.
  - A deletion skips finalizers, so volumes and load balancers are left behind.";

/// The response to a request for a preview.
pub(super) struct Preview<'a> {
    pub(super) request: &'a UndoRequest,
    pub(super) response: &'a UndoResponse,
    /// The number of keys to show.
    pub(super) limit: u32,
}

impl Preview<'_> {
    pub(super) fn show(&self, out: &mut Text) {
        let Self { request, response, .. } = self;
        let newer_count = newer_keys(request, response);
        let writes = response.restored + response.deleted;
        let all = writes + newer_count + response.left_out;
        let counts = summary(response, newer_count, "to restore", "to delete");
        if all > 0 {
            out.line(format_args!("{}: {counts}", self.target()));
        }
        let keys = &response.keys[..response.keys.len().min(self.limit as usize)];
        keys.iter().for_each(|difference| show(out, difference, request.keep_newer));
        if let more @ 1.. = all - keys.len() as i64
            && !keys.is_empty()
        {
            out.line(format_args!("and {}", count(more, "more key", "more keys")));
        }
        // A long diff scrolls the first line away.
        if all == 0 || !keys.is_empty() {
            out.line(counts);
        }
        if all == 0 && request.key.ends_with(b"/") && request.range_end.is_empty() {
            out.line("to undo the keys under this one, use --prefix");
        }
        if all > 0 {
            let source =
                if response.is_from_backup { "the backup" } else { "the cluster's history" };
            out.line(format_args!("source: {source}, at revision {}", response.to_revision));
        }
        if response.has_hidden_keys {
            out.line("the change also included keys that you may not read: they stay as they are");
        }
        for problem in &response.backup_problems {
            out.line(format_args!("cannot search all of the backup for later changes: {problem}"));
        }
        if writes > 0 {
            self.show_warnings(out);
        }
    }

    /// Such as "Roll back to revision 5, from 3 days ago (2026-12-24T18:30:00Z)".
    fn target(&self) -> String {
        let target = match self.request.revision {
            0 if self.request.revert_revision > 0 => {
                format!("Revert the undo that began after revision {}", self.response.to_revision)
            }
            0 => format!("Roll back to revision {}", self.response.to_revision),
            revision => format!("Undo revision {revision}"),
        };
        match self.response.target_written_at {
            0 if self.response.to_revision == 1 && self.request.revision == 0 => {
                format!("{target}, the empty store")
            }
            0 => format!("{target}, of unknown age"),
            time => {
                let age = age(unix_ms(SystemTime::now()).saturating_sub(time) / 1_000);
                format!("{target}, written {age} ago ({})", rfc3339(time))
            }
        }
    }

    fn show_warnings(&self, out: &mut Text) {
        let response = self.response;
        if response.needs_steps && response.v2_keys > 0 {
            out.line(format_args!(
                "not atomic: {} through the v2 API, whose watchers need a revision for each key",
                count(response.v2_keys, "key was written", "keys were written")
            ));
        } else if response.needs_steps {
            out.line("too large for one transaction: clients will see the keys change in steps");
        }
        out.lines(CLIENTS.lines());
        if response.kubernetes_objects > 0 {
            let keys = count(response.kubernetes_objects, "key belongs", "keys belong");
            out.line(format_args!(
                "{keys} to Kubernetes: use `quoratectl recover` to bring objects back safely."
            ));
            if !response.recover_command.is_empty() {
                out.line(format_args!("  {}", response.recover_command));
            }
            out.lines(RISKS.lines());
        }
    }
}

/// The number of keys in a response that keep their newer value.
pub(super) fn newer_keys(request: &UndoRequest, response: &UndoResponse) -> i64 {
    if request.keep_newer { response.changed_again } else { 0 }
}

/// The numbers of keys by what happens to them. Deletions come first: they show a wrong target.
pub(super) fn summary(
    response: &UndoResponse,
    newer_count: i64,
    restore_label: &str,
    delete_label: &str,
) -> String {
    let counts = [
        (response.deleted, delete_label),
        (response.restored, restore_label),
        (newer_count, "left at the newer value"),
        (response.left_out, "skipped"),
    ];
    let mut parts = Vec::new();
    for (number, label) in counts {
        if number > 0 {
            parts.push(format!("{} {label}", count(number, "key", "keys")));
        }
    }
    if response.restored + response.deleted == 0 {
        parts.push("nothing to undo".to_owned());
    }
    parts.join(", ")
}

pub(super) fn left_out_line(difference: &KeyDifference) -> Option<String> {
    let name = key(&difference.key);
    let reason = &difference.left_out;
    (!reason.is_empty()).then(|| format!("{name}: skipped, {reason}"))
}

/// Prints what happens to a key.
fn show(out: &mut Text, difference: &KeyDifference, keeps_newer: bool) {
    let KeyDifference { before, now, changed_again, .. } = difference;
    let name = key(&difference.key);
    if let Some(line) = left_out_line(difference) {
        return out.line(line);
    }
    let conflict = if difference.is_change_unknown {
        format!(
            "may have been changed again: the history up to revision {changed_again} is missing"
        )
    } else {
        format!("changed again by revision {changed_again}")
    };
    if keeps_newer && *changed_again > 0 {
        return out.line(format_args!("{name}: kept, {conflict}"));
    }
    let mut line = match before {
        None => format!("{name}: deleted"),
        Some(before) => format!("{name}: back to revision {}", before.revision),
    };
    if *changed_again > 0 {
        line += &format!("; {conflict}");
    }
    out.line(line);
    show_changes(out, &difference.key, now.as_ref(), before.as_ref());
}

/// Such as "45 seconds" or "3 days", rounded down.
fn age(seconds: u64) -> String {
    let seconds = seconds.cast_signed();
    match seconds {
        ..120 => count(seconds, "second", "seconds"),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        172_800.. => format!("{} days", seconds / 86_400),
    }
}

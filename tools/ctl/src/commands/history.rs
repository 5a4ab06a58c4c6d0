use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::ControlFlow;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::{MOMENT, optional_moment};
use quorate_kubernetes::{Error, Object, View, decode};
use quorate_proto::inspect::{self, Gap, HistoryRequest, HistoryResponse, Version};
use quorate_proto::time::rfc1123;
use quorate_recorder::{Moment, Source, Versions};
use quorate_store::{Key, Revision};
use similar::{ChangeTag, TextDiff};

use super::changes::{NOT_IN_BACKUP, check_complete, note_gap, resolve};
use crate::arguments::bytes;
use crate::context::Context;
use crate::from_backup::{self, Backup, FromBackup, failed};
use crate::print::{Format, Printer, Text, key, size, undecoded};

/// Values up to this length are compared, in bytes.
const MAX_COMPARED: usize = 64 << 10;
/// Maximum number of changed lines that are printed for a version.
const MAX_LINES: usize = 40;
/// Maximum length of a line about a Kubernetes object. One field can hold a whole file.
const MAX_LINE_CHARS: usize = 1_000;
const SAME: &str = "  (unchanged)";

/// Show a key's versions and what changed in each, newest first.
///
/// To include compacted versions, use --from-backup.
#[derive(clap::Args)]
pub(crate) struct History {
    // `key` is a global flag.
    #[arg(value_name = "KEY")]
    name: OsString,
    /// Maximum versions to show.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Only versions before this point (0 = all).
    ///
    /// 5m means five minutes ago.
    #[arg(long, default_value = "0", value_name = MOMENT, value_parser = optional_moment)]
    before: inspect::Moment,
    #[command(flatten)]
    backup: FromBackup,
}

impl History {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let limit = self.limit as usize;
        // The last version is compared with the one before it.
        let (mut response, gaps) = match self.backup.location() {
            Some(location) => {
                let key = Key::from(&bytes(&self.name)[..]);
                let before = self.before;
                let read = move |backup: &Backup| read_backup(backup, &key, before, limit + 1);
                from_backup::read(location, read).await?
            }
            None => (self.read(context, limit + 1).await?, Vec::new()),
        };
        gaps.iter().for_each(|gap| note_gap(gap, NOT_IN_BACKUP));
        let all = response.versions.clone();
        response.more |= all.len() > limit;
        response.versions.truncate(limit);
        if all.is_empty() {
            check_complete(&gaps)?;
            return Err(Failure::error(
                "no versions found: the key was never written, or its history was compacted",
            ));
        }
        check_secrets(context.print, &response.versions)?;
        context.print.response(&response, |out| {
            for (at, version) in response.versions.iter().enumerate() {
                show(out, version, all.get(at + 1));
            }
        })?;
        check_complete(&gaps)
    }

    /// Reads up to `limit` versions. A response ends earlier if the values are long.
    async fn read(&self, context: &Context, limit: usize) -> Result<HistoryResponse, Failure> {
        let mut all = HistoryResponse::default();
        let revision = resolve(context, &bytes(&self.name), b"", self.before).await?;
        // The revision of a time was written before that time.
        let mut before_revision = revision + i64::from(self.before.time > 0);
        loop {
            let request = HistoryRequest {
                key: bytes(&self.name),
                limit: (limit - all.versions.len()) as i64,
                before_revision,
                ..HistoryRequest::default()
            };
            let response = context.inspect(request).await?;
            all.header = response.header;
            all.more = response.more;
            all.versions.extend(response.versions);
            match all.versions.last() {
                Some(last) if all.more && all.versions.len() < limit => {
                    before_revision = last.revision;
                }
                _ => return Ok(all),
            }
        }
    }
}

/// Reads the periods of the full copies, the newest first, until it has `limit` versions. Also
/// returns the gaps that may hide others.
fn read_backup(
    backup: &Backup,
    key: &Key,
    before: inspect::Moment,
    limit: usize,
) -> Result<(HistoryResponse, Vec<Gap>), Failure> {
    let before = match Moment::from_wire(Some(before)) {
        None => Revision::new(i64::MAX.unsigned_abs()),
        Some(Moment::Revision(revision)) => revision,
        time @ Some(Moment::Time(_)) => backup.restore(time)?.0.head.revision.next(),
    };
    let versions = Versions::new(key.clone(), before, limit, usize::MAX);
    let mut search = Search { key, before, versions, periods: BTreeMap::new() };
    let mut last = before.previous();
    let mut last_gap = None;
    loop {
        let end = backup.replay(Moment::Revision(last), &mut |source| {
            search.add(source)?;
            if source.store.revision() < last {
                return Ok(ControlFlow::Continue(()));
            }
            Ok(ControlFlow::Break(()))
        })?;
        last_gap = last_gap.or(end.gap);
        let Some(start) = backup.replay_start(Moment::Revision(last)) else {
            break;
        };
        if search.versions.is_full() {
            break;
        }
        // The key was not written between its oldest known version and this period.
        last = search.versions.oldest().map_or(start, |oldest| start.min(oldest));
    }
    // Damage before the first period may hide older versions.
    let oldest = if search.versions.is_full() { None } else { search.periods.keys().next() };
    let first_gap = backup.first_damaged().zip(oldest);
    let first_gap = first_gap.filter(|(first, oldest)| first < oldest).map(|(first, oldest)| Gap {
        first_revision: first.to_wire(),
        last_revision: oldest.previous().to_wire(),
    });
    let gaps = first_gap.into_iter().chain(search.gaps()).chain(last_gap).collect();
    Ok((HistoryResponse { versions: search.versions.finish(), ..HistoryResponse::default() }, gaps))
}

/// Collects the newest versions of a key from the states of a backup.
struct Search<'a> {
    key: &'a Key,
    before: Revision,
    versions: Versions,
    /// The first and last revision of the periods for which a state had each write of the key.
    periods: BTreeMap<Revision, Revision>,
}

impl Search<'_> {
    fn add(&mut self, source: Source<'_>) -> Result<(), Failure> {
        self.versions.add(source).map_err(failed)?;
        let Source { store, oldest, .. } = source;
        let compacted = store.version_at(self.key, oldest);
        let first = compacted.map_or(oldest.next(), |version| version.revision());
        let last = self.periods.entry(first).or_insert(store.revision());
        *last = store.revision().max(*last);
        Ok(())
    }

    /// The revisions between the periods, unless they are older than all requested versions.
    fn gaps(&self) -> Vec<Gap> {
        let oldest = if self.versions.is_full() { self.versions.oldest() } else { None };
        let mut gaps = Vec::new();
        let mut end = None::<Revision>;
        for (&first, &last) in &self.periods {
            let missing = end.map(Revision::next).filter(|next| *next < first.min(self.before));
            if let Some(missing) = missing
                && oldest.is_none_or(|oldest| oldest < first)
            {
                gaps.push(Gap {
                    first_revision: missing.to_wire(),
                    last_revision: first.previous().to_wire(),
                });
            }
            end = end.max(Some(last));
        }
        gaps
    }
}

/// Fails if the output format would print the stored bytes of a Secret without `--show-secrets`.
pub(super) fn check_secrets<'a>(
    print: Printer,
    versions: impl IntoIterator<Item = &'a Version>,
) -> Result<(), Failure> {
    let is_secret = |version: &Version| match decode(&version.value) {
        Some(Ok(object)) => object.kind() == "Secret",
        None | Some(Err(Error::Encrypted { .. })) => false,
        // Its kind is unknown.
        Some(Err(_)) => true,
    };
    let is_raw = print.format != Format::Simple && !print.view.secrets;
    if is_raw && versions.into_iter().any(is_secret) {
        Err(Failure::error(
            "this output format cannot redact Secrets or corrupt objects: add --show-secrets",
        ))
    } else {
        Ok(())
    }
}

fn show(out: &mut Text, version: &Version, previous: Option<&Version>) {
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
    show_changes(out, previous, Some(version));
}

/// Prints what differs between two versions of a key.
pub(super) fn show_changes(out: &mut Text, before: Option<&Version>, after: Option<&Version>) {
    let lines = object_changes(before, after, out.view());
    let lines = lines.unwrap_or_else(|| changes(value(before), value(after)));
    lines.iter().for_each(|line| out.line(line));
}

fn value(version: Option<&Version>) -> &[u8] {
    version.map_or(&[], |version| &version.value)
}

/// The fields that differ, or the YAML of an object that is created or deleted. `None` unless a
/// value is from Kubernetes: its text must not be compared, because that would print Secrets.
fn object_changes(
    before: Option<&Version>,
    after: Option<&Version>,
    view: View,
) -> Option<Vec<String>> {
    let yaml = |object: Object, version: Option<&Version>, sign| {
        let yaml = object.yaml(version.map_or(0, |version| version.revision), view)?;
        Ok(yaml.lines().map(|line| format!("{sign}{line}")).collect())
    };
    let fields = |old: Object, new: Object| {
        let changes = new.changes_since(&old, view)?;
        Ok(changes.iter().map(ToString::to_string).collect())
    };
    let (lines, subject): (Result<Vec<_>, Error>, _) =
        match [before, after].map(|version| decode(value(version))) {
            [None, None] => return None,
            _ if value(before) == value(after) => return Some(vec![SAME.to_owned()]),
            [Some(Ok(old)), Some(Ok(new))] => (fields(old, new), after),
            [_, Some(new)] => (new.and_then(|new| yaml(new, after, '+')), after),
            [Some(old), None] => (old.and_then(|old| yaml(old, before, '-')), before),
        };
    let mut lines =
        lines.unwrap_or_else(|error| vec![format!("({})", undecoded(&error, value(subject)))]);
    if lines.is_empty() {
        lines.push("(only managedFields or the encoding differ)".to_owned());
    }
    if lines.len() > MAX_LINES {
        let more = lines.split_off(MAX_LINES).len();
        lines.push(format!("(and {more} more lines: see get --decode --rev)"));
    }
    let indent = |line: &String| match line.char_indices().nth(MAX_LINE_CHARS) {
        Some((end, _)) => format!("  {}…", &line[..end]),
        None => format!("  {line}"),
    };
    Some(lines.iter().map(indent).collect())
}

/// The lines that differ between two values, or a summary.
fn changes(before: &[u8], after: &[u8]) -> Vec<String> {
    if before == after && !before.is_empty() {
        return vec![SAME.to_owned()];
    }
    let summary = |reason: &str| vec![format!("  ({reason}, {})", size(after.len() as u64))];
    let Ok(old) = str::from_utf8(before) else {
        return summary("not text");
    };
    let Ok(new) = str::from_utf8(after) else {
        return summary("not text");
    };
    if before.len().max(after.len()) > MAX_COMPARED {
        return summary("too long to compare");
    }
    let compared = TextDiff::from_lines(old, new);
    let changed = compared.iter_all_changes().filter_map(|change| {
        let sign = match change.tag() {
            ChangeTag::Delete => '-',
            ChangeTag::Insert => '+',
            ChangeTag::Equal => return None,
        };
        let line = change.value().trim_end_matches('\n');
        Some(format!("  {sign}{}", key(line.as_bytes())))
    });
    let changed: Vec<_> = changed.collect();
    if changed.len() > MAX_LINES {
        summary(&format!("{} lines differ", changed.len()))
    } else {
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_texts_are_compared_by_line() {
        assert_eq!(changes(b"", b"1"), ["  +1"]);
        assert_eq!(changes(b"1", b"2"), ["  -1", "  +2"]);
        assert_eq!(changes(b"a\nb\nc\n", b"a\nB\nc\n"), ["  -b", "  +B"]);
        assert_eq!(changes(b"1", b"1"), ["  (unchanged)"]);
        assert_eq!(changes(b"", b"\x1b[2J"), [r"  +\x1b[2J"]);
        assert_eq!(changes(b"1", b"\xff"), ["  (not text, 1 B)"]);
        let long = "line\n".repeat(41);
        assert_eq!(changes(b"", long.as_bytes()), ["  (41 lines differ, 205 B)"]);
        let longest = vec![b'x'; MAX_COMPARED + 1];
        assert_eq!(changes(b"", &longest), ["  (too long to compare, 66 kB)"]);
    }

    fn object_lines(before: &str, after: &str) -> Vec<String> {
        let [before, after] = [before, after].map(|value| Version {
            value: value.to_owned().into(),
            revision: 7,
            ..Version::default()
        });
        object_changes(Some(&before), Some(&after), View::default()).unwrap()
    }

    fn secret(data: &str) -> String {
        format!(r#"{{"apiVersion":"v1","kind":"Secret","data":{{{data}}}}}"#)
    }

    /// DECODE-3.
    #[test]
    fn a_secret_is_not_printed_as_text_whatever_it_is_compared_with() {
        let old = secret(r#""a":"old""#);
        let new = secret(r#""a":"new""#);
        assert_eq!(object_lines(&old, &new), ["  data.a (hidden) → (hidden, changed)"]);
        for other in ["", "text", "k8s:enc:aescbc:v1:key:", &old[..old.len() - 1]] {
            for lines in [object_lines(&new, other), object_lines(other, &new)] {
                let text = lines.concat();
                assert!(!text.contains("old") && !text.contains("new"), "{text}");
            }
        }
    }

    #[test]
    fn objects_far_beyond_the_limits_are_cut() {
        let keys = (0..100 * MAX_LINES).map(|number| format!(r#""{number}":"""#));
        let lines = object_lines(&secret(""), &secret(&keys.collect::<Vec<_>>().join(",")));
        assert_eq!(lines[MAX_LINES..], ["  (and 3960 more lines: see get --decode --rev)"]);
        let key = "é".repeat(100 * MAX_LINE_CHARS);
        let lines = object_lines(&secret(""), &secret(&format!(r#""{key}":"""#)));
        assert_eq!(lines[0].chars().count(), MAX_LINE_CHARS + 3);
    }

    #[test]
    fn values_far_beyond_the_diff_limits_are_summarised() {
        let many_lines = "a\n".repeat(100 * MAX_LINES);
        let summary = changes(b"", many_lines.as_bytes());
        assert_eq!(summary, ["  (4000 lines differ, 8.0 kB)"]);
        let summary = changes(b"a", &vec![b'x'; 100 * MAX_COMPARED]);
        assert_eq!(summary, ["  (too long to compare, 6.6 MB)"]);
    }
}

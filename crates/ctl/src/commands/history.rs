use std::ffi::OsString;

use quorate_client::failure::Failure;
use quorate_proto::inspect::{HistoryRequest, HistoryResponse, Version};
use quorate_proto::time::rfc1123;
use similar::{ChangeTag, TextDiff};

use crate::arguments::bytes;
use crate::context::Context;
use crate::print::{Text, key, size};

/// Values up to this length are compared, in bytes.
const MAX_COMPARED: usize = 64 << 10;
/// Maximum number of changed lines that are printed for a version.
const MAX_LINES: usize = 40;

/// Print the versions of a key that are not compacted, the newest first, with what each has
/// changed.
#[derive(clap::Args)]
pub(crate) struct History {
    // `key` is a global flag.
    #[arg(value_name = "KEY")]
    name: OsString,
    /// The number of versions.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Only versions before this revision; 0 for all.
    #[arg(long, default_value_t = 0, value_name = "REVISION")]
    before: i64,
}

impl History {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let limit = self.limit as usize;
        // The last version is compared with the one before it.
        let mut response = self.read(context, limit + 1).await?;
        let all = response.versions.clone();
        response.more |= all.len() > limit;
        response.versions.truncate(limit);
        if all.is_empty() {
            return Err(Failure::error(
                "there is no version of this key: it was never written, or its history is compacted",
            ));
        }
        context.print.response(&response, |out| {
            for (at, version) in response.versions.iter().enumerate() {
                show(out, version, all.get(at + 1));
            }
        })
    }

    /// Reads up to `limit` versions. A response ends earlier if the values are long.
    async fn read(&self, context: &Context, limit: usize) -> Result<HistoryResponse, Failure> {
        let mut all = HistoryResponse::default();
        let mut before_revision = self.before;
        loop {
            let request = HistoryRequest {
                key: bytes(&self.name),
                limit: (limit - all.versions.len()) as i64,
                before_revision,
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
    let before = previous.map_or(&[][..], |previous| &previous.value);
    changes(before, &version.value)
        .iter()
        .for_each(|line| out.line(line));
}

/// The lines that differ between two values, or a summary.
pub(super) fn changes(before: &[u8], after: &[u8]) -> Vec<String> {
    if before == after && !before.is_empty() {
        return vec!["  (the same value)".to_owned()];
    }
    let summary = |reason: &str| vec![format!("  ({reason}, {})", size(after.len() as u64))];
    let (Ok(old), Ok(new)) = (str::from_utf8(before), str::from_utf8(after)) else {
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
    let changed = Vec::from_iter(changed);
    match changed.len() > MAX_LINES {
        true => summary(&format!("{} lines differ", changed.len())),
        false => changed,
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
        assert_eq!(changes(b"1", b"1"), ["  (the same value)"]);
        assert_eq!(changes(b"", b"\x1b[2J"), [r"  +\x1b[2J"]);
        assert_eq!(changes(b"1", b"\xff"), ["  (not text, 1 B)"]);
        let long = "line\n".repeat(41);
        assert_eq!(
            changes(b"", long.as_bytes()),
            ["  (41 lines differ, 205 B)"]
        );
        let longest = vec![b'x'; MAX_COMPARED + 1];
        assert_eq!(changes(b"", &longest), ["  (too long to compare, 66 kB)"]);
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

//! Times and paths as etcd's v2 store writes them, in snapshots and in log entries.

use quorate_store::tree::Path;

use crate::error::ImportError;

/// 2000-01-01. A node with an earlier expiration never expires.
pub(super) const FIRST_EXPIRATION_NS: i64 = 946_684_800_000_000_000;

pub(super) const SECOND_NS: u64 = 1_000_000_000;

pub(super) const MS_NS: u64 = 1_000_000;

pub(super) fn invalid(problem: impl ToString) -> ImportError {
    ImportError::V2(problem.to_string())
}

/// Normalises a path as etcd does.
pub(super) fn path(path: &[u8]) -> Result<Path, ImportError> {
    let mut elements = Vec::new();
    for element in path.split(|byte| *byte == b'/') {
        match element {
            b"" | b"." => {}
            b".." => drop(elements.pop()),
            _ => elements.push([b"/", element].concat()),
        }
    }
    let parsed = Path::parse(elements.concat().into());
    parsed.map_err(|error| invalid(format!("{}: {error}", path.escape_ascii())))
}

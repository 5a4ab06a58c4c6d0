//! The commands and rows of tenants, as commit 1fee46a0 wrote them, are refused as retired.

use bytes::Bytes;
use quorate_store::command::{DecodeError, Proposal};
use quorate_store::retired::TENANTS_REMOVED;
use quorate_store::{Command, Loader};

use crate::extremes::golden;

/// The lines of `golden_v5/tenant` whose names begin with `prefix`.
fn lines(prefix: &str) -> Vec<Bytes> {
    let lines = golden("golden_v5/tenant").into_iter();
    lines.filter(|(name, _)| name.starts_with(prefix)).map(|(_, bytes)| bytes).collect()
}

#[test]
fn commands_of_format_5_are_retired() {
    let changes = golden("golden_v5/commands").into_iter().map(|(_, entry)| entry);
    let entries: Vec<_> = changes.chain(lines("command")).collect();
    assert_eq!(entries.len(), 15);
    for entry in entries {
        assert_eq!(Command::decode(&entry), Err(DecodeError::Retired));
        assert_eq!(Proposal::received(&entry).err(), Some(DecodeError::Retired));
    }
    assert!(DecodeError::Retired.to_string().ends_with(TENANTS_REMOVED));
}

#[test]
fn rows_of_tenants_jobs_and_their_alarm_are_retired() {
    let rows = lines("row");
    // The last store, a job and a tenant. The quota's alarm comes before them in a checkpoint.
    let alarm = Bytes::from_static(&[6, 1, 0, 0, 0, 0, 0, 0, 0, 1, 2]);
    for row in [&rows[1], &rows[2], &rows[4], &alarm] {
        for mut loader in [Loader::default(), Loader::digest_only()] {
            assert_eq!(loader.row(rows[0].clone()), Ok(()));
            assert_eq!(loader.row(row.clone()), Err(DecodeError::Retired));
        }
    }
}

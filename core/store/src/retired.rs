//! Features that were removed before they were released.
//!
//! Development versions up to commit 1fee46a0 had tenants. Their data is recognized and refused. It
//! is never skipped, and never treated as corruption, because a repair would replace it.
//!
//! Source: docs/decisions/020-tenants.md.

/// Ends every error about tenant data, or about a flag, header or certificate that selects a
/// tenant. It says what the operator can do.
pub const TENANTS_REMOVED: &str = "tenants have been removed. To keep their data, take a snapshot \
    of each store with Quorate at commit 1fee46a0, and restore each snapshot as a cluster of its \
    own (docs/guide/many-clusters.md)";

/// The format of all commands of tenants, and of no others.
pub(crate) const COMMAND_FORMAT: u8 = 5;

/// Whether an encoded command is one of tenants.
#[inline]
pub fn is_command(entry: &[u8]) -> bool {
    entry.first() == Some(&COMMAND_FORMAT)
}

/// Whether only a cluster that has had tenants writes this row: one of the kinds 14 to 16, or an
/// alarm (kind 6) with the author 2.
#[inline]
pub fn is_row(row: &[u8]) -> bool {
    matches!(row, [14..=16, ..] | [6, .., 2])
}

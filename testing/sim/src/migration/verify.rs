//! The invariants of `--verify`.

use super::etcd::DATABASE_BYTES;
use super::world::World;

/// `--verify-rate`: low enough to delay the checksums.
pub(super) const RATE: u64 = 6_000;

/// Checks that a checksum of etcd stays within its third of the rate.
pub(super) fn checksum(world: &mut World) {
    let command = &mut world.command;
    let allowed_bytes = (world.now - command.started_at) * (RATE / 3) / 1_000;
    assert!(command.hashed_bytes <= allowed_bytes, "the checksums exceed the rate");
    command.hashed_bytes += DATABASE_BYTES;
}

/// Checks a text that the command prints.
pub(super) fn output(world: &mut World, text: &str) {
    if text.starts_with("Difference") {
        let is_etcd_wrong = world.command.has_lost_events && text.contains("(watch)");
        assert!(world.is_copy_corrupt || is_etcd_wrong, "VERIFY-2: {text}");
        world.count("reported difference");
    } else if text.starts_with("Report") {
        let mut rows = text.lines().skip(2).take(3);
        if rows.any(|row| row.split_whitespace().nth(3) != Some("0")) {
            world.count("dropped comparison");
        }
        text.clone_into(&mut world.command.report);
    }
}

/// Checks the report of a run without faults and writes.
pub(super) fn last_report(world: &mut World, has_succeeded: bool) {
    let (revision, report) = (world.new.revision(), &world.command.report);
    let expected = world.etcd.history.keys_at(revision);
    for kv in world.new.history.keys_at(revision) {
        let is_named = report.contains(&format!("(range): \"{}\"", kv.key.escape_ascii()));
        assert!(
            expected.contains(&kv) || is_named && !has_succeeded,
            "VERIFY-3: {kv:?} is not in {report}"
        );
    }
    assert!(has_succeeded || world.is_copy_corrupt, "an equal copy is not verified: {report}");
    world.count(if has_succeeded { "verified copy" } else { "rejected copy" });
}

//! The invariants of a migration, apart from that of the lock (MIGRATE-1, in `clients`).
//!
//! They compare the true state of both clusters with each other, and with what the command prints.

use quorate_migrate::Side;

use super::plan::Data;
use super::verify;
use super::world::{Action, World};

/// Messages that show that a rare path was taken, with the names of their events.
const EVENTS: [(&str, &str); 12] = [
    ("copying again", "second copy"),
    ("comparing snapshots", "checksums differ"),
    ("no progress", "stall"),
    ("etcd accepts writes again", "release"),
    ("because the new cluster may be accepting writes", "no release"),
    ("that etcd may be missing", "refused abort"),
    ("not checking that the cluster", "abort without the new cluster"),
    ("differ in the v2 key", "v2 difference"),
    ("listed v2 keys", "cut-over of v2 keys"),
    ("a write of its own", "stray write"),
    ("transferred its leadership", "revived leases"),
    ("can now expire", "confirmation"),
];

/// The state of the mirror before a request.
#[derive(Clone, Copy)]
pub(super) struct Before {
    was_following: bool,
    was_frozen: bool,
    /// The revision, and whether the copy is incomplete.
    progress: (i64, bool),
}

impl Before {
    pub(super) fn of(world: &World) -> Self {
        Self {
            was_following: world.new.is_following(),
            was_frozen: world.new.is_frozen(),
            progress: (world.new.revision(), world.new.store().is_incomplete()),
        }
    }
}

/// Checks both clusters after a request of the command.
pub(super) fn after_request(world: &mut World, before: Before) {
    if before.was_following && world.new.is_writable() {
        // The last request of a killed cut-over may arrive when `--back` has already started.
        world.is_back_open &= matches!(world.command.action, Action::Back | Action::Return);
        cut_over(world);
    } else if before.was_frozen && world.new.is_following() {
        world.new.has_client_writes = false;
        returned(world);
    } else if before.was_frozen && world.new.is_writable() {
        world.count("cancelled freeze");
    }
    if world.new.is_following() && Before::of(world).progress != before.progress {
        readable_copy(world);
    }
    let accepts_v3 = world.plan.data != Data::Etcd2 && !world.etcd.has_alarm;
    let accepts_v2 = world.plan.has_v2() && !world.etcd.refuses_v2_writes();
    let is_exempt = world.is_back_open || world.is_abandoned;
    assert!(
        is_exempt || !world.new.is_writable() || !(accepts_v3 || accepts_v2),
        "MIGRATE-3, CUTOVER-2: both clusters accept writes"
    );
}

/// The new cluster has just become writable.
fn cut_over(world: &mut World) {
    world.count("cut-over");
    if world.is_abandoned {
        return;
    }
    let (etcd, new) = (&world.etcd, &world.new);
    let mut keys = new.history.keys_at(new.revision());
    keys.retain(|kv| !kv.key.starts_with(b"/"));
    let expected = etcd.history.keys_at(etcd.revision());
    assert_eq!(keys, expected, "MIGRATE-4, CUTOVER-1: the keys at the cut-over");
    let mut leases = etcd.v3.leases.keys();
    assert!(leases.all(|id| new.store().leases().contains_key(id)), "MIGRATE-4: a lease is lost");
    let (original, copy) = (etcd.listing(), new.listing());
    let copy = copy.permanent();
    for (path, value) in original.permanent() {
        assert_eq!(copy.get(path), Some(&value), "MIGRATE-4: the v2 key {path}");
    }
}

/// The frozen cluster has just become a mirror again.
fn returned(world: &mut World) {
    world.count("return");
    let (etcd, new, revision) = (&world.etcd, &world.new, world.new.revision());
    assert!(etcd.revision() >= revision, "MIGRATE-4: etcd is behind at the return");
    assert_equal(world, revision, "MIGRATE-4");
    for (id, _) in new.store().leases().iter().filter(|(_, lease)| !lease.keys.is_empty()) {
        let promise = new.promises.get(id).copied();
        assert!(etcd.lease_end(*id) >= promise, "BACK-2: lease {id} ends early in etcd");
    }
}

/// MIGRATE-5.
fn readable_copy(world: &mut World) {
    let Some(keys) = world.new.read_all().filter(|_| !world.is_copy_corrupt) else {
        return world.count("incomplete copy");
    };
    let revision = world.new.revision();
    if world.plan.has_v3() {
        let expected = world.etcd.history.keys_at(revision);
        assert_eq!(
            keys.iter().collect::<Vec<_>>(),
            expected,
            "MIGRATE-5, COPY-1: at revision {revision}"
        );
        return;
    }
    // A hidden key is read with a request of its own, so it may be newer than the listing.
    let is_listed = |key: &[u8]| !key.starts_with(b"/_");
    let keys = keys.iter().map(|kv| (&kv.key[..], &kv.value));
    let expected = world.etcd.v2.files_at(revision.cast_unsigned()).into_iter();
    let expected = expected.map(|(key, file)| (key, &file.value));
    assert_eq!(
        keys.filter(|(key, _)| is_listed(key)).collect::<Vec<_>>(),
        expected.filter(|(key, _)| is_listed(key)).collect::<Vec<_>>(),
        "MIGRATE-5: at index {revision}"
    );
}

/// Compares the keys at `revision`, and the history that neither cluster has compacted.
fn assert_equal(world: &World, revision: i64, invariant: &str) {
    let (old, old_compacted, _) = world.history(Side::Source);
    let (new, new_compacted, _) = world.history(Side::Target);
    let compacted = old_compacted.max(new_compacted).min(revision);
    assert_eq!(
        new.versions(compacted, revision),
        old.versions(compacted, revision),
        "{invariant}: the clusters differ at revision {revision}"
    );
}

/// Checks what a line of the command claims, and acts on it as the operator.
pub(super) fn output(world: &mut World, line: &str) {
    world.log(format_args!("> {line}"));
    count_events(world, line);
    verify::output(world, line);
    if let Some(revision) = number_after(line, "were equal at revision ") {
        assert_equal(world, revision, "MIGRATE-2");
        world.command.has_compared = true;
    }
    world.command.has_compared &= !line.ends_with("; retrying");
    // The first round of `--back` prints its progress before it compares.
    if let Some(revision) = number_after(line, "copied back revision ")
        && world.command.has_compared
    {
        assert_equal(world, revision, "BACK-1");
    }
    if line.contains("Switch now: change the URLs") {
        let (old, new) = (world.etcd.listing(), world.new.listing());
        assert_eq!(new.permanent(), old.permanent(), "MIGRATE-2: the v2 keys");
        world.announced = Side::Target;
    } else if line.starts_with("Switch now: clients must use etcd") {
        assert!(world.new.is_following(), "MIGRATE-3: the return is incomplete");
        world.announced = Side::Source;
    } else if line.starts_with("etcd is read-only again") || line.ends_with("and etcd is read-only")
    {
        assert!(world.etcd.has_alarm, "MIGRATE-3: {line}");
        world.is_back_open = false;
    } else if line.starts_with("warning: not checking that the cluster at --to") {
        world.is_abandoned = true;
    }
}

/// CUTOVER-2: etcd is released, or the error says how to release it.
pub(super) fn failed_cut_over(world: &mut World, error: &str) {
    count_events(world, error);
    if error.ends_with("etcd accepts writes again") {
        assert!(!world.etcd.has_alarm && !world.etcd.refuses_v2_writes(), "CUTOVER-2: {error}");
    } else if world.command.has_sent_alarm && world.etcd.has_alarm && world.new.is_following() {
        let is_repeat = error.contains("because of an earlier cut-over");
        let is_excused =
            (world.command.has_network_fault || is_repeat) && error.contains("--abort");
        assert!(is_excused, "CUTOVER-2: etcd stays read-only: {error}");
    }
}

/// After `--abort` has succeeded.
pub(super) fn aborted(world: &World) {
    assert!(!world.etcd.has_alarm, "etcd stays read-only after --abort");
    let is_lost = world.new.has_client_writes && !world.is_abandoned;
    assert!(!is_lost, "MIGRATE-4: --abort discards writes of the new cluster");
}

pub(super) fn count_events(world: &mut World, line: &str) {
    for (_, event) in EVENTS.iter().filter(|(text, _)| line.contains(text)) {
        world.count(event);
    }
}

fn number_after(line: &str, prefix: &str) -> Option<i64> {
    let mut digits = line.split_once(prefix)?.1.split(|c: char| !c.is_ascii_digit());
    digits.next()?.parse().ok()
}

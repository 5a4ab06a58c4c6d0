//! Leases and TTLs in virtual time (P5). The world checks on every turn that nothing expires early
//! or late. These tests cover cases that random runs rarely reach.

use bytes::Bytes;
use quorate_sim::disk::Crash;
use quorate_sim::{Plan, Trace, World};
use quorate_store::command::{Blob, Operation, Put};
use quorate_store::tree::{Op, Path, Request, Write};

const KEY: &str = "/t/leased";

fn started() -> World {
    let mut world = World::new(Plan::short(1, 0), Trace::Silent);
    assert!(world.start() && world.settle());
    world
}

fn grant(id: i64, ttl_s: i64) -> Operation {
    Operation::LeaseGrant { id, ttl_s }
}

fn put(key: &'static str, lease: i64) -> Operation {
    Operation::Put(Put {
        key: key.into(),
        value: Blob::new(Bytes::from_static(b"v")),
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn set(ttl_s: u64) -> Operation {
    let write =
        Write { value: Blob::new(Bytes::from_static(b"v")), ttl_s: Some(ttl_s), refresh: false };
    let path = Path::parse(Bytes::from_static(KEY.as_bytes())).expect("a clean path");
    Operation::Tree(Request { path, op: Op::Set { dir: false, write } })
}

fn lives(world: &World) -> bool {
    world.state_machine().store().live_version(KEY.as_bytes()).is_some()
}

#[test]
fn a_lease_and_its_key_expire_on_time_and_not_earlier() {
    let mut world = started();
    world.request(&grant(1, 3));
    world.request(&put(KEY, 1));
    world.pass(200);
    assert!(lives(&world));
    world.pass(2500);
    assert!(world.keep_alive(1), "it has not ended yet");
    world.pass(2950);
    assert!(lives(&world), "it was kept alive");
    world.pass(1050);
    assert!(!lives(&world) && world.state_machine().store().leases().is_empty());
    assert!(world.settle());
}

#[test]
fn a_restart_extends_a_lease_by_at_most_half_its_ttl() {
    let mut world = started();
    world.request(&grant(1, 10));
    world.request(&put(KEY, 1));
    world.pass(9_000);
    world.kill(Crash::Lost);
    assert!(world.start() && world.settle());
    world.pass(900);
    assert!(lives(&world), "a second was left");
    world.pass(5_100);
    assert!(!lives(&world), "one second, half of ten, and a tick");
}

#[test]
fn a_ttl_uses_cluster_time_which_pauses_while_the_member_is_down() {
    let mut world = started();
    world.request(&set(10));
    world.pass(5_000);
    world.request(&put("other", 0));
    world.pass(200);
    let stamp = world.state_machine().time();
    world.kill(Crash::Lost);
    assert!(world.start() && world.settle());
    assert!(world.state_machine().time() >= stamp, "cluster time does not step back");
    world.pass(4_500);
    assert!(lives(&world), "five seconds were left");
    world.pass(1_500);
    assert!(!lives(&world));
}

#[test]
fn a_wall_clock_jump_changes_only_the_displayed_expiry() {
    let mut world = started();
    world.request(&grant(1, 5));
    world.request(&set(5));
    world.pass(1_000);
    let displayed_expiry = |world: &World| {
        let store = world.state_machine().store();
        let file = store.live_version(KEY.as_bytes()).unwrap();
        file.expiry().deadline().unwrap().expiration.0
    };
    let before = displayed_expiry(&world);
    world.jump_wall(86_400_000);
    world.pass(3_500);
    assert!(lives(&world) && world.state_machine().store().leases().contains_key(&1));
    world.request(&set(5));
    world.pass(300);
    assert!(displayed_expiry(&world) > before + 86_400_000);
    world.jump_wall(0);
    world.pass(4_600);
    assert!(lives(&world), "five seconds from the second write on");
    world.pass(1_200);
    assert!(!lives(&world) && world.state_machine().store().leases().is_empty());
}

#[test]
fn cluster_time_resumes_after_the_timestamp_of_an_unapplied_entry() {
    let mut world = started();
    world.request(&set(30));
    world.pass(10_000);
    // The entry is durable, but this was not reported, so it is neither applied nor known to be
    // committed.
    world.request(&put("other", 0));
    world.turn_only();
    world.disk_only();
    let applied = world.state_machine().applied();
    world.kill(Crash::Lost);
    assert!(world.start());
    assert_eq!(world.state_machine().applied(), applied, "the stamp lies behind what is applied");
    // A lower timestamp would panic when it is applied (CONSENSUS-2).
    assert!(world.settle() && world.put_something());
}

/// When a lease is revoked and granted again with the same id, the expiration of the old one must
/// not end the new one.
#[test]
fn a_regranted_lease_outlives_the_deadline_of_its_predecessor() {
    let mut world = started();
    world.request(&grant(1, 1));
    world.pass(900);
    // The old lease is revoked when it is due to expire, in the same turn in which the new one is
    // granted.
    world.pause(300);
    world.request(&Operation::LeaseRevoke { id: 1 });
    world.request(&grant(1, 60));
    world.turn_only();
    world.pass(2_000);
    let store = world.state_machine().store();
    assert_eq!(store.leases()[&1].ttl_s, 60);
    assert!(world.settle());
}

#[test]
fn a_restart_at_most_doubles_the_remaining_ttl() {
    let mut world = started();
    world.request(&set(100));
    // There are no writes, but the time is logged more often as the next deadline approaches.
    world.pass(95_000);
    world.kill(Crash::Lost);
    assert!(world.start() && world.settle());
    world.pass(4_500);
    assert!(lives(&world), "five seconds were left");
    world.pass(6_500);
    assert!(!lives(&world), "five seconds, as much again, and one second");
}

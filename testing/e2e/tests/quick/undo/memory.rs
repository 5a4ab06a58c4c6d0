//! An undo or an import that does not fit into the memory writes nothing.

use std::ops::Range;

use quorate_testkit::{Member, base64, cluster, int, wait_until};
use serde_json::{Value, json};

use super::{ctl, delete_prefix};

/// The live keys may take 3.5 MiB of it.
const SMALL_MEMORY: &str = "--memory-limit-bytes=33554432";

/// An import of keys that take 2 kB each.
fn import(prefix: &str, numbers: Range<usize>) -> Value {
    let key = |number| base64(format!("{prefix}{number:02000}"));
    let puts: Vec<_> = numbers.map(|number| json!({"key": key(number), "value": "MQ=="})).collect();
    json!({"puts": puts, "limit": 1})
}

fn write(member: &Member, mut request: Value) -> Result<Value, String> {
    request["shown_revision"] = member.revision().into();
    member.try_call("inspect/bulk-write", request)
}

/// The memory check comes before the first step (UNDO-12).
#[test]
fn an_undo_writes_nothing_unless_all_keys_fit_into_the_memory() {
    let [mut member] = cluster(&[SMALL_MEMORY]);
    write(&member, import("a/", 0..100)).unwrap();
    let mistake = delete_prefix(&member, "a/");
    for first in (0..1_700).step_by(100) {
        write(&member, import("b/", first..first + 100)).unwrap();
    }
    let revision = member.revision();
    let undo = format!("undo --revision {mistake} --yes --in-steps");
    let text = ctl(&member, &undo).failure();
    assert!(text.contains("of each voter's memory"), "{text}");
    assert_eq!(member.revision(), revision);
    member.put("other", "1");

    member.kill();
    member.start(&[]);
    member.wait_ready();
    ctl(&member, &undo).success();
    let count = json!({"key": base64("a/"), "range_end": base64("a0"), "count_only": true});
    assert_eq!(int(&member.call("kv/range", count)["count"]), 100);
}

/// Deletions alone need no free memory (MAINTENANCE-9).
#[test]
fn a_folder_can_be_deleted_although_the_kept_history_fills_the_memory() {
    let [mut member] = cluster(&["--auto-compaction-retention=0"]);
    for first in (0..2_000).step_by(100) {
        write(&member, import("a/", first..first + 100)).unwrap();
    }
    write(&member, import("b/", 0..10)).unwrap();
    member.kill();
    member.start(&["--auto-compaction-retention=0", SMALL_MEMORY]);
    wait_until("the alarm", || {
        let response = member.try_call("maintenance/alarm", json!({}));
        response.is_ok_and(|response| response["alarms"][0].is_object())
    });
    let text = write(&member, import("c/", 0..1)).unwrap_err();
    assert!(text.contains("of each voter's memory"), "{text}");
    let response = write(&member, json!({"delete_prefix": base64("b/")})).unwrap();
    assert_eq!(int(&response["deleted"]), 10);
}

/// UNDO-12, MAINTENANCE-9.
#[test]
fn an_import_writes_nothing_unless_its_later_parts_fit_into_the_smallest_voter() {
    let mut members = Member::group::<2>();
    members[0].start(&[]);
    members[1].start(&[SMALL_MEMORY]);
    members.iter_mut().for_each(Member::wait_ready);
    let [large, _small] = members;
    let free_bytes = || {
        let response = large.call("inspect/recover", json!({"namespace": "shop"}));
        int(&response["free_space"]["memory_bytes"])
    };
    wait_until("the size of the other voter", || free_bytes() < 4 << 20);

    let mut request = import("a/", 0..100);
    let preview = large.call("inspect/bulk-write", request.clone());
    let left_bytes = free_bytes() - int(&preview["needed_space"]["memory_bytes"]);
    let revision = large.revision();
    request["later_space"] = json!({"memory_bytes": left_bytes + 1});
    let text = write(&large, request.clone()).unwrap_err();
    assert!(text.contains("of each voter's memory"), "{text}");
    assert_eq!(large.revision(), revision);
    request["later_space"] = json!({"memory_bytes": left_bytes});
    write(&large, request).unwrap();
    assert_eq!(free_bytes(), left_bytes);
}

//! A member that cannot use mappings of its files, because a preloaded library refuses a call.

use std::fs::File;

use quorate_testkit::{Member, base64, start_all};
use serde_json::json;

use crate::preload::preload;

/// As under a seccomp filter.
const REFUSE_MINCORE: &str = "#include <errno.h>\nint mincore() { errno = EPERM; return -1; }";

fn refuse_mappings(member: &mut Member) {
    preload(member, include_str!("unmappable.c"));
}

#[test]
fn values_are_read_without_a_mapping() {
    let [mut member] = Member::group();
    refuse_mappings(&mut member);
    let [mut member] = start_all([member], &[]);
    member.process().wait_for_log("cannot map a segment");
    let old = "o".repeat(100);
    let new = "n".repeat(100);
    member.put("key", &old);
    // Applying and replaying this transaction read the old value.
    let compare = json!({"key": base64("key"), "target": "VALUE", "value": base64(&old)});
    let put = json!({"request_put": {"key": base64("key"), "value": base64(&new)}});
    member.call("kv/txn", json!({"compare": [compare], "success": [put]}));
    assert_eq!(member.get("key").as_ref(), Some(&new));
    member.kill();
    member.restart();
    member.wait_ready();
    assert_eq!(member.get("key"), Some(new));
    let snapshot = member.path("snapshot").display().to_string();
    member.ctl(&["snapshot", "save", &snapshot]).success();
}

/// RESIDENCY-1
#[test]
fn no_page_counts_as_resident_if_mincore_fails() {
    let [mut member] = Member::group();
    preload(&mut member, REFUSE_MINCORE);
    let [mut member] = start_all([member], &[]);
    let value = "v".repeat(20_000);
    member.put("key", &value);
    let compare = json!({"key": base64("key"), "target": "VALUE", "value": base64(&value)});
    let put = json!({"request_put": {"key": base64("other"), "value": base64(&value)}});
    member.call("kv/txn", json!({"compare": [compare], "success": [put]}));
    assert_eq!(member.get("other"), Some(value));

    // Like a bad block, this makes the value's pages raise SIGBUS when they are touched.
    let segment = File::options().write(true).open(member.data_dir().join("0000000001.segment"));
    segment.unwrap().set_len(0).unwrap();
    let error = member.try_call("kv/range", json!({"key": base64("key")})).unwrap_err();
    assert!(error.contains("corrupt"), "{error}");
    member.process().wait_for_log("a value is corrupt");
    assert_eq!(member.log().matches("allow the system call mincore").count(), 1);
    member.kill();
}

/// A repair that does not help must not be repeated without end (VALUE-2).
#[test]
fn a_read_repairs_a_value_once_and_repeated_repairs_are_a_finding() {
    /// As in the library.
    const BAD_READ_BYTES: usize = 12_345;
    let mut members = Member::group::<2>();
    refuse_mappings(&mut members[1]);
    let [intact, faulty] = start_all(members, &[]);
    intact.put("key", &"v".repeat(BAD_READ_BYTES));
    for reads in 1..=2 {
        let error = faulty.try_call("kv/range", json!({"key": base64("key")})).unwrap_err();
        assert!(error.contains("corrupt"), "{error}");
        assert_eq!(faulty.metric("quorate_values_repaired_total"), Some(reads.into()));
        let report = intact.ctl(&["doctor"]).text;
        assert_eq!(report.contains("m1 has repaired corrupt values"), reads > 1, "{report}");
    }
}

//! What only v2 has: empty directories, and TTLs without a lease.

use super::*;

#[test]
fn an_empty_directory_is_listed_as_skipped() {
    let member = start_with_backup("--backup-interval=1h");
    member.v2("PUT", "keys/app/empty", "dir=true").text();
    member.v2("PUT", "keys/app/full/key", "value=1").text();
    let before = member.revision();
    member.v2("DELETE", "keys/app?recursive=true", "").text();
    let targets = [format!("--revision {}", before + 1), format!("--to {before} --prefix /app")];
    member.put("other", "");
    wait_for_backup(&member);
    for source in ["the cluster's history", "the backup"] {
        for target in &targets {
            let text = ctl(&member, &format!("undo --dry-run {target}")).success();
            assert!(text.contains("1 key to restore, 1 key skipped"), "{text}");
            assert!(text.contains("/app/empty: skipped") && text.contains(source), "{text}");
        }
        member.put("other", "");
        compact(&member);
    }
}

/// UNDO-2.
#[test]
fn neither_a_revert_nor_an_export_makes_a_key_with_a_ttl_permanent() {
    let [member] = cluster(&[]);
    let empty = member.put("other", "");
    member.v2("PUT", "keys/app/a", "value=1").text();
    member.v2("PUT", "keys/app/dir", "dir=true&ttl=600").text();
    member.v2("PUT", "keys/app/dir/b", "value=1").text();
    member.v2("PUT", "keys/app/lock", "value=1&ttl=600").text();
    let shown = member.revision();

    // The console's export makes this call for each page.
    let expiring = |limit: i64| {
        let range = json!({"key": base64("/app/"), "range_end": base64("/app0"), "limit": limit});
        let request =
            json!({"range": range, "at": {"revision": shown}, "with_expiring_keys": true});
        member.call("inspect/range-at", request)["expiring_keys"].clone()
    };
    assert_eq!(expiring(0), json!([base64("/app/dir/b"), base64("/app/lock")]));
    assert_eq!(expiring(2), json!([base64("/app/dir/b")]));
    // Its editor makes this one.
    let range = json!({"key": base64("/app/"), "range_end": base64("/app0"), "serializable": true});
    let request = json!({"range": range, "at": {"revision": shown}, "with_expiring_keys": true});
    let expirations = &member.call("inspect/range-at", request)["expirations"];
    assert!(expirations[0] == "0" && expirations[1] != "0", "{expirations}");

    let flags = "--yes --in-steps --with-leased-keys";
    ctl(&member, &format!("undo --prefix /app/ --to {empty} {flags}")).success();
    let text = ctl(&member, &format!("undo --revert {shown} {flags}")).success();
    assert!(text.contains("/app/lock: skipped, the key had a v2 TTL"), "{text}");
    assert_eq!([member.get("/app/a"), member.get("/app/lock")], [Some("1".to_owned()), None]);
}

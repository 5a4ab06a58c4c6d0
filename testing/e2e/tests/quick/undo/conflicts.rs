//! A compaction hides no conflict.

use super::*;

/// Deletes two keys, and then writes and deletes one of them again. Returns the first deletion.
fn delete_twice(member: &Member) -> i64 {
    member.put("/grants/ann", "admin");
    member.put("/grants/bob", "admin");
    let first = delete_prefix(member, "/grants/");
    wait_for_backup(member);
    member.put("/grants/bob", "reader");
    delete_prefix(member, "/grants/");
    member.put("other", "");
    wait_for_backup(member);
    compact(member);
    first
}

/// UNDO-10.
#[test]
fn a_key_that_was_deleted_again_is_a_conflict_after_a_compaction() {
    let member = start_with_backup("--backup-interval=1h");
    let first = delete_twice(&member);
    let text = ctl(&member, &format!("undo --revision {first} --yes")).failure();
    assert!(text.contains(&format!("changed again by revision {}", first + 2)), "{text}");

    // The second command is the one that resumes an interrupted rollback.
    let resume = format!("--to {} --keep-newer={first} --prefix /grants/", first - 1);
    for arguments in [format!("--revision {first} --keep-newer"), resume] {
        ctl(&member, &format!("undo --yes {arguments}")).success();
        assert_eq!(member.get("/grants/ann").as_deref(), Some("admin"));
        assert_eq!(member.get("/grants/bob"), None);
    }
}

#[test]
fn a_missing_key_is_a_conflict_if_the_backup_lacks_the_later_revisions() {
    let member = start_with_backup("--backup-interval=1h");
    let first = delete_twice(&member);
    fs::write(objects(&member, "log").into_iter().max().unwrap(), "damaged").unwrap();
    let undo = format!("undo --revision {first} --yes");
    let text = ctl(&member, &undo).failure();
    assert!(text.contains("2 keys may have been changed again"), "{text}");
    assert!(text.contains("is corrupt"), "{text}");
    assert_eq!(member.get("/grants/ann"), None);
    ctl(&member, &format!("{undo} --overwrite")).success();
    assert_eq!(member.get("/grants/ann").as_deref(), Some("admin"));
}

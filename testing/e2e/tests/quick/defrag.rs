//! `quoratectl defrag` removes compacted values from the files. The simulator has the details.

use quorate_testkit::{Member, cluster};

fn files_with(member: &Member, text: &str) -> usize {
    let entries = member.data_dir().read_dir().expect("a directory");
    // A file may be removed meanwhile.
    let contents = entries.filter_map(|entry| std::fs::read(entry.ok()?.path()).ok());
    contents.filter(|content| String::from_utf8_lossy(content).contains(text)).count()
}

#[test]
fn defrag_removes_compacted_values_and_status_shows_when() {
    let [mut member] = cluster(&[]);
    let staying = "a value that is long enough to stay in the log";
    member.put("staying", staying);
    member.put("long", &"hunter2".repeat(10));
    member.put("short", "hunter2");
    member.ctl(&["del", "long"]).success();
    let revision = member.put("short", "changed").to_string();
    member.ctl(&["compaction", &revision]).success();
    assert!(files_with(&member, "hunter2") > 0);

    member.ctl(&["defrag"]).success();
    let done = format!("defrag is done up to revision {revision}");
    quorate_testkit::wait_until(&done, || member.ctl(&["status"]).success().contains(&done));
    assert_eq!(files_with(&member, "hunter2"), 0);

    member.stop();
    member.restart();
    member.wait_ready();
    assert!(member.ctl(&["status"]).success().contains(&done));
    assert_eq!(member.get("staying").as_deref(), Some(staying));
}

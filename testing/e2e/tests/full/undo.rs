//! `quoratectl undo` on a terminal.

use std::process::Command;

use quorate_programs::needs::{SCRIPT, needs};
use quorate_testkit::{Member, Output, Process, base64, cluster, int, program};
use serde_json::json;

/// Deletes the keys below `k/`, of which `k/leased` has a lease, and undoes that. The lease ends
/// while the command prompts.
fn undo_while_the_lease_ends(member: &Member) -> Output {
    member.put_leased("k/leased", 7, 600);
    let range = json!({"key": base64("k/"), "range_end": base64("k0")});
    let revision = int(&member.call("kv/deleterange", range)["header"]["revision"]);
    member.put("other", "1");
    let ctl = program("quoratectl").get_program().display().to_string();
    let url = member.url();
    let line = format!("'{ctl}' --endpoints {url} undo --with-leased-keys --revision {revision}");
    // `script` provides the terminal.
    needs([SCRIPT]);
    let mut undo = Process::spawn(Command::new("script").args(["-qec", &line, "/dev/null"]));
    undo.wait_for_log("[y/N]");
    member.call("lease/revoke", json!({"ID": 7}));
    undo.write("y\n");
    undo.wait_for_log("skipped");
    undo.wait()
}

#[test]
fn undo_reports_that_nothing_was_written_if_the_lease_ends_during_the_prompt() {
    let [member] = cluster(&[]);
    let text = undo_while_the_lease_ends(&member).failure();
    assert!(text.contains("nothing was written") && !text.contains("done at"), "{text}");
    assert_eq!(member.get("k/leased"), None);
}

#[test]
fn undo_lists_the_keys_whose_lease_ends_during_the_prompt() {
    let [member] = cluster(&[]);
    member.put("k/permanent", "1");
    let text = undo_while_the_lease_ends(&member).success();
    assert!(text.contains("1 key restored, 1 key skipped"), "{text}");
    assert_eq!(member.get("k/permanent").as_deref(), Some("1"));
}

#[test]
fn undo_without_arguments_asks_which_change_to_revert() {
    let [member] = cluster(&[]);
    let revision = member.put("mistake", "1");
    member.put("later", "1");
    let ctl = program("quoratectl").get_program().display().to_string();
    let line = format!("'{ctl}' --endpoints {} undo", member.url());
    needs([SCRIPT]);
    let mut undo = Process::spawn(Command::new("script").args(["-qec", &line, "/dev/null"]));
    undo.wait_for_log("Revision to undo");
    undo.write(&format!("{revision}\n"));
    undo.wait_for_log("[y/N]");
    undo.write("y\n");
    undo.wait().success();
    assert_eq!([member.get("mistake"), member.get("later")], [None, Some("1".to_owned())]);
}

#[test]
fn the_prompt_offers_to_keep_newer_values_to_overwrite_them_or_to_cancel() {
    let [member] = cluster(&[]);
    needs([SCRIPT]);
    let ctl = program("quoratectl").get_program().display().to_string();
    let old = Some("old".to_owned());
    let new = Some("new".to_owned());
    for (input, expected) in
        [("\n", [new.clone(), None]), ("k\n", [new, old.clone()]), ("o\n", [old.clone(), old])]
    {
        member.put("k/a", "old");
        member.put("k/b", "old");
        member.ctl(&["del", "--prefix", "k/"]).success();
        let mistake = member.put("k/a", "new") - 1;
        let line = format!("'{ctl}' --endpoints {} undo --revision {mistake}", member.url());
        let mut undo = Process::spawn(Command::new("script").args(["-qec", &line, "/dev/null"]));
        undo.wait_for_log("[C]ancel?");
        undo.write(input);
        undo.wait();
        assert_eq!([member.get("k/a"), member.get("k/b")], expected, "{input}");
    }
}

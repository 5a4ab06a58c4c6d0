//! Keys, join secrets and passwords as editors and shells save them.

use std::fs::{self, File};

use quorate_testkit::{Member, Output, Process, cluster, program, scratch, server, wait_until};

use crate::join::{SECRET, servers, wait_complete, wait_for_reason, wipe};
use crate::rescue::restore;

const CHEAP_HASHES: &str = "--bcrypt-cost=4";

fn with_mark() -> Vec<u8> {
    format!("\u{feff}{SECRET}\r\n").into_bytes()
}

fn utf16() -> Vec<u8> {
    format!("\u{feff}{SECRET}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Saves a secret, and returns the flag that names its file.
fn save(member: &Member, flag: &str, content: &[u8]) -> String {
    fs::write(member.path(flag), content).expect("a writable directory");
    format!("--{flag}={}", member.path(flag).display())
}

/// Runs `quoratectl` with this standard input.
fn ctl_with_input(member: &Member, command: &str, input: &str) -> Output {
    fs::write(member.path("input"), input).expect("a writable directory");
    let mut ctl = program("quoratectl");
    ctl.args(["--endpoints", &member.url()]).args(command.split(' '));
    let file = File::open(member.path("input")).expect("it was written");
    Process::spawn_with(&mut ctl, |ctl| ctl.stdin(file)).wait()
}

/// A copy of the visible text would not work later (SECRET-3).
#[test]
fn a_new_cluster_refuses_secrets_with_invisible_bytes() {
    let location = scratch();
    let two_lines = format!("{SECRET}\nand more\n").into_bytes();
    for (flag, content, cause) in [
        ("backup-key-file", with_mark(), "has a byte order mark"),
        ("backup-key-file", utf16(), "is in UTF-16"),
        ("backup-key-file", two_lines.clone(), "has several lines"),
        ("root-password-file", with_mark(), "has a byte order mark"),
        ("root-password-file", utf16(), "is in UTF-16"),
        ("root-password-file", two_lines, " line"),
    ] {
        let [joining] = servers(&["--cluster-size=1"]);
        for mut member in [Member::new(&server(), "static"), joining] {
            member.flags.push(format!("--backup-to={}", location.path().display()));
            member.flags.push(save(&member, flag, &content));
            member.restart();
            let log = member.process().wait().failure();
            assert!(log.contains(flag) && log.contains(cause) && !log.contains(SECRET), "{log}");
        }
    }
    let [mut member] = servers(&["--cluster-size=1"]);
    fs::write(member.path("secret"), with_mark()).unwrap();
    member.restart();
    let log = member.process().wait().failure();
    assert!(log.contains("--join-secret-file") && log.contains("byte order mark"), "{log}");

    fs::write(member.path("secret"), format!("{SECRET} \r\n")).unwrap();
    member.restart();
    member.wait_ready();
}

/// Refusing a flawed secret here would lock the operator out (SECRET-3).
#[test]
fn an_existing_cluster_keeps_its_secrets_through_a_join_and_a_restore() {
    let location = scratch();
    let mut members = servers::<3>(&[CHEAP_HASHES]);
    members.iter_mut().for_each(Member::restart);
    wait_complete(&mut members);
    for member in &mut members {
        member.kill();
        fs::write(member.path("secret"), with_mark()).unwrap();
        member.flags.push(format!("--backup-to={}", location.path().display()));
        member.flags.push(save(member, "backup-key-file", &utf16()));
    }
    members.iter_mut().for_each(Member::restart);
    wait_complete(&mut members);
    members[0].put("key", "value");
    let findings = members[0].ctl(&["doctor"]).failure();
    assert!(findings.contains("--backup-key-file of q-1 is in UTF-16"), "{findings}");
    assert!(findings.contains("--join-secret-file of q-1 has a byte order mark"), "{findings}");

    wipe(&mut members[2]);
    members[2].restart();
    wait_complete(&mut members);

    let from_backup = format!("--from-backup={}", location.path().display());
    let key = save(&members[0], "backup-key-file", &utf16());
    wait_until("a backup", || {
        members[0].ctl(&["get", "key", &from_backup, &key]).text.contains("key\nvalue\n")
    });
    members.iter_mut().for_each(wipe);
    members.iter_mut().for_each(Member::restart);
    wait_for_reason(&members[0], "--restore-if-empty");
    restore(&members[0], &[]);
    wait_complete(&mut members);
    assert_eq!(members[1].get("key").as_deref(), Some("value"));
}

/// The advice of `doctor`, for a join secret without a last newline.
#[test]
fn replacing_flawed_secrets_clears_the_findings_and_keeps_the_old_backup() {
    let [mut member] = servers(&["--cluster-size=1"]);
    member.restart();
    member.wait_ready();
    member.kill();
    let old_location = member.path("old-backup").display().to_string();
    let old_key = save(&member, "backup-key-file", &with_mark());
    let old_secret = format!("\u{feff}{SECRET}");
    fs::write(member.path("secret"), &old_secret).unwrap();
    let join_flags = member.flags.clone();
    member.flags.extend([format!("--backup-to={old_location}"), old_key.clone()]);
    member.restart();
    member.wait_ready();
    member.put("key", "value");
    let from_backup = format!("--from-backup={old_location}");
    let get = ["get", "key", &from_backup, &old_key];
    wait_until("a backup", || member.ctl(&get).text.contains("key\nvalue\n"));

    let new_secret = SECRET.to_uppercase();
    fs::write(member.path("secret"), format!("{old_secret}\n{new_secret}\n")).unwrap();
    member.process().wait_for_log("join secrets changed");
    assert!(member.ctl(&["doctor"]).failure().contains("--join-secret-file of"));
    fs::write(member.path("secret"), &new_secret).unwrap();
    wait_until("a reload", || !member.ctl(&["doctor"]).text.contains("--join-secret-file of"));

    fs::write(member.path("new-key"), SECRET).unwrap();
    let new_location = format!("--backup-to={}", member.path("new-backup").display());
    let new_key = format!("--backup-key-file={}", member.path("new-key").display());
    member.flags = [join_flags, vec![new_location, new_key]].concat();
    member.restart();
    wait_until("no finding", || member.ctl(&["doctor"]).text.contains("no problems found"));
    assert!(member.ctl(&get).success().contains("key\nvalue\n"));
}

/// The stored hash covers the invisible bytes, too (SECRET-1, SECRET-3).
#[test]
fn an_existing_cluster_takes_a_root_password_as_it_is() {
    let [mut member] = cluster(&[]);
    member.start(&[CHEAP_HASHES, &save(&member, "root-password-file", &with_mark())]);
    member.process().wait_for_log("ready to serve");
    let findings = ctl_with_input(&member, "--user=root doctor", &format!("\u{feff}{SECRET}\r\n"));
    let findings = findings.failure();
    assert!(findings.contains("from standard input has a byte order mark"), "{findings}");
    assert!(findings.contains("--root-password-file of "), "{findings}");
}

#[test]
fn an_empty_password_needs_no_password() {
    let [member] = cluster(&[CHEAP_HASHES]);
    member.ctl(&["user", "add", "root:old"]).success();
    for command in ["add ann --interactive=false", "add ann:", "passwd root --interactive=false"] {
        for input in ["", "\n", "\r\n"] {
            let error = ctl_with_input(&member, &format!("user {command}"), input).failure();
            assert!(error.contains("empty password"), "{error}");
        }
    }
    ctl_with_input(&member, "user add bob --no-password --interactive=false", "").success();
    member.ctl(&["auth", "enable"]).success();
    assert_eq!(member.ctl(&["--user=root:old", "user", "list"]).success(), "bob\nroot\n");
}

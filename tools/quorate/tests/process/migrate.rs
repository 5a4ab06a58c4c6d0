//! How `quorate migrate` gets its URLs, and passwords without having them in the process list.

use std::fs;

use quorate_testkit::{Member, Output, Process, run, wait_until};

use crate::{new_member, quorate};

/// A member whose root password is in its file `password`.
fn member_with_password(password: &str) -> Member {
    let mut member = new_member();
    fs::write(member.path("password"), format!("{password}\n")).expect("a file");
    member.start(&["--bcrypt-cost=4", &file_flag("root", &member)]);
    member.wait_ready();
    member
}

fn file_flag(prefix: &str, member: &Member) -> String {
    format!("--{prefix}-password-file={}", member.path("password").display())
}

fn confirm_switch(target: &Member, flags: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = quorate();
    command.args(["migrate", "--confirm-switch", "--to", &target.url()]).args(flags);
    run(command.envs(variables.iter().copied()))
}

#[test]
fn the_target_login_comes_from_a_password_file_or_the_variables_of_quoratectl() {
    let target = member_with_password("right");
    let expected = confirm_switch(&target, &["--to-user=root:right"], &[]).text;
    let wrong = [("ETCDCTL_USER", "root:wrong")];
    let file = file_flag("to", &target);
    for output in [
        confirm_switch(&target, &[], &[("ETCDCTL_USER", "root:right")]),
        confirm_switch(&target, &[], &[("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", "right")]),
        confirm_switch(&target, &["--to-user=root", &file], &wrong),
        // The target has etcd's users.
        confirm_switch(&target, &["--from-user=root", &file_flag("from", &target)], &wrong),
    ] {
        assert_eq!(output.text, expected);
    }
    let error = confirm_switch(&target, &[], &wrong).failure();
    assert!(error.contains("invalid user ID or password") && error != expected, "{error}");
    fs::write(target.path("password"), "\n").unwrap();
    let error = confirm_switch(&target, &["--to-user=root", &file], &[]).failure();
    assert!(error.contains("is empty"), "{error}");
}

#[test]
fn both_clusters_can_have_their_own_password() {
    let source = member_with_password("old");
    let target = member_with_password("new");
    source.ctl(&["--user=root:old", "put", "key", "copied"]).success();
    let mut command = quorate();
    command.args(["migrate", "--prefix=key", "--from", &source.url(), "--to", &target.url()]);
    command.args(["--from-user=root", &file_flag("from", &source)]);
    let mut migration = Process::spawn(command.env("ETCDCTL_USER", "root:new"));
    wait_until("the copy", || {
        assert!(migration.is_running(), "{}", migration.log());
        target.ctl(&["--user=root:new", "get", "key"]).text.contains("copied")
    });
}

#[test]
fn a_malformed_url_is_refused_instead_of_retried() {
    let error = run(quorate().args(["migrate", "--from=http://127.0.0.1:1,db"])).failure();
    assert!(error.contains("invalid --from: URL address does not have the form"), "{error}");
}

//! `--root-password-file`.

use quorate_testkit::{Member, http, program, run, server, single, wait_for, wait_until};

const CHEAP_HASHES: &str = "--bcrypt-cost=4";

/// Starts a member with the flag, and does not wait for it.
fn start_with_password(member: &mut Member) {
    let file = member.path("password");
    std::fs::write(&file, "from the file\n").expect("a writable directory");
    let flag = format!("--root-password-file={}", file.display());
    member.start(&[&flag, CHEAP_HASHES]);
}

/// Returns the status of the first response to a write without a login.
fn first_anonymous_write(member: &Member) -> u16 {
    let write = || http::form(member.client.number, "PUT", "/v2/keys/a", "value=1");
    wait_for("a response", || write().ok()).status
}

/// Runs commands of `quoratectl` on a server without the flag, and restarts it with the flag.
fn after(commands: &[&str]) -> Member {
    let mut member = single(&server(), &[CHEAP_HASHES]);
    for command in commands {
        member.ctl(&command.split(' ').collect::<Vec<_>>()).success();
    }
    member.kill();
    start_with_password(&mut member);
    member
}

/// ROOT-1.
#[test]
fn members_that_start_together_never_serve_a_client_without_a_login() {
    let mut members: [Member; 3] = Member::group();
    members.iter_mut().for_each(start_with_password);
    std::thread::scope(|scope| {
        for member in &members {
            scope.spawn(move || assert_eq!(first_anonymous_write(member), 401));
        }
    });
    for member in &members {
        let users = member.ctl(&["--user=root:from the file", "user", "list"]);
        assert_eq!(users.success(), "root\n");
    }
}

/// ROOT-1: these are the states in which a member can die.
#[test]
fn a_half_done_setup_is_finished_with_its_password() {
    let steps = ["role add root", "user add root:first", "user grant-role root root"];
    for (done, user) in [(1, "root:from the file"), (2, "root:first"), (3, "root:first")] {
        let member = after(&steps[..done]);
        assert_eq!(first_anonymous_write(&member), 401, "after {done} steps");
        member.ctl(&["--user", user, "user", "list"]).success();
    }
}

/// ROOT-2.
#[test]
fn an_existing_setup_is_not_changed() {
    let enable = ["user add root:a", "auth enable"];
    let member = after(&enable);
    assert_eq!(first_anonymous_write(&member), 401);
    member.ctl(&["--user=root:a", "user", "list"]).success();

    let disable = "--user=root:a auth disable";
    for commands in [&["user add ann:a"][..], &[enable[0], enable[1], disable]] {
        assert_eq!(first_anonymous_write(&after(commands)), 201, "{commands:?}");
    }
}

/// ROOT-2.
#[test]
fn a_different_password_is_reported_and_reset_only_on_request() {
    let member = after(&["user add root:a", "auth enable"]);
    wait_until("the warning", || member.log().contains("does not match"));
    let log_in = |user| member.ctl(&["--user", user, "user", "list"]);
    log_in("root:from the file").failure();

    std::fs::write(member.path("password"), "newer").unwrap();
    let mut reset = program("quorate");
    reset.args(["util", "reset-root-password", "--data-dir"]);
    run(reset.arg(member.data_dir())).success();
    log_in("root:newer").success();
    log_in("root:a").failure();
}

#[test]
fn a_server_without_a_password_file_rejects_a_reset() {
    let member = single(&server(), &[]);
    let mut reset = program("quorate");
    reset.args(["util", "reset-root-password", "--data-dir"]);
    let output = run(reset.arg(member.data_dir()));
    assert!(output.failure().contains("restart this server with --root-password-file"));
}

//! Runs the tests of the crate etcd-client, from a package outside the workspace.

use quorate_programs::cargo;
use quorate_programs::needs::{ETCD_CLIENT, needs};
use quorate_testkit::start_all;

use crate::{on_default_port, run_script};

/// Number of tests that run.
const TESTS: usize = 24;
/// The tests of logins need a server with a user and a token TTL of 4 s, `test_cluster` a host
/// named node4, and `test_move_leader` a header that etcd does not send.
const LEFT_OUT: &str = "--skip=test_auth --skip=test_cluster --skip=test_move_leader";

#[test]
fn the_tests_of_the_etcd_client_crate_pass() {
    let [package] = needs([ETCD_CLIENT]);
    let _members = start_all(on_default_port(["m1", "m2", "m3"]), &[]);
    let mut tests = cargo(&["test", "--locked", "--offline", "--tests", "--target-dir=target"]);
    tests.args(["--", "--include-ignored"]).args(LEFT_OUT.split(' '));
    let text = run_script(tests.current_dir(package));
    let is_passed = |line: &&str| line.starts_with("test ") && line.ends_with("... ok");
    assert_eq!(text.lines().filter(is_passed).count(), TESTS, "{text}");
}

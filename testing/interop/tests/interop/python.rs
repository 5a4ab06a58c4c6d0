//! Runs the tests of four Python clients, and a client of server-sent events.
//!
//! Their packages are pinned in `testdata/clients`. Tests that cannot work here are excluded by
//! name, with a reason. All others must pass.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use quorate_programs::needs::{AETCD, ETCD, ETCD3, ETCD3GW, PGREP, PYTHON_ETCD, SSECLIENT, needs};
use quorate_programs::search_path;
use quorate_programs::workspace::root;
use quorate_testkit::os::use_own_network;
use quorate_testkit::{Member, cluster, scratch, server, single};

use crate::{on_default_port, run_script};

/// These tests start their own servers, from the first `etcd` in `PATH`, and kill them.
#[test]
fn the_integration_tests_of_python_etcd_pass() {
    let ([venv], dir) = (needs([PYTHON_ETCD]), scratch());
    use_own_network();
    std::os::unix::fs::symlink(server(), dir.path().join("etcd")).unwrap();
    let mut tests = Command::new(venv.join("python"));
    tests.arg(root().join("testdata/clients/python-etcd/run.py"));
    tests.arg(venv.with_file_name("source"));
    tests.env("PATH", search_path(&[dir.path()])).env("TMPDIR", dir.path());
    run_script(tests.envs([("ETCD_ENABLE_V2", "true"), ("ETCD_CLIENT_THREADS", "2")]));
}

/// A client of the JSON gateway.
#[test]
fn the_tests_of_etcd3gw_pass() {
    let [venv] = needs([ETCD3GW]);
    let member = single(&server(), &[]);
    let port = member.client.number.to_string();
    let arguments = ["-m", "unittest", "etcd3gw.tests.test_client", "etcd3gw.tests.test_etcd3gw"];
    let mut tests = Command::new(venv.join("python"));
    // Unbuffered, so that the result follows what the tests print.
    tests.arg("-u").args(arguments).current_dir(member.path(""));
    tests.env("TOOZ_TEST_HTTP_URL", member.url());
    let text = run_script(tests.env("TOOZ_TEST_ETCD_PORT", port));
    // Without a server the tests would be skipped, not fail.
    assert!(text.contains("\nRan ") && text.ends_with("\nOK\n"), "{text}");
}

#[test]
fn the_integration_tests_of_aetcd_pass() {
    let [venv, ..] = needs([AETCD, ETCD, PGREP]);
    // The default options measure coverage.
    let args = ["-o", "addopts=", "tests/integration", "--with-cluster"];
    pytest(&venv, "aetcd", &args, &[("TEST_ETCD_HTTP_URL", URL)]);
}

#[test]
fn the_tests_of_python_etcd3_pass() {
    // This test talks to no server, and patches a module by a name that Python 3 does not find.
    const LEFT_OUT: &str = "--deselect=tests/test_etcd3.py::TestClient::test_user_pwd_auth";
    let [venv, ..] = needs([ETCD3, ETCD, PGREP]);
    let variables = [
        ("PYTHON_ETCD_HTTP_URL", URL),
        ("TEST_ETCD_VERSION", "v3.7.1"),
        // Their generated code requires protobuf 3.
        ("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python"),
    ];
    pytest(&venv, "etcd3", &["-p", "of_their_time", "tests", LEFT_OUT], &variables);
}

const URL: &str = "http://127.0.0.1:2379";
/// The names of members that the tests of aetcd and python-etcd3 expect.
const NAMES: [&str; 3] = ["pifpaf", "pifpaf1", "pifpaf2"];

/// Runs the tests in a client's source.
fn pytest(venv: &Path, client: &str, args: &[&str], variables: &[(&str, &str)]) {
    // The tests pause every process of this machine that matches `--name pifpaf[12]`.
    let lock = File::create(std::env::temp_dir().join("quorate-pifpaf.lock")).expect("a file");
    lock.lock().expect("a lock");
    let mut members = on_default_port(NAMES);
    // `Member` would pass `--name=NAME`.
    for (member, name) in members.iter_mut().zip(NAMES) {
        member.start(&["--name", name]);
    }
    members.iter_mut().for_each(Member::wait_ready);
    let (source, plugins) = (venv.with_file_name("source"), root().join("testdata/clients"));
    let mut tests = Command::new(venv.join("python"));
    tests.args("-m pytest -q -p no:cacheprovider -W ignore".split(' '));
    tests.args(args).current_dir(&source).envs(variables.iter().copied());
    let path = std::env::join_paths([source, plugins.join(client)]).expect("paths without colons");
    let text = run_script(tests.env("PYTHONPATH", path).env("PYTHONDONTWRITEBYTECODE", "1"));
    assert!(text.contains(" passed") && !text.contains(" skipped"), "{text}");
}

#[test]
fn a_watch_by_server_sent_events_resumes_like_that_of_a_browser() {
    const ORIGIN: &str = "http://page.example";
    let ([venv], [member]) = (needs([SSECLIENT]), cluster(&["--cors", ORIGIN]));
    let mut script = Command::new(venv.join("python"));
    script.arg(root().join("testdata/clients/events.py"));
    run_script(script.args([&member.url(), ORIGIN]));
}

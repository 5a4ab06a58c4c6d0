//! Runs the test suites of four Python clients: python-etcd and etcd3gw, and over gRPC aetcd and etcd3.
//!
//! Their packages are pinned in `testdata/clients`. Tests that cannot work here are excluded by name, with a reason. All
//! others must pass.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::member::{Member, url};
use crate::{tools, workspace};

/// The integration tests of python-etcd, from its source package. They start their own servers.
pub(crate) fn python_etcd(server: &Path) -> Result<String> {
    const NAME: &str = "python-etcd";
    let python = tools::venv(NAME)?;
    let source = tools::source_package(&python, NAME, "0.4.5")?;
    tools::use_own_network()?;
    let dir = workspace::empty_dir(NAME)?;
    std::os::unix::fs::symlink(server, dir.join("etcd"))?;
    // The tests start the first `etcd` in PATH.
    let path = std::env::var("PATH").unwrap_or_default();
    tools::run(
        Command::new(&python)
            .arg(workspace::root().join("testdata/clients/python-etcd/run.py"))
            .arg(&source)
            .env("PATH", format!("{}:{path}", dir.display()))
            .env("ETCD_ENABLE_V2", "true")
            .env("TMPDIR", &dir),
    )?;
    Ok(String::new())
}

/// The tests of etcd3gw, a client of the JSON gateway.
pub(crate) fn etcd3gw(server: &Path) -> Result<String> {
    let python = tools::venv("etcd3gw")?;
    let dir = workspace::empty_dir("etcd3gw")?;
    let member = Member::start(server, &dir, &[])?;
    let output = Command::new(python)
        .args(["-m", "unittest"])
        .args(["etcd3gw.tests.test_client", "etcd3gw.tests.test_etcd3gw"])
        .env("TOOZ_TEST_HTTP_URL", url(member.client_port))
        .env("TOOZ_TEST_ETCD_PORT", member.client_port.to_string())
        .current_dir(&dir)
        .output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    println!("{}{text}", String::from_utf8_lossy(&output.stdout));
    let count = text.lines().find(|line| line.starts_with("Ran "));
    let count = count.context("the tests did not come to their end")?;
    // Without a server the tests would be skipped, not fail.
    let last = text.lines().last().unwrap_or_default();
    ensure!(output.status.success() && last == "OK", "{count}; {last}");
    Ok(count.to_owned())
}

/// A client that is tested with pytest, against three members, one of them on etcd's default port.
struct Client {
    /// Name of the suite and the package.
    name: &'static str,
    version: &'static str,
    /// Arguments of pytest.
    args: &'static [&'static str],
    /// The environment variable for the server's URL.
    url: &'static str,
    env: &'static [(&'static str, &'static str)],
}

pub(crate) fn aetcd(server: &Path) -> Result<String> {
    let client = Client {
        name: "aetcd",
        version: "1.0.0",
        // The default options measure coverage.
        args: &["-o", "addopts=", "tests/integration"],
        url: "TEST_ETCD_HTTP_URL",
        env: &[],
    };
    client.test(server)
}

pub(crate) fn etcd3(server: &Path) -> Result<String> {
    // This test talks to no server, and patches a module by a name that Python 3 does not find.
    const LEFT_OUT: &str = "--deselect=tests/test_etcd3.py::TestClient::test_user_pwd_auth";
    println!("{LEFT_OUT}");
    let client = Client {
        name: "etcd3",
        version: "0.12.0",
        args: &["-p", "of_their_time", "tests", LEFT_OUT],
        url: "PYTHON_ETCD_HTTP_URL",
        env: &[
            ("TEST_ETCD_VERSION", "v3.7.1"),
            // Their generated code requires protobuf 3.
            ("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python"),
        ],
    };
    client.test(server)
}

impl Client {
    fn test(&self, server: &Path) -> Result<String> {
        let python = tools::venv(self.name)?;
        let source = tools::source_package(&python, self.name, self.version)?;
        tools::ensure_debian("etcdctl", "etcd-client")?;
        tools::use_own_network()?;
        let dir = workspace::empty_dir(self.name)?;
        // The tests find members by these names, to pause and resume them.
        let members = [
            ("pifpaf", (2379, 2380)),
            ("pifpaf1", (2381, 2382)),
            ("pifpaf2", (2383, 2384)),
        ];
        let _members = Member::start_cluster(server, &dir, &members, &[])?;
        let plugins = workspace::root().join("testdata/clients").join(self.name);
        let output = Command::new(python)
            .args("-m pytest -q -p no:cacheprovider -W ignore".split(' '))
            .args(self.args)
            .current_dir(&source)
            .env("PYTHONPATH", std::env::join_paths([&source, &plugins])?)
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env(self.url, url(2379))
            .envs(self.env.iter().copied())
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        println!("{text}{}", String::from_utf8_lossy(&output.stderr));
        let last = text.lines().last().unwrap_or_default();
        let is_good = output.status.success() && last.contains(" passed");
        ensure!(is_good, "{last}");
        Ok(last.to_owned())
    }
}

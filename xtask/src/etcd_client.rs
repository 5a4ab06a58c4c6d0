//! Runs the test suite of the etcd-client crate, from a package outside the workspace.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::member::{FIXED_PORTS, Member};
use crate::tools::{self, cargo};
use crate::workspace;

/// Number of tests that run.
const TESTS: usize = 24;
/// The tests of logins need a server with a user and a token TTL of 4 s, `test_cluster` a host named node4, and
/// `test_move_leader` a header that etcd does not send.
const LEFT_OUT: &str = "--skip=test_auth --skip=test_cluster --skip=test_move_leader";
/// One of protoc's standard definitions.
const WELL_KNOWN: &str = "/usr/include/google/protobuf/descriptor.proto";
const MANIFEST: &str = "tests-clients/etcd-client/Cargo.toml";
const TEST_FILES: &[&str] = &["client.rs", "namespace.rs", "testing.rs"];
/// The program of [`build_example`].
const EXAMPLE: &str = "example.rs";

pub(crate) fn suite(server: &Path) -> Result<String> {
    // Download the dependencies while the network is still available.
    copy_tests()?;
    tools::run(&mut command("test", &["--tests", "--no-run"]))?;
    tools::use_own_network()?;
    let dir = workspace::empty_dir("etcd-client")?;
    // The tests use the fixed address localhost:2379.
    let _members = Member::start_cluster(server, &dir, &FIXED_PORTS, &[])?;
    let mut tests = command("test", &["--tests", "--offline", "--", "--include-ignored"]);
    let text = tools::output(tests.args(LEFT_OUT.split(' ')))?;
    println!("{text}");
    let is_passed = |line: &&str| line.starts_with("test ") && line.ends_with("... ok");
    let passed = text.lines().filter(is_passed).count();
    ensure!(passed == TESTS, "{passed} tests ran, not {TESTS}");
    Ok(format!("{passed} of the crate's tests"))
}

/// Builds a program that uses the crate, with the dependencies of its tests.
pub(crate) fn build_example(source: &str) -> Result<PathBuf> {
    copy_tests()?;
    fs::write(source_dir().join(EXAMPLE), source)?;
    tools::run(&mut command("build", &["--example=example"]))?;
    Ok(build_dir().join("debug/examples/example"))
}

fn command(subcommand: &str, args: &[&str]) -> Command {
    let mut command = cargo(&[subcommand, "--locked", "--manifest-path", MANIFEST]);
    command.args(args).env("CARGO_TARGET_DIR", build_dir());
    command
}

fn build_dir() -> PathBuf {
    workspace::target().join("etcd-client/build")
}

fn source_dir() -> PathBuf {
    workspace::root().join("target/etcd-client/tests")
}

/// Copies the tests from the crate's package to the path in our manifest, and installs what the crate's build needs.
fn copy_tests() -> Result<()> {
    tools::ensure_debian("protoc", "protobuf-compiler")?;
    tools::ensure_debian(WELL_KNOWN, "libprotobuf-dev")?;
    let dir = source_dir();
    fs::create_dir_all(&dir)?;
    for file in TEST_FILES.iter().chain([&EXAMPLE]) {
        // `cargo metadata` fails if a file of the manifest does not exist.
        let mut options = fs::File::options();
        options.create(true).append(true).open(dir.join(file))?;
    }
    let package = package_dir()?;
    for file in TEST_FILES {
        let text = fs::read_to_string(package.join("tests").join(file))?;
        let to = dir.join(file);
        if fs::read_to_string(&to)? != text {
            fs::write(&to, text)?;
        }
    }
    Ok(())
}

/// The directory of the unpacked etcd-client crate.
fn package_dir() -> Result<PathBuf> {
    let mut metadata = cargo(&["metadata", "--format-version", "1", "--locked"]);
    metadata.args(["--manifest-path", MANIFEST]);
    let metadata: Value = serde_json::from_str(&tools::output(&mut metadata)?)?;
    let packages = metadata["packages"].as_array();
    let mut packages = packages.context("metadata without packages")?.iter();
    let package = packages.find(|package| package["name"] == "etcd-client");
    let manifest = package.and_then(|package| package["manifest_path"].as_str());
    let manifest = Path::new(manifest.context("etcd-client is not among the packages")?);
    Ok(manifest.with_file_name(""))
}

//! Runs the commands in README and in the guide, and compares their output with the documented one.
//!
//! All commands of a page run in order on one server, which was started without flags in an empty
//! directory. `quorate_testkit::golden::pages` describes the format.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Result, ensure};
use quorate_programs::needs::{CURL, ETCD, needs};
use quorate_programs::search_path;
use quorate_programs::workspace::root;
use quorate_testkit::golden::Shell;
use quorate_testkit::golden::pages::run_all;
use quorate_testkit::os::use_own_network;
use quorate_testkit::{Process, ProcessGroup, http, program, scratch, server, wait_until};

#[test]
fn readme() -> Result<()> {
    needs([ETCD]);
    check("README.md")
}

#[test]
fn tutorial() -> Result<()> {
    needs([CURL, ETCD]);
    check("docs/guide/tutorial.md")
}

#[test]
fn locks() -> Result<()> {
    needs([CURL, ETCD]);
    check("docs/guide/locks.md")
}

#[test]
fn undo() -> Result<()> {
    check("docs/guide/undo.md")
}

fn check(page: &str) -> Result<()> {
    use_own_network();
    let (scratch, programs) = (scratch(), server().with_file_name(""));
    let dir: &Path = scratch.path();
    fs::create_dir(dir.join("target"))?;
    symlink(&programs, dir.join("target/release"))?;
    let _server =
        Process::spawn(program("quorate").current_dir(dir).env("ETCD_CLIENT_THREADS", "2"));
    wait_until("a healthy server", || http::is_healthy(2379));
    let shell = Shell {
        group: &ProcessGroup::default(),
        dir,
        env: &[("PATH", &search_path(&[&programs]))],
        enter: &[],
    };
    let (commands, differences) = run_all(page, &fs::read_to_string(root().join(page))?, &shell)?;
    ensure!(differences == 0, "{differences} of {commands} commands do not print what {page} says");
    Ok(())
}

//! Runs the commands in README.md against a server with default settings, in its own network.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use quorate_programs::search_path;
use quorate_testkit::golden::Shell;
use quorate_testkit::golden::pages::run_all;
use quorate_testkit::os::use_own_network;
use quorate_testkit::{Process, ProcessGroup, http, program, scratch, wait_until};

#[test]
fn the_commands_in_the_readme_print_what_it_says() -> Result<()> {
    let mut server = program("quorate");
    use_own_network();
    let dir = scratch();
    let _server = Process::spawn(server.current_dir(&dir));
    wait_until("a healthy server", || http::is_healthy(2379));
    let programs = Path::new(crate::PROGRAM).parent().context("the program has a directory")?;
    let shell = Shell {
        group: &ProcessGroup::default(),
        dir: dir.path(),
        env: &[("PATH", &search_path(&[programs]))],
        enter: &[],
    };
    let (commands, differences) = run_all("README.md", include_str!("../../README.md"), &shell)?;
    ensure!(differences == 0, "{differences} of {commands} commands print something else");
    Ok(())
}

//! Runs the test suites in `examples/testing`, unedited, with their own test runners.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use quorate_programs::needs::{NODE, PYTEST, needs};
use quorate_programs::search_path;
use quorate_programs::workspace::{root, walk};
use quorate_testkit::{Process, scratch, server, wait_until};

#[test]
fn pytest() -> Result<()> {
    let [venv] = needs([PYTEST]);
    let project = scratch();
    let output = run_suite(Command::new(venv.join("pytest")).arg("--capture=sys"), project.path())?;
    assert!(output.contains("3 passed"), "{output}");
    Ok(())
}

#[test]
fn node() -> Result<()> {
    let [node_modules] = needs([NODE]);
    let project = scratch();
    symlink(node_modules, project.path().join("node_modules"))?;
    let output = run_suite(Command::new("node").arg("--test"), project.path())?;
    assert!(output.contains("pass 3"), "{output}");
    Ok(())
}

/// Copies the examples to `project`, and runs them there. Returns the runner's output, once the
/// servers have deleted their directories.
fn run_suite(runner: &mut Command, project: &Path) -> Result<String> {
    let examples = root().join("examples/testing");
    for file in walk(&examples)?.iter().filter(|file| file.parent() == Some(&examples)) {
        fs::copy(file, project.join(file.strip_prefix(&examples)?))?;
    }
    let temporary = scratch();
    runner.current_dir(project).env("TMPDIR", temporary.path());
    runner.env("PATH", search_path(&[&server().with_file_name("")]));
    let mut runner = Process::spawn(runner);
    let output = runner.wait().success();
    wait_until("an empty temporary directory", || {
        temporary.path().read_dir().is_ok_and(|mut entries| entries.next().is_none())
    });
    Ok(output)
}

//! Lints the JavaScript and the Python of this repository, and checks the console's types.
//!
//! Files that predate these checks are exempt. The type checker still reads them, to learn the
//! types of what they export.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_programs::workspace::{empty_dir, root};
use quorate_programs::{git, needs, output, run};

const UNCHECKED: &str = "testdata/lint/unchecked.txt";
/// The number of files in [`UNCHECKED`]. Lower it when you remove one.
const UNCHECKED_COUNT: usize = 86;
const CONSOLE: &str = "server/inspect/console/";
const TSC_FLAGS: &str = "--allowJs --checkJs --strict --noEmit --pretty false --target esnext \
                         --module esnext --moduleResolution bundler";

pub(crate) fn check() -> Result<()> {
    let modules = needs::JS_CHECKS.install()?;
    let ruff = needs::RUFF.install()?.join("ruff");
    let files = checked_files()?;
    let (python, javascript): (Vec<_>, Vec<_>) = files
        .iter()
        .map(String::as_str)
        .partition(|file| Path::new(file).extension() == Some("py".as_ref()));

    // Without a file, each linter would check the whole directory.
    if !python.is_empty() {
        let mut ruff = Command::new(ruff);
        ruff.args(["check", "--no-cache", "--config=testdata/lint/ruff.toml"]);
        run(ruff.args(python).current_dir(root()))?;
    }
    let mut oxlint = Command::new(modules.join(".bin/oxlint"));
    oxlint.args(["--deny-warnings", "--config=testdata/lint/oxlint.json"]);
    run(oxlint.args(&javascript).current_dir(root()))?;

    let sources: Vec<_> = javascript.iter().filter_map(|file| file.strip_prefix(CONSOLE)).collect();
    check_types(&modules, &sources)
}

/// All scripts that are not exempt, also those that Git does not track yet.
fn checked_files() -> Result<BTreeSet<String>> {
    let mut list = git(&["ls-files", "--cached", "--others", "--exclude-standard"]);
    let listed = output(list.args(["*.js", "*.mjs", "*.ts", "*.py"]))?;
    let mut files: BTreeSet<_> = listed.lines().map(str::to_owned).collect();
    let unchecked = fs::read_to_string(root().join(UNCHECKED))?;
    let unchecked: Vec<_> = unchecked.lines().filter(|line| !line.starts_with('#')).collect();
    for file in &unchecked {
        ensure!(files.remove(*file), "{file} no longer exists: remove it from {UNCHECKED}");
    }
    ensure!(
        unchecked.len() == UNCHECKED_COUNT,
        "{UNCHECKED} has {} files instead of {UNCHECKED_COUNT}. It may only shrink: after you \
         remove a file, lower UNCHECKED_COUNT",
        unchecked.len()
    );
    Ok(files)
}

/// Checks these files in a copy of the console, beside the generated types of the API.
fn check_types(modules: &Path, sources: &[&str]) -> Result<()> {
    let copy = empty_dir("console-types")?;
    run(Command::new("cp").arg("-R").arg(root().join(CONSOLE).join(".")).arg(&copy))?;
    let mut generate = Command::new(modules.join(".bin/openapi-typescript"));
    generate.arg(root().join("docs/openapi.json")).arg("--output");
    output(generate.arg(copy.join("api-types.d.ts")))?;

    let mut tsc = Command::new(modules.join("tsc/bin/tsc"));
    tsc.args(TSC_FLAGS.split_whitespace()).args(sources).current_dir(&copy);
    let result = tsc.output().context("cannot start tsc")?;
    let report = String::from_utf8_lossy(&result.stdout);
    ensure!(
        result.status.success() || !report.is_empty(),
        "tsc has failed: {}",
        String::from_utf8_lossy(&result.stderr)
    );
    // An error begins with `FILE(LINE,COLUMN)`, and continues on indented lines.
    let mut errors = Vec::new();
    let mut is_exempt = false;
    for line in report.lines() {
        if !line.starts_with(' ') {
            let file = line.split('(').next().unwrap_or_default();
            is_exempt = copy.join(file).is_file() && !sources.contains(&file);
        }
        if !is_exempt {
            errors.push(line);
        }
    }
    ensure!(errors.is_empty(), "type errors in {CONSOLE}:\n{}", errors.join("\n"));
    println!("{} files of the console have no type error", sources.len());
    Ok(())
}

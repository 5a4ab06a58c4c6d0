//! Suites that run cargo: format, lints and unit tests. Also builds the server and the clients.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::tools::{self, cargo};
use crate::{dist, fuzz, workspace};

/// The server of a task.
#[derive(clap::Args)]
pub(crate) struct ServerArg {
    /// Use this server instead of building one.
    #[arg(long)]
    pub(crate) server: Option<PathBuf>,
}

impl ServerArg {
    /// The given server, or that of `cargo run --release`.
    pub(crate) fn or_build(&self) -> Result<PathBuf> {
        self.or(&["--release"], "release")
    }

    /// The given server, or one that is optimised as a whole. This takes minutes.
    pub(crate) fn or_build_dist(&self) -> Result<PathBuf> {
        self.or(&["--profile", "dist"], "dist")
    }

    /// The given server, or that of the packages.
    pub(crate) fn or_build_packaged(&self) -> Result<PathBuf> {
        match self.server {
            Some(_) => self.or_build(),
            None => dist::build_server(),
        }
    }

    fn or(&self, profile: &[&str], dir: &str) -> Result<PathBuf> {
        if let Some(path) = &self.server {
            let found = path.canonicalize();
            return found.with_context(|| format!("no {}", path.display()));
        }
        println!("building the server");
        let mut build = cargo(&["build", "--package", "quorate"]);
        tools::run(build.args(profile))?;
        Ok(workspace::target().join(dir).join("quorate"))
    }
}

/// Builds `quoratectl` and `quorate-fleet` without optimisation, and returns their directory.
pub(crate) fn build_clients() -> Result<PathBuf> {
    // Use the features of the whole workspace, to reuse the builds of other suites.
    let clients = ["--bin=quoratectl", "--bin=quorate-fleet"];
    tools::run(cargo(&["build", "--workspace"]).args(clients))?;
    Ok(workspace::target().join("debug"))
}

pub(crate) fn format() -> Result<String> {
    tools::run(&mut cargo(&["fmt", "--all", "--check"]))?;
    tools::run(cargo(&["fmt", "--check"]).current_dir(fuzz::root()))?;
    Ok("every file is formatted".into())
}

pub(crate) fn clippy() -> Result<String> {
    let mut clippy = cargo(&["clippy", "--workspace", "--all-targets"]);
    tools::run(clippy.args(["--", "-D", "warnings"]))?;
    fuzz::clippy()?;
    Ok("no warnings".into())
}

/// Runs the workspace's tests, documentation examples included.
pub(crate) fn unit() -> Result<String> {
    // These modules of `testing/e2e` are named after the program that they need.
    let mut filters = vec!["--"];
    for (module, package) in [("etcd::", "etcd-server"), ("chromium::", "chromium")] {
        if let Err(error) = tools::ensure_debian(module.trim_end_matches(':'), package) {
            println!("skipping the tests in {module}: {error}");
            filters.extend(["--skip", module]);
        }
    }
    if tools::find("cargo-nextest").is_none() {
        tools::run(cargo(&["test", "--workspace"]).args(&filters))?;
        return Ok("by cargo test, since cargo-nextest is missing".into());
    }
    tools::run(&mut cargo(&["test", "--workspace", "--doc"]))?;
    // Last, so that the log ends with its number of tests.
    let mut nextest = cargo(&["nextest", "run", "--workspace"]);
    tools::run(
        nextest
            .args(["--no-tests=fail", "--no-fail-fast"])
            .args(&filters),
    )?;
    Ok(String::new())
}

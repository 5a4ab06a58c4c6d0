//! `cargo xtask ci`: the checks of every change, besides `cargo test`.

use std::time::Instant;

use anyhow::{Result, ensure};
use clap::builder::PossibleValuesParser;
use quorate_tools::needs::{self, Need};
use quorate_tools::{build_release, cargo, run, search_path};

use crate::{book, fuzz, setup, tiers};

type Step = (&'static str, fn() -> Result<()>);

/// Fast and frequent failures come first.
const STEPS: [Step; 9] = [
    ("format", format),
    ("clippy", clippy),
    ("doc", doc),
    ("lint", lint),
    ("book", || book::build().map(drop)),
    ("bench", bench),
    ("sim", sim),
    ("e2e", e2e),
    ("interop", interop),
];

/// What the tests of [`INTEROP`] need.
const NEEDS: [Need; 8] = [
    needs::CHROMIUM,
    needs::CURL,
    needs::ETCD,
    needs::IP,
    needs::KUBERNETES,
    needs::OPENSSL,
    needs::PLAYWRIGHT,
    needs::SYSTEMS,
];

/// The short forms of etcdctl, the console and Kubernetes, and what needs nothing more.
const INTEROP: [&str; 8] = [
    "console::",
    "etcdctl::",
    "examples::",
    "migrate::",
    "snapshot::",
    "systems::kubernetes_recovery",
    "systems::kubernetes_short",
    "tls::",
];

#[derive(clap::Args, Default)]
pub(crate) struct Ci {
    /// Run only these steps.
    #[arg(value_parser = PossibleValuesParser::new(STEPS.map(|(name, _)| name)))]
    steps: Vec<String>,
}

impl Ci {
    /// Runs all steps, also after one has failed, and prints a summary.
    pub(crate) fn run(self) -> Result<()> {
        let is_selected =
            |name| self.steps.is_empty() || self.steps.iter().any(|step| step == name);
        let (mut summary, mut failed) = (String::new(), Vec::new());
        for (name, step) in STEPS.into_iter().filter(|(name, _)| is_selected(*name)) {
            println!("=== {name}");
            let started = Instant::now();
            let result = step().map_or_else(|error| format!("FAILED: {error:#}"), |()| "ok".into());
            summary += &format!("{name:8} {:5} s  {result}\n", started.elapsed().as_secs());
            failed.extend((result != "ok").then_some(name));
        }
        print!("\n{summary}");
        let failed = failed.join(" ");
        ensure!(
            failed.is_empty(),
            "to repeat the failed steps: cargo xtask ci {failed}"
        );
        Ok(())
    }
}

fn format() -> Result<()> {
    run(&mut cargo(&["fmt", "--all", "--check"]))?;
    run(cargo(&["fmt", "--check"]).current_dir(fuzz::root()))
}

fn clippy() -> Result<()> {
    // `--all-targets` leaves out the targets that `cargo test` does not run.
    let selections = [
        "--workspace --all-targets",
        "--workspace --test=full --test=release",
        "--package=quorate-sim --features=planted --bins --test=seeds",
    ];
    selections.into_iter().try_for_each(|selection| {
        run(cargo(&["clippy"])
            .args(selection.split(' '))
            .args(["--", "-Dwarnings"]))
    })
}

fn doc() -> Result<()> {
    let mut doc = cargo(&[
        "doc",
        "--workspace",
        "--no-deps",
        "--document-private-items",
    ]);
    // It is for contributors, who read private items, too.
    let flags = "-Dwarnings -Arustdoc::private_intra_doc_links";
    run(doc.arg("--keep-going").env("RUSTDOCFLAGS", flags))
}

/// Checks the dependencies and the workflows. Advisories need the internet, and are left to
/// [`advisories`].
fn lint() -> Result<()> {
    let programs = needs::LINTERS.install()?;
    let mut deny = cargo(&["deny", "check", "bans", "licenses", "sources"]);
    run(deny.env("PATH", search_path(&[&programs])))?;
    let mut actionlint = std::process::Command::new(programs.join("actionlint"));
    actionlint.env("PATH", search_path(&[&programs]));
    run(actionlint.current_dir(quorate_tools::workspace::root()))
}

/// Checks the dependencies against the current security advisories.
pub(crate) fn advisories() -> Result<()> {
    let path = search_path(&[&needs::LINTERS.install()?]);
    run(cargo(&["deny", "check", "advisories"]).env("PATH", path))
}

/// The tests of the benchmark and of its load generator.
fn bench() -> Result<()> {
    let mut test = cargo(&["test", "--package=quorate-bench", "--package=quorate-load"]);
    run(test.env("QUORATE_PROGRAMS", build_release()?))
}

/// 1,500 seeds, and the planted bugs.
fn sim() -> Result<()> {
    run(&mut cargo(&["test", "--test=seeds"]))
}

fn e2e() -> Result<()> {
    setup::install(&[needs::IP, needs::SCRIPT])?;
    run(&mut tiers::command("full", &build_release()?))
}

fn interop() -> Result<()> {
    setup::install(&NEEDS)?;
    run(tiers::command("interop", &build_release()?).args(INTEROP))
}

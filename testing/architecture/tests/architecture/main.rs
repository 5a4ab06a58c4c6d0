//! Checks the structure of the repository: crates depend only on what is documented, the modules of
//! a crate do not import each other in a cycle, invariants have unique labels and are checked, and
//! cited files exist.
//!
//! Reads three things: `cargo metadata`; the table headed `| crate | may use |` in ARCHITECTURE.md;
//! and the table headed `| crate | why | licence |` in `docs/decisions/dependencies.md`.

mod citations;
mod invariants;
mod modules;
mod size;
mod syntax;
mod width;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use quorate_tools::workspace::{CRATE_FOLDERS, has_ending, root, walk};
use quorate_tools::{cargo, host, output};

use self::syntax::Crate;

/// Crates that must not use clocks, files, threads or hash maps.
const CORE: &[&str] = &["quorate-store", "quorate-log"];

/// The output of `cargo metadata`.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    version: String,
    manifest_path: PathBuf,
    /// `None` for the crates of the workspace.
    source: Option<String>,
    dependencies: Vec<Dependency>,
    targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    source: Option<String>,
}

#[derive(Deserialize)]
struct Target {
    kind: Vec<String>,
    src_path: PathBuf,
}

/// Returns the crates of the workspace, and their dependencies on this system.
fn packages() -> Result<Vec<Package>> {
    let mut command = cargo(&["metadata", "--format-version=1", "--filter-platform"]);
    let metadata: Metadata = serde_json::from_str(&output(command.arg(host()?))?)?;
    Ok(metadata.packages)
}

fn ours(packages: &[Package]) -> Vec<&Package> {
    packages.iter().filter(|one| one.source.is_none()).collect()
}

/// Whether a crate's lines count. `planted` only names bugs for the simulator.
fn is_product(package: &Package) -> bool {
    let is_in = |folder| package.manifest_path.starts_with(root().join(folder));
    !is_in("testing") && !is_in("xtask") && package.name != "quorate-planted"
}

fn expect_none(violations: impl IntoIterator<Item = String>) -> Result<()> {
    let violations: Vec<_> = violations.into_iter().collect();
    ensure!(violations.is_empty(), "\n{}", violations.join("\n"));
    Ok(())
}

#[test]
fn crates_depend_on_each_other_as_documented() -> Result<()> {
    let table = read_table(&root().join("ARCHITECTURE.md"), "may use")?;
    expect_none(not_in_table(&ours(&packages()?), &table))
}

#[test]
fn every_third_party_crate_has_a_reason() -> Result<()> {
    let reasons = read_table(&root().join("docs/decisions/dependencies.md"), "why")?;
    expect_none(unexplained(&ours(&packages()?), &reasons))
}

#[test]
fn the_core_does_not_use_std() -> Result<()> {
    let packages = packages()?;
    let mut violations = std_in_dependencies(&packages)?;
    for name in CORE {
        let package = packages.iter().find(|package| package.name == *name);
        let lib = package.and_then(library).context("a core crate is a library")?;
        for file in rust_files(lib.parent().context("it has a directory")?)? {
            let name = file.display().to_string();
            violations.extend(std_in_source(&name, &fs::read_to_string(&file)?));
        }
    }
    expect_none(violations)
}

#[test]
fn the_packages_have_no_crate_with_a_low_opt_level() -> Result<()> {
    let manifest = fs::read_to_string(root().join("Cargo.toml"))?;
    let table = |profile: &str| {
        let heading = format!("[profile.{profile}.package]");
        let lines = manifest.lines().skip_while(|line| *line != heading).skip(1);
        lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>()
    };
    ensure!(manifest.matches("[profile.release.").count() == 1, "the overrides are in one table");
    let restored = |line: &str| format!("{}.opt-level = 3", line.split('.').next().unwrap_or(line));
    let mut missing: Vec<_> = table("release").into_iter().map(restored).collect();
    missing.retain(|line| !table("dist").contains(&line.as_str()));
    expect_none(missing.iter().map(|line| format!("[profile.dist.package] lacks {line}")))
}

#[test]
fn the_product_does_not_grow() -> Result<()> {
    let mut total = 0;
    for package in ours(&packages()?) {
        let dir = package.manifest_path.with_file_name("");
        if is_product(package) {
            total += size::product_lines(&dir.join("src"))?;
        }
    }
    println!("{total} product lines");
    ensure!(total <= 102_005, "the product has {total} lines");
    Ok(())
}

#[test]
fn cited_files_and_sections_exist() -> Result<()> {
    expect_none(citations::broken(root())?)
}

#[test]
fn comments_and_markdown_wrap_at_100_columns() -> Result<()> {
    expect_none(width::too_wide(root())?)
}

#[test]
fn modules_have_no_import_cycles() -> Result<()> {
    check_crates(|_, code| modules::cycles(code))
}

/// Fails if `check` finds violations in any crate. It gets the path of the crate's root file.
fn check_crates(check: impl Fn(&Path, &Crate) -> Vec<String>) -> Result<()> {
    let mut violations = Vec::new();
    for dir in CRATE_FOLDERS.into_iter().chain(["xtask"]) {
        let mut files = rust_files(&root().join(dir))?;
        files.retain(|file| file.ends_with("src/lib.rs") || file.ends_with("src/main.rs"));
        ensure!(!files.is_empty(), "{dir} has no crate");
        for file in files {
            let path = file.strip_prefix(root())?;
            let describe = |violation| format!("{}: {violation}", path.display());
            violations.extend(check(path, &Crate::read(&file)?).into_iter().map(describe));
        }
    }
    expect_none(violations)
}

#[test]
fn no_type_of_node_has_more_than_30_methods() -> Result<()> {
    let node = Crate::read(&root().join("server/node/src/lib.rs"))?;
    expect_none(modules::large_types(&node, 30))
}

#[test]
fn no_type_of_the_product_outside_store_and_member_has_more_than_60_methods() -> Result<()> {
    check_crates(|path, code| {
        let exceptions = ["core/store", "core/member", "testing"];
        if exceptions.iter().any(|dir| path.starts_with(dir)) {
            return Vec::new();
        }
        modules::large_types(code, 60)
    })
}

#[test]
fn every_invariant_has_a_unique_label_and_a_check() -> Result<()> {
    expect_none(invariants::check(root(), &CRATE_FOLDERS)?)
}

/// Dependencies between our crates that the table in ARCHITECTURE.md does not list.
fn not_in_table(packages: &[&Package], table: &BTreeMap<String, String>) -> Vec<String> {
    let mut wrong = Vec::new();
    for package in packages {
        let (name, row) = (&package.name, table.get(&package.name));
        let Some(row) = row else {
            wrong.push(format!("{name} is not in the table of ARCHITECTURE.md"));
            continue;
        };
        let allowed: BTreeSet<_> = row.split(',').map(str::trim).collect();
        let ours = package.dependencies.iter().filter(|one| one.source.is_none());
        let others = ours.filter(|one| !allowed.contains(one.name.as_str()));
        wrong.extend(others.map(|one| format!("{name} may not use {}", one.name)));
    }
    wrong
}

/// Third-party crates without a reason, and reasons for crates that are not used.
fn unexplained(packages: &[&Package], reasons: &BTreeMap<String, String>) -> Vec<String> {
    let used = packages.iter().flat_map(|package| &package.dependencies);
    let used = used.filter(|one| one.source.is_some());
    let used: BTreeSet<&String> = used.map(|one| &one.name).collect();
    let has_reason = |name: &&String| reasons.get(*name).is_some_and(|reason| !reason.is_empty());
    let without = used.iter().filter(|name| !has_reason(name));
    let without = without.map(|name| format!("dependencies.md does not say why we use {name}"));
    let unused = reasons.keys().filter(|name| !used.contains(name));
    let unused = unused.map(|name| format!("dependencies.md explains {name}, which we do not use"));
    without.chain(unused).collect()
}

/// Reads the two-column markdown table whose second column has this heading.
fn read_table(path: &Path, heading: &str) -> Result<BTreeMap<String, String>> {
    let text = fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let rows = table(&text, heading);
    ensure!(!rows.is_empty(), "{path:?} has no table headed | crate | {heading} |");
    Ok(rows)
}

fn table(markdown: &str, heading: &str) -> BTreeMap<String, String> {
    let cells = |line: &str| {
        let cells = line.trim().trim_matches('|').split('|');
        let mut cells = cells.map(|cell| cell.replace('`', "").trim().to_owned());
        Some((cells.next()?, cells.next()?))
    };
    let rows = markdown.lines().map(cells);
    let rows = rows.skip_while(|row| row.as_ref().is_none_or(|(_, cell)| cell != heading));
    rows.map_while(|row| row).skip(2).collect()
}

/// Uses of `std` in a core source file, except in tests.
fn std_in_source(file: &str, text: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    if file.ends_with("lib.rs") && !text.lines().any(|line| line == "#![no_std]") {
        wrong.push(format!("{file} lacks #![no_std]"));
    }
    let lines = text.lines().map(str::trim).enumerate();
    let lines: Vec<_> = lines.filter(|(_, line)| !line.is_empty()).collect();
    for pair in lines.windows(2) {
        let ((_, before), (at, line)) = (pair[0], pair[1]);
        if line.starts_with("extern crate std") && before != "#[cfg(test)]" {
            wrong.push(format!("{file}:{}: std outside cfg(test)", at + 1));
        }
    }
    wrong
}

/// Dependencies of the core crates that are not `no_std`.
fn std_in_dependencies(packages: &[Package]) -> Result<Vec<String>> {
    // Prints a line such as `bytes v1.12.1` for each. Proc macros run in the compiler, so they may
    // use std.
    let mut tree = cargo(&["tree", "--edges=normal,no-proc-macro", "--prefix=none"]);
    tree.args(CORE.iter().flat_map(|name| ["--package", name]));
    let used = output(&mut tree)?;
    let mut wrong = Vec::new();
    for package in packages {
        let id = format!("{} v{}", package.name, package.version);
        let is_used = |line: &str| line == id || line.starts_with(&format!("{id} "));
        let lib = library(package).filter(|_| used.lines().any(is_used));
        if let Some(lib) = lib
            && !fs::read_to_string(lib)?.contains("no_std")
        {
            wrong.push(format!("the core uses {}, which needs std", package.name));
        }
    }
    Ok(wrong)
}

/// The root file of a package's library.
fn library(package: &Package) -> Option<&PathBuf> {
    let is_library = |target: &&Target| target.kind.iter().any(|kind| kind.ends_with("lib"));
    Some(&package.targets.iter().find(is_library)?.src_path)
}

fn rust_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = walk(dir)?;
    files.retain(|path| has_ending(path, &["rs"]));
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::{Dependency, Package, not_in_table, std_in_source, table, unexplained};

    const TABLE: &str = "# Crates\n\n| crate | may use |\n|---|---|\n| `store` | |\n| server | `store`, log |\n\nrest";

    fn package(name: &str, ours: &[&str], others: &[&str]) -> Package {
        let dependency = |name: &&str, source: Option<&str>| Dependency {
            name: (*name).to_owned(),
            source: source.map(str::to_owned),
        };
        let ours = ours.iter().map(|name| dependency(name, None));
        let others = others.iter().map(|name| dependency(name, Some("registry")));
        Package {
            name: name.to_owned(),
            version: "1.0.0".to_owned(),
            manifest_path: PathBuf::new(),
            source: None,
            dependencies: ours.chain(others).collect(),
            targets: Vec::new(),
        }
    }

    #[test]
    fn an_undocumented_dependency_is_reported() {
        let table = table(TABLE, "may use");
        let server = package("server", &["store", "log"], &[]);
        assert!(not_in_table(&[&server], &table).is_empty());
        let (store, sim) = (package("store", &["log"], &[]), package("sim", &[], &[]));
        let wrong = not_in_table(&[&store, &sim], &table);
        assert_eq!(wrong.len(), 2, "{wrong:?}");
    }

    #[test]
    fn missing_and_unused_dependency_reasons_are_reported() {
        let reasons =
            "| crate | why | licence |\n|---|---|---|\n| `bytes` | buffers | MIT |\n| `a` | |\n";
        let reasons = table(reasons, "why");
        let both = package("log", &[], &["bytes", "a"]);
        assert!(unexplained(&[&both], &reasons)[0].contains("why we use a"));
        let none = package("log", &[], &[]);
        assert_eq!(unexplained(&[&none], &reasons).len(), 2);
    }

    #[test]
    fn std_is_for_tests_only() {
        assert!(std_in_source("f", "#[cfg(test)]\nextern crate std;\n").is_empty());
        let wrong = std_in_source("f", "extern crate alloc;\nextern crate std;\n");
        assert_eq!(wrong.len(), 1);
        assert_eq!(std_in_source("lib.rs", "mod a;\n").len(), 1);
    }
}

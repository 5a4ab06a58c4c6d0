//! Checks the structure of the repository: folders are layers, crates depend only on what is
//! documented, the modules of a crate do not import each other in a cycle, invariants have unique
//! labels and are checked, and cited files exist.
//!
//! Reads `cargo metadata`, this crate's `dependencies.txt`, and the table headed
//! `| crate | why | licence |` in `docs/decisions/dependencies.md`.

mod advice;
mod book;
mod citations;
mod invariants;
mod modules;
mod packing;
mod product;
mod secrets;
mod syntax;
mod width;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use quorate_programs::workspace::{CRATE_FOLDERS, has_ending, root, walk};
use quorate_programs::{cargo, host, output};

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
    /// `None` for third-party crates.
    path: Option<PathBuf>,
    /// `dev`, `build`, or `None` for a normal dependency.
    kind: Option<String>,
}

impl Dependency {
    fn is_for_tests(&self) -> bool {
        self.kind.as_deref() == Some("dev")
    }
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
    layer(&package.manifest_path) < layer(&root().join("examples"))
        && package.name != "quorate-planted"
}

fn expect_none(violations: impl IntoIterator<Item = String>) -> Result<()> {
    let violations: Vec<_> = violations.into_iter().collect();
    ensure!(violations.is_empty(), "\n{}", violations.join("\n"));
    Ok(())
}

#[test]
fn crates_depend_on_each_other_as_documented() -> Result<()> {
    let rules = entries(include_str!("../../dependencies.txt"));
    expect_none(forbidden_dependencies(&ours(&packages()?), &rules))
}

#[test]
fn each_folder_uses_only_the_folders_below_it() -> Result<()> {
    expect_none(upward_dependencies(&ours(&packages()?)))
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
fn the_demo_and_the_tests_share_their_dependencies() -> Result<()> {
    // Each line is a crate with its features.
    let crates = |edges: &str| -> Result<BTreeSet<String>> {
        let mut tree = cargo(&["tree", "--prefix=none", "--format={p} [{f}]", "--edges", edges]);
        let tree = output(tree.arg("--edges=no-proc-macro"))?;
        Ok(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
    };
    let (demo, tests) = (crates("normal")?, crates("normal,dev")?);
    let advice = "tests enable more features. Add them to testing/workspace-hack/Cargo.toml";
    expect_none(demo.difference(&tests).map(|line| format!("{line}: {advice}")))
}

#[test]
fn product_code_is_not_packed() -> Result<()> {
    let mut violations = Vec::new();
    for package in ours(&packages()?).into_iter().filter(|package| is_product(package)) {
        violations.extend(packing::find(&package.manifest_path.with_file_name("src"))?);
    }
    expect_none(violations)
}

#[test]
fn the_unit_template_has_the_restrictions_of_the_unit() -> Result<()> {
    let settings = |unit: &str| -> Result<Vec<String>> {
        const MAY_DIFFER: [&str; 4] =
            ["Description=", "EnvironmentFile=", "MemoryMax=", "CPUQuota="];
        let text =
            fs::read_to_string(root().join("packaging/root/usr/lib/systemd/system").join(unit))?;
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let lines = lines.filter(|line| !MAY_DIFFER.iter().any(|name| line.starts_with(name)));
        Ok(lines.map(|line| line.replace("-%i", "")).collect())
    };
    assert_eq!(settings("quorate@.service")?, settings("quorate.service")?);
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

/// Parses lines of the form `name: value`. An indented line continues the previous one.
fn entries(text: &str) -> BTreeMap<String, String> {
    let text = text.replace("\n ", " ");
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let pairs = lines.filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect()
}

/// The position of a path's top-level folder among the layers. `xtask` is above all of them.
fn layer(path: &Path) -> usize {
    let position = CRATE_FOLDERS.iter().position(|folder| path.starts_with(root().join(folder)));
    position.unwrap_or(CRATE_FOLDERS.len())
}

/// Dependencies on a crate in a higher layer. Only tests may use the crates in `testing`.
fn upward_dependencies(packages: &[&Package]) -> Vec<String> {
    let mut wrong = Vec::new();
    for package in packages {
        for dependency in &package.dependencies {
            let Some(path) = &dependency.path else { continue };
            if dependency.is_for_tests() && path.starts_with(root().join("testing")) {
                continue;
            }
            if layer(path) > layer(&package.manifest_path) {
                wrong.push(format!("{} uses {}, which is above it", package.name, dependency.name));
            }
        }
    }
    wrong
}

/// Dependencies between our crates that `dependencies.txt` does not allow.
fn forbidden_dependencies(packages: &[&Package], rules: &BTreeMap<String, String>) -> Vec<String> {
    let mut wrong = Vec::new();
    for package in packages {
        let name = package.name.trim_start_matches("quorate-");
        let Some(rule) = rules.get(name) else {
            wrong.push(format!("{name} is not in testing/architecture/dependencies.txt"));
            continue;
        };
        for dependency in package.dependencies.iter().filter(|one| one.path.is_some()) {
            let other = dependency.name.trim_start_matches("quorate-");
            if other == "planted" {
                continue;
            }
            let lists = rule.split(';').take(if dependency.is_for_tests() { 2 } else { 1 });
            if !lists.flat_map(str::split_whitespace).any(|allowed| allowed == other) {
                wrong.push(format!("{name} may not use {other}"));
            }
        }
    }
    wrong
}

/// Third-party crates without a reason, and reasons for crates that are not used.
fn unexplained(packages: &[&Package], reasons: &BTreeMap<String, String>) -> Vec<String> {
    let used = packages.iter().flat_map(|package| &package.dependencies);
    let used = used.filter(|one| one.path.is_none());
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

    use super::{
        Dependency, Package, entries, forbidden_dependencies, root, std_in_source, table,
        unexplained, upward_dependencies,
    };

    fn package(name: &str, ours: &[&str], others: &[&str]) -> Package {
        let dependency = |name: &&str, path: Option<&str>| Dependency {
            name: (*name).to_owned(),
            path: path.map(PathBuf::from),
            kind: None,
        };
        let ours = ours.iter().map(|name| dependency(name, Some("core")));
        let others = others.iter().map(|name| dependency(name, None));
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
        let rules = entries("# Comment: sim\nstore: ; model\nserver: store\n    log\n");
        let server = package("quorate-server", &["quorate-store", "log"], &[]);
        assert!(forbidden_dependencies(&[&server], &rules).is_empty());
        let (mut store, sim) = (package("store", &["model"], &[]), package("sim", &[], &[]));
        let wrong = forbidden_dependencies(&[&store, &sim], &rules);
        assert_eq!(wrong.len(), 2, "{wrong:?}");
        store.dependencies[0].kind = Some("dev".to_owned());
        assert!(forbidden_dependencies(&[&store], &rules).is_empty());
    }

    #[test]
    fn a_dependency_on_a_higher_folder_is_reported() {
        let is_reported = |folder: &str, kind: Option<&str>| {
            let mut backup = package("backup", &["other"], &[]);
            backup.manifest_path = root().join("operations/backup/Cargo.toml");
            backup.dependencies[0].path = Some(root().join(folder).join("other"));
            backup.dependencies[0].kind = kind.map(str::to_owned);
            !upward_dependencies(&[&backup]).is_empty()
        };
        assert!(!is_reported("core", None));
        assert!(!is_reported("operations", None));
        assert!(is_reported("server", None));
        assert!(is_reported("server", Some("dev")));
        assert!(is_reported("testing", None));
        assert!(!is_reported("testing", Some("dev")));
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

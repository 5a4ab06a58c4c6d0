//! Finds import cycles between the top-level modules of a crate.
//!
//! An import is any path that starts with `crate` or `super`, in a `use` or in code. A name that
//! the crate's root re-exports counts as an import of its module. Tests may import anything:
//! `#[cfg(test)] mod tests` comes last in a file, and all of it is ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::Result;
use regex::Regex;

use super::rust_files;

/// The start of an import: one name, or several in braces.
const IMPORT: &str = r"\b(?P<root>crate|super(?:::super)*)::(?:(?P<name>\w+)|\{)";
/// A `use` in the crate's root.
const EXPORT: &str = r"\buse (?:crate::)?(?P<module>\w+)::(?P<names>[^;]+);";
/// A module with `#[cfg(test)]`, in its own file or inline.
const TEST_MODULE: &str =
    r"^\s*(?:#\[[^\]]*\]\s*)*(?:pub\S* )?mod (?P<name>\w+)(?:;|\s*(?P<body>\{))";

/// Returns the modules that are in an import cycle.
pub(super) fn check(crates: &Path) -> Result<Vec<String>> {
    let mut wrong = Vec::new();
    for entry in fs::read_dir(crates)? {
        let path = entry?.path();
        if !path.join("src").is_dir() {
            // A crate that has only tests.
            continue;
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let cyclic = cyclic(&imports(&path.join("src"))?);
        wrong.extend(cyclic.into_iter().map(|(module, imports)| {
            let imports = imports.join(", ");
            format!("{name}: {module} is in an import cycle with {imports}")
        }));
    }
    Ok(wrong)
}

/// For each module, the modules that it imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The modules that are in a cycle, each with the imports that are part of it.
fn cyclic(imports: &Imports) -> BTreeMap<String, Vec<String>> {
    let leads_to = |from: &String, to: &String| {
        let (mut seen, mut queue) = (BTreeSet::from([from]), vec![from]);
        while let Some(module) = queue.pop() {
            let next = imports.get(module).into_iter().flatten();
            queue.extend(next.filter(|next| seen.insert(*next)));
        }
        seen.contains(to)
    };
    let modules = imports.iter().map(|(module, imported)| {
        let back = imported.iter().filter(|next| leads_to(next, module));
        (module.clone(), back.cloned().collect())
    });
    modules
        .filter(|(_, back): &(_, Vec<_>)| !back.is_empty())
        .collect()
}

/// Reads the imports of a crate from its source directory.
fn imports(src: &Path) -> Result<Imports> {
    let Sources {
        files,
        exports,
        tests,
    } = Sources::read(src)?;
    let modules: BTreeSet<&String> = files.iter().filter_map(|(path, _)| path.first()).collect();
    let import = Regex::new(IMPORT)?;
    let mut imports = Imports::new();
    for (path, code) in &files {
        let is_test = (1..=path.len()).any(|length| tests.contains(&path[..length]));
        let Some(module) = path.first().filter(|_| !is_test) else {
            continue;
        };
        let leads_to_root = |root: &str| root == "crate" || root.split("::").count() == path.len();
        let found = import.captures_iter(code);
        let found = found.filter(|found| leads_to_root(&found["root"]));
        let names = found.flat_map(|found| match found.name("name") {
            Some(name) => vec![name.as_str()],
            None => names(&code[found.get_match().end()..]),
        });
        let targets = names.filter_map(|name| {
            let module = modules.get(&name.to_owned()).copied();
            module.or_else(|| exports.get(name))
        });
        let targets = targets.filter(|target| *target != module).cloned();
        imports.entry(module.clone()).or_default().extend(targets);
    }
    Ok(imports)
}

/// The first segment of each path up to the closing brace.
fn names(code: &str) -> Vec<&str> {
    let mut depth = nesting();
    let end = code.find(|char| depth(char) < 0).unwrap_or(code.len());
    let mut depth = nesting();
    let paths = code[..end].split(|char| depth(char) == 0 && char == ',');
    paths
        .filter_map(|path| path.trim().split("::").next())
        .collect()
}

/// Returns a counter of the open braces.
fn nesting() -> impl FnMut(char) -> i32 {
    let mut depth = 0;
    move |char| {
        depth += i32::from(char == '{') - i32::from(char == '}');
        depth
    }
}

/// The source files of a crate.
#[derive(Default)]
struct Sources {
    /// Module path and code, without comments and tests.
    files: Vec<(Vec<String>, String)>,
    /// The module behind each name that the root imports or re-exports.
    exports: BTreeMap<String, String>,
    /// Modules that are compiled for tests only.
    tests: BTreeSet<Vec<String>>,
}

impl Sources {
    fn read(src: &Path) -> Result<Self> {
        let (export, test_module) = (Regex::new(EXPORT)?, Regex::new(TEST_MODULE)?);
        let mut sources = Self::default();
        for file in rust_files(src)? {
            let path = file.strip_prefix(src)?.with_extension("");
            let path = path.iter().map(|part| part.to_string_lossy().into_owned());
            let path: Vec<_> = path
                .filter(|part| !["lib", "main", "mod"].contains(&&**part))
                .collect();
            let text = fs::read_to_string(&file)?;
            let code = text.lines().map(|line| line.split("//").next());
            let code = code.flatten().collect::<Vec<_>>().join("\n");
            let (code, tests) = without_tests(&code, &test_module);
            let tests = tests.into_iter().map(|name| [&path[..], &[name]].concat());
            sources.tests.extend(tests);
            for used in export.captures_iter(&code).filter(|_| path.is_empty()) {
                let names =
                    used["names"].split(|char: char| !char.is_alphanumeric() && char != '_');
                let names = names.filter(|name| !name.is_empty());
                let exports = names.map(|name| (name.to_owned(), used["module"].to_owned()));
                sources.exports.extend(exports);
            }
            sources.files.push((path, code));
        }
        Ok(sources)
    }
}

/// Removes the items with `#[cfg(test)]`, and returns the names of those that are modules in their
/// own files.
fn without_tests(code: &str, test_module: &Regex) -> (String, Vec<String>) {
    let (mut kept, mut tests, mut rest) = (String::new(), Vec::new(), code);
    while let Some((before, item)) = rest.split_once("#[cfg(test)]") {
        kept.push_str(before);
        let module = test_module.captures(item);
        if module
            .as_ref()
            .is_some_and(|module| module.name("body").is_some())
        {
            return (kept, tests);
        }
        tests.extend(module.map(|module| module["name"].to_owned()));
        let mut depth = nesting();
        let end = item.find(|char| depth(char) <= 0 && matches!(char, ';' | '}'));
        rest = end.map_or("", |end| &item[end + 1..]);
    }
    (kept + rest, tests)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{cyclic, imports};

    /// Writes a crate and returns its modules that are in a cycle.
    fn cycles(files: &[(&str, &str)]) -> Vec<String> {
        let dir = tempfile::tempdir().expect("a directory");
        let src = dir.path();
        for (path, code) in files {
            let path = src.join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, code).expect("written");
        }
        cyclic(&imports(src).expect("readable"))
            .into_keys()
            .collect()
    }

    #[test]
    fn cycles_are_found_through_groups_paths_and_reexports() {
        let found = cycles(&[
            (
                "lib.rs",
                "mod a; mod b; mod c; mod d; pub use c::{Thing, other::Name as Named};",
            ),
            ("a.rs", "use crate::{\n    d,\n    b::{x, y},\n};"),
            ("b.rs", "fn f(_: crate::Thing) {}"),
            ("c/mod.rs", "use super::a;"),
            ("c/below.rs", "use super::d; // Not the module at the top."),
            ("d.rs", "use std::fmt;"),
        ]);
        assert_eq!(found, ["a", "b", "c"]);
    }

    #[test]
    fn tests_may_import_anything() {
        let found = cycles(&[
            (
                "lib.rs",
                "#[cfg(test)] extern crate std; mod a; mod b; #[cfg(test)] mod testing;",
            ),
            (
                "a.rs",
                "#[cfg(test)]\nfn f() { if g() { crate::testing::h() } }\nuse crate::b;",
            ),
            (
                "b.rs",
                "#[cfg(test)]\nmod inner;\n#[cfg(test)]\nmod tests { use crate::a; }",
            ),
            ("b/inner.rs", "use crate::a;"),
            ("testing.rs", "use crate::a;"),
        ]);
        assert!(found.is_empty(), "{found:?}");
    }
}

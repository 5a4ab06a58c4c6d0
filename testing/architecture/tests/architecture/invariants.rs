//! Checks that every invariant has a unique label, and a test or an assertion that names it.
//!
//! A module's header declares an invariant: `//! JOURNAL-2: after a failed write …`. It is checked
//! where the label is
//! - in a comment or a string next to an assertion or the start of a test,
//! - next to the start of a doc test that must not compile,
//! - in the name of a test (`journal_2_…`), or
//! - in a file of test data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::Result;
use regex::Regex;

use quorate_programs::workspace::walk;

const DECLARED: &str = r"^//! (?P<label>[A-Z]+-\d+): ";
/// A label that would not be unique, such as `J2.`
const AMBIGUOUS: &str = r"^//! [A-Z]\d+\. ";
/// A label in any text. Matches count only if an invariant with the same word is declared, unlike
/// in UTF-8.
const LABEL: &str = r"\b(?P<word>[A-Z]+)-\d+\b";
/// What makes a mention of a label a check, and the maximum distance between them in lines.
const CHECK: &str = r"assert|expect\(|unreachable!|panic!|#\[(tokio::)?test[\](]";
const NEAR: usize = 3;

/// Labels that are declared twice, not declared, or declared but never checked.
pub(super) fn check(root: &Path, dirs: &[&str]) -> Result<BTreeSet<String>> {
    let files = read(root, dirs)?;
    let (declaration, ambiguous) = (Regex::new(DECLARED)?, Regex::new(AMBIGUOUS)?);
    let (mut wrong, mut declarations) = (BTreeSet::new(), BTreeMap::new());
    for (file, text) in &files {
        for (at, line) in text.lines().enumerate() {
            if ambiguous.is_match(line) {
                wrong.insert(format!("{file}:{}: write the label as WORD-1:", at + 1));
            }
            if let Some(found) = declaration.captures(line) {
                let (label, location) = (&found["label"], format!("{file}:{}", at + 1));
                if let Some(other) = declarations.insert(label.to_owned(), location.clone()) {
                    wrong.insert(format!("{location}: {label} is declared in {other}, too"));
                }
            }
        }
    }
    let checked = checked(&files, &declarations, &mut wrong)?;
    for (label, location) in &declarations {
        let test = format!("fn {}_", label.to_lowercase().replace('-', "_"));
        if !checked.contains(label) && !files.iter().any(|(_, text)| text.contains(&test)) {
            wrong.insert(format!("{location}: no assertion or test names {label}"));
        }
    }
    Ok(wrong)
}

/// The labels next to a check. Adds mentions of labels that are not declared to `wrong`.
fn checked(
    files: &[(String, String)],
    declarations: &BTreeMap<String, String>,
    wrong: &mut BTreeSet<String>,
) -> Result<BTreeSet<String>> {
    let (declaration, label) = (Regex::new(DECLARED)?, Regex::new(LABEL)?);
    let check = Regex::new(CHECK)?;
    let words = declarations.keys().filter_map(|label| label.split('-').next());
    let words: BTreeSet<&str> = words.collect();
    let mut checked = BTreeSet::new();
    for (file, text) in files {
        let lines: Vec<&str> = text.lines().collect();
        let others = lines.iter().enumerate();
        for (at, line) in others.filter(|(_, line)| !declaration.is_match(line)) {
            let near = lines[at.saturating_sub(NEAR)..].iter().take(2 * NEAR + 1);
            let is_near = || near.clone().any(|line| check.is_match(line));
            let labels = label.captures_iter(line);
            for found in labels.filter(|found| words.contains(&found["word"])) {
                let label = &found[0];
                if !declarations.contains_key(label) {
                    wrong.insert(format!("{file}:{}: {label} is not declared", at + 1));
                } else if is_data(file)
                    || (!line.starts_with("//!") && is_near())
                    || near.clone().any(|line| line.contains("```compile_fail"))
                {
                    checked.insert(label.to_owned());
                }
            }
        }
    }
    Ok(checked)
}

fn is_data(file: &str) -> bool {
    file.contains("/testdata/")
}

/// Reads all sources and test data, with their paths relative to `root`.
fn read(root: &Path, dirs: &[&str]) -> Result<Vec<(String, String)>> {
    let mut files = Vec::new();
    let paths = dirs.iter().map(|dir| walk(&root.join(dir)));
    for path in paths.collect::<Result<Vec<_>>>()?.concat() {
        let name = path.strip_prefix(root)?.display().to_string();
        if is_data(&name) || name.ends_with(".rs") {
            // Some test data is not text.
            files.extend(fs::read_to_string(&path).ok().map(|text| (name, text)));
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::check;

    #[test]
    fn invariants_have_one_label_and_a_check() {
        let dir = tempfile::tempdir().expect("a directory");
        let crates = dir.path();
        // Built from parts because this file is checked, too.
        let (word, other) = ("PLAN", "GOAL");
        let files = [
            (
                "a/src/lib.rs",
                format!(
                    "//! {word}-1: a.\n//! {word}-2: b.\n//! {word}-3: c.\n//! {other}-1: d.\n"
                ),
            ),
            (
                "a/src/b.rs",
                format!("//! {word}-2: again.\n// {word}-1\nassert!(true);\n// {word}-9, UTF-8\n"),
            ),
            ("a/tests/t.rs", "#[test]\nfn plan_2_holds() {}\n".to_owned()),
            ("a/testdata/script", format!("# {other}-1\n")),
            ("b/src/lib.rs", "//! B1. Not unique.\n".to_owned()),
        ];
        for (path, text) in files {
            let path = crates.join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, text).expect("written");
        }
        let wrong: Vec<String> =
            check(crates, &["a", "b"]).expect("readable").into_iter().collect();
        let expected = [
            format!("a/src/b.rs:4: {word}-9 is not declared"),
            format!("a/src/lib.rs:2: {word}-2 is declared in a/src/b.rs:1, too"),
            format!("a/src/lib.rs:3: no assertion or test names {word}-3"),
            "b/src/lib.rs:1: write the label as WORD-1:".to_owned(),
        ];
        assert_eq!(wrong, expected);
    }
}

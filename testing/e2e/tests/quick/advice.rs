//! Every command and flag that a restore, a rescue, a start or `install.sh` names is in
//! `advice.txt`, with the test that follows that advice.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use quorate_programs::workspace::{files, root};

/// The files and directories whose messages are checked.
const SOURCES: [&str; 15] = [
    "core/member/src/advice.rs",
    "core/member/src/fence.rs",
    "core/member/src/join",
    "core/member/src/startup",
    "operations/backup/src/error.rs",
    "operations/rescue/src",
    "server/daemon/src/bootstrap",
    "server/daemon/src/join/wait.rs",
    "server/daemon/src/rescue.rs",
    "server/node/src/data_dir.rs",
    "server/node/src/members.rs",
    "server/node/src/open/error.rs",
    "tools/util/src/init/install.sh",
    "tools/util/src/restore.rs",
    "tools/util/src/settings.rs",
];

/// Subcommands that have subcommands of their own.
const COMMAND_GROUPS: [&str; 5] = ["util", "member", "cluster", "backup", "snapshot"];

/// The lines of a source that are neither comments nor tests, as one text.
pub(crate) fn code(source: &str) -> String {
    let product = source.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    let mut code = String::new();
    for line in product.lines().map(str::trim) {
        if !line.starts_with("//") && !line.starts_with("# ") {
            code += line.trim_end_matches('\\').trim_end();
            code.push(' ');
        }
    }
    code
}

/// Finds flags, and commands of our programs that follow a backtick, a quote or a space.
pub(crate) fn suggestions(code: &str) -> BTreeSet<String> {
    let separators = |character: char| !character.is_alphanumeric() && !"-_/.".contains(character);
    let mut found = BTreeSet::new();
    for word in code.split(separators) {
        let name = word.trim_end_matches('.').strip_prefix("--").unwrap_or_default();
        if name.starts_with(char::is_alphabetic) {
            found.insert(format!("--{name}"));
        }
    }
    for start in ["`quorate ", "`quoratectl ", "\"quorate ", ": quorate ", "\\n quorate "] {
        for (position, _) in code.match_indices(start) {
            let program = position + start.find('q').expect("a program");
            let words: Vec<_> = code[program..].split([' ', '`', '"']).take(3).collect();
            let length = if COMMAND_GROUPS.contains(&words[1]) { 3 } else { 2 };
            // A plan fills in the name of its own command.
            if words[1].starts_with(char::is_alphabetic) {
                found.insert(words[..length].join(" "));
            }
        }
    }
    found
}

pub(crate) fn read_all(path: &str) -> Vec<String> {
    let path = root().join(path);
    let mut paths = if path.is_dir() { files(&path, "rs").expect("sources") } else { vec![path] };
    paths.retain(|path| !path.ends_with("tests.rs"));
    paths.iter().map(|path| fs::read_to_string(path).expect("a source")).collect()
}

/// The rows of `advice.txt`: each suggestion with its second column.
fn table() -> BTreeMap<String, String> {
    let text = fs::read_to_string(root().join("testing/e2e/tests/advice.txt")).expect("the list");
    let mut rows = BTreeMap::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (suggestion, proof) = line.split_once("  ").expect("two columns");
        rows.insert(suggestion.to_owned(), proof.trim().to_owned());
    }
    rows
}

#[test]
fn every_suggested_command_and_flag_is_listed() {
    let mut suggested = BTreeSet::new();
    for source in SOURCES.into_iter().flat_map(read_all) {
        suggested.extend(suggestions(&code(&source)));
    }
    let listed: BTreeSet<_> = table().into_keys().collect();
    let new: Vec<_> = suggested.difference(&listed).collect();
    assert!(new.is_empty(), "write a test that follows {new:?}, and add it to advice.txt");
    let unused: Vec<_> = listed.difference(&suggested).collect();
    assert!(unused.is_empty(), "no message names {unused:?}: remove it from advice.txt");
}

#[test]
fn every_listed_test_exists_and_names_its_suggestion() {
    for (suggestion, proof) in table() {
        if proof.starts_with('(') {
            continue;
        }
        let (file, test) = proof.split_once(' ').expect("a file and a test");
        let source = fs::read_to_string(root().join("testing/e2e/tests").join(file)).expect(file);
        let body = source.split_once(&format!("fn {test}")).expect(test).1;
        let body = body.split("\n}\n").next().unwrap_or_default();
        let last_word = suggestion.rsplit(' ').next().unwrap_or_default();
        assert!(body.contains(last_word), "{test} does not use {suggestion}");
    }
}

#[test]
fn suggestions_are_found_across_lines_and_not_in_comments() {
    let source = "/// `quorate init` --a\n\"run `quorate util \\\n  secret --b=1`, or add --c.\"";
    let expected = ["--b", "--c", "quorate util secret"].map(str::to_owned);
    assert_eq!(suggestions(&code(source)), expected.into());
}

//! Extracts the product's Rust code.
//!
//! Items with `#[cfg(test)]` are left out, and so are the files that they declare.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use anyhow::Result;
use regex::{Captures, Regex};

use quorate_programs::workspace::{has_ending, walk};

/// A comment or a literal. Either may contain brackets, or text that looks like an attribute.
const TOKEN: &str = concat!(
    r"(?s)//[^\n]*|/\*.*?\*/",
    r####"|\bb?r(?:".*?"|#".*?"#|##".*?"##|###".*?"###)"####,
    r#"|"(?:\\.|[^"\\])*"|'(?:\\.[^']*|[^'\\])'"#,
);
const TEST_ONLY: &str = r"#\[cfg\((?:all\()?test\b[^\]]*\]";
const MODULE: &str = r"mod (\w+);$";

/// Returns the code of each file below `src`, without tests, comments and the text of literals.
/// Lines keep their numbers.
pub(super) fn product_code(src: &Path) -> Result<BTreeMap<PathBuf, String>> {
    let token = Regex::new(TOKEN)?;
    let test_only = Regex::new(TEST_ONLY)?;
    let module = Regex::new(MODULE)?;
    let mut files = BTreeMap::new();
    let mut test_modules = Vec::new();
    for file in walk(src)?.into_iter().filter(|file| has_ending(file, &["rs"])) {
        let mut code = token.replace_all(&read_to_string(&file)?, placeholder).into_owned();
        while let Some(attribute) = test_only.find(&code).map(|found| found.range()) {
            let end = attribute.end + item_length(&code[attribute.end..]);
            if let Some(declaration) = module.captures(&code[attribute.end..end]) {
                test_modules.push(children_of(&file).join(&declaration[1]));
            }
            let line_breaks = "\n".repeat(code[attribute.start..end].matches('\n').count());
            code.replace_range(attribute.start..end, &line_breaks);
        }
        files.insert(file, code);
    }
    for module in test_modules {
        files.retain(|file, _| !file.with_extension("").starts_with(&module));
    }
    Ok(files)
}

/// Replaces a comment with its line breaks, and each line of a literal with one letter.
fn placeholder(token: &Captures) -> String {
    let breaks = token[0].matches('\n').count();
    if token[0].starts_with('/') { "\n".repeat(breaks) } else { "S\n".repeat(breaks) + "S" }
}

/// Returns the length in bytes of the item that `code` begins with.
fn item_length(code: &str) -> usize {
    let mut depth = 0_usize;
    for (index, character) in code.char_indices() {
        match character {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' if depth == 0 => return index,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 && matches!(character, ';' | '}') {
            return index + 1;
        }
    }
    code.len()
}

/// Returns the directory of the modules that a file declares.
fn children_of(file: &Path) -> PathBuf {
    let is_root = ["lib.rs", "main.rs", "mod.rs"].iter().any(|name| file.ends_with(name));
    if is_root { file.with_file_name("") } else { file.with_extension("") }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::product_code;

    #[test]
    fn comments_and_tests_are_left_out() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/tests")).unwrap();
        for (name, text) in [
            ("lib.rs", "//! Header.\n\nmod a; // one\n/* two\nlines */\n#[cfg(test)]\nmod b;\n"),
            ("a.rs", "#[cfg(test)]\nfn f() {\n'}';\n}\nconst A: &str = \"\n// text\n\";\n"),
            ("b.rs", "fn only_for_tests() {}\n"),
            ("a/c.rs", "fn g() {}\n#[cfg(all(test, unix))]\nmod tests {\nfn h() {}\n}\n"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let files = product_code(dir.path()).unwrap();
        let lines = files.values().flat_map(|code| code.lines());
        assert_eq!(lines.filter(|line| !line.trim().is_empty()).count(), 1 + 3 + 1);
    }
}

//! Checks that comments and Markdown wrap at 100 columns, as rustfmt wraps the code.
//!
//! Code blocks, tables and headings may be wider, and so may a line that cannot be broken because
//! it is a single word, link or code span.

use std::fs::read_to_string;
use std::path::Path;

use anyhow::Result;
use regex::Regex;

use quorate_programs::workspace::{has_ending, walk};

const MAX_COLUMNS: usize = 100;

/// The endings of files, and what precedes the prose on their lines.
const MARKERS: [(&[&str], &str); 4] = [
    (&["md"], "^"),
    (&["rs", "proto"], r"^\s*//[/!]?( |$)"),
    (&["js", "css"], r"^\s*(//|/?\*+)( |$)"),
    (&["sh", "bash", "py", "toml", "yaml", "yml"], r"^\s*#( |$)"),
];
/// Text that cannot be wrapped: a table row, a heading, or one word after the marker of a list.
const UNBREAKABLE: &str = r"^\s*(\|.*|#+ .*|([-*>] |\d+\. )?(`[^`]*`|\[.*\]\(\S*\)|\S)*)$";

/// Returns the lines of prose that are too wide.
pub(super) fn too_wide(root: &Path) -> Result<Vec<String>> {
    let (files, unbreakable) = (walk(root)?, Regex::new(UNBREAKABLE)?);
    let mut violations = Vec::new();
    for (endings, marker) in MARKERS {
        let marker = Regex::new(marker)?;
        for file in files.iter().filter(|file| has_ending(file, endings)) {
            let name = file.strip_prefix(root)?.display().to_string();
            let is_data = name.contains("testdata/") && has_ending(file, &["md", "yaml", "yml"]);
            if is_data || name.contains("/vendor/") {
                continue;
            }
            let mut in_code_block = false;
            for (index, line) in read_to_string(file)?.lines().enumerate() {
                let Some(text) = marker.find(line).map(|marker| &line[marker.end()..]) else {
                    continue;
                };
                in_code_block ^= text.trim_start().starts_with("```");
                let columns = line.chars().count();
                if columns > MAX_COLUMNS && !in_code_block && !unbreakable.is_match(text) {
                    violations.push(format!("{name}:{}: {columns} columns", index + 1));
                }
            }
        }
    }
    Ok(violations)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::too_wide;

    #[test]
    fn only_wide_prose_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let words = "word ".repeat(20);
        let markdown = format!(
            "{words}\n{words}x\n| {words} |\n# {words}\n```\n{words}x\n```\n- [{words}](a).\n- {words}"
        );
        for (name, text) in [
            ("a.md", markdown),
            ("b.rs", format!("f(\"{words}\");\n    /// {words}\n// `{words}`")),
            ("c.js", format!("/** {words} */")),
            ("d.sh", format!("echo {words}\n# {words}")),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let expected = [
            "a.md:2: 101 columns",
            "a.md:9: 102 columns",
            "b.rs:2: 108 columns",
            "c.js:1: 107 columns",
            "d.sh:2: 102 columns",
        ];
        assert_eq!(too_wide(dir.path()).unwrap(), expected);
    }
}

//! Checks that the files and sections cited in comments and documents exist.
//!
//! A cited path is relative to the directory of the citing file or to one of its parents, so
//! `testdata/…` may belong to a crate. A name without a directory, such as `log.md`, may refer to
//! any document.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use anyhow::Result;
use regex::Regex;

use quorate_programs::workspace::{has_ending, walk};

/// A path in the repository, or a document.
const CITATION: &str = concat!(
    r"(?:^|[^\w./-])",
    r"(?P<path>(?:docs|testdata|core|base|operations|server|tools|testing)/[\w./-]+[\w/]",
    r"|[\w./-]+\.md)\b",
);
/// A link from a document to another file.
const LINK: &str = r"\]\((?P<path>[^()#:]+)(?:#[^()]*)?\)";
/// A section of the most recently cited document.
const SECTION: &str = r"§(?P<number>[\d.]*\d)";

/// Returns the citations whose target does not exist.
pub(super) fn broken(root: &Path) -> Result<BTreeSet<String>> {
    let root = &root.canonicalize()?;
    let mut files = walk(root)?;
    files.retain(|file| has_ending(file, &["rs", "proto", "md"]));
    let documents = files.iter().filter(|file| has_ending(file, &["md"]));
    let checker = Checker {
        root,
        documents: documents.map(|file| (file.file_name(), file)).collect(),
        citation: Regex::new(CITATION)?,
        link: Regex::new(LINK)?,
        section: Regex::new(SECTION)?,
    };
    let mut broken = BTreeSet::new();
    for file in &files {
        let text = read_to_string(file)?;
        let name = file.strip_prefix(root).unwrap_or(file).display();
        for (at, line) in text.lines().enumerate() {
            for what in checker.missing(file, line)? {
                broken.insert(format!("{name}:{}: there is no {what}", at + 1));
            }
        }
    }
    Ok(broken)
}

struct Checker<'a> {
    root: &'a Path,
    documents: BTreeMap<Option<&'a OsStr>, &'a PathBuf>,
    citation: Regex,
    link: Regex,
    section: Regex,
}

impl Checker<'_> {
    /// The line's broken citations.
    fn missing(&self, file: &Path, line: &str) -> Result<Vec<String>> {
        let mut missing = Vec::new();
        let mut cited = line;
        if has_ending(file, &["md"]) {
            let links = self.link.captures_iter(line);
            let links = links.map(|link| link["path"].to_owned());
            missing.extend(links.filter(|path| !file.with_file_name(path).exists()));
        } else {
            cited = line.split_once("//").map_or("", |(_, comment)| comment);
        }
        while let Some(citation) = self.citation.captures(cited) {
            let path = &citation["path"];
            cited = &cited[citation.get_match().end()..];
            // An API version of Kubernetes.
            if path.starts_with("core/v1") {
                continue;
            }
            let Some(target) = self.resolve(file, path) else {
                missing.push(path.to_owned());
                continue;
            };
            let next = self.citation.find(cited);
            let next = next.map_or(cited.len(), |next| next.start());
            for section in self.section.captures_iter(&cited[..next]) {
                if !has_section(&read_to_string(&target)?, &section["number"]) {
                    missing.push(format!("{path} §{}", &section["number"]));
                }
            }
        }
        Ok(missing)
    }

    fn resolve(&self, file: &Path, path: &str) -> Option<PathBuf> {
        let above = file.ancestors().skip(1);
        let mut above = above.take_while(|dir| dir.starts_with(self.root));
        let found = above.find_map(|dir| {
            let found = dir.join(path).canonicalize().ok()?;
            found.starts_with(self.root).then_some(found)
        });
        let document = self.documents.get(&Some(path.as_ref()));
        found.or_else(|| document.map(|file| file.to_path_buf()))
    }
}

fn has_section(document: &str, section: &str) -> bool {
    let headings = document.lines().filter(|line| line.starts_with('#'));
    let mut numbers = headings.filter_map(|line| line.split_whitespace().nth(1));
    numbers.any(|number| number.trim_end_matches('.') == section)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::broken;

    #[test]
    fn citations_of_missing_files_and_sections_are_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        let write = |path: &str, text: &str| {
            let path = root.join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, text).expect("written");
        };
        write(
            "docs/a.md",
            "# A\n\n## 1. One\n\n### 1.2 Two\n\n[b](b.md) [c](../src/c.rs#x) docs/d.md\n",
        );
        // The slash is escaped because this file is checked, too.
        let code = "/\x2f docs/a.md §1 (one), §1.3; a.md §1.2, spec/a.md §1, testdata/xy.\n\"docs/none.md\"";
        write("src/c.rs", code);
        let expected = [
            "docs/a.md:7: there is no b.md",
            "docs/a.md:7: there is no docs/d.md",
            "src/c.rs:1: there is no docs/a.md §1.3",
            "src/c.rs:1: there is no spec/a.md",
            "src/c.rs:1: there is no testdata/xy",
        ];
        let broken = broken(root).expect("readable");
        assert_eq!(broken.into_iter().collect::<Vec<_>>(), expected);
    }
}

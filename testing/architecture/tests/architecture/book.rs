//! Checks that the users' book stays short enough to read.
//!
//! The users' book has the pages that `docs/SUMMARY.md` lists before the part for contributors.

use std::fs::read_to_string;

use anyhow::{Context, Result, ensure};
use regex::Regex;

use quorate_programs::workspace::root;

/// Counted as by `wc -w`, so code blocks and the bars of tables count, too.
const MAX_WORDS: usize = 55_000;

#[test]
fn the_users_book_stays_within_its_word_budget() -> Result<()> {
    let docs = root().join("docs");
    let summary = read_to_string(docs.join("SUMMARY.md"))?;
    let (users_part, _) = summary
        .split_once("\n# For contributors\n")
        .context("SUMMARY.md has no part for contributors")?;
    let mut pages = Vec::new();
    for link in Regex::new(r"\]\((?P<page>[^()]+)\)")?.captures_iter(users_part) {
        let page = link["page"].to_owned();
        let text = read_to_string(docs.join(&page)).with_context(|| page.clone())?;
        pages.push((text.split_whitespace().count(), page));
    }
    let words: usize = pages.iter().map(|(words, _)| words).sum();
    println!("{words} words in {} pages", pages.len());
    ensure!(words > 0, "SUMMARY.md lists no pages for users");
    pages.sort_unstable_by(|left, right| right.cmp(left));
    pages.truncate(10);
    ensure!(
        words <= MAX_WORDS,
        "the users' book has {words} words, but may have {MAX_WORDS}. Its longest pages: {pages:?}"
    );
    Ok(())
}

//! The results of `cargo xtask evidence`, and the parts of the documentation that show them.
//!
//! A page marks a block with `<!-- evidence NAME -->` and `<!-- end -->`. The block is
//! `templates/NAME.txt` with its placeholders filled in ([`template`]). After a change of a
//! template, `UPDATE=1 cargo test pages_show` rewrites the pages.

mod plot;
mod results;
mod template;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use quorate_programs::workspace::root;

pub use self::results::{FILE, Figures, Outcome, Results, Source, Status, medians};

const PAGES: [&str; 3] = ["README.md", "docs/performance.md", "docs/reliability.md"];
const BLOCK_START: &str = "<!-- evidence ";
const BLOCK_END: &str = "<!-- end -->";

/// Rewrites the generated blocks of all pages, and the plot.
///
/// # Errors
/// If a file cannot be read or written, or a template names a figure that its step did not report.
pub fn update_pages(results: &Results) -> Result<()> {
    for (path, text) in render_files(results)? {
        fs::write(path, text)?;
    }
    Ok(())
}

/// Returns the paths and the contents of all files that show results.
fn render_files(results: &Results) -> Result<Vec<(PathBuf, String)>> {
    let mut files = Vec::new();
    for page in PAGES {
        let path = root().join(page);
        let text = render_page(&fs::read_to_string(&path)?, results).context(page)?;
        files.push((path, text));
    }
    files.push((root().join("docs/kubernetes.svg"), plot::kubernetes(results)));
    Ok(files)
}

fn render_page(page: &str, results: &Results) -> Result<String> {
    let mut parts = page.split(BLOCK_START);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once(" -->").context("a block has no name")?;
        let (_, rest) = rest.split_once(BLOCK_END).with_context(|| format!("{name} has no end"))?;
        let path = root().join(format!("testing/evidence/templates/{name}.txt"));
        let template = fs::read_to_string(path).with_context(|| format!("no template {name}"))?;
        let block = template::fill(&template, results).with_context(|| name.to_owned())?;
        text += &format!("{BLOCK_START}{name} -->\n\n{block}\n{BLOCK_END}{rest}");
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_show_the_results_file() {
        let results = Results::load().unwrap().expect("the results are committed");
        if std::env::var_os("UPDATE").is_some() {
            update_pages(&results).unwrap();
        }
        for (path, text) in render_files(&results).unwrap() {
            let is_current = fs::read_to_string(&path).is_ok_and(|current| current == text);
            assert!(is_current, "{} differs from the results; UPDATE=1 mends it", path.display());
        }
    }
}

//! Reads the upgrade steps for removed names.
//!
//! Only a row of a table with [`TABLE_HEADER`] counts. Other steps also mention the names that
//! users must switch to, and must not excuse a later removal of those.

use super::markdown::{cells, spans, tables};
use super::name::{Kind, Name};

pub(super) const TABLE_HEADER: &str = "| removed | upgrade step |";

/// The names in the first column of the rows that have a step.
pub(super) struct Removals(Vec<String>);

impl Removals {
    pub(super) fn parse(changelog: &str) -> Self {
        let mut names = Vec::new();
        for table in tables(changelog) {
            if table.header != cells(TABLE_HEADER) {
                continue;
            }
            for row in table.rows {
                if let [removed, step] = row[..]
                    && !step.is_empty()
                {
                    names.extend(spans(removed).map(str::to_owned));
                }
            }
        }
        Self(names)
    }

    /// Whether a step names it, or its owner: the command of a flag, the message of a field, the
    /// service of a method. A final `*` matches any rest.
    pub(super) fn cover(&self, name: &Name) -> bool {
        self.0.iter().any(|removed| {
            if let Some(prefix) = removed.strip_suffix('*') {
                return name.text.starts_with(prefix);
            }
            if let Some(rest) = name.text.strip_prefix(removed) {
                return rest.is_empty() || rest.starts_with([' ', '.', '/', '{']);
            }
            // The docs have shown this flag without its command.
            name.kind == Kind::Flag && removed.rsplit(' ').next() == Some(&name.text)
        })
    }
}

#[test]
fn a_step_covers_only_the_names_that_it_removes() {
    let removals = Removals::parse(&format!(
        "**Upgrade:** add `--yes`.\n\n{TABLE_HEADER}\n|---|---|\n\
         | `quorate rescue --from`, `quoratectl top` | Use `--lost`. |\n\
         | `quoratectl du` | |\n"
    ));
    let covers = |line| removals.cover(&Name::parse(line));
    for line in ["flag quorate rescue --from", "flag --from", "flag quoratectl top --once"] {
        assert!(covers(line), "{line}");
    }
    for line in [
        "flag quorate migrate --from",
        "flag quorate rescue --from-key",
        "flag --lost",
        "flag --yes",
        "command quorate rescue",
        "command quoratectl du",
    ] {
        assert!(!covers(line), "{line}");
    }
}

//! Checks that no name of the user docs disappears without an upgrade step.
//!
//! `testdata/documented-names.txt` lists each name that the docs have shown since the first
//! release, and only grows: `UPDATE=1 cargo test --test all names::` adds the new ones.
//!
//! The docs must still show each listed name, and the product must still have it, unless the
//! changelog has its upgrade step.

mod changelog;
mod commands;
mod docs;
mod markdown;
mod name;
mod product;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use quorate_programs::released::DOCS_VARIABLE;
use quorate_programs::workspace::root;

use self::changelog::Removals;
use self::docs::Docs;
use self::name::{Kind, Name};
use self::product::Product;

const LIST: &str = "testdata/documented-names.txt";
/// What the docs show of other programs, and looks like a name of ours.
const FOREIGN: &str = "testdata/foreign-names.txt";

static PRODUCT: LazyLock<Product> = LazyLock::new(Product::new);

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn parse_list(text: &str) -> BTreeSet<Name> {
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(Name::parse).collect()
}

fn shown_names(docs: &Docs) -> BTreeSet<Name> {
    &docs.names(&PRODUCT.commands) - &parse_list(&read(FOREIGN))
}

/// Describes each listed name that has disappeared without an upgrade step.
fn broken_promises(
    listed: &BTreeSet<Name>,
    shown: &BTreeSet<Name>,
    removals: &Removals,
) -> Vec<String> {
    // An example may become a sentence, which does not say to which command a flag belongs.
    let shown_flags: BTreeSet<_> = shown.iter().filter_map(Name::flag).collect();
    let mut problems = Vec::new();
    for name in listed.iter().filter(|name| !removals.cover(name)) {
        let is_shown =
            shown.contains(name) || name.flag().is_some_and(|flag| shown_flags.contains(flag));
        if !PRODUCT.has(name) {
            problems.push(format!("the product lacks: {name}"));
        } else if !is_shown {
            problems.push(format!("the docs no longer show: {name}"));
        }
    }
    problems
}

fn add_to_list(names: &[&Name]) {
    let text = read(LIST);
    let comments = text.lines().filter(|line| line.starts_with('#')).map(str::to_owned);
    let mut listed = parse_list(&text);
    listed.extend(names.iter().copied().cloned());
    let lines: Vec<_> = comments.chain(listed.iter().map(Name::to_string)).collect();
    // Other tests read the file meanwhile.
    let temporary = root().join(format!("{LIST}.new"));
    fs::write(&temporary, lines.join("\n") + "\n").expect("it is writable");
    fs::rename(temporary, root().join(LIST)).expect("it is writable");
}

fn lines(names: &[&Name]) -> String {
    names.iter().map(|name| format!("{name}\n")).collect()
}

/// The nightly tests also run this with the docs of the last release.
#[test]
fn the_list_has_every_documented_name() {
    let tree = root().join(std::env::var_os(DOCS_VARIABLE).unwrap_or_default());
    let shown = shown_names(&Docs::read(&tree));
    let listed = parse_list(&read(LIST));
    let removals = Removals::parse(&read("CHANGELOG.md"));
    let new_names: Vec<_> = shown.difference(&listed).collect();
    let is_unknown = |name: &&Name| !PRODUCT.has(name) && !removals.cover(name);
    let unknown: Vec<_> = new_names.iter().copied().filter(is_unknown).collect();
    assert!(
        unknown.is_empty(),
        "the docs show names that the product lacks. Correct the page, or add those of other \
         programs to {FOREIGN}:\n{}",
        lines(&unknown)
    );
    if std::env::var_os("UPDATE").is_some() {
        add_to_list(&new_names);
        return;
    }
    // A flag that has been removed cannot be assigned to its command any more.
    let missing: Vec<_> = new_names.into_iter().filter(|name| !removals.cover(name)).collect();
    assert!(
        missing.is_empty(),
        "run UPDATE=1 cargo test --test all names::, then commit {LIST}. It lacks:\n{}",
        lines(&missing)
    );
}

#[test]
fn no_documented_name_disappears_without_an_upgrade_step() {
    let listed = parse_list(&read(LIST));
    let shown = shown_names(&Docs::read(root()));
    let problems = broken_promises(&listed, &shown, &Removals::parse(&read("CHANGELOG.md")));
    assert!(
        problems.is_empty(),
        "bring these names back. If users gain from a removal, add a row to a table `{}` in \
         CHANGELOG.md instead:\n{}",
        changelog::TABLE_HEADER,
        problems.join("\n")
    );
}

/// A listed name of this kind, and the text without which the docs do not show it.
fn sample(kind: Kind) -> (&'static str, &'static str) {
    match kind {
        Kind::Alert => ("QuorateAuditLinesLost", "QuorateAuditLinesLost"),
        Kind::ChartValue => ("backup.restoreIfEmpty", "restoreIfEmpty"),
        Kind::Command => ("quorate util move-aside", "move-aside"),
        Kind::ExitCode => ("quorate exit 3", "Exit code 3"),
        Kind::Field => ("etcdserverpb.RangeRequest.count_only", "count_only"),
        Kind::Flag => ("quoratectl undo --keep-newer", "--keep-newer"),
        Kind::Metric => ("quorate_raft_term", "quorate_raft_term"),
        Kind::Route => ("/v2/machines GET", "/v2/machines"),
        Kind::Rpc => ("etcdserverpb.KV/DeleteRange", "DeleteRange"),
        Kind::Setting => ("client-transport-security", "client-transport-security"),
        Kind::Variable => ("ETCD_LOCK_REV", "ETCD_LOCK_REV"),
    }
}

fn changelog_with_steps(names: &BTreeSet<Name>) -> Removals {
    let rows = names.iter().map(|name| format!("| `{}` | Do without it. |\n", name.text));
    let rows: String = rows.collect();
    Removals::parse(&format!("{}\n|---|---|\n{rows}", changelog::TABLE_HEADER))
}

#[test]
fn a_name_of_each_kind_is_missed_in_the_docs_until_it_has_an_upgrade_step() {
    let listed: BTreeSet<_> = Kind::ALL.map(|kind| Name::new(kind, sample(kind).0)).into();
    let no_steps = Removals::parse("");
    let mut docs = Docs::read(root());
    assert!(broken_promises(&listed, &shown_names(&docs), &no_steps).is_empty());

    for text in docs.files.values_mut() {
        for kind in Kind::ALL {
            *text = text.replace(sample(kind).1, "other");
        }
    }
    let shown = shown_names(&docs);
    let expected = listed.iter().map(|name| format!("the docs no longer show: {name}"));
    assert_eq!(broken_promises(&listed, &shown, &no_steps), expected.collect::<Vec<_>>());
    assert!(broken_promises(&listed, &shown, &changelog_with_steps(&listed)).is_empty());
}

#[test]
fn a_name_of_each_kind_is_missed_in_the_product_until_it_has_an_upgrade_step() {
    let mut listed: BTreeSet<_> =
        Kind::ALL.map(|kind| Name::new(kind, format!("{}7", sample(kind).0))).into();
    // Another command has this flag, and another JSON document has this field.
    listed.insert(Name::new(Kind::Flag, "quoratectl get --keep-newer"));
    listed.insert(Name::new(Kind::Field, "audit.modifiedIndex"));
    let expected = listed.iter().map(|name| format!("the product lacks: {name}"));
    let problems = broken_promises(&listed, &listed, &Removals::parse(""));
    assert_eq!(problems, expected.collect::<Vec<_>>());
    assert!(broken_promises(&listed, &listed, &changelog_with_steps(&listed)).is_empty());
}

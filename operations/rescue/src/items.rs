//! A list of changes in a plan, summarized as totals by prefix and a few examples.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use quorate_store::Key;
use serde_json::{Value, json};

/// The number of prefixes that get totals of their own.
const MAX_PREFIXES: usize = 8;
/// The number of path segments in the longest prefix.
const MAX_DEPTH: usize = 8;
/// The number of examples of each kind of subject.
const MAX_EXAMPLES: usize = 5;

/// Keys, users and other parts of a state that a plan lists for the same reason.
#[derive(Clone, Debug)]
pub struct Items {
    /// What the new cluster does with them.
    pub category: Category,
    /// The first line of the list, which gives the reason.
    pub heading: String,
    /// How each one differs in the new cluster.
    pub changes: BTreeMap<Subject, ItemChange>,
}

/// What a new cluster does with some writes. A plan lists them in this order.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Category {
    /// The replaced cluster has them, and the new one does not.
    Lost,
    /// The chosen data has them, but an option omits them.
    LeftOut,
    /// They belong to a timeline that the new cluster neither continues nor replaces.
    NotIncluded,
    /// The new cluster has them, which its clients may not expect.
    Kept,
}

/// A part of a state.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Subject {
    /// A key with its value, and its lease or TTL.
    Key(Key),
    /// The v2 directory with this path.
    Directory(Key),
    /// The user with this name.
    User(String),
    /// The role with this name.
    Role(String),
    /// Whether clients must log in. It is added if they must only in the new cluster.
    Authentication,
    /// The lease with this id.
    Lease(i64),
    /// The description of a logged command whose effect is unknown.
    Command(String),
}

/// The variant of a [`Subject`].
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum SubjectKind {
    Key,
    Directory,
    User,
    Role,
    Authentication,
    Lease,
    Command,
}

/// How a subject differs in the new cluster.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum ItemChange {
    /// The new cluster lacks it.
    Deleted,
    /// It has other contents.
    Changed,
    /// The user has another password, and perhaps other roles.
    Password,
    /// Only the new cluster has it.
    Added,
    /// It was not compared: the list's heading says all that is known.
    Listed,
}

/// The number of subjects with each change.
#[derive(Clone, Debug, Default)]
struct Counts(BTreeMap<ItemChange, usize>);

/// One line of a list's totals.
struct Total<'a> {
    kind: SubjectKind,
    /// Empty for other subjects than keys, and for the keys that no other total has.
    prefix: &'a [u8],
    counts: Counts,
}

impl Items {
    pub(crate) fn new(category: Category, heading: impl Into<String>) -> Self {
        Self { category, heading: heading.into(), changes: BTreeMap::new() }
    }

    pub(crate) fn lost(reason: impl fmt::Display) -> Self {
        Self::new(Category::Lost, format!("LOST, because {reason}"))
    }

    pub(crate) fn list(&mut self, subject: Subject) {
        self.changes.insert(subject, ItemChange::Listed);
    }

    pub(crate) fn list_key(&mut self, key: &[u8]) {
        self.list(Subject::Key(key.into()));
    }

    /// Whether there is nothing to print.
    pub(crate) fn is_empty(&self) -> bool {
        self.subjects().next().is_none() && self.describe_authentication().is_none()
    }

    /// The heading, the totals, and the examples or all subjects.
    pub(crate) fn describe(&self, is_verbose: bool) -> Vec<String> {
        let mut lines = vec![format!("{}:", self.heading)];
        let totals = self.totals();
        let has_prefixes = totals.iter().any(|total| !total.prefix.is_empty());
        for Total { kind, prefix, counts } in totals {
            let label = if !prefix.is_empty() {
                format!("keys under \"{}\"", prefix.escape_ascii())
            } else if kind == SubjectKind::Key && has_prefixes {
                "other keys".to_owned()
            } else {
                kind.plural()
            };
            lines.push(format!("  {label}: {}", counts.describe(self.category)));
        }
        lines.extend(self.describe_authentication().map(|line| format!("  {line}")));
        let examples = self.examples(is_verbose);
        if examples.len() < self.subjects().count() {
            lines.push("  For example (--verbose lists all):".to_owned());
        } else if !examples.is_empty() {
            lines.push("  In detail:".to_owned());
        }
        for (subject, change) in examples {
            lines.push(match change.describe(self.category) {
                Some(change) => format!("    {subject}: {change}"),
                None => format!("    {subject}"),
            });
        }
        lines
    }

    /// The fields are documented in docs/rescue.md.
    pub(crate) fn json(&self, is_verbose: bool) -> Value {
        let totals = self.totals().into_iter().map(|Total { kind, prefix, counts }| {
            let prefix = prefix.escape_ascii().to_string();
            let mut total = json!({"type": kind.noun(), "prefix": prefix});
            for change in ItemChange::ALL {
                total[change.code()] = counts.0.get(&change).copied().unwrap_or(0).into();
            }
            total
        });
        let examples = self.examples(is_verbose).into_iter().map(|(subject, change)| {
            json!({"type": subject.kind().noun(), "name": subject.name(), "change": change.code()})
        });
        json!({
            "category": self.category.code(),
            "description": self.heading,
            "authentication": self.describe_authentication(),
            "totals": totals.collect::<Vec<_>>(),
            "examples": examples.collect::<Vec<_>>(),
        })
    }

    /// All except [`Subject::Authentication`], which has a sentence instead of a total.
    fn subjects(&self) -> impl Iterator<Item = (&Subject, ItemChange)> {
        let changes = self.changes.iter().map(|(subject, change)| (subject, *change));
        changes.filter(|(subject, _)| **subject != Subject::Authentication)
    }

    fn describe_authentication(&self) -> Option<&'static str> {
        if self.category != Category::Lost {
            return None;
        }
        Some(match self.changes.get(&Subject::Authentication)? {
            ItemChange::Deleted => "authentication will be disabled",
            ItemChange::Added => "authentication will be enabled",
            ItemChange::Changed | ItemChange::Password | ItemChange::Listed => {
                "v2's guest access will change"
            }
        })
    }

    /// The keys by prefix, and then each other kind of subject.
    fn totals(&self) -> Vec<Total<'_>> {
        let mut keys = Vec::new();
        let mut others = BTreeMap::<SubjectKind, Counts>::new();
        for (subject, change) in self.subjects() {
            if let Subject::Key(key) = subject {
                keys.push((&key[..], change));
            } else {
                others.entry(subject.kind()).or_default().add(change);
            }
        }
        let mut totals = totals_by_prefix(&keys);
        totals.extend(others.into_iter().map(|(kind, counts)| Total { kind, prefix: b"", counts }));
        totals
    }

    /// The first subjects of each kind, or all of them.
    fn examples(&self, is_verbose: bool) -> Vec<(&Subject, ItemChange)> {
        let mut counts = BTreeMap::<SubjectKind, usize>::new();
        let mut examples = Vec::new();
        for (subject, change) in self.subjects() {
            let count = counts.entry(subject.kind()).or_default();
            *count += 1;
            // The ids of leases mean little to an operator.
            let is_example = *count <= MAX_EXAMPLES && !matches!(subject, Subject::Lease(_));
            if is_verbose || is_example {
                examples.push((subject, change));
            }
        }
        examples
    }
}

/// Uses the shortest prefixes that tell the keys apart, unless most keys would then be left over.
fn totals_by_prefix<'a>(keys: &[(&'a [u8], ItemChange)]) -> Vec<Total<'a>> {
    let mut totals = totals_at_depth(keys, 1);
    for depth in 2..=MAX_DEPTH {
        if totals.iter().filter(|total| !total.prefix.is_empty()).count() > 1 {
            break;
        }
        let finer = totals_at_depth(keys, depth);
        let left_over = finer.iter().find(|total| total.prefix.is_empty());
        if left_over.is_some_and(|total| 2 * total.counts.sum() > keys.len()) {
            break;
        }
        totals = finer;
    }
    totals
}

/// The largest groups of keys with the same first `depth` segments, and then the rest.
fn totals_at_depth<'a>(keys: &[(&'a [u8], ItemChange)], depth: usize) -> Vec<Total<'a>> {
    let mut groups = BTreeMap::<&[u8], Counts>::new();
    for (key, change) in keys {
        groups.entry(prefix(key, depth)).or_default().add(*change);
    }
    let mut rest = groups.remove(&b""[..]).unwrap_or_default();
    let mut totals: Vec<_> = groups
        .into_iter()
        .map(|(prefix, counts)| Total { kind: SubjectKind::Key, prefix, counts })
        .collect();
    totals.sort_by_key(|total| Reverse(total.counts.sum()));
    for total in totals.drain(totals.len().min(MAX_PREFIXES)..) {
        for (change, count) in total.counts.0 {
            *rest.0.entry(change).or_default() += count;
        }
    }
    if rest.sum() > 0 {
        totals.push(Total { kind: SubjectKind::Key, prefix: b"", counts: rest });
    }
    totals
}

/// Up to `depth` segments of a key, with their slashes. The part after its last slash is no
/// segment.
fn prefix(key: &[u8], depth: usize) -> &[u8] {
    let slashes = (1..key.len()).filter(|position| key[*position] == b'/');
    slashes.take(depth).last().map_or(b"", |position| &key[..=position])
}

impl Counts {
    fn add(&mut self, change: ItemChange) {
        *self.0.entry(change).or_default() += 1;
    }

    fn sum(&self) -> usize {
        self.0.values().sum()
    }

    fn describe(&self, category: Category) -> String {
        let parts = self.0.iter().map(|(change, count)| match change.describe(category) {
            Some(change) => format!("{count} {change}"),
            None => count.to_string(),
        });
        parts.collect::<Vec<_>>().join(", ")
    }
}

impl Category {
    fn code(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::LeftOut => "left_out",
            Self::NotIncluded => "not_included",
            Self::Kept => "kept",
        }
    }
}

impl ItemChange {
    const ALL: [Self; 5] =
        [Self::Deleted, Self::Changed, Self::Password, Self::Added, Self::Listed];

    /// Only a loss changes what clients see, so the headings of other lists say enough.
    fn describe(self, category: Category) -> Option<&'static str> {
        if category != Category::Lost {
            return None;
        }
        match self {
            Self::Deleted => Some("deleted"),
            Self::Changed => Some("changed back"),
            Self::Password => Some("with another password"),
            Self::Added => Some("brought back"),
            Self::Listed => None,
        }
    }

    fn code(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::Changed => "changed",
            Self::Password => "password_changed",
            Self::Added => "added",
            Self::Listed => "listed",
        }
    }
}

impl SubjectKind {
    fn noun(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Directory => "directory",
            Self::User => "user",
            Self::Role => "role",
            Self::Authentication => "authentication",
            Self::Lease => "lease",
            Self::Command => "command",
        }
    }

    fn plural(self) -> String {
        if self == Self::Directory { "directories".to_owned() } else { format!("{}s", self.noun()) }
    }
}

impl Subject {
    fn kind(&self) -> SubjectKind {
        match self {
            Self::Key(_) => SubjectKind::Key,
            Self::Directory(_) => SubjectKind::Directory,
            Self::User(_) => SubjectKind::User,
            Self::Role(_) => SubjectKind::Role,
            Self::Authentication => SubjectKind::Authentication,
            Self::Lease(_) => SubjectKind::Lease,
            Self::Command(_) => SubjectKind::Command,
        }
    }

    fn name(&self) -> String {
        match self {
            Self::Key(key) | Self::Directory(key) => key.escape_ascii().to_string(),
            Self::User(name) | Self::Role(name) | Self::Command(name) => name.clone(),
            Self::Authentication => String::new(),
            Self::Lease(id) => format!("{id:x}"),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind().noun();
        match self {
            Self::Key(_) | Self::Directory(_) => write!(out, "{kind} \"{}\"", self.name()),
            Self::User(name) | Self::Role(name) => write!(out, "{kind} {name:?}"),
            Self::Authentication => out.write_str(kind),
            Self::Lease(id) => write!(out, "{kind} {id:x}"),
            Self::Command(description) => out.write_str(description),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(keys: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut items = Items::new(Category::Kept, "");
        keys.into_iter().for_each(|key| items.list_key(key.as_bytes()));
        let lines = items.describe(false).into_iter().skip(1);
        lines.take(items.totals().len()).map(|line| line.trim().to_owned()).collect()
    }

    #[test]
    fn totals_use_the_shortest_prefixes_that_tell_keys_apart() {
        let keys = ["/registry/pods/a/1", "/registry/pods/b/1", "/registry/jobs/a/1", "compact"];
        let expected = [r#"keys under "/registry/pods/": 2"#, r#"keys under "/registry/jobs/": 1"#];
        assert_eq!(totals(keys.map(String::from)), [expected[0], expected[1], "other keys: 1"]);
        assert_eq!(totals(["a", "/b"].map(String::from)), ["keys: 2"]);
    }

    #[test]
    fn many_small_folders_count_for_their_parent() {
        let carts = (0..100).map(|number| format!("/shop/carts/{number}/total"));
        assert_eq!(totals(carts), [r#"keys under "/shop/carts/": 100"#]);
    }

    #[test]
    fn the_smallest_prefixes_share_one_total() {
        let lines = totals((0..MAX_PREFIXES + 3).map(|number| format!("/{number}/key")));
        assert_eq!(lines[MAX_PREFIXES..], ["other keys: 3"]);
    }
}

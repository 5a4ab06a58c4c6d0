//! Reads YAML and JSON files as etcd and Kubernetes do.
//!
//! The library parses the syntax, and accepts the indentation that Go's parser accepts. Scalars
//! stay as they are written, so that a name such as `1.10` does not become a number.
//!
//! Source: experiments with etcd 3.4.23. The last value of a key wins, even if a merge key (`<<`)
//! brings it. In a list of merged mappings, the first one wins.

use std::collections::BTreeMap;
use std::rc::Rc;

use granit_parser::{Event, Parser, ScanError, StrInput};

/// The limit for the [`Node::size`] of all aliases. It bounds the work of those who walk the nodes,
/// and the depth that a chain of aliases can reach.
const MAX_ALIAS_BYTES: usize = 1 << 20;
/// What each node counts, in addition to its text.
const NODE_BYTES: usize = 32;

/// The content of a file.
#[derive(Debug, Default)]
pub struct Yaml {
    /// The documents that are not empty.
    pub documents: Vec<Node>,
    /// The keys whose value is replaced further down in the same mapping.
    pub replaced_keys: Vec<String>,
}

/// A value. Aliases share the memory of their anchor.
#[derive(Clone, Debug)]
pub enum Node {
    /// No value, `~` or `null`.
    Null,
    /// A string, a number or a boolean.
    Scalar(Rc<str>),
    /// A sequence.
    List(Rc<[Node]>),
    /// Unique keys, with merge keys resolved.
    Mapping(Rc<[Entry]>),
}

/// A key of a mapping, and its value.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The key as it is written.
    pub key: Rc<str>,
    /// Its last value.
    pub value: Node,
    is_merged: bool,
}

/// Why a file is not valid.
#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    /// The text has the position.
    #[error(transparent)]
    Syntax(#[from] ScanError),
    /// A key or a value is in another encoding.
    #[error("line {0} is not valid UTF-8: save the file as UTF-8")]
    Encoding(usize),
    /// A key is empty, a list or a mapping.
    #[error("the file has a key that is not a string, in line {0}")]
    Key(usize),
    /// `<<` has another value.
    #[error("the merge key << in line {0} needs a mapping, or a list of mappings")]
    Merge(usize),
    /// An alias is inside its own anchor.
    #[error("the alias in line {0} refers to a value that contains it")]
    Cycle(usize),
    /// Aliases repeat too much, usually because they are nested.
    #[error("the aliases up to line {0} expand to more than 1 MiB: use fewer of them")]
    Expansion(usize),
}

impl Yaml {
    /// Parses a file in UTF-8, or in UTF-16 with a byte order mark.
    ///
    /// # Errors
    /// [`YamlError`].
    pub fn parse(bytes: &[u8]) -> Result<Self, YamlError> {
        let (text, ..) = encoding_rs::UTF_8.decode(bytes);
        let mut loader = Loader {
            parser: Parser::new_from_str(&text),
            line: 0,
            anchors: BTreeMap::new(),
            alias_bytes: 0,
            replaced_keys: Vec::new(),
        };
        let mut documents = loader.nodes()?;
        documents.retain(|document| !matches!(document, Node::Null));
        Ok(Self { documents, replaced_keys: loader.replaced_keys })
    }
}

impl Node {
    /// The value of a key, if this is a mapping.
    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|entry| *entry.key == *key).map(|entry| &entry.value)
    }

    /// Empty unless this is a mapping.
    pub fn entries(&self) -> &[Entry] {
        if let Self::Mapping(entries) = self { entries } else { &[] }
    }

    /// Empty unless this is a list.
    pub fn items(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { &[] }
    }

    /// The text, if this is a scalar.
    pub fn text(&self) -> Option<&str> {
        if let Self::Scalar(text) = self { Some(text) } else { None }
    }

    /// The approximate bytes of a copy in which all aliases are expanded.
    fn size(&self) -> usize {
        let mut bytes = NODE_BYTES + self.text().map_or(0, str::len);
        for item in self.items() {
            bytes += item.size();
        }
        for entry in self.entries() {
            bytes += entry.key.len() + entry.value.size();
        }
        bytes
    }
}

/// Builds nodes from the parser's events. The parser limits the depth.
struct Loader<'text> {
    parser: Parser<'text, StrInput<'text>>,
    /// The line of the last event.
    line: usize,
    anchors: BTreeMap<usize, Node>,
    alias_bytes: usize,
    replaced_keys: Vec<String>,
}

impl Loader<'_> {
    /// The next node; `None` at the end of a list, a mapping or the file.
    fn node(&mut self) -> Result<Option<Node>, YamlError> {
        while let Some((event, span)) = self.parser.next().transpose()? {
            self.line = span.start.line();
            let (anchor_id, node) = match event {
                Event::Scalar { value, style, anchor_id, tag, .. } => {
                    (anchor_id, self.scalar(&value, style.is_plain() && tag.is_none())?)
                }
                Event::SequenceStart { anchor_id, .. } => {
                    (anchor_id, Node::List(self.nodes()?.into()))
                }
                Event::MappingStart { anchor_id, .. } => (anchor_id, self.mapping()?),
                Event::Alias { anchor_id, .. } => return self.alias(anchor_id).map(Some),
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => break,
                _ => continue,
            };
            self.anchors.insert(anchor_id, node.clone());
            return Ok(Some(node));
        }
        Ok(None)
    }

    fn nodes(&mut self) -> Result<Vec<Node>, YamlError> {
        std::iter::from_fn(|| self.node().transpose()).collect()
    }

    fn alias(&mut self, anchor_id: usize) -> Result<Node, YamlError> {
        let node = self.anchors.get(&anchor_id).ok_or(YamlError::Cycle(self.line))?;
        self.alias_bytes += node.size();
        if self.alias_bytes > MAX_ALIAS_BYTES {
            return Err(YamlError::Expansion(self.line));
        }
        Ok(node.clone())
    }

    /// Only a scalar without quotes and tag can be null: `"null"` is a string.
    fn scalar(&self, text: &str, may_be_null: bool) -> Result<Node, YamlError> {
        match text {
            "" | "~" | "null" | "Null" | "NULL" if may_be_null => Ok(Node::Null),
            _ if text.contains(char::REPLACEMENT_CHARACTER) => Err(YamlError::Encoding(self.line)),
            _ => Ok(Node::Scalar(text.into())),
        }
    }

    fn mapping(&mut self) -> Result<Node, YamlError> {
        let mut entries = Vec::new();
        while let Some(key) = self.node()? {
            let line = self.line;
            let Node::Scalar(key) = key else { return Err(YamlError::Key(line)) };
            let value = self.node()?.unwrap_or(Node::Null);
            if &*key != "<<" {
                self.insert(&mut entries, Entry { key, value, is_merged: false });
                continue;
            }
            let sources = match &value {
                Node::List(items) => &items[..],
                single => std::slice::from_ref(single),
            };
            for source in sources.iter().rev() {
                let Node::Mapping(merged) = source else { return Err(YamlError::Merge(line)) };
                for entry in merged.iter() {
                    self.insert(&mut entries, Entry { is_merged: true, ..entry.clone() });
                }
            }
        }
        Ok(Node::Mapping(entries.into()))
    }

    fn insert(&mut self, entries: &mut Vec<Entry>, entry: Entry) {
        if let Some(position) = entries.iter().position(|old| old.key == entry.key) {
            let old = entries.remove(position);
            // Merged values are meant to be replaced, and so are the empty keys of a template.
            if !old.is_merged && !matches!(old.value, Node::Null) {
                self.replaced_keys.push(old.key.to_string());
            }
        }
        entries.push(entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_value_that_etcd_reads() {
        for (text, name, is_reported) in [
            ("name: 1.10", "1.10", false),
            ("name: a\nname: b", "b", true),
            ("name:\nname: b", "b", false),
            ("<<: {name: merged}\nname: own", "own", false),
            ("name: own\n<<: {name: merged}", "merged", true),
            ("<<: [{name: first}, {name: second}]", "first", false),
            ("a: &a {name: deep}\nb: &b {<<: *a}\n<<: *b", "deep", false),
            ("a: &x old\nb: &x new\nname: *x", "new", false),
            ("name: !!str null", "null", false),
            ("name:\ta\t\n", "a", false),
            ("name: 'a,\nb'", "a, b", false),
            ("name: |-\n  a", "a", false),
            ("list: [\n# item\n]\nname: a", "a", false),
            ("---\nname: a\n---\n# end", "a", false),
        ] {
            let yaml = Yaml::parse(text.as_bytes()).expect(text);
            let [document] = &yaml.documents[..] else { panic!("{text}: {yaml:?}") };
            assert_eq!(document.get("name").and_then(Node::text), Some(name), "{text}");
            assert_eq!(yaml.replaced_keys == ["name"], is_reported, "{text}");
        }
    }

    #[test]
    fn aliases_expand_only_up_to_a_limit() {
        let long_text = "x".repeat(10_000);
        for (first, next) in [
            ("x", "[*a, *a]"),
            ("x", "[*a]"),
            ("{k: v}", "{<<: *a, k: *a}"),
            (long_text.as_str(), "[*a]"),
        ] {
            let mut text = format!("- &a0 {first}\n");
            for index in 1..1000 {
                let value = next.replace("*a", &format!("*a{}", index - 1));
                text += &format!("- &a{index} {value}\n");
                if index == 5 {
                    Yaml::parse(text.as_bytes()).expect(next);
                }
            }
            assert!(matches!(Yaml::parse(text.as_bytes()), Err(YamlError::Expansion(_))), "{next}");
        }
    }

    #[test]
    fn nothing_is_dropped_or_garbled() {
        let too_deep = "[".repeat(10_000);
        for (bytes, part) in [
            (&b"a: 1\nname: \"a\" b"[..], "line 2"),
            (b"a: 1\n\0name: a", "line 2"),
            (b"{\"a\": 1}\nname: a", "line 2"),
            (b"# caf\xe9\nname: caf\xe9", "line 2 is not valid UTF-8"),
            (b"<<:\nname: a", "<< in line 1"),
            (b"<<: [a]", "<< in line 1"),
            (b"a: &a {<<: *a}", "alias in line 1"),
            (b"a: &a 1\nb: &a [*a]", "alias in line 2"),
            (too_deep.as_bytes(), "line 1"),
        ] {
            let error = Yaml::parse(bytes).expect_err(part).to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}

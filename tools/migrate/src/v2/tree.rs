//! Lists the v2 nodes of a cluster, and finds the differences between two listings.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_proto::mirrorpb::{V2Node, V2Write};
use quorate_store::tree::ancestors;
use serde_json::Value;

use super::http::Api;
use crate::stop::Stop;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');
/// A node with at most this TTL, in seconds, may already have expired in the other cluster.
const DUE_TTL_S: u64 = 2;

/// The listed nodes of a cluster.
#[derive(Default)]
pub(super) struct Tree {
    /// The index of the first response. Nodes of later responses may be newer.
    pub(super) index: i64,
    /// By path.
    nodes: BTreeMap<Bytes, Listed>,
}

struct Listed {
    created: i64,
    modified: i64,
    node: V2Node,
}

impl Tree {
    /// Lists the root, which `is_recursive` or not, and then all at and below `paths`.
    pub(super) async fn read(
        api: Api<'_>,
        is_recursive: bool,
        paths: &[String],
    ) -> Result<Self, Stop> {
        let get = async |path: &str, is_recursive: bool| {
            let path = utf8_percent_encode(path.trim_start_matches('/'), ESCAPED);
            api.get(&format!("/v2/keys/{path}?quorum=true&recursive={is_recursive}")).await
        };
        let mut tree = Self::default();
        let root = get("", is_recursive).await?;
        tree.add(&root.json()?["node"]);
        tree.index = root.number("x-etcd-index", 10)?.cast_signed();
        let above = paths.iter().flat_map(|path| hidden_prefixes(path));
        for path in paths.iter().map(String::as_str).chain(above).collect::<BTreeSet<_>>() {
            let response = get(path, true).await?;
            if !response.is_missing_key() {
                tree.add(&response.json()?["node"]);
            }
        }
        // etcd lists this character instead of each invalid byte.
        let mut paths = tree.nodes.keys().map(|path| String::from_utf8_lossy(path));
        if let Some(path) = paths.find(|path| path.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(Stop::Fail(format!(
                "the name of the v2 key {path:?} is not UTF-8: rename it, or use `quorate util \
                 import`"
            )));
        }
        Ok(tree)
    }

    /// Adds a node and all below it.
    fn add(&mut self, json: &Value) {
        let text = |name: &str| Bytes::from(json[name].as_str().unwrap_or_default().to_owned());
        let node = V2Node {
            path: text("key"),
            is_dir: json["dir"] == true,
            value: text("value"),
            // A node that is due has no positive TTL.
            ttl: json["ttl"].as_u64().unwrap_or(0).max(json["expiration"].is_string().into()),
        };
        if node.path.len() > 1 {
            let created = json["createdIndex"].as_i64().unwrap_or(0);
            let modified = json["modifiedIndex"].as_i64().unwrap_or(0);
            self.nodes.insert(node.path.clone(), Listed { created, modified, node });
        }
        for child in json["nodes"].as_array().into_iter().flatten() {
            self.add(child);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.nodes.contains_key(format!("/{}", path.trim_matches('/')).as_bytes())
    }

    /// The paths of the directories in the root.
    pub(super) fn top_directories(&self) -> impl Iterator<Item = String> {
        let nodes = self.nodes.values().map(|listed| &listed.node);
        let top = nodes.filter(|node| node.is_dir && ancestors(&node.path).next().is_none());
        top.map(|node| String::from_utf8_lossy(&node.path).into_owned())
    }

    /// All nodes in the order of their creation.
    pub(super) fn into_nodes(self) -> Vec<V2Node> {
        let mut nodes: Vec<_> = self.nodes.into_values().collect();
        nodes.sort_by_key(|listed| listed.created);
        nodes.into_iter().map(|listed| listed.node).collect()
    }

    /// The writes that bring `copy`, which is at the lower index `after`, to the index of this
    /// tree.
    pub(super) fn changes(&self, copy: &Self, after: i64) -> Vec<V2Write> {
        // A directory replaces a key by itself, and a deletion includes all below it.
        let is_deleted = |path: &[u8]| {
            let old = copy.nodes.get(path);
            old.is_some_and(|old| match self.nodes.get(path) {
                None => true,
                Some(new) => old.node.is_dir && (!new.node.is_dir || new.created > after),
            })
        };
        let deleted = copy.nodes.keys();
        let deleted = deleted.filter(|path| is_deleted(path) && !ancestors(path).any(is_deleted));
        let mut writes: Vec<_> = deleted
            .map(|path| V2Write {
                revision: after + 1,
                create_revision: 0,
                node: Some(V2Node { path: path.clone(), ..V2Node::default() }),
            })
            .collect();
        for (path, new) in self.nodes.iter().filter(|(_, new)| new.modified <= self.index) {
            // The index of a directory does not show that its TTL has changed.
            if !copy.has(path, new) || new.node.is_dir && new.node.ttl > 0 {
                writes.push(V2Write {
                    revision: if new.modified > after { new.modified } else { self.index },
                    create_revision: new.created,
                    node: Some(new.node.clone()),
                });
            }
        }
        writes.sort_by_cached_key(|write| {
            (write.revision, write.node.as_ref().map(|node| node.path.clone()))
        });
        writes
    }

    /// The first path that is missing or different in `copy`, which was listed earlier.
    pub(super) fn first_missing(&self, copy: &Self) -> Option<&Bytes> {
        let has_expired = |path| {
            !copy.nodes.contains_key(path)
                && self.ttl_s(path).is_some_and(|ttl_s| ttl_s <= DUE_TTL_S)
        };
        let mut nodes = self.nodes.iter();
        let missing = nodes.find(|(path, new)| !copy.has(path, new) && !has_expired(*path));
        missing.map(|(path, _)| path)
    }

    /// The first path that only this tree has, among those that were created at `indexes`. A node
    /// whose TTL ends within `delay_s` may have expired in `source`, and does not count.
    pub(super) fn first_extra(
        &self,
        source: &Self,
        indexes: RangeInclusive<i64>,
        delay_s: u64,
    ) -> Option<&Bytes> {
        let extra = self.nodes.iter().find(|(path, listed)| {
            indexes.contains(&listed.created)
                && !source.nodes.contains_key(*path)
                && self.ttl_s(path).is_none_or(|ttl_s| ttl_s > delay_s)
        });
        extra.map(|(path, _)| path)
    }

    /// Whether this copy has a node of the source. Its index is higher if it could not be kept.
    fn has(&self, path: &[u8], new: &Listed) -> bool {
        let content = |node: &V2Node| (node.is_dir, node.value.clone(), node.ttl > 0);
        let old = self.nodes.get(path);
        old.is_some_and(|old| {
            old.modified >= new.modified && content(&old.node) == content(&new.node)
        })
    }

    /// The shortest TTL of a node and the directories above it.
    fn ttl_s(&self, path: &[u8]) -> Option<u64> {
        let nodes = ancestors(path).chain([path]).filter_map(|path| self.nodes.get(path));
        nodes.map(|listed| listed.node.ttl).filter(|ttl_s| *ttl_s > 0).min()
    }
}

/// The path, and the directories above it, if their names begin with `_`.
pub(super) fn hidden_prefixes(path: &str) -> impl Iterator<Item = &str> {
    let ends = path.match_indices('/').map(|(at, _)| at).chain([path.len()]);
    let is_hidden =
        |prefix: &&str| prefix.rsplit('/').next().is_some_and(|name| name.starts_with('_'));
    ends.map(|end| &path[..end]).filter(is_hidden)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Nodes are paths with their index and TTL. The path of a directory ends with `/`.
    fn tree(index: i64, nodes: &[(&str, i64, u64)]) -> Tree {
        let mut tree = Tree { index, ..Tree::default() };
        for (path, index, ttl) in nodes {
            tree.add(&json!({
                "key": path.trim_end_matches('/'), "dir": path.ends_with('/'), "ttl": ttl,
                "createdIndex": index, "modifiedIndex": index,
            }));
        }
        tree
    }

    fn changes(source: &Tree, copy: &Tree) -> String {
        let writes = source.changes(copy, copy.index).into_iter().map(|write| {
            let verb = if write.create_revision == 0 { "delete" } else { "set" };
            let node = write.node;
            format!("{} {verb} {}", write.revision, node.expect("a node").path.escape_ascii())
        });
        writes.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_directory_that_was_replaced_is_deleted_first() {
        let copy =
            tree(9, &[("/a/", 3, 0), ("/a/b", 3, 0), ("/c/", 4, 0), ("/d", 5, 0), ("/e", 6, 0)]);
        let source = tree(20, &[("/a/", 13, 0), ("/c", 15, 0), ("/d/", 10, 0), ("/e", 6, 0)]);
        assert_eq!(
            changes(&source, &copy),
            "10 delete /a, 10 delete /c, 10 set /d, 13 set /a, 15 set /c"
        );
    }

    #[test]
    fn changes_without_an_index_of_their_own_take_the_last_one() {
        let copy = tree(9, &[("/a/", 3, 60), ("/b/", 4, 60)]);
        let source =
            tree(20, &[("/a/", 3, 90), ("/b/", 4, 0), ("/_named-late", 5, 0), ("/_newer", 21, 0)]);
        assert_eq!(changes(&source, &copy), "20 set /_named-late, 20 set /a, 20 set /b");
    }

    #[test]
    fn only_expiry_excuses_a_difference() {
        let empty = Tree::default();
        let due = tree(9, &[("/a/", 3, 1), ("/a/b", 4, 0)]);
        let timed = tree(9, &[("/a", 3, 60)]);
        assert_eq!((due.first_missing(&empty), timed.first_extra(&empty, 0..=9, 60)), (None, None));
        assert!(timed.first_missing(&empty).is_some());
        assert!(timed.first_extra(&empty, 0..=9, 59).is_some());
        let permanent = tree(9, &[("/a", 3, 0)]);
        assert!(
            permanent.first_extra(&empty, 0..=9, 60).is_some()
                && timed.first_missing(&permanent).is_some()
        );
        assert!(tree(9, &[("/a", 4, 0)]).first_missing(&permanent).is_some());
    }
}

//! Finds import cycles between the modules of a crate, and types with too many methods.
//!
//! A module imports another if its code names an item that the other defines. A re-export is not
//! an import: a reference through it counts for the defining module. Tests may import anything.
//!
//! Each module with children, including the crate's root, has a graph. Each child is a node,
//! together with its descendants. The module's own items are one more node. No graph may have a
//! cycle.
//!
//! There is one exception, so that the methods of a type can be spread over files. If a private
//! child has an `impl` block for a type of its parent, that block may name the parent's items.
//! This does not hold if the parent is the crate's root.

use std::collections::{BTreeMap, BTreeSet};

use super::syntax::{Crate, Item, Module, Segments};

/// The node of a module's own items. No child can have this name.
const PARENT: &str = "self";

/// For each pair of nodes, the items of the second that the first names.
type Graph = BTreeMap<(String, String), BTreeSet<String>>;

/// Describes each cycle: its nodes on the first line, and then one line for each import.
pub(super) fn cycles(code: &Crate) -> Vec<String> {
    let mut descriptions = Vec::new();
    for (parent, graph) in graphs(code) {
        let parent = [&["crate".to_owned()], &parent[..]].concat().join("::");
        for nodes in components(&graph) {
            let mut text = format!("{parent}::{{{}}}", list(nodes.iter().copied()));
            for ((from, to), items) in &graph {
                if nodes.contains(from) && nodes.contains(to) {
                    text += &format!("\n    {from} imports from {to}: {}", list(items));
                }
            }
            descriptions.push(text);
        }
    }
    descriptions
}

/// Returns the types whose `impl` blocks together have more than `max` functions.
pub(super) fn large_types(code: &Crate, max: usize) -> Vec<String> {
    let mut counts = BTreeMap::<Item, usize>::new();
    for (path, module) in &code.modules {
        for block in &module.impls {
            if let Some(item) = code.resolve(path, &block.self_type).pop() {
                *counts.entry(item).or_default() += block.functions;
            }
        }
    }
    counts.retain(|_, count| *count > max);
    let describe = |(item, count): (Item, usize)| {
        let name = [item.module, vec![item.name]].concat().join("::");
        format!("{name} has {count} methods")
    };
    counts.into_iter().map(describe).collect()
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names.into_iter().cloned().collect::<Vec<_>>().join(", ")
}

/// Returns the graph of each module that has children.
fn graphs(code: &Crate) -> BTreeMap<Segments, Graph> {
    let mut graphs = BTreeMap::<Segments, Graph>::new();
    for (path, module) in &code.modules {
        for item in imports(code, path, module) {
            // The import is an edge in the graph of the closest module that contains both ends.
            let depth = (path.iter().zip(&item.module)).take_while(|(a, b)| a == b).count();
            let node = |path: &Segments| path.get(depth).map_or(PARENT, String::as_str).to_owned();
            let graph = graphs.entry(path[..depth].to_vec()).or_default();
            let edge = graph.entry((node(path), node(&item.module)));
            edge.or_default().insert(item.name);
        }
    }
    graphs
}

/// Returns the items of other modules that a module names.
fn imports(code: &Crate, path: &Segments, module: &Module) -> BTreeSet<Item> {
    let resolve = |name: &Segments| code.resolve(path, name);
    let mut items: BTreeSet<_> = module.paths.iter().flat_map(resolve).collect();
    // Code that calls the methods of a trait names the trait only in its `use`.
    let private = module.imports.iter().filter(|import| import.is_private);
    let is_trait = |item: &Item| code.modules[&item.module].traits.contains(&item.name);
    items.extend(private.flat_map(|import| resolve(&import.path)).filter(is_trait));
    // The exception for the methods of the parent's types.
    let in_parent = |item: &Item| path.len() > 1 && item.module == path[..path.len() - 1];
    for block in &module.impls {
        let extends_parent = module.is_private && resolve(&block.self_type).iter().any(in_parent);
        let references = block.paths.iter().flat_map(resolve);
        items.extend(references.filter(|item| !(extends_parent && in_parent(item))));
    }
    items.retain(|item| item.module != *path);
    items
}

/// Returns the largest sets of two or more nodes in which each node leads to all others.
fn components(graph: &Graph) -> BTreeSet<BTreeSet<&String>> {
    let reachable = |start: &String| {
        let (mut visited, mut queue) = (BTreeSet::new(), vec![start.clone()]);
        while let Some(node) = queue.pop() {
            let next = graph.keys().filter(|(from, _)| *from == node).map(|(_, to)| to);
            queue.extend(next.filter(|next| visited.insert(*next)).cloned());
        }
        visited
    };
    let components = graph.keys().map(|(node, _)| {
        let mut component = reachable(node);
        component.retain(|other| reachable(other).contains(node));
        component
    });
    components.filter(|nodes| !nodes.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Crate, cycles, large_types};

    fn read(files: &[(&str, &str)]) -> Crate {
        let dir = tempfile::tempdir().unwrap();
        for (path, code) in files {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, code).unwrap();
        }
        Crate::read(&dir.path().join("lib.rs")).unwrap()
    }

    /// Returns the nodes of each cycle in a crate of one file.
    fn cycles_in(code: &str) -> Vec<String> {
        let cycles = cycles(&read(&[("lib.rs", code)]));
        let first_lines = cycles.iter().flat_map(|text| text.lines().next());
        first_lines.map(str::to_owned).collect()
    }

    #[test]
    fn every_kind_of_reference_is_an_import() {
        for reference in [
            "use crate::{b::{B}}; struct S(B);",
            "use super::b::B as Renamed; struct S(Vec<Renamed>);",
            "use crate::b::{self}; fn f() { b::run() }",
            "use crate::b::*; fn f() { run() }",
            "use crate::b::Trait as _;",
            "use crate::b::MAX; fn f(n: u8) { if let MAX = n {} }",
            "use crate::b::MAX; fn f() { println!(\"{MAX:?}\") }",
            "fn f() { use crate::b::run; run() }",
            "fn f() { super::b::B::new(); }",
            "fn f() { assert!(g(0..crate::b::MAX)) }",
            "fn f(_: crate::Exported) {}",
            "fn f(_: crate::b::DefinedByMacro) {}",
            "impl crate::b::B {}",
            "struct S(#[arg(default_value_t = crate::b::MAX)] u8);",
            "mod inner { fn f() { super::super::b::run() } }",
        ] {
            let code = |field| {
                format!(
                    "pub use b::B as Exported;
                 mod a {{ pub struct A; {reference} }}
                 mod b {{
                     pub struct B({field}); pub trait Trait {{}}
                     pub const MAX: u8 = 1; pub fn run() {{}}
                 }}"
                )
            };
            assert_eq!(cycles_in(&code("crate::a::A")), ["crate::{a, b}"], "{reference}");
            assert_eq!(cycles_in(&code("u8")), [""; 0], "{reference}");
        }
    }

    #[test]
    fn a_cycle_through_the_crate_root_is_found() {
        let code = "struct Node(a::A); mod a { pub struct A; impl crate::Node {} }";
        assert_eq!(cycles_in(code), ["crate::{a, self}"]);
    }

    #[test]
    fn a_cycle_through_a_parent_is_found() {
        let code = "mod p { fn f() { a::g() } mod a { pub fn g() { super::f() } } }";
        assert_eq!(cycles_in(code), ["crate::p::{a, self}"]);
    }

    #[test]
    fn a_cycle_of_nested_files_is_reported_with_its_imports() {
        let code = read(&[
            ("lib.rs", "mod p;"),
            ("p/mod.rs", "mod a; mod b; mod c; mod outside; use c::inner::C;"),
            ("p/a.rs", "pub struct A(super::b::B);"),
            ("p/b.rs", "pub struct B(super::C);"),
            ("p/c.rs", "pub mod inner;"),
            ("p/c/inner.rs", "pub struct C(crate::p::a::A);"),
            ("p/outside.rs", "struct Outside(super::a::A);"),
        ]);
        let lines = [
            "crate::p::{a, b, c}",
            "a imports from b: B",
            "b imports from c: C",
            "c imports from a: A",
        ];
        assert_eq!(cycles(&code), [lines.join("\n    ")]);
    }

    #[test]
    fn only_a_private_child_may_add_methods_to_a_type_of_its_parent() {
        let cycles = |visibility, more| {
            cycles_in(&format!(
                "mod p {{
                 struct Whole(a::Part); const MAX: u8 = 1;
                 {visibility} mod a {{
                     use super::{{MAX, Whole}};
                     pub struct Part; impl Whole {{ fn f() -> u8 {{ MAX }} }} {more}
                 }}
             }}"
            ))
        };
        assert_eq!(cycles("", ""), [""; 0]);
        assert_eq!(cycles("pub", ""), ["crate::p::{a, self}"]);
        assert_eq!(cycles("", "fn g(_: Whole) {}"), ["crate::p::{a, self}"]);
        assert_eq!(cycles("", "impl Part { fn g(_: Whole) {} }"), ["crate::p::{a, self}"]);
    }

    #[test]
    fn children_that_add_methods_may_not_import_each_other() {
        let code = "mod p {
            struct P;
            mod a { pub struct A; impl super::P { fn f(_: super::b::B) {} } }
            mod b { pub struct B; impl super::P { fn g(_: super::a::A) {} } }
        }";
        assert_eq!(cycles_in(code), ["crate::p::{a, b}"]);
    }

    #[test]
    fn reexports_comments_and_other_crates_are_not_imports() {
        let code = "
            pub use a::A; pub use b::*; pub use bytes::Bytes; use anyhow::anyhow;
            struct Root(A);
            mod a {
                /// See [`crate::Root`].
                pub struct A(crate::B, crate::Bytes);
                fn f() { crate::anyhow!(\"crate::Root\"); }
            }
            mod b { use super::*; pub struct B(Unknown); fn f(a: u8) { dbg!(a, a.Root); } }";
        assert_eq!(cycles_in(code), [""; 0]);
    }

    #[test]
    fn tests_may_import_anything() {
        let code = "
            mod a { pub struct A(crate::b::B); }
            mod b {
                pub struct B;
                impl B { #[cfg(test)] fn f(_: crate::a::A) {} }
                #[cfg(test)] fn f(_: crate::a::A) {}
                #[cfg(test)] mod inline { struct T(crate::a::A); }
                #[cfg(test)] mod file;
            }";
        assert_eq!(cycles_in(code), [""; 0]);
    }

    #[test]
    fn methods_are_counted_per_type_across_modules() {
        let code = read(&[(
            "lib.rs",
            "mod a { pub struct T; impl T { fn f() {} #[cfg(test)] fn t() {} } }
             mod b { use crate::a::T; impl T { fn g() {} } impl Drop for T { fn drop() {} } }
             mod c { struct T; impl T { fn f() {} fn g() {} } }",
        )]);
        assert_eq!(large_types(&code, 2), ["a::T has 3 methods"]);
        assert_eq!(large_types(&code, 3), [""; 0]);
    }
}

//! Parses a crate into its modules, and resolves paths to the module that defines an item.
//!
//! Items and modules with `#[cfg(test)]` are left out. There is no type inference, so a method
//! call is not a reference, and macros are not expanded: their arguments are searched for paths.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, mem};

use anyhow::{Context, Result};
use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, ImplItem, UseTree, Visibility};

/// The segments of a path. The path of a crate's root is empty.
pub(super) type Segments = Vec<String>;

/// The modules of a crate, by path.
#[derive(Default)]
pub(super) struct Crate {
    pub modules: BTreeMap<Segments, Module>,
}

/// What a module defines and refers to, without its children.
#[derive(Default)]
pub(super) struct Module {
    pub is_private: bool,
    items: BTreeSet<String>,
    pub traits: BTreeSet<String>,
    /// The names that `use` declares, also inside functions. A glob has the name `*`.
    pub imports: Vec<Import>,
    /// The paths outside of `use` declarations and `impl` blocks.
    pub paths: BTreeSet<Segments>,
    pub impls: Vec<Impl>,
}

pub(super) struct Import {
    name: String,
    pub path: Segments,
    pub is_private: bool,
}

/// An `impl` block.
pub(super) struct Impl {
    /// Empty if the type is not a path.
    pub self_type: Segments,
    pub functions: usize,
    pub paths: BTreeSet<Segments>,
}

/// An item, and the module that defines it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Item {
    pub module: Segments,
    pub name: String,
}

/// The item that a name refers to. One name can be both a module and a function.
enum Target {
    Module(Segments),
    Item(Item),
}

/// The imports that are being followed. `use a::a` would otherwise be followed forever.
type Trail<'a> = Vec<&'a Import>;

impl Crate {
    /// Reads the crate that has this root file.
    pub(super) fn read(root: &Path) -> Result<Self> {
        let mut this = Self::default();
        let dir = root.parent().context("a file has a directory")?;
        this.add(Vec::new(), false, &parse(root)?, dir)?;
        Ok(this)
    }

    /// Adds a module and its children, whose files are in `dir`.
    fn add(
        &mut self,
        path: Segments,
        private: bool,
        items: &[syn::Item],
        dir: &Path,
    ) -> Result<()> {
        let mut module = Module { is_private: private, ..Module::default() };
        for item in items.iter().filter(|item| !is_test(attributes(item))) {
            let syn::Item::Mod(child) = item else {
                module.items.extend(name_of(item));
                module.visit_item(item);
                continue;
            };
            let name = child.ident.to_string();
            let (dir, private) = (dir.join(&name), is_private(&child.vis));
            let path = [&path[..], &[name]].concat();
            match &child.content {
                Some((_, items)) => self.add(path, private, items, &dir)?,
                None => self.add(path, private, &parse(&file_of(&dir))?, &dir)?,
            }
        }
        self.modules.insert(path, module);
        Ok(())
    }

    /// Returns the items of this crate that `path` names in `module`, through all re-exports.
    /// `Type::function` and `Enum::Variant` name the type.
    pub(super) fn resolve(&self, module: &Segments, path: &[String]) -> Vec<Item> {
        let targets = self.follow(module, path, &mut Vec::new()).into_iter();
        let items = targets.filter_map(|target| match target {
            Target::Item(item) => Some(item),
            Target::Module(_) => None,
        });
        items.collect()
    }

    fn follow<'a>(
        &'a self,
        from: &Segments,
        path: &[String],
        trail: &mut Trail<'a>,
    ) -> Vec<Target> {
        let mut targets = Vec::new();
        for (index, name) in path.iter().enumerate() {
            if index == 0 {
                targets = self.look_up(from, name, trail).unwrap_or_default();
                continue;
            }
            let module = targets.iter().find_map(|target| match target {
                Target::Module(module) => Some(module.clone()),
                Target::Item(_) => None,
            });
            let Some(module) = module else { break };
            // A name that the module does not seem to have is defined there by a macro.
            targets = self.look_up(&module, name, trail).unwrap_or_else(|| {
                let name = name.clone();
                vec![Target::Item(Item { module, name })]
            });
        }
        targets
    }

    /// Returns `None` if the name is unknown, and no targets if it is from another crate.
    fn look_up<'a>(
        &'a self,
        at: &Segments,
        name: &str,
        trail: &mut Trail<'a>,
    ) -> Option<Vec<Target>> {
        match name {
            "crate" => return Some(vec![Target::Module(Vec::new())]),
            "self" => return Some(vec![Target::Module(at.clone())]),
            "super" => return Some(vec![Target::Module(at.split_last()?.1.to_vec())]),
            _ => {}
        }
        let (module, mut targets, mut is_known) = (&self.modules[at], Vec::new(), false);
        let child = [&at[..], &[name.to_owned()]].concat();
        if self.modules.contains_key(&child) {
            targets.push(Target::Module(child));
        }
        if module.items.contains(name) {
            let (module, name) = (at.clone(), name.to_owned());
            targets.push(Target::Item(Item { module, name }));
        }
        for import in module.imports.iter().filter(|import| import.name == name) {
            is_known = true;
            targets.extend(self.follow_import(at, import, trail));
        }
        if is_known || !targets.is_empty() {
            return Some(targets);
        }
        let mut globs = module.imports.iter().filter(|import| import.name == "*");
        globs.find_map(|glob| {
            let Target::Module(source) = self.follow_import(at, glob, trail).pop()? else {
                return None;
            };
            trail.push(glob);
            let targets = self.look_up(&source, name, trail);
            trail.pop();
            targets
        })
    }

    fn follow_import<'a>(
        &'a self,
        at: &Segments,
        import: &'a Import,
        trail: &mut Trail<'a>,
    ) -> Vec<Target> {
        if trail.iter().any(|other| std::ptr::eq(*other, import)) {
            return Vec::new();
        }
        trail.push(import);
        let targets = self.follow(at, &import.path, trail);
        trail.pop();
        targets
    }
}

impl Module {
    fn add_imports(&mut self, prefix: &[String], tree: &UseTree, is_private: bool) {
        let extended = |ident: &syn::Ident| {
            if ident == "self" && !prefix.is_empty() {
                prefix.to_vec()
            } else {
                [prefix, &[ident.to_string()]].concat()
            }
        };
        let (name, path) = match tree {
            UseTree::Path(path) => {
                return self.add_imports(&extended(&path.ident), &path.tree, is_private);
            }
            UseTree::Group(group) => {
                let trees = group.items.iter();
                return trees.for_each(|tree| self.add_imports(prefix, tree, is_private));
            }
            UseTree::Name(leaf) => (extended(&leaf.ident).pop(), extended(&leaf.ident)),
            UseTree::Rename(leaf) => (Some(leaf.rename.to_string()), extended(&leaf.ident)),
            UseTree::Glob(_) => (Some("*".to_owned()), prefix.to_vec()),
        };
        let import = |name| Import { name, path, is_private };
        self.imports.extend(name.map(import));
    }

    /// Adds the paths in the arguments of a macro or an attribute.
    fn add_paths(&mut self, tokens: TokenStream) {
        let (mut path, mut punctuation) = (Vec::new(), String::new());
        for token in tokens {
            if let TokenTree::Punct(punct) = &token {
                punctuation.push(punct.as_char());
                continue;
            }
            let before = mem::take(&mut punctuation);
            if before != "::" {
                self.paths.insert(mem::take(&mut path));
            }
            match token {
                // After a dot comes a field or a method.
                TokenTree::Ident(ident) if before != "." => path.push(ident.to_string()),
                TokenTree::Group(group) => self.add_paths(group.stream()),
                TokenTree::Literal(text) => self.paths.extend(captures(&text.to_string())),
                _ => {}
            }
        }
        self.paths.insert(path);
    }
}

impl Visit<'_> for Module {
    fn visit_item(&mut self, item: &syn::Item) {
        if !is_test(attributes(item)) {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.add_imports(&[], &item.tree, is_private(&item.vis));
    }

    fn visit_item_trait(&mut self, item: &syn::ItemTrait) {
        self.traits.insert(item.ident.to_string());
        visit::visit_item_trait(self, item);
    }

    fn visit_item_impl(&mut self, item: &syn::ItemImpl) {
        let outside = mem::take(&mut self.paths);
        visit::visit_item_impl(self, item);
        let is_counted = |item: &&_| matches!(item, ImplItem::Fn(item) if !is_test(&item.attrs));
        self.impls.push(Impl {
            self_type: match &*item.self_ty {
                syn::Type::Path(path) => segments(&path.path),
                _ => Vec::new(),
            },
            functions: item.items.iter().filter(is_counted).count(),
            paths: mem::replace(&mut self.paths, outside),
        });
    }

    fn visit_impl_item_fn(&mut self, item: &syn::ImplItemFn) {
        if !is_test(&item.attrs) {
            visit::visit_impl_item_fn(self, item);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.paths.insert(segments(path));
        visit::visit_path(self, path);
    }

    fn visit_pat_ident(&mut self, pattern: &syn::PatIdent) {
        // A constant in a pattern has the syntax of a new variable.
        let name = pattern.ident.to_string();
        if name.starts_with(char::is_uppercase) {
            self.paths.insert(vec![name]);
        }
        visit::visit_pat_ident(self, pattern);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.visit_path(&call.path);
        self.add_paths(call.tokens.clone());
    }

    fn visit_meta_list(&mut self, list: &syn::MetaList) {
        self.add_paths(list.tokens.clone());
    }
}

/// Returns the constants that a format string captures, as in `"{LIMIT:?}"`.
fn captures(literal: &str) -> Vec<Segments> {
    let fields = literal.split('{').skip(1);
    let names = fields.filter_map(|field| field.split(['}', ':']).next());
    let constants = names.filter(|name| name.starts_with(char::is_uppercase));
    constants.map(|name| vec![name.to_owned()]).collect()
}

fn parse(file: &Path) -> Result<Vec<syn::Item>> {
    let name = || file.display().to_string();
    let text = fs::read_to_string(file).with_context(name)?;
    Ok(syn::parse_file(&text).with_context(name)?.items)
}

/// Returns the file of the module whose children are in `dir`.
fn file_of(dir: &Path) -> PathBuf {
    let file = dir.with_extension("rs");
    if file.exists() { file } else { dir.join("mod.rs") }
}

fn segments(path: &syn::Path) -> Segments {
    let segments = path.segments.iter();
    segments.map(|segment| segment.ident.to_string()).collect()
}

fn is_private(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Inherited)
}

fn is_test(attributes: &[Attribute]) -> bool {
    let mut lists = attributes.iter().flat_map(|one| one.meta.require_list());
    lists.any(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
}

fn attributes(item: &syn::Item) -> &[Attribute] {
    match item {
        syn::Item::Const(item) => &item.attrs,
        syn::Item::Enum(item) => &item.attrs,
        syn::Item::Fn(item) => &item.attrs,
        syn::Item::Impl(item) => &item.attrs,
        syn::Item::Macro(item) => &item.attrs,
        syn::Item::Mod(item) => &item.attrs,
        syn::Item::Static(item) => &item.attrs,
        syn::Item::Struct(item) => &item.attrs,
        syn::Item::Trait(item) => &item.attrs,
        syn::Item::Type(item) => &item.attrs,
        syn::Item::Use(item) => &item.attrs,
        _ => &[],
    }
}

fn name_of(item: &syn::Item) -> Option<String> {
    let ident = match item {
        syn::Item::Const(item) => &item.ident,
        syn::Item::Enum(item) => &item.ident,
        syn::Item::Fn(item) => &item.sig.ident,
        syn::Item::Macro(item) => item.ident.as_ref()?,
        syn::Item::Static(item) => &item.ident,
        syn::Item::Struct(item) => &item.ident,
        syn::Item::Trait(item) => &item.ident,
        syn::Item::Type(item) => &item.ident,
        syn::Item::Union(item) => &item.ident,
        _ => return None,
    };
    Some(ident.to_string())
}

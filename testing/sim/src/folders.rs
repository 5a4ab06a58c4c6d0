//! The folders of a simulated object store.

/// The folders directly in `parent`, in a store with these objects.
pub(crate) fn folders_in<'a>(parent: &str, names: impl Iterator<Item = &'a String>) -> Vec<String> {
    let prefix = if parent.is_empty() { String::new() } else { format!("{parent}/") };
    let children = names.filter_map(|name| name.strip_prefix(&prefix)?.split_once('/'));
    let mut folders: Vec<_> = children.map(|(child, _)| format!("{prefix}{child}")).collect();
    folders.dedup();
    folders
}

//! Selects Kubernetes objects by namespace and kind, from their keys alone.

use quorate_kubernetes::{DEFAULT_ROOT, ObjectKey, Resource};
use quorate_proto::inspect::ObjectFilter;

use crate::selection::is_namespace;

#[derive(Debug, Default)]
pub(crate) struct Filter {
    /// Without a final slash.
    pub(crate) root: String,
    namespace: Option<String>,
    resource: Option<Resource>,
}

impl Filter {
    pub(crate) fn new(filter: Option<&ObjectFilter>) -> Self {
        let filter = filter.cloned().unwrap_or_default();
        let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
        let root = non_empty(filter.root).unwrap_or_else(|| DEFAULT_ROOT.to_owned());
        Self {
            root: root.trim_end_matches('/').to_owned(),
            namespace: non_empty(filter.namespace),
            resource: non_empty(filter.kind).map(|kind| Resource::new(&kind)),
        }
    }

    pub(crate) fn parse<'a>(&self, key: &'a [u8]) -> Option<ObjectKey<'a>> {
        ObjectKey::parse(&self.root, key)
    }

    /// Whether an object is in another namespace than the selected one.
    pub(crate) fn is_elsewhere(&self, key: ObjectKey<'_>) -> bool {
        let namespaces = self.namespace.as_deref().zip(key.namespace);
        namespaces.is_some_and(|(selected, actual)| selected != actual)
    }

    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        if self.namespace.is_none() && self.resource.is_none() {
            return true;
        }
        self.parse(key).is_some_and(|key| {
            let namespace = key.namespace.or(is_namespace(key).then_some(key.name));
            (self.namespace.as_deref()).is_none_or(|name| namespace == Some(name))
                && (self.resource.as_ref()).is_none_or(|resource| resource.matches(key))
        })
    }
}

//! Selects objects in kubectl's words.

use quorate_kubernetes::{LabelSelector, ObjectKey, Resource};

/// What `quoratectl recover` can ask beyond a `RecoverRequest`. With `objects` or `release`, the
/// request's namespace only says where they are.
#[derive(Clone, Debug, Default)]
pub struct Query {
    /// A namespace or a CRD also selects the objects that were deleted with it.
    pub objects: Vec<ObjectPattern>,
    /// Narrows the selection, except for named objects.
    pub labels: Option<LabelSelector>,
    /// The name of a Helm release.
    pub release: Option<String>,
    /// Return blueprints instead of manifests. They include Secrets, the rollout history of
    /// workloads, and objects that exist again: only the API server knows the current state.
    pub is_for_apply: bool,
}

impl Query {
    /// Whether it adds nothing to the request.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
            && self.labels.is_none()
            && self.release.is_none()
            && !self.is_for_apply
    }
}

/// `RESOURCE/NAME`, or all objects of a `RESOURCE`.
#[derive(Clone, Debug)]
pub struct ObjectPattern {
    pub(crate) text: String,
    resource: Resource,
    pub(crate) name: Option<String>,
}

impl ObjectPattern {
    /// Reads `RESOURCE/NAME…` or `RESOURCE[,RESOURCE…] [NAME…]`. Returns `None` for other words.
    pub fn parse_all(words: &[&str]) -> Option<Vec<Self>> {
        match words {
            [resources] if !resources.contains('/') => {
                resources.split(',').map(|resource| Self::new(resource, None)).collect()
            }
            [resources, names @ ..] if !resources.contains('/') => {
                let named =
                    |resource| names.iter().map(move |name| Self::new(resource, Some(name)));
                resources.split(',').flat_map(named).collect()
            }
            _ => {
                let parts = words.iter().map(|word| word.split_once('/'));
                parts.map(|parts| Self::new(parts?.0, Some(parts?.1))).collect()
            }
        }
    }

    fn new(resource: &str, name: Option<&str>) -> Option<Self> {
        let is_valid = |word: &str| !word.is_empty() && !word.contains('/');
        (is_valid(resource) && name.is_none_or(is_valid)).then(|| Self {
            text: name.map_or(resource.into(), |name| format!("{resource}/{name}")),
            resource: Resource::new(resource),
            name: name.map(str::to_owned),
        })
    }

    pub(crate) fn matches(&self, key: ObjectKey<'_>, namespace: &str) -> bool {
        self.resource.matches(key)
            && self.name.as_ref().is_none_or(|name| name == key.name)
            && key.namespace.is_none_or(|actual| actual == namespace)
    }
}

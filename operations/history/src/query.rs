//! Selects objects in kubectl's words.

use quorate_kubernetes::{LabelSelector, ObjectKey, Resource};
use quorate_proto::inspect::RawSearch;

/// A member compares each key with each pattern, while its store is locked.
pub(crate) const MAX_PATTERNS: usize = 1_000;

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

    /// Asks a member for the writes that the query needs. Labels are only in the values.
    pub fn to_wire(&self) -> RawSearch {
        RawSearch {
            objects: self.objects.iter().map(|pattern| pattern.text.clone()).collect(),
            release: self.release.clone().unwrap_or_default(),
            with_rollout_history: self.is_for_apply,
            next: None,
        }
    }

    /// Reverses [`Self::to_wire`]. Returns `None` if an object is invalid, or there are too many.
    pub(crate) fn from_wire(search: &RawSearch) -> Option<Self> {
        if search.objects.len() > MAX_PATTERNS {
            return None;
        }
        let objects = search.objects.iter().map(|text| match text.split_once('/') {
            Some((resource, name)) => ObjectPattern::new(resource, Some(name)),
            None => ObjectPattern::new(text, None),
        });
        Some(Self {
            objects: objects.collect::<Option<_>>()?,
            labels: None,
            release: (!search.release.is_empty()).then(|| search.release.clone()),
            is_for_apply: search.with_rollout_history,
        })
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

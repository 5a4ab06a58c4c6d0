//! Which objects a recovery concerns.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_kubernetes::{DEFAULT_ROOT, ObjectKey};
use quorate_proto::inspect::RecoverRequest;
use quorate_proto::shell;

use crate::query::{MAX_PATTERNS, ObjectPattern, Query};

const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// A request selects nothing, or something that is not from Kubernetes.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
pub enum InvalidSelection {
    /// It has no key, prefix or namespace.
    #[error("specify an object, a namespace or a Helm release")]
    Empty,
    /// One of its objects is not in kubectl's words, or there are too many.
    #[error("specify at most {MAX_PATTERNS} objects, each as RESOURCE/NAME or RESOURCE")]
    Patterns,
    /// It has both `at` and `since`.
    #[error("specify either a point in time (--at) or a time range (--since), not both")]
    TwoMoments,
    /// A key or prefix, and the root.
    #[error(
        "\"{}\" is not an object key under {}/. Keys look like {}/deployments/NAMESPACE/NAME; for \
         a different prefix, set --etcd-prefix", .0.escape_ascii(), .1, .1
    )]
    NotAnObject(Bytes, String),
}

#[derive(Debug, Default)]
pub(crate) struct Selection {
    /// Without a final slash.
    pub(crate) root: String,
    pub(crate) keys: BTreeSet<Bytes>,
    /// Sorted, and none begins with another.
    prefixes: Vec<Bytes>,
    /// A namespace that is selected as a whole.
    pub(crate) namespace: Option<String>,
    pub(crate) query: Query,
    /// The namespace of the query's objects or release.
    pub(crate) scope: String,
}

impl Selection {
    pub(crate) fn new(request: &RecoverRequest, query: Query) -> Result<Self, InvalidSelection> {
        let root = Some(&request.root[..]).filter(|root| !root.is_empty());
        let root = root.unwrap_or(DEFAULT_ROOT).trim_end_matches('/').to_owned();
        let namespace = Some(request.namespace.clone()).filter(|name| !name.is_empty());
        let scope = namespace.clone().unwrap_or("default".into());
        let has_names = !query.objects.is_empty() || query.release.is_some();
        let namespace = if has_names { None } else { namespace };
        if request.keys.is_empty() && namespace.is_none() && !has_names {
            return Err(InvalidSelection::Empty);
        }
        let is_valid = |key: &Bytes| {
            if request.is_prefix {
                key.starts_with(root.as_bytes()) || root.as_bytes().starts_with(key)
            } else {
                ObjectKey::parse(&root, key).is_some()
            }
        };
        if let Some(key) = request.keys.iter().find(|key| !is_valid(key)) {
            return Err(InvalidSelection::NotAnObject(key.clone(), root));
        }
        let (mut prefixes, keys) = if request.is_prefix {
            (request.keys.clone(), BTreeSet::new())
        } else {
            (Vec::new(), request.keys.iter().cloned().collect())
        };
        prefixes.sort_unstable();
        prefixes.dedup_by(|prefix, earlier| prefix.starts_with(earlier));
        Ok(Self { root, keys, prefixes, namespace, query, scope })
    }

    pub(crate) fn parse<'a>(&self, key: &'a [u8]) -> Option<ObjectKey<'a>> {
        ObjectKey::parse(&self.root, key)
    }

    fn patterns(&self, key: &[u8]) -> impl Iterator<Item = &ObjectPattern> {
        let object = self.parse(key);
        let patterns = self.query.objects.iter();
        patterns.filter(move |pattern| object.is_some_and(|key| pattern.matches(key, &self.scope)))
    }

    /// Whether the operator has asked for this very object.
    pub(crate) fn is_named(&self, key: &[u8]) -> bool {
        self.keys.contains(key) || self.patterns(key).any(|pattern| pattern.name.is_some())
    }

    /// Whether a prefix or a whole resource selects objects, whatever their names are.
    pub(crate) fn has_wildcard(&self) -> bool {
        !self.prefixes.is_empty() || self.query.objects.iter().any(|pattern| pattern.name.is_none())
    }

    /// Whether this is a namespace or a definition that is selected with its objects.
    pub(crate) fn is_container(&self, key: &[u8]) -> bool {
        let namespace = self.namespace.as_ref();
        namespace.is_some_and(|name| self.namespace_key(name) == key)
            || (self.is_dependency(key) && self.patterns(key).next().is_some())
    }

    /// Whether this may be in the rollout history of a selected workload.
    pub(crate) fn is_rollout_history(&self, key: &[u8]) -> bool {
        self.query.is_for_apply && self.parse(key).is_some_and(is_rollout_revision)
    }

    /// Whether the query may select this key. The objects of a release can have any key.
    fn is_queried(&self, key: &[u8]) -> bool {
        let matches = |key: &[u8]| self.patterns(key).next().is_some();
        self.query.release.is_some()
            || (!self.query.objects.is_empty()
                && (matches(key) || self.dependencies(key).any(|key| matches(&key))))
    }

    /// Whether the operator has asked for this key, by name or with others. Labels or a release
    /// may still rule out its value.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        if self.is_named(key) {
            return true;
        }
        let Some(object) = self.parse(key) else {
            return false;
        };
        let namespace = if is_namespace(object) { Some(object.name) } else { object.namespace };
        let before = &self.prefixes[..self.prefixes.partition_point(|prefix| prefix[..] <= *key)];
        let has_prefix = before.last().is_some_and(|prefix| key.starts_with(prefix));
        let is_selected = match self.namespace.as_deref() {
            Some(name) => namespace == Some(name) && (has_prefix || self.prefixes.is_empty()),
            None => has_prefix,
        };
        !is_transient(object) && (is_selected || self.is_queried(key))
    }

    /// Whether other objects can depend on the one with this key.
    pub(crate) fn is_dependency(&self, key: &[u8]) -> bool {
        self.parse(key).is_some_and(|object| is_namespace(object) || is_definition(object))
    }

    /// Whether the object with this key is deleted together with a selected one.
    pub(crate) fn is_dependent(&self, key: &[u8]) -> bool {
        self.parse(key).is_some_and(|object| !is_transient(object))
            && self.dependencies(key).any(|key| self.contains(&key))
    }

    /// The keys of the namespace and of the definition that an object needs.
    pub(crate) fn dependencies(&self, key: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
        let object = self.parse(key);
        let namespace = object.and_then(|object| Some(self.namespace_key(object.namespace?)));
        let definition = object.and_then(|object| self.definition_key(object));
        namespace.into_iter().chain(definition)
    }

    /// The flag that selects the objects of a namespace or of a definition.
    pub(crate) fn flag_for_dependents(&self, key: &[u8]) -> Option<String> {
        let object = self.parse(key)?;
        if is_namespace(object) {
            return Some(format!("--namespace {}", shell::quote(object.name)));
        }
        let (resource, group) = object.name.split_once('.')?;
        Some(format!("--prefix {}", shell::quote(&format!("{}/{group}/{resource}/", self.root))))
    }

    pub(crate) fn namespace_key(&self, name: &str) -> Bytes {
        format!("{}/namespaces/{name}", self.root).into()
    }

    /// The key that the definition of a custom resource would have.
    pub(crate) fn definition_key(&self, object: ObjectKey<'_>) -> Option<Bytes> {
        let is_built_in = ["apiextensions.k8s.io", "apiregistration.k8s.io"];
        object.group.filter(|group| !is_built_in.contains(group))?;
        Some(format!("{}/{DEFINITIONS}/{}", self.root, object.qualified_resource()).into())
    }

    /// The position of a key in the output: an object follows what it needs.
    pub(crate) fn rank(&self, key: &[u8]) -> u8 {
        match self.parse(key) {
            Some(object) if is_namespace(object) => 0,
            Some(object) if is_definition(object) => 1,
            Some(object) if can_refuse_others(object) => 7,
            Some(object) if object.group.is_some() => 6,
            // A workload adopts the revisions that exist before it.
            Some(object) if is_rollout_revision(object) => 4,
            // The token controller deletes a Secret whose ServiceAccount is missing.
            Some(object) if object.namespace.is_none() || object.resource == "serviceaccounts" => 2,
            Some(ObjectKey {
                resource:
                    "configmaps"
                    | "limitranges"
                    | "networkpolicies"
                    | "persistentvolumeclaims"
                    | "rolebindings"
                    | "roles"
                    | "secrets"
                    | "services",
                ..
            }) => 3,
            _ => 5,
        }
    }
}

/// Most writes are of these, and none of them would be printed.
pub(crate) fn is_transient(key: ObjectKey<'_>) -> bool {
    key.group.is_none() && ["events", "leases", "masterleases"].contains(&key.resource)
}

fn is_rollout_revision(key: ObjectKey<'_>) -> bool {
    key.group.is_none() && ["replicasets", "controllerrevisions"].contains(&key.resource)
}

/// A webhook does so until its server runs, and a quota until its usage is counted.
fn can_refuse_others(key: ObjectKey<'_>) -> bool {
    let prefixes = ["mutating", "validating", "resourcequotas"];
    key.group.is_none() && prefixes.iter().any(|prefix| key.resource.starts_with(prefix))
}

pub(crate) fn is_namespace(key: ObjectKey<'_>) -> bool {
    key.group.is_none() && key.resource == "namespaces"
}

pub(crate) fn is_definition(key: ObjectKey<'_>) -> bool {
    DEFINITIONS.split_once('/') == key.group.map(|group| (group, key.resource))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_of_many_prefixes_selects_a_key() {
        let names = (0..100_000).map(|number| format!("x{number}/"));
        let names = names.chain(["b/c", "b", "b/a", "d/e"].map(String::from));
        let request = RecoverRequest {
            keys: names.map(|name| format!("/registry/pods/{name}").into()).collect(),
            is_prefix: true,
            ..RecoverRequest::default()
        };
        let selection = Selection::new(&request, Query::default()).unwrap();
        let keys = ["a/a", "b/a", "b/z", "d/e", "d/f", "x77/a", "x/a"];
        let selected =
            keys.map(|key| selection.contains(format!("/registry/pods/{key}").as_bytes()));
        assert_eq!(selected, [false, true, true, true, false, true, false]);
    }
}

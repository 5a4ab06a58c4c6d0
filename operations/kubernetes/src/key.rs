//! The keys under which the API server stores objects.

/// The default of the API server's `--etcd-prefix`.
pub const DEFAULT_ROOT: &str = "/registry";

/// Resources whose directory has another name. Source: kube-apiserver 1.34.
const DIRECTORIES: [(&str, &str); 5] = [
    ("controllers/", "replicationcontrollers"),
    ("ingress/", "ingresses"),
    ("minions/", "nodes"),
    ("services/endpoints/", "endpoints"),
    ("services/specs/", "services"),
];

/// The parts of `ROOT/[GROUP/]RESOURCE/[NAMESPACE/]NAME`.
///
/// ```
/// use quorate_kubernetes::ObjectKey;
///
/// let key = ObjectKey::parse("/registry", b"/registry/services/specs/shop/web").expect("a key");
/// assert_eq!((key.resource, key.namespace, key.name), ("services", Some("shop"), "web"));
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ObjectKey<'a> {
    /// For example `example.com`. The keys of most built-in resources have none.
    pub group: Option<&'a str>,
    /// The plural name that kubectl accepts, such as `nodes`.
    pub resource: &'a str,
    /// `None` if the resource has the scope of the cluster.
    pub namespace: Option<&'a str>,
    /// Never empty.
    pub name: &'a str,
}

impl<'a> ObjectKey<'a> {
    /// Returns `None` if the key is not that of an object below `root`, which may end with `/`.
    pub fn parse(root: &str, key: &'a [u8]) -> Option<Self> {
        let path = key.strip_prefix(root.trim_end_matches('/').as_bytes())?;
        let path = str::from_utf8(path).ok()?.strip_prefix('/')?;
        let renamed = |(directory, resource)| Some((resource, path.strip_prefix(directory)?));
        let (first, rest) = (DIRECTORIES.into_iter().find_map(renamed)).or(path.split_once('/'))?;
        // The name of a group has a dot, and that of a resource never has one.
        let (group, (resource, rest)) = if first.contains('.') {
            (Some(first), rest.split_once('/')?)
        } else {
            (None, (first, rest))
        };
        let (namespace, name) = match rest.split_once('/') {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, rest),
        };
        let is_valid = ![resource, name].contains(&"") && namespace != Some("");
        (is_valid && !name.contains('/')).then_some(Self { group, resource, namespace, name })
    }

    /// Returns the resource with its group, such as `pods` or `widgets.example.com`.
    pub fn qualified_resource(&self) -> String {
        match self.group {
            Some(group) => format!("{}.{group}", self.resource),
            None => self.resource.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_split_into_resource_namespace_and_name() {
        let parse = |key: &str| {
            let key = ObjectKey::parse("/registry/", key.as_bytes())?;
            let namespace = key.namespace.unwrap_or("-");
            let resource = key.qualified_resource();
            Some(format!("{resource} {namespace} {}", key.name))
        };
        for (key, parts) in [
            ("/registry/pods/shop/web", Some("pods shop web")),
            ("/registry/minions/a.b", Some("nodes - a.b")),
            ("/registry/services/endpoints/a/b", Some("endpoints a b")),
            ("/registry/x.io/cats/shop/tom", Some("cats.x.io shop tom")),
            ("/registry/x.io/cats/tom", Some("cats.x.io - tom")),
            ("/registry/x.io/cats", None),
            ("/registry/pods/shop/", None),
            ("/registry/pods/a/b/c", None),
            ("/registry/health", None),
            ("/registry2/pods/shop/web", None),
        ] {
            assert_eq!(parse(key).as_deref(), parts, "{key}");
        }
    }
}

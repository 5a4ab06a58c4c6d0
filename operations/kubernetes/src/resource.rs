//! Translates between kubectl's names for resources and the keys of their objects.
//!
//! No API server is asked. So a custom resource is known by its plural, which is in its keys, and
//! by a singular that has a regular plural, but not by its short names.
//!
//! Source: `kubectl api-resources` of Kubernetes 1.34, and the discovery document of 1.37.

use std::fmt;

use crate::key::ObjectKey;

/// The built-in resources by group, as `SINGULAR[,SHORT NAME…]`.
const BUILT_IN: [(&str, &str); 18] = [
    (
        "",
        "configmap,cm endpoints,ep event,ev limitrange,limits namespace,ns node,no \
         persistentvolume,pv persistentvolumeclaim,pvc pod,po podtemplate \
         replicationcontroller,rc resourcequota,quota secret service,svc serviceaccount,sa",
    ),
    (
        "admissionregistration.k8s.io",
        "mutatingadmissionpolicy mutatingadmissionpolicybinding mutatingwebhookconfiguration \
         validatingadmissionpolicy validatingadmissionpolicybinding validatingwebhookconfiguration",
    ),
    ("apiextensions.k8s.io", "customresourcedefinition,crd,crds"),
    ("apiregistration.k8s.io", "apiservice"),
    ("apps", "controllerrevision daemonset,ds deployment,deploy replicaset,rs statefulset,sts"),
    ("autoscaling", "horizontalpodautoscaler,hpa"),
    ("batch", "cronjob,cj job"),
    (
        "certificates.k8s.io",
        "certificatesigningrequest,csr clustertrustbundle podcertificaterequest",
    ),
    ("coordination.k8s.io", "lease"),
    ("discovery.k8s.io", "endpointslice"),
    ("flowcontrol.apiserver.k8s.io", "flowschema prioritylevelconfiguration"),
    ("networking.k8s.io", "ingress,ing ingressclass ipaddress,ip networkpolicy,netpol servicecidr"),
    ("node.k8s.io", "runtimeclass"),
    ("policy", "poddisruptionbudget,pdb"),
    ("rbac.authorization.k8s.io", "clusterrole clusterrolebinding role rolebinding"),
    (
        "resource.k8s.io",
        "deviceclass devicetaintrule resourceclaim resourceclaimtemplate resourceslice",
    ),
    ("scheduling.k8s.io", "priorityclass,pc"),
    (
        "storage.k8s.io",
        "csidriver csinode csistoragecapacity storageclass,sc volumeattachment \
         volumeattributesclass,vac",
    ),
];
/// The only built-in groups that appear in keys.
const GROUPS_IN_KEYS: [&str; 2] = ["apiextensions.k8s.io", "apiregistration.k8s.io"];

/// A resource as kubectl accepts it: `deploy`, `Deployment`, `deployments.apps`, `cats.x.io`.
///
/// ```
/// use quorate_kubernetes::{ObjectKey, Resource};
///
/// let key = ObjectKey::parse("/registry", b"/registry/services/specs/shop/web").expect("a key");
/// assert!(Resource::new("svc").matches(key));
/// assert_eq!(key.kubectl_name(), "service/web");
/// assert_eq!(key.to_string(), "service/web -n shop");
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Resource {
    /// The name, and its plural in case it is a singular.
    names: [String; 2],
    /// The group in its keys, which is empty for most built-in resources. `None`: any.
    group: Option<String>,
}

impl Resource {
    /// Reads `RESOURCE[[.VERSION].GROUP]`. As in kubectl, a built-in resource hides a custom one of
    /// the same name, unless the group is given.
    pub fn new(word: &str) -> Self {
        let word = word.to_ascii_lowercase();
        let (name, group) = match word.split_once('.') {
            Some((name, group)) => (name, Some(without_version(group))),
            None => (&word[..], None),
        };
        let (name, group) = match built_in(name, group) {
            Some((singular, group)) if GROUPS_IN_KEYS.contains(&group) => (singular, Some(group)),
            Some((singular, _)) => (singular, Some("")),
            None => (name, group),
        };
        Self { names: [name.to_owned(), plural(name)], group: group.map(str::to_owned) }
    }

    /// Whether the object with this key is of this resource.
    pub fn matches(&self, key: ObjectKey<'_>) -> bool {
        let group = self.group.as_deref();
        self.names.iter().any(|name| name == key.resource)
            && group.is_none_or(|group| group == key.group.unwrap_or_default())
    }
}

impl ObjectKey<'_> {
    /// Returns `deployment/web` or `cats.x.io/tom`, without the namespace.
    pub fn kubectl_name(&self) -> String {
        match built_in(self.resource, self.group) {
            Some((singular, _)) => format!("{singular}/{}", self.name),
            None => format!("{}/{}", self.qualified_resource(), self.name),
        }
    }
}

/// The arguments that name the object for kubectl, and for `quoratectl recover`.
impl fmt::Display for ObjectKey<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.kubectl_name())?;
        match self.namespace {
            Some(namespace) => write!(out, " -n {namespace}"),
            None => Ok(()),
        }
    }
}

/// Returns the singular and the group of a built-in resource.
fn built_in(name: &str, group: Option<&str>) -> Option<(&'static str, &'static str)> {
    let groups = BUILT_IN.into_iter();
    let mut groups = groups.filter(|(known, _)| group.is_none_or(|group| group == *known));
    groups.find_map(|(group, resources)| {
        resources.split(' ').find_map(|names| {
            let singular = names.split(',').next()?;
            let is_named = names.split(',').any(|known| known == name) || plural(singular) == name;
            is_named.then_some((singular, group))
        })
    })
}

fn without_version(group: &str) -> &str {
    let (first, rest) = group.split_once('.').unwrap_or((group, ""));
    let number = first.replace("alpha", "").replace("beta", "");
    match number.strip_prefix('v').map(str::parse::<u32>) {
        Some(Ok(_)) => rest,
        _ => group,
    }
}

fn plural(singular: &str) -> String {
    let is_sibilant = ["s", "x", "ch", "sh"].iter().any(|end| singular.ends_with(end));
    match singular.strip_suffix('y') {
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{stem}ies"),
        _ if is_sibilant => format!("{singular}es"),
        _ => format!("{singular}s"),
    }
}

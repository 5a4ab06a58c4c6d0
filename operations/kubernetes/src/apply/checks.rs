//! Reads the cluster that is recovered into, and says what will not work or be as it was.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::blueprint::Blueprint;
use super::server::{ApiError, ApiServer, escape, get, is_terminating, text, version_path};
use crate::object::items;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// The namespace that identifies a cluster, because it cannot be deleted.
pub const SYSTEM_NAMESPACE: &str = "kube-system";

/// Whether an API server belongs to the cluster that the objects come from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ClusterMatch {
    /// A namespace has the same UID in both.
    Same,
    /// The namespace `kube-system` has another UID.
    Other,
    /// Nothing that the user may read shows it.
    Unknown,
}

/// Compares the server's namespaces with the UIDs that they have in the database, by name. A user
/// who may not read `kube-system` can usually read the namespace of the objects.
///
/// # Errors
/// If the server does not respond.
pub fn compare_cluster(
    origin: &BTreeMap<String, String>,
    server: &mut dyn ApiServer,
) -> Result<ClusterMatch, ApiError> {
    let mut result = ClusterMatch::Unknown;
    for (name, origin_uid) in origin {
        let namespace = match get(server, &format!("/api/v1/namespaces/{}", escape(name))) {
            Ok(namespace) => namespace.unwrap_or_default(),
            Err(error) => error.into_refusal().map(|_| Value::Null)?,
        };
        let uid = text(&namespace["metadata"]["uid"]);
        if uid.is_empty() || origin_uid.is_empty() {
            continue;
        }
        if uid == origin_uid {
            result = ClusterMatch::Same;
        } else if name == SYSTEM_NAMESPACE {
            // Any other namespace may have been created again.
            return Ok(ClusterMatch::Other);
        }
    }
    Ok(result)
}

/// The cluster before the recovery.
pub(super) struct Target<'a> {
    pub(super) server: &'a mut dyn ApiServer,
    /// The paths of the objects that the plan creates so far.
    pub(super) planned: BTreeSet<String>,
    /// The checks that were not possible, usually for lack of a permission.
    pub(super) skipped: Vec<String>,
    /// The number of StatefulSets whose claims are missing, or cannot be read.
    pub(super) sets_without_data: usize,
    cache: BTreeMap<String, Option<Value>>,
}

impl<'a> Target<'a> {
    pub(super) fn new(server: &'a mut dyn ApiServer) -> Self {
        Self {
            server,
            planned: BTreeSet::new(),
            skipped: Vec::new(),
            sets_without_data: 0,
            cache: BTreeMap::new(),
        }
    }

    /// Returns `None` if there is nothing at the path, and `null` if that is unknown.
    fn read(&mut self, path: &str) -> Result<Option<&Value>, ApiError> {
        if !self.cache.contains_key(path) {
            let value = get(self.server, path).or_else(|error| {
                self.skipped.push(format!("cannot check {path}: {}", error.into_refusal()?));
                Ok::<_, ApiError>(Some(Value::Null))
            })?;
            self.cache.insert(path.into(), value);
        }
        Ok(self.cache[path].as_ref())
    }

    fn list(&mut self, path: &str) -> Result<&[Value], ApiError> {
        Ok(self.read(path)?.map_or(&[], |list| items(&list["items"])))
    }

    fn will_lack(&mut self, path: &str) -> Result<bool, ApiError> {
        Ok(!self.planned.contains(path) && self.read(path)?.is_none())
    }

    /// Returns the reason why a missing object cannot be created.
    pub(super) fn obstacle(&mut self, object: &Blueprint) -> Result<Option<String>, ApiError> {
        if let Some(name) = object.namespace().map(escape) {
            let path = format!("/api/v1/namespaces/{name}");
            if self.will_lack(&path)? {
                return Ok(Some(format!("namespace/{name} is missing: recover or create it")));
            } else if self.read(&path)?.is_some_and(is_terminating) {
                return Ok(Some(format!("namespace/{name} is terminating: wait until it is gone")));
            }
        }
        let version = text(&object.body["apiVersion"]);
        let resource = &object.resource;
        let group = version.split('/').next().unwrap_or_default();
        let has_resource = |list: &Value| {
            list.is_null() || items(&list["resources"]).iter().any(|item| item["name"] == *resource)
        };
        let is_served = self.planned.contains(&format!("{DEFINITIONS}/{resource}.{group}"))
            || self.read(&version_path(version))?.is_some_and(has_resource);
        Ok((!is_served).then(|| {
            format!(
                "the cluster does not serve {resource} in {version}: recover or install the CRD"
            )
        }))
    }

    /// Says how an object will differ from the deleted one.
    pub(super) fn warning(&mut self, object: &Blueprint) -> Result<Option<String>, ApiError> {
        let old = &object.old.fields;
        let spec = &object.body["spec"];
        let warning = match object.kind() {
            "Service" => return self.service_warning(spec),
            "PersistentVolumeClaim" => return self.claim_warning(object),
            "StatefulSet" => return self.stateful_set_warning(object),
            "PersistentVolume" => "its data is not recovered: check that the storage still exists",
            "ServiceAccount" => "its old tokens are no longer valid",
            "Secret" if old["type"] == "kubernetes.io/service-account-token" => {
                "a new token will be issued"
            }
            "Job" if !object.is_finished_job() => "it had not finished and will start over",
            "Pod" => "its containers will run again",
            "" if old["status"] != object.body["status"] => {
                "its controller must rebuild its status"
            }
            _ => return Ok(None),
        };
        Ok(Some(warning.into()))
    }

    fn service_warning(&mut self, spec: &Value) -> Result<Option<String>, ApiError> {
        let services = self.list("/api/v1/services")?.iter();
        let old = allocations(spec);
        let in_use = services.flat_map(|service| allocations(&service["spec"]));
        let taken: Vec<_> = in_use.filter(|allocation| old.contains(allocation)).collect();
        Ok(if taken.is_empty() {
            (spec["type"] == "LoadBalancer").then(|| "its external address may change".into())
        } else {
            Some(format!("another Service has taken its {}", taken.join(" and ")))
        })
    }

    fn claim_warning(&mut self, claim: &Blueprint) -> Result<Option<String>, ApiError> {
        let Some(name) = claim.body["spec"]["volumeName"].as_str().map(escape) else {
            return Ok(None);
        };
        let path = format!("/api/v1/persistentvolumes/{name}");
        if self.will_lack(&path)? {
            return Ok(Some(format!(
                "it will stay Pending because its volume is gone. If the storage still exists, \
                 recover persistentvolume/{name}. For an empty volume, delete the claim and \
                 redeploy it"
            )));
        }
        let holder = self.read(&path)?.and_then(|volume| volume["spec"]["claimRef"].get("uid"));
        Ok(holder.map(|uid| {
            if uid != claim.old.uid() {
                return format!("another claim has taken persistentvolume/{name}");
            }
            format!(
                "it will stay Pending until you release its volume: kubectl patch pv {name} -p \
                 '{}'",
                r#"{"spec":{"claimRef":{"uid":null}}}"#
            )
        }))
    }

    fn stateful_set_warning(&mut self, set: &Blueprint) -> Result<Option<String>, ApiError> {
        let namespace = escape(set.namespace().unwrap_or_default());
        let first = set.body["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
        for template in items(&set.body["spec"]["volumeClaimTemplates"]) {
            let names = [template, &set.body].map(|part| escape(text(&part["metadata"]["name"])));
            let claim = format!("persistentvolumeclaims/{}-{first}", names.join("-"));
            let path = format!("/api/v1/namespaces/{namespace}/{claim}");
            if self.planned.contains(&path) {
                continue;
            }
            let warning = match self.read(&path)? {
                None => format!("its pods will get empty volumes because {claim} is missing"),
                Some(Value::Null) => {
                    format!("its pods may get empty volumes because {claim} cannot be read")
                }
                Some(_) => continue,
            };
            self.sets_without_data += 1;
            return Ok(Some(warning));
        }
        Ok(None)
    }

    /// Names the webhooks that have outlived their Service.
    pub(super) fn webhook_warnings(&mut self) -> Result<BTreeSet<String>, ApiError> {
        let mut warnings = BTreeSet::new();
        for kind in ["mutatingwebhookconfiguration", "validatingwebhookconfiguration"] {
            let path = format!("/apis/admissionregistration.k8s.io/v1/{kind}s");
            let configurations = self.list(&path)?.to_vec();
            for configuration in &configurations {
                for webhook in items(&configuration["webhooks"]) {
                    let service = &webhook["clientConfig"]["service"];
                    let namespace = text(&service["namespace"]);
                    let name = text(&service["name"]);
                    let path = format!("/api/v1/namespaces/{namespace}/services/{name}");
                    let is_required = service.is_object() && webhook["failurePolicy"] != "Ignore";
                    if is_required && self.read(&path)?.is_none() {
                        warnings.insert(format!(
                            "{kind}/{} rejects matching objects because service/{name} -n \
                             {namespace} is missing. If it blocks the recovery, delete it and \
                             recover it last",
                            text(&configuration["metadata"]["name"])
                        ));
                    }
                }
            }
        }
        Ok(warnings)
    }
}

/// The cluster IPs and node ports of a Service.
fn allocations(spec: &Value) -> Vec<String> {
    let addresses = items(&spec["clusterIPs"]).iter().filter(|address| *address != "None");
    let ports = items(&spec["ports"]).iter().filter_map(|port| port.get("nodePort"));
    let addresses = addresses.map(|address| format!("cluster IP {}", text(address)));
    addresses.chain(ports.map(|port| format!("node port {port}"))).collect()
}

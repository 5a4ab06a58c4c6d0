//! Turns a stored object into a manifest with which `kubectl apply` creates it again.
//!
//! MANIFEST-1: a manifest has no field that the API server or a controller sets or allocates.
//! MANIFEST-2: an object gets a complete manifest or none. A field is never dropped because it is
//!     unknown or hidden.
//!
//! Source: the behaviour of Kubernetes 1.34.3; docs/decisions/019-flight-recorder.md.

use serde_json::{Value, json};

use crate::error::Error;
use crate::object::{Object, items, managed_fields};
use crate::{definition, yaml};

/// `kubectl apply` copies the object into an annotation, and those may have 256 KiB in all.
const MAX_APPLIED_BYTES: usize = 250 << 10;
/// Kinds that record a state of the cluster, and that its components write again.
const GENERATED_KINDS: [&str; 12] = [
    "CSINode",
    "CSIStorageCapacity",
    "CertificateSigningRequest",
    "Event",
    "IPAddress",
    "Lease",
    "LeaseCandidate",
    "Node",
    "PodCertificateRequest",
    "RangeAllocation",
    "StorageVersion",
    "VolumeAttachment",
];
/// Kinds that have a rollout history.
pub(crate) const WORKLOADS: [&str; 3] = ["DaemonSet", "Deployment", "StatefulSet"];
const SERVER_ANNOTATIONS: [&str; 10] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "batch.kubernetes.io/job-tracking",
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "kubernetes.io/service-account.uid",
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
];
const SERVER_FINALIZERS: [&str; 7] = [
    "customresourcecleanup.apiextensions.k8s.io",
    "batch.kubernetes.io/job-tracking",
    "foregroundDeletion",
    "kubernetes.io/pv-protection",
    "kubernetes.io/pvc-protection",
    "orphan",
    "service.kubernetes.io/load-balancer-cleanup",
];
pub(crate) const JOB_LABELS: [&str; 4] = [
    "batch.kubernetes.io/controller-uid",
    "batch.kubernetes.io/job-name",
    "controller-uid",
    "job-name",
];
/// Versions that are stored, but not served by default. Their `v1` has the same fields.
const STORED_BETAS: [&str; 3] =
    ["apiregistration.k8s.io/v1beta1", "resource.k8s.io/v1beta2", "storage.k8s.io/v1beta1"];
/// The same in Kubernetes 1.36 or 1.37. Earlier versions serve these kinds only as betas, so the
/// object must show that a client has used `v1`.
const RECENT_BETAS: [&str; 3] = [
    "admissionregistration.k8s.io/v1beta1",
    "certificates.k8s.io/v1beta1",
    "storagemigration.k8s.io/v1beta1",
];

/// An object for `kubectl apply`.
#[derive(Debug)]
pub struct Manifest {
    /// One YAML document.
    pub yaml: String,
    /// What the operator should know before applying it.
    pub warnings: Vec<String>,
}

/// Why an object has no manifest.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
pub enum Omission {
    /// It is a Secret, and Secrets were not requested.
    #[error("Secrets are omitted by default (use --show-secrets)")]
    Secret,
    /// The manifest would lack the field at this path (MANIFEST-2).
    #[error("it has a field unknown to Kubernetes 1.37 ({0}): see `get --decode --rev`")]
    UnknownField(String),
    /// It cannot be read, or its manifest is too large.
    #[error(transparent)]
    Undecodable(#[from] Error),
}

impl Object {
    /// Whether Kubernetes or a controller creates this object again without a manifest.
    pub fn is_generated(&self) -> bool {
        let metadata = &self.fields["metadata"];
        let name = metadata["name"].as_str().unwrap_or_default();
        let has_any = |fields: &[&str]| fields.iter().any(|field| !self.fields[field].is_null());
        let has_details = ["labels", "annotations"].map(|field| !metadata[field].is_null());
        // A StatefulSet would create its claim again, but with an empty volume.
        let is_claim = self.built_in_kind() == "PersistentVolumeClaim";
        let creates_it =
            |owner: &Value| owner["controller"] == true && (!is_claim || owner["kind"] == "Pod");
        self.owners().any(creates_it)
            || match self.built_in_kind() {
                "APIService" => {
                    !metadata["labels"]["kube-aggregator.kubernetes.io/automanaged"].is_null()
                }
                "ConfigMap" => name == "kube-root-ca.crt",
                "ServiceAccount" => {
                    name == "default"
                        && !has_details.contains(&true)
                        && !has_any(&["imagePullSecrets", "automountServiceAccountToken"])
                }
                // Those of an API server have no name.
                "Endpoints" => {
                    let manager = &metadata["labels"]["endpoints.kubernetes.io/managed-by"];
                    name.is_empty() || manager == "endpoint-controller"
                }
                kind => GENERATED_KINDS.contains(&kind),
            }
    }

    /// Returns the manifest, in a version that the API server serves.
    ///
    /// # Errors
    /// [`Omission`].
    pub fn manifest(&self, with_secrets: bool) -> Result<Manifest, Omission> {
        if self.built_in_kind() == "Secret" && !with_secrets {
            return Err(Omission::Secret);
        }
        let (object, warning) = self.without_server_fields()?;
        let mut warnings: Vec<_> = warning.into_iter().collect();
        for name in ["clusterIP", "nodeName"] {
            let old = &self.fields["spec"][name];
            if old.is_string() && object["spec"][name].is_null() && self.has_chosen(name) {
                let old = yaml::scalar(old);
                warnings.push(format!(
                    "spec.{name} (previously {old}) was removed: add it back if you need it"
                ));
            }
        }
        warnings.extend(self.owners().map(|owner| {
            let kind = yaml::scalar(&owner["kind"]);
            let name = yaml::scalar(&owner["name"]);
            format!(
                "the ownerReference to {kind} {name} was removed because the owner's UID may \
                have changed"
            )
        }));
        let yaml = yaml::document(&object, self.max_text_bytes)?;
        if object.to_string().len() > MAX_APPLIED_BYTES {
            warnings.push("it is too large for a plain `kubectl apply`: add --server-side".into());
        }
        Ok(Manifest { yaml, warnings })
    }

    /// Returns the fields of the manifest, and a warning about those that were removed.
    pub(crate) fn without_server_fields(&self) -> Result<(Value, Option<String>), Omission> {
        let mut object = self.fields.clone();
        if !self.has_ordinary_status() {
            remove(&mut object, &["status"]);
        }
        clean_metadata(&mut object);
        let warning = clean_spec(self.built_in_kind(), &mut object);
        // Only protobuf has fields without names. In JSON, `#1` is a name like any other.
        if self.is_protobuf
            && let Some(path) = unknown_field(&object)
        {
            return Err(Omission::UnknownField(path));
        }
        if let Some(version) = self.served_version() {
            object["apiVersion"] = version.into();
        } else if self.fields["apiVersion"] == "apiextensions.k8s.io/v1beta1" {
            definition::convert_to_v1(&mut object);
        }
        Ok((object, warning))
    }

    /// Returns the `v1` of a stored beta, if the API server serves that instead.
    fn served_version(&self) -> Option<String> {
        let version = self.fields["apiVersion"].as_str()?;
        let (group, _) = version.split_once('/')?;
        let stable = format!("{group}/v1");
        let has_used_it =
            managed_fields(&self.fields).iter().any(|entry| entry["apiVersion"] == stable);
        let is_served =
            STORED_BETAS.contains(&version) || (RECENT_BETAS.contains(&version) && has_used_it);
        is_served.then_some(stable)
    }

    /// Returns `metadata.uid`, or an empty text.
    pub fn uid(&self) -> &str {
        self.fields["metadata"]["uid"].as_str().unwrap_or_default()
    }

    /// If this is a revision for `kubectl rollout undo`, returns the UID of its workload.
    pub fn rollout_owner(&self) -> Option<&str> {
        if !["ReplicaSet", "ControllerRevision"].contains(&self.built_in_kind()) {
            return None;
        }
        let owner =
            self.owners().find(|owner| WORKLOADS.iter().any(|kind| owner["kind"] == *kind))?;
        owner["uid"].as_str()
    }

    /// Returns the field managers, except for those of subresources.
    pub fn field_managers(&self) -> Vec<&str> {
        let entries = managed_fields(&self.fields).iter();
        let entries = entries.filter(|entry| entry["subresource"].is_null());
        entries.filter_map(|entry| entry["manager"].as_str()).collect()
    }

    /// Whether this is a custom resource without the subresource `status`, so that clients write
    /// its status like any other field.
    fn has_ordinary_status(&self) -> bool {
        let writes_it = |entry: &Value| {
            entry["subresource"].is_null() && entry["fieldsV1"]["f:status"].is_object()
        };
        self.built_in_kind().is_empty() && managed_fields(&self.fields).iter().any(writes_it)
    }

    /// Whether a client has set this field of `spec`. Kubernetes records no manager for a value
    /// that it allocates.
    pub(crate) fn has_chosen(&self, name: &str) -> bool {
        let sets_it = |entry: &Value| entry["fieldsV1"]["f:spec"][format!("f:{name}")].is_object();
        managed_fields(&self.fields).iter().any(sets_it)
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = &Value> {
        items(&self.fields["metadata"]["ownerReferences"]).iter()
    }

    /// Returns the kind, or an empty text for a custom resource, whose kind may have any name.
    pub(crate) fn built_in_kind(&self) -> &str {
        let version = self.fields["apiVersion"].as_str().unwrap_or_default();
        let group = version.split_once('/').map_or("", |(group, _)| group);
        if !group.contains('.') || group.ends_with(".k8s.io") { self.kind() } else { "" }
    }
}

/// Removes fields of an object. Does nothing to other values.
fn remove(object: &mut Value, names: &[&str]) {
    if let Value::Object(map) = object {
        map.retain(|name, _| !names.contains(&name.as_str()));
    }
}

/// Removes fields of the object at a JSON pointer, if there is one.
pub(crate) fn remove_at(root: &mut Value, pointer: &str, names: &[&str]) {
    if let Some(object) = root.pointer_mut(pointer) {
        remove(object, names);
    }
}

fn clean_metadata(object: &mut Value) {
    remove_at(object, "/metadata/annotations", &SERVER_ANNOTATIONS);
    if let Some(Value::Array(finalizers)) = object.pointer_mut("/metadata/finalizers") {
        finalizers.retain(|name| !SERVER_FINALIZERS.iter().any(|known| name == known));
    }
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        let names = ["name", "namespace", "labels", "annotations", "finalizers"];
        let is_empty = |value: &Value| *value == json!({}) || *value == json!([]);
        metadata.retain(|name, value| names.contains(&name.as_str()) && !is_empty(value));
    }
}

/// Removes what was allocated for this instance of the object. Returns a warning.
fn clean_spec(kind: &str, object: &mut Value) -> Option<String> {
    match kind {
        "Namespace" => remove(object, &["spec"]),
        "Pod" => {
            let assigned = ["nodeName", "ephemeralContainers", "overhead"];
            remove_at(object, "/spec", &assigned);
            remove_at(object, "/spec", &["priority", "preemptionPolicy"]);
        }
        "Service" => return clean_service(object.get_mut("spec")?),
        "Job" => {
            if object["spec"]["manualSelector"] != true {
                remove_at(object, "/spec", &["selector"]);
                remove_at(object, "/metadata/labels", &JOB_LABELS);
                remove_at(object, "/spec/template/metadata/labels", &JOB_LABELS);
            }
            return Some("the Job will run again, even if it had finished".into());
        }
        "Secret" if object["type"] == "kubernetes.io/service-account-token" => {
            remove(object, &["data"]);
            return Some("a new token will be issued: the old one is no longer valid".into());
        }
        "PersistentVolume" => {
            remove_at(object, "/spec/claimRef", &["uid", "resourceVersion"]);
            return Some(
                "the manifest does not include the volume's data: check that the storage still \
                 exists"
                    .into(),
            );
        }
        "PersistentVolumeClaim" => return Some(claim_warning(&object["spec"]["volumeName"])),
        "StatefulSet" if !object["spec"]["volumeClaimTemplates"].is_null() => {
            return Some("its pods will get empty volumes unless their PVCs already exist".into());
        }
        _ => {}
    }
    None
}

fn clean_service(spec: &mut Value) -> Option<String> {
    // `None` is a choice of the user: the Service is headless.
    if spec["clusterIP"] != "None" {
        remove(spec, &["clusterIP", "clusterIPs"]);
    }
    remove(spec, &["healthCheckNodePort"]);
    // Then the user has chosen the node ports, and there would be no new ones.
    if spec["allocateLoadBalancerNodePorts"] == false {
        return None;
    }
    let mut node_ports = Vec::new();
    for port in spec.get_mut("ports")?.as_array_mut()? {
        node_ports.extend(port["nodePort"].as_u64().map(|number| number.to_string()));
        remove(port, &["nodePort"]);
    }
    let old = node_ports.join(", ");
    (!old.is_empty()).then(|| format!("it will get new node ports instead of {old}"))
}

/// The claim keeps the name of its volume. Without it, the application would start on an empty one.
fn claim_warning(volume: &Value) -> String {
    if volume.is_string() {
        format!(
            "the claim will stay Pending until volume {} is free: if the volume still exists, \
             remove its spec.claimRef.uid. If not, its data is lost: remove spec.volumeName from \
             the manifest to get an empty volume",
            yaml::scalar(volume)
        )
    } else {
        "the claim had no volume and will get an empty one".into()
    }
}

/// Returns the path of a field that the decoder has named by its number.
fn unknown_field(value: &Value) -> Option<String> {
    let is_number = |name: &str| {
        let number = name.rsplit_once('#').map(|(_, suffix)| suffix.parse::<u64>());
        name.starts_with(['#', '(']) && matches!(number, Some(Ok(_)))
    };
    match value {
        Value::Array(items) => items.iter().find_map(unknown_field),
        Value::Object(map) => map.iter().find_map(|(name, value)| {
            if is_number(name) {
                Some(name.escape_debug().to_string())
            } else {
                unknown_field(value).map(|path| format!("{}.{path}", name.escape_debug()))
            }
        }),
        _ => None,
    }
}

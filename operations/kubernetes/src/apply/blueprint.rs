//! The bodies of the requests that bring one object back.

use serde_json::{Value, json};

use super::server::{collection_path, escape, text};
use crate::error::Error;
use crate::key::ObjectKey;
use crate::manifest::{JOB_LABELS, Omission, remove_at};
use crate::object::{Object, items, managed_fields};

/// The next deployment reads these. A printed manifest lacks them.
const DEPLOYMENT_ANNOTATIONS: [&str; 3] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
];
/// The number of fields that a description of differences names.
const MAX_NAMED_FIELDS: usize = 5;

/// A deleted object, prepared for its creation.
#[derive(Debug)]
pub struct Blueprint {
    /// Such as `deployment/web -n shop`.
    pub(super) label: String,
    /// The plural, without the group.
    pub(super) resource: String,
    pub(super) old: Object,
    /// The fields that the new object should have.
    pub(super) body: Value,
    pub(super) size: StoredSize,
}

/// What objects take in the store, in bytes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct StoredSize {
    /// Of its quota.
    pub quota_bytes: u64,
    /// Of each member's memory.
    pub memory_bytes: u64,
}

/// The old and the new UID of an owner.
pub(super) type OwnerUids = (String, String);

impl Blueprint {
    /// Prepares the object that was stored at `key`.
    ///
    /// # Errors
    /// [`Omission`].
    pub fn new(key: ObjectKey<'_>, old: Object, size: StoredSize) -> Result<Self, Omission> {
        let (mut body, _) = old.without_server_fields()?;
        let metadata = &old.fields["metadata"];
        let spec = &old.fields["spec"];
        // The plan shows the key, so the value must not create something else.
        if metadata["name"] != key.name || metadata["namespace"].as_str() != key.namespace {
            return Err(Error::damaged("object", "its name differs from its key").into());
        }
        for name in DEPLOYMENT_ANNOTATIONS {
            if let Some(value) = metadata["annotations"].get(name) {
                body["metadata"]["annotations"][name] = value.clone();
            }
        }
        if let Some(prefix) = metadata.get("generateName") {
            body["metadata"]["generateName"] = prefix.clone();
        }
        match old.built_in_kind() {
            "Service" => body["spec"] = spec.clone(),
            "Pod" if old.has_chosen("nodeName") && spec.is_object() => {
                body["spec"]["nodeName"] = spec["nodeName"].clone();
            }
            _ => {}
        }
        Ok(Self { label: key.to_string(), resource: key.resource.into(), old, body, size })
    }

    /// Empty for a custom resource.
    pub(super) fn kind(&self) -> &str {
        self.old.built_in_kind()
    }

    pub(super) fn namespace(&self) -> Option<&str> {
        self.body["metadata"]["namespace"].as_str()
    }

    pub(super) fn collection_path(&self) -> String {
        collection_path(text(&self.body["apiVersion"]), self.namespace(), &self.resource)
    }

    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.collection_path(), escape(text(&self.body["metadata"]["name"])))
    }

    /// The field manager of our requests.
    pub(super) fn manager(&self) -> String {
        format!("quoratectl-recover-{}", self.old.uid())
    }

    /// Whether a recovery of this object has created `current`, and has not finished.
    pub(super) fn is_unfinished(&self, current: &Value) -> bool {
        let manager = self.manager();
        managed_fields(current).iter().any(|entry| entry["manager"] == manager)
    }

    /// Whether it can make the API server refuse other objects.
    pub(super) fn controls_admission(&self) -> bool {
        text(&self.body["apiVersion"]).starts_with("admissionregistration.k8s.io/")
    }

    pub(super) fn is_finished_job(&self) -> bool {
        self.kind() == "Job" && has_finished(&self.old.fields)
    }

    /// Whether Kubernetes may delete it as soon as it has its old status.
    pub(super) fn can_expire(&self) -> bool {
        self.is_finished_job() && self.body["spec"]["ttlSecondsAfterFinished"].is_number()
    }

    /// The bodies for its creation, the best first. The next is for when one is invalid.
    pub(super) fn creations(&self) -> Vec<Value> {
        let mut bodies = vec![self.body.clone()];
        if self.is_finished_job() {
            merge(&mut bodies[0], &json!({"spec": {"suspend": true}}));
        } else if self.kind() == "Service" {
            // Its addresses or ports may be taken. A headless Service must stay headless.
            let mut without_addresses = self.body.clone();
            if self.body["spec"]["clusterIP"] != "None" {
                remove_at(&mut without_addresses, "/spec", &["clusterIP", "clusterIPs"]);
            }
            let without_ports = [&self.body, &without_addresses].map(without_node_ports);
            bodies.push(without_addresses);
            bodies.extend(without_ports);
        }
        bodies
    }

    /// Returns the next write that must precede [`Self::with_old_managers`], and its subresource.
    pub(super) fn next_update(
        &self,
        current: &Value,
        owners: &[OwnerUids],
    ) -> Option<(Value, &'static str)> {
        let mut next = current.clone();
        if self.is_finished_job() {
            // It is suspended until its status says that there is nothing to run.
            if !has_finished(current) {
                next["status"] = self.old.fields["status"].clone();
                return Some((next, "/status"));
            }
            next["spec"]["suspend"] = (self.body["spec"]["suspend"] == true).into();
        }
        if self.kind() == "Job" {
            // Some of these labels have the new UID.
            let generated = &current["spec"]["template"]["metadata"]["labels"];
            for name in JOB_LABELS {
                let old = &self.old.fields["metadata"]["labels"][name];
                if old.is_string() && generated[name].is_string() {
                    next["metadata"]["labels"][name] = generated[name].clone();
                }
            }
        }
        // A controller may have adopted it already.
        let mut references = items(&current["metadata"]["ownerReferences"]).to_vec();
        for (old_uid, new_uid) in owners {
            if let Some(old) = self.old.owners().find(|owner| owner["uid"] == *old_uid)
                && references.iter().all(|owner| owner["uid"] != *new_uid)
            {
                references.push(with_new_uids(old, owners));
                next["metadata"]["ownerReferences"] = references.clone().into();
            }
        }
        (next != *current).then_some((next, ""))
    }

    /// Returns `current` with the old field managers instead of ours.
    pub(super) fn with_old_managers(&self, current: &Value, owners: &[OwnerUids]) -> Value {
        let old = managed_fields(&self.old.fields).iter();
        let mut entries: Vec<_> = old.map(|entry| with_new_uids(entry, owners)).collect();
        // Clients that have written since the creation keep their fields.
        let manager = self.manager();
        for new in managed_fields(current).iter().filter(|new| new["manager"] != manager) {
            let identity = ["manager", "operation", "subresource", "apiVersion"];
            let is_same = |old: &&mut Value| identity.iter().all(|name| old[name] == new[name]);
            match entries.iter_mut().find(is_same) {
                Some(old) => merge(old, new),
                None => entries.push(new.clone()),
            }
        }
        // An empty list means "unchanged".
        if entries.is_empty() {
            entries.push(json!({}));
        }
        let mut next = current.clone();
        next["metadata"]["managedFields"] = entries.into();
        next
    }

    /// Names the old fields that `current` lacks or has with other values. It never quotes a value.
    pub(super) fn differences(&self, current: &Value) -> Option<String> {
        let mut paths = Vec::new();
        compare(&self.body, current, "", &mut paths);
        // Kubernetes adds its own.
        paths.retain(|path| path != "metadata.finalizers");
        if paths.len() > MAX_NAMED_FIELDS {
            let rest = paths.split_off(MAX_NAMED_FIELDS);
            paths.push(format!("and {} more", rest.len()));
        }
        (!paths.is_empty()).then(|| paths.join(", "))
    }
}

fn has_finished(job: &Value) -> bool {
    items(&job["status"]["conditions"]).iter().any(|condition| {
        condition["status"] == "True" && ["Complete", "Failed"].contains(&text(&condition["type"]))
    })
}

fn without_node_ports(service: &Value) -> Value {
    let mut service = service.clone();
    remove_at(&mut service, "/spec", &["healthCheckNodePort"]);
    for index in 0..items(&service["spec"]["ports"]).len() {
        remove_at(&mut service, &format!("/spec/ports/{index}"), &["nodePort"]);
    }
    service
}

/// Works on the text, because `managedFields` have UIDs within the names of fields.
fn with_new_uids(value: &Value, owners: &[OwnerUids]) -> Value {
    let json = owners.iter().fold(value.to_string(), |json, (old, new)| json.replace(old, new));
    serde_json::from_str(&json).unwrap_or_else(|_| value.clone())
}

fn merge(target: &mut Value, patch: &Value) {
    match (target, patch) {
        (Value::Object(target), Value::Object(patch)) => {
            for (name, value) in patch {
                merge(target.entry(name).or_insert(Value::Null), value);
            }
        }
        (target, _) => *target = patch.clone(),
    }
}

fn compare(old: &Value, new: &Value, path: &str, paths: &mut Vec<String>) {
    match old {
        Value::Object(fields) => {
            for (name, old) in fields {
                compare(old, &new[name], &format!("{path}.{}", name.escape_debug()), paths);
            }
        }
        Value::Array(list) if list.len() == items(new).len() => {
            for (index, old) in list.iter().enumerate() {
                compare(old, &new[index], &format!("{path}[{index}]"), paths);
            }
        }
        _ if old.is_null() || old == new => {}
        _ => paths.push(path.trim_start_matches('.').into()),
    }
}

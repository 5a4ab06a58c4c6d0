//! Sample objects of Kubernetes, in the protobuf that its API server stores.
//!
//! The numbers of the fields are those of operations/kubernetes/schema.txt. Times are in seconds
//! since 1970.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::{Value, json};

const NAMESPACE: &str = "shop";

/// An object and its key.
pub(super) struct Object {
    pub(super) key: String,
    pub(super) value: Vec<u8>,
}

/// Encodes a protobuf message.
#[derive(Default)]
struct Message(Vec<u8>);

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Message {
    fn varint(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }

    fn int(self, number: u64, value: u64) -> Self {
        self.varint(number << 3).varint(value)
    }

    /// Adds a text, bytes or a message.
    fn field(self, number: u64, content: impl AsRef<[u8]>) -> Self {
        let content = content.as_ref();
        let mut message = self.varint(number << 3 | 2).varint(content.len() as u64);
        message.0.extend(content);
        message
    }
}

fn field(number: u64, content: impl AsRef<[u8]>) -> Message {
    Message::default().field(number, content)
}

fn int(number: u64, value: u64) -> Message {
    Message::default().int(number, value)
}

/// An entry of a map, or an environment variable.
fn pair(name: &str, value: &str) -> Message {
    field(1, name).field(2, value)
}

/// What identifies an object.
struct Identity {
    api_version: &'static str,
    kind: &'static str,
    /// The segments of its key after `/registry/`, without the namespace and the name.
    resource: &'static str,
    name: &'static str,
}

impl Identity {
    fn key(&self) -> String {
        match self.kind {
            "Namespace" => format!("/registry/{}/{}", self.resource, self.name),
            _ => format!("/registry/{}/{NAMESPACE}/{}", self.resource, self.name),
        }
    }

    fn metadata(&self, created_at: u64) -> Message {
        let mut hasher = DefaultHasher::new();
        self.key().hash(&mut hasher);
        let high = hasher.finish() >> 32;
        let low = hasher.finish() as u32;
        let uid = format!("{high:08x}-7c1e-4b52-9d3a-51f0{low:08x}");
        let metadata = field(1, self.name).field(5, uid);
        let metadata = metadata.field(8, int(1, created_at));
        match self.kind {
            "Namespace" => metadata,
            _ => metadata.field(3, NAMESPACE),
        }
    }

    /// An entry of `managedFields`.
    fn manager(&self, name: &str, written_at: u64, fields: &Value) -> Message {
        let entry = field(1, name).field(2, "Update").field(3, self.api_version);
        let entry = entry.field(4, int(1, written_at)).field(6, "FieldsV1");
        entry.field(7, field(1, fields.to_string()))
    }

    /// The metadata of an object that only `helm` has written.
    fn installed(&self, created_at: u64, fields: &Value) -> Message {
        let manager = self.manager("helm", created_at, fields);
        self.metadata(created_at).field(17, manager)
    }

    fn object(&self, object: Message) -> Object {
        let envelope = field(1, pair(self.api_version, self.kind)).field(2, object);
        Object { key: self.key(), value: [b"k8s\0", envelope.as_ref()].concat() }
    }
}

fn core(kind: &'static str, resource: &'static str, name: &'static str) -> Identity {
    Identity { api_version: "v1", kind, resource, name }
}

pub(super) fn namespace(now: u64) -> Object {
    let identity = core("Namespace", "namespaces", NAMESPACE);
    let metadata = identity.installed(now, &json!({"f:metadata": {"f:labels": {}}}));
    let metadata = metadata.field(11, pair("kubernetes.io/metadata.name", NAMESPACE));
    let object = field(1, metadata).field(2, field(1, "kubernetes"));
    identity.object(object.field(3, field(1, "Active")))
}

pub(super) fn service(now: u64) -> Object {
    let identity = core("Service", "services/specs", "web");
    let fields = json!({"f:spec": {"f:ports": {}, "f:selector": {}, "f:type": {}}});
    let port = pair("http", "TCP").int(3, 80).field(4, int(2, 8080));
    let spec = field(1, port).field(2, pair("app", "web"));
    let spec = spec.field(3, "10.96.14.7").field(4, "ClusterIP");
    let spec = spec.field(18, "10.96.14.7");
    identity.object(field(1, identity.installed(now, &fields)).field(2, spec))
}

pub(super) fn secret(now: u64) -> Object {
    let identity = core("Secret", "secrets", "database");
    let fields = json!({"f:data": {"f:password": {}, "f:user": {}}, "f:type": {}});
    let object = field(1, identity.installed(now, &fields));
    let object = object.field(2, pair("password", "only-a-sample"));
    identity.object(object.field(2, pair("user", "shop")).field(3, "Opaque"))
}

pub(super) fn config_map(now: u64) -> Object {
    let identity = core("ConfigMap", "configmaps", "prices");
    let metadata = identity.installed(now, &json!({"f:data": {"f:prices.ini": {}}}));
    let file = pair("prices.ini", "currency = EUR\nfree_shipping_from = 50\n");
    identity.object(field(1, metadata).field(2, file))
}

/// The Lease of a leader election, as renewed at `now`.
pub(super) fn lease(created_at: u64, now: u64) -> Object {
    let identity =
        Identity { api_version: "coordination.k8s.io/v1", ..core("Lease", "leases", "web-leader") };
    let fields = json!({"f:spec": {"f:holderIdentity": {}, "f:renewTime": {}}});
    let manager = identity.manager("web", now, &fields);
    let metadata = identity.metadata(created_at).field(17, manager);
    let spec = field(1, "web-6d5f8c7b9-x2k4p").int(2, 15);
    let spec = spec.field(3, int(1, created_at)).field(4, int(1, now));
    identity.object(field(1, metadata).field(2, spec))
}

/// A Deployment that is upgraded and scaled in turn. After each change, its status follows.
pub(super) struct Deployment {
    created_at: u64,
    generation: u64,
    observed_generation: u64,
    replicas: u64,
    ready_replicas: u64,
    /// The minor version of its image.
    release: u64,
    upgraded_at: u64,
    scaled_at: u64,
    observed_at: u64,
}

impl Deployment {
    pub(super) fn new(now: u64) -> Self {
        Self {
            created_at: now,
            generation: 1,
            observed_generation: 1,
            replicas: 3,
            ready_replicas: 3,
            release: 1,
            upgraded_at: now,
            scaled_at: now,
            observed_at: now,
        }
    }

    /// Makes the next change.
    pub(super) fn change(&mut self, now: u64) {
        if self.observed_generation < self.generation {
            self.observed_generation = self.generation;
            self.ready_replicas = self.replicas;
            self.observed_at = now;
            return;
        }
        self.generation += 1;
        if self.generation.is_multiple_of(2) {
            self.release += 1;
            self.upgraded_at = now;
        } else {
            self.replicas = if self.replicas == 3 { 5 } else { 3 };
            self.scaled_at = now;
        }
    }

    pub(super) fn object(&self) -> Object {
        let identity =
            Identity { api_version: "apps/v1", ..core("Deployment", "deployments", "web") };
        let template = json!({"f:spec": {"f:selector": {}, "f:template": {}}});
        let replicas = json!({"f:spec": {"f:replicas": {}}});
        let status = json!({"f:status": {"f:observedGeneration": {}, "f:readyReplicas": {}}});
        let controller = identity.manager("kube-controller-manager", self.observed_at, &status);
        let metadata = (identity.metadata(self.created_at))
            .int(7, self.generation)
            .field(11, pair("app", "web"))
            .field(17, identity.manager("helm", self.upgraded_at, &template))
            .field(17, identity.manager("kubectl", self.scaled_at, &replicas))
            .field(17, controller.field(8, "status"));
        let status = int(1, self.observed_generation).int(7, self.ready_replicas);
        identity.object(field(1, metadata).field(2, self.spec()).field(3, status))
    }

    fn spec(&self) -> Message {
        let image = format!("registry.example/shop/web:4.{}.0", self.release);
        let container = pair("web", &image)
            .field(6, field(1, "http").int(3, 8080).field(4, "TCP"))
            .field(7, pair("LOG_LEVEL", "info"));
        let label = || pair("app", "web");
        let template = field(1, field(11, label())).field(2, field(2, container));
        let spec = int(1, self.replicas).field(2, field(1, label()));
        spec.field(3, template)
    }
}

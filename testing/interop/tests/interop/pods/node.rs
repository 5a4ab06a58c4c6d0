//! A Kubernetes of one node.

use std::cell::Cell;
use std::fmt::Write as _;
use std::fs;
use std::ops::Deref;

use quorate_programs::needs::{COREDNS, CURL, HELM, KUBELET, KUBERNETES, OPENSSL, needs};
use serde_json::{Value, json};

use super::sandbox::Sandbox;

/// The address at which pods reach the processes of the test.
pub(super) const ADDRESS: &str = "192.0.2.1";

/// What a failed test prints.
const REPORT: &str = r#"set +e
kubectl get pods,jobs,persistentvolumeclaims,endpointslices --output=wide
kubectl get events --sort-by=.lastTimestamp | tail -n 40
for pod in $(kubectl get pods --output=name); do
    echo "--- $pod ---"
    kubectl logs --previous --tail=15 $pod 2> /dev/null
    kubectl logs --tail=60 $pod
done"#;

/// Whether the cluster's DNS server caches responses for 30 s.
#[derive(Clone, Copy, Debug)]
pub(super) enum Dns {
    Cached,
    Uncached,
}

/// A running node. If the test fails, it prints its pods, claims, events and logs.
pub(super) struct Node {
    sandbox: Sandbox,
    volumes: Cell<usize>,
}

impl Node {
    /// Starts a node with some empty volumes.
    pub(super) fn start(dns: Dns) -> Self {
        let [server, kubelet, coredns, helm, ..] =
            needs([KUBERNETES, KUBELET, COREDNS, HELM, OPENSSL, CURL]);
        let cache = match dns {
            Dns::Cached => "yes",
            Dns::Uncached => "",
        };
        let programs = [&*server, &kubelet, &coredns, &helm];
        let node = Self {
            sandbox: Sandbox::start("kubernetes.sh", &programs, &[("DNS_CACHE", cache)]),
            volumes: Cell::new(0),
        };
        node.add_volumes(10);
        node
    }

    /// Creates empty volumes. Each is used only once, so a deleted claim never gets its data back.
    pub(super) fn add_volumes(&self, count: usize) {
        let first = self.volumes.replace(self.volumes.get() + count);
        let mut objects = String::new();
        for name in (first..first + count).map(|number| format!("volume-{number}")) {
            let path = self.dir().join(&name);
            fs::create_dir(&path).unwrap();
            let any_node = json!({"key": "kubernetes.io/hostname", "operator": "Exists"});
            let volume = json!({
                "apiVersion": "v1",
                "kind": "PersistentVolume",
                "metadata": {"name": name},
                "spec": {
                    "storageClassName": "local",
                    "accessModes": ["ReadWriteOnce"],
                    "capacity": {"storage": "10Gi"},
                    "local": {"path": path},
                    "nodeAffinity": {
                        "required": {"nodeSelectorTerms": [{"matchExpressions": [any_node]}]},
                    },
                },
            });
            writeln!(objects, "{volume}").unwrap();
        }
        self.create(&objects);
    }

    /// Creates the objects of a text in YAML or JSON.
    pub(super) fn create(&self, objects: &str) {
        self.run(&format!("kubectl create --filename=- <<'.'\n{objects}\n."));
    }

    /// Returns the output of `kubectl get`.
    pub(super) fn get(&self, objects: &str) -> Value {
        let text = self.run(&format!("kubectl get {objects} --output=json"));
        serde_json::from_str(&text).expect("JSON")
    }
}

impl Deref for Node {
    type Target = Sandbox;

    fn deref(&self) -> &Sandbox {
        &self.sandbox
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.try_run(REPORT).text);
        }
    }
}

//! The release `quorate` of the chart, on a node.

use std::collections::BTreeSet;

use quorate_testkit::try_wait_for;
use serde_json::Value;

use super::node::Node;
use super::sandbox::TIMEOUT;
use super::writers::{PASSWORD, Writers};

/// The chart, relative to the repository's root.
pub(super) const CHART: &str = "packaging/helm/quorate";
/// Selects the pods of the members.
pub(super) const MEMBERS: &str = "--selector=app.kubernetes.io/component=member";

pub(super) struct Release<'a>(&'a Node);

/// The pod of a member.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Pod {
    pub(super) name: String,
    /// Changes when the pod is created again.
    pub(super) uid: String,
    pub(super) restarts: u64,
    pub(super) is_running: bool,
    pub(super) is_ready: bool,
}

impl<'a> Release<'a> {
    /// A release that the test installs itself.
    pub(super) fn on(node: &'a Node) -> Self {
        Self(node)
    }

    /// Installs the chart with further arguments of Helm, and waits until it is ready. It has no
    /// TLS unless they enable it, because the writers have none.
    pub(super) fn install(node: &'a Node, arguments: &str) -> Self {
        // Writers log in for each connection, and unoptimised bcrypt would exceed their timeout.
        node.run(&format!(
            r#"helm install quorate {CHART} --wait --set=auth.rbac.rootPassword={PASSWORD} \
            --set=auth.tls.enabled=false \
            --set-json='extraEnvVars=[{{"name": "ETCD_BCRYPT_COST", "value": "4"}}]' {arguments}"#
        ));
        Self(node)
    }

    /// Changes values, and waits until the release is ready.
    pub(super) fn upgrade(&self, arguments: &str) {
        self.0.run(&format!("helm upgrade quorate {CHART} --wait --reuse-values {arguments}"));
    }

    /// Tries to change values, and returns Helm's error.
    #[track_caller]
    pub(super) fn fail_upgrade(&self, arguments: &str) -> String {
        let line = format!("helm upgrade quorate {CHART} --reuse-values {arguments}");
        self.0.try_run(&line).failure()
    }

    /// The URL of the Service for clients, without TLS.
    pub(super) fn url(&self) -> String {
        let service = self.0.get("service quorate");
        format!("http://{}:2379", service["spec"]["clusterIP"].as_str().unwrap())
    }

    pub(super) fn start_writers(&self) -> Writers {
        Writers::start(self.url())
    }

    /// Runs `quoratectl` as root in the pod with this ordinal, until it succeeds.
    #[track_caller]
    pub(super) fn ctl(&self, ordinal: usize, arguments: &str) -> String {
        self.0.retry(&format!("kubectl exec quorate-{ordinal} -- quoratectl {arguments}"))
    }

    /// The response of `quoratectl member list`.
    pub(super) fn members(&self) -> Value {
        serde_json::from_str(&self.ctl(0, "member list --write-out=json")).expect("JSON")
    }

    /// The pods of the members, by name.
    pub(super) fn pods(&self) -> Vec<Pod> {
        let pods = self.0.get(&format!("pods {MEMBERS}"));
        let pods = pods["items"].as_array().unwrap().iter().map(|pod| {
            let (metadata, container) = (&pod["metadata"], &pod["status"]["containerStatuses"][0]);
            Pod {
                name: metadata["name"].as_str().unwrap().to_owned(),
                uid: metadata["uid"].as_str().unwrap().to_owned(),
                restarts: container["restartCount"].as_u64().unwrap_or(0),
                is_running: container["state"]["running"].is_object(),
                is_ready: container["ready"] == true && metadata["deletionTimestamp"].is_null(),
            }
        });
        pods.collect()
    }

    /// Waits until there are `count` pods, and all meet a condition.
    #[track_caller]
    pub(super) fn wait_for_pods(&self, count: usize, condition: impl Fn(&Pod) -> bool) {
        let done = try_wait_for("the pods", TIMEOUT, || {
            let pods = self.pods();
            Ok((pods.len() == count && pods.iter().all(&condition)).then_some(()))
        });
        done.unwrap();
    }

    /// Waits for `count` ready pods, and asserts that they are the voters, and that none crashed.
    #[track_caller]
    pub(super) fn wait_for_voters(&self, count: usize) {
        self.wait_for_pods(count, |pod| pod.is_ready);
        let (pods, members) = (self.pods(), self.members());
        let list = members["members"].as_array().unwrap();
        let voters = list.iter().filter(|member| member["isLearner"] != true);
        let voters: BTreeSet<_> = voters.filter_map(|member| member["name"].as_str()).collect();
        assert_eq!(voters, pods.iter().map(|pod| &*pod.name).collect(), "{members}");
        assert_eq!(list.len(), count, "{members}");
        assert!(pods.iter().all(|pod| pod.restarts == 0), "{pods:?}");
    }

    /// Stops all pods, and deletes the first two volumes. A running cluster would survive that: the
    /// second member delays its stop until the first is replaced.
    pub(super) fn lose_two_volumes_while_stopped(&self) {
        self.0.run("kubectl scale statefulset quorate --replicas=0");
        self.wait_for_pods(0, |_| true);
        self.lose_volumes(&[0, 1]);
    }

    /// Deletes pods together with their volumes, and waits until these pods are gone.
    pub(super) fn lose_volumes(&self, ordinals: &[usize]) {
        let names = |prefix| {
            let names = ordinals.iter().map(|ordinal| format!("{prefix}-{ordinal}"));
            names.collect::<Vec<_>>().join(" ")
        };
        // Kubernetes keeps a claim until its pod is gone.
        self.0.run(&format!(
            "kubectl delete --wait=false persistentvolumeclaim {}
             kubectl delete --ignore-not-found pod {}",
            names("data-quorate"),
            names("quorate")
        ));
    }
}

"""Rolls out the Helm chart with a real API server and controller manager, and imitated members.

ROLLOUT-1, ROLLOUT-2, ROLLOUT-3.
"""

import contextlib
import pathlib
import subprocess

from api_server import ApiServer
from harness import Database, Process, flags, repeating, run, wait_for
from kubelet import Kubelet, in_container, is_ready

CHART = str(pathlib.Path(__file__).parents[2] / "packaging/helm/quorate")
CONTROLLERS = "statefulset,deployment,replicaset,job,garbagecollector"
BROKEN = "--set=podAnnotations.broken=yes"
CHANGED = "--set=podAnnotations.changed=yes"
RESTART = ["rollout", "restart", "statefulset/quorate"]


class Release:
    def __init__(self, kubelet):
        self.kubelet = kubelet
        self.flags = ["--kubeconfig=kubeconfig", f"--namespace={kubelet.namespace}"]

    def helm(self, *words):
        run("helm", *words, *self.flags)

    def kubectl(self, *words, **options):
        run("kubectl", *words, *self.flags, "--cache-dir=cache", **options)

    def upgrade(self, *words):
        self.helm("upgrade", "quorate", CHART, "--reuse-values", *words)

    def crash(self, *ordinals):
        """Returns once Kubernetes has seen the consequences."""
        members = self.kubelet.pods("member")
        self.kubelet.crashed |= {members[ordinal]["metadata"]["uid"] for ordinal in ordinals}
        wait_for("crash", lambda: not any(is_ready(self.members()[one]) for one in ordinals))
        wait_for("status", self.is_observed)

    def members(self):
        return self.kubelet.pods("member")

    def is_observed(self):
        """The controller writes the status after it has deleted what it wants to."""
        path = f"/apis/apps/v1/namespaces/{self.kubelet.namespace}/statefulsets/quorate"
        found = self.kubelet.api.call("GET", path)
        status = found["status"]
        is_current = status["observedGeneration"] == found["metadata"]["generation"]
        return is_current and status.get("readyReplicas", 0) == sum(map(is_ready, self.members()))

    def await_hold(self, reason):
        """Waits until the rollout gives this reason, and the repair has ended."""
        wait_for("status", self.is_observed)
        wait_for(reason, lambda: reason in self.kubelet.log(*self.kubelet.pods("rollout")))
        wait_for("end of the repair", self.is_repair_over)

    def is_repair_over(self):
        return all(pod["status"]["phase"] == "Succeeded" for pod in self.kubelet.pods("repair"))

    def await_rollout(self):
        """Runs the runbook's command in the rollout pod."""
        [pod] = wait_for("rollout pod", lambda: self.kubelet.pods("rollout"))
        wait_for("its start", lambda: pod["metadata"]["uid"] in self.kubelet.processes)
        status = ["quoratectl", "cluster", "rollout", "status", "quorate"]
        run(*in_container(pod["metadata"]["uid"], status), stderr=subprocess.DEVNULL)

    def assert_deleted(self, *suffixes):
        """Compares the deletions since the last call."""
        deleted = self.kubelet.deleted
        assert deleted == [f"quorate-{suffix}" for suffix in suffixes], deleted
        deleted.clear()


@contextlib.contextmanager
def installed(api, namespace, *words):
    api.namespace(namespace)
    release = Release(Kubelet(api, namespace))
    with repeating(release.kubelet.sync, 0.2):
        release.helm("install", "quorate", CHART, "--wait", "--wait-for-jobs", *words)
        assert [is_ready(pod) for pod in release.members()] == [True] * 3
        yield release
    for process in release.kubelet.processes.values():
        process.kill()


def healthy_cluster(api):
    with installed(api, "healthy", "--set=readReplicas=1") as release:
        release.upgrade(CHANGED, "--wait")
        release.assert_deleted(2, 1, 0, "replica-0")
        release.helm("rollback", "quorate", "1", "--wait")
        release.assert_deleted(2, 1, 0, "replica-0")
        release.kubectl(*RESTART)
        release.await_rollout()
        release.assert_deleted(2, 1, 0)
        release.upgrade("--set=replicaCount=5", "--wait")
        release.assert_deleted()
        assert release.kubelet.quorum_losses == 0


def one_pod_is_down(api):
    with installed(api, "one-down") as release:
        release.crash(0)
        release.kubectl(*RESTART)
        release.await_rollout()
        release.assert_deleted(0, 2, 1)
        release.crash(1)
        release.upgrade(BROKEN)
        release.await_hold("quorate-1 is not ready")
        release.assert_deleted(1)
        assert release.kubelet.quorum_losses == 0


def second_failure_during_a_broken_rollout(api):
    with installed(api, "second-failure") as release:
        release.upgrade(BROKEN)
        release.await_hold("quorate-2 is not ready")
        release.crash(0)
        release.kubectl("delete", "pods", "--selector=app.kubernetes.io/component=rollout")
        release.await_hold("quorate-2 is not ready")
        release.assert_deleted(2)
        release.kubelet.crashed.clear()
        wait_for("quorum", lambda: release.kubelet.has_quorum)
        release.helm("rollback", "quorate", "1", "--wait")
        release.assert_deleted(2)


def no_quorum_with_volumes(api):
    with installed(api, "volumes", "--set=readReplicas=1") as release:
        release.crash(0, 1)
        release.upgrade(CHANGED, "--wait")
        release.assert_deleted(0, 1, 2, "replica-0")


def no_quorum_without_volumes(api):
    with installed(api, "no-volumes", "--set=persistence.enabled=false") as release:
        release.crash(0, 1)
        release.kubectl(*RESTART)
        release.await_hold("too few pods")
        release.upgrade(CHANGED)
        release.await_hold("too few pods")
        release.assert_deleted()
        release.kubelet.crashed.clear()
        release.await_rollout()
        assert sorted(release.kubelet.deleted) == ["quorate-0", "quorate-1", "quorate-2"]
        assert release.kubelet.quorum_losses == 1


def applied_manifests(api):
    with installed(api, "applied") as release:
        release.crash(0)
        values = "auth.tls.enabled=false,auth.rbac.existingSecret=a,joinSecret.existingSecret=b"
        template = ["template", "quorate", CHART, "--no-hooks", f"--set={values}", BROKEN]
        manifests = run("helm", *template, *release.flags)
        release.kubectl("apply", "--filename=-", input=manifests, stderr=subprocess.DEVNULL)
        release.await_hold("quorate-0 is not ready")
        release.assert_deleted(0)
        assert release.kubelet.quorum_losses == 0


def enabling_the_guard(api):
    """The API server gives RollingUpdate defaults that it refuses with OnDelete."""
    with installed(api, "unguarded", "--set=rollout.guard=false") as release:
        release.upgrade("--set=rollout.guard=true", CHANGED, "--wait")
        release.assert_deleted(2, 1, 0)


SCENARIOS = [
    healthy_cluster,
    one_pod_is_down,
    second_failure_during_a_broken_rollout,
    no_quorum_with_volumes,
    no_quorum_without_volumes,
    applied_manifests,
    enabling_the_guard,
]


def check(program):
    # The default from Kubernetes 1.37 on.
    gates = "MaxUnavailableStatefulSet=true"
    api = ApiServer(Database(program, tls=True, size=1), feature_gates=gates)
    options = flags(
        kubeconfig="kubeconfig", secure_port=0, leader_elect="false", controllers=CONTROLLERS
    )
    Process("kube-controller-manager", "kube-controller-manager", *options)
    for scenario in SCENARIOS:
        print(f"  {scenario.__name__}")
        scenario(api)
    return {}

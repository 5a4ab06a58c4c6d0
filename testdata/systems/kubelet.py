"""A stand-in for the scheduler and the kubelet, for the chart's pods in one namespace.

Members are only imitated: a pod is ready if it runs and the cluster has a quorum. The commands
that replace pods really run, with the permissions of their service accounts.
"""

import os
import shlex
import shutil
import subprocess

from api_server import PORT
from harness import CA, Process

ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


def component(pod):
    return pod["metadata"]["labels"]["app.kubernetes.io/component"]


def storage(pod):
    """Names where a member keeps its data: a persistent volume outlives the pod."""
    is_persistent = any("persistentVolumeClaim" in volume for volume in pod["spec"]["volumes"])
    return pod["metadata"]["name" if is_persistent else "uid"]


def is_ready(pod):
    conditions = pod["status"].get("conditions", [])
    return any(one["type"] == "Ready" and one["status"] == "True" for one in conditions)


class Kubelet:
    def __init__(self, api, namespace):
        self.api = api
        self.namespace = namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        self.size = 3
        # The UIDs of the members that have crashed. Those with the annotation `broken` never start.
        self.crashed = set()
        self.storage_with_data = set()
        self.processes = {}
        # The names of the deleted members, in order.
        self.deleted = []
        self.quorum_losses = 0
        self.has_quorum = False

    def pods(self, *components):
        pods = self.api.call("GET", f"{self.path}/pods")["items"]
        return [pod for pod in pods if not components or component(pod) in components]

    def log(self, pod):
        with open(f"{self.processes[pod['metadata']['uid']].name}.log") as file:
            return file.read()

    def sync(self):
        servers = []
        for pod in self.pods():
            if "deletionTimestamp" in pod["metadata"]:
                self.remove(pod)
            elif "nodeName" not in pod["spec"]:
                binding = {"metadata": {"name": pod["metadata"]["name"]}, "target": {"name": "n"}}
                self.api.request("POST", f"{self.pod_path(pod)}/binding", binding)
            elif component(pod) in ("member", "replica"):
                servers.append(pod)
            elif pod["spec"]["containers"][0]["command"][1:3] == ["cluster", "rollout"]:
                self.sync_command(pod)
            else:
                self.report(pod, "Succeeded", False)
        self.sync_servers(servers)

    def sync_servers(self, pods):
        running = [pod for pod in pods if self.runs(pod)]
        voters = {storage(pod) for pod in running if component(pod) == "member"}
        if not self.storage_with_data and len(voters) == self.size:
            self.storage_with_data = voters
        has_quorum = len(voters & self.storage_with_data) > self.size // 2
        self.quorum_losses += self.has_quorum and not has_quorum
        self.has_quorum = has_quorum
        if has_quorum:
            self.storage_with_data |= voters
        for pod in pods:
            self.report(pod, "Running", has_quorum and pod in running)

    def runs(self, pod):
        metadata = pod["metadata"]
        return metadata["uid"] not in self.crashed and "broken" not in metadata["annotations"]

    def sync_command(self, pod):
        container = pod["spec"]["containers"][0]
        uid = pod["metadata"]["uid"]
        if uid not in self.processes:
            self.write_account(pod)
            command = in_container(uid, container["command"] + container["args"])
            self.processes[uid] = Process(f"{self.namespace}-{pod['metadata']['name']}", *command)
        code = self.processes[uid].child.poll()
        if code is not None:
            self.report(pod, "Failed" if code else "Succeeded", False)
        elif probe := container.get("readinessProbe"):
            command = in_container(uid, probe["exec"]["command"])
            result = subprocess.run(command, check=False, capture_output=True)
            self.report(pod, "Running", result.returncode == 0)

    def write_account(self, pod):
        uid = pod["metadata"]["uid"]
        account = f"{self.path}/serviceaccounts/{pod['spec']['serviceAccountName']}"
        token = self.api.call("POST", f"{account}/token", {"spec": {}})["status"]["token"]
        os.mkdir(uid)
        shutil.copy(CA, f"{uid}/ca.crt")
        for name, content in [("token", token), ("namespace", self.namespace)]:
            with open(f"{uid}/{name}", "w") as file:
                file.write(content)

    def remove(self, pod):
        uid = pod["metadata"]["uid"]
        if uid in self.processes:
            self.processes[uid].kill()
        if component(pod) in ("member", "replica"):
            self.deleted.append(pod["metadata"]["name"])
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
        self.api.request("DELETE", self.pod_path(pod), options)

    def report(self, pod, phase, ready):
        if pod["status"]["phase"] != phase or is_ready(pod) != ready:
            status = {"phase": phase, "conditions": [{"type": "Ready", "status": str(ready)}]}
            # It fails if the pod has just been deleted.
            patch = {"metadata": {"uid": pod["metadata"]["uid"]}, "status": status}
            self.api.request("PATCH", f"{self.pod_path(pod)}/status", patch)

    def pod_path(self, pod):
        return f"{self.path}/pods/{pod['metadata']['name']}"


def in_container(account, command):
    """Returns a command line that runs quoratectl with the service account in this directory."""
    script = f"""mount -t tmpfs none /var/run && mkdir -p {ACCOUNT} && cp {account}/* {ACCOUNT} &&
        KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT={PORT} \
        exec "$QUORATECTL" {shlex.join(command[1:])}"""
    return ["unshare", "--mount", "sh", "-c", script]

"""A deleted namespace returns from the backup, as in docs/guide/kubernetes-objects.md."""

import json
import os
import pathlib
import subprocess
import time

from api_server import ApiServer
from harness import Database, Process, flags, run, wait_for
from kubernetes import kubectl, quoratectl

DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "cats.example.net"},
    "spec": {"group": "example.net", "scope": "Namespaced", "names": {"plural": "cats", "kind": "Cat"}, "versions": [{
        "name": "v1", "served": True, "storage": True, "subresources": {"status": {}},
        "additionalPrinterColumns": [{"name": "Lives", "type": "integer", "jsonPath": ".spec.lives"}],
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {
            "spec": {"type": "object", "properties": {"lives": {"type": "integer", "minimum": 0}}}}}},
    }]},
}
CAT = {"apiVersion": "example.net/v1", "kind": "Cat", "metadata": {"name": "tom", "namespace": "shop"}, "spec": {"lives": 9}}
OBJECTS = ["deployment/web", "service/web", "secret/login", "job/import", "pvc/data", "cat/tom", "crd/cats.example.net"]
# Long enough for the garbage collector and the namespace controller to find something to delete.
OBSERVATION_S = 60


def check(program):
    api = ApiServer(Database(program, tls=True, backup_to=os.path.abspath("backup")), encrypted="podtemplates")
    Process("kube-controller-manager", "kube-controller-manager", *flags(kubeconfig="kubeconfig", secure_port=0))
    create_shop(api)
    original = contents()
    check_changes(api)

    kubectl("delete", "namespace", "shop")
    kubectl("delete", "crd", "cats.example.net")
    from_cluster = recover(api, "--show-secrets")
    revision = json.loads(quoratectl(api, "put", "marker", "", "--write-out=json"))["header"]["revision"]
    quoratectl(api, "compaction", str(revision))
    wait_for("backup", lambda: int(quoratectl(api, "backup", "status").split("revision ")[1].split(",")[0]) >= revision)

    assert "kind: Secret" not in recover(api, "--from-backup=backup").stdout
    recovered = recover(api, "--from-backup=backup", "--show-secrets")
    print(recovered.stderr)
    assert recovered.stdout == from_cluster.stdout
    assert recover(api, "--show-secrets").stdout == from_cluster.stdout, "the member reads its own backup"
    assert recovered.returncode == 1 and "podtemplate/sealed -n shop: cannot be recovered: encrypted" in recovered.stderr
    assert "kind: Pod\n" not in recovered.stdout and "kind: ReplicaSet" not in recovered.stdout
    # The first run cannot know the kind Cat yet.
    wait_for("applied manifests", lambda: apply(recovered.stdout))

    await_pods()
    identities = uids()
    time.sleep(OBSERVATION_S)
    assert uids() == identities
    assert contents() == original, (contents(), original)
    assert "obsolete" not in kubectl("get", "--namespace=shop", "configmaps")
    return {}


def apply(text):
    return run("kubectl", "--kubeconfig=kubeconfig", "--cache-dir=cache", "apply", "--filename=-", input=text)


def create_shop(api):
    api.create(api.namespace("shop"), "obsolete")
    kubectl("delete", "--namespace=shop", "configmap/obsolete")
    kubectl("apply", "--namespace=shop", f"--filename={pathlib.Path(__file__).with_name('shop.yaml')}")
    api.create("/api/v1/namespaces/shop/podtemplates", "sealed", template={"spec": {"containers": [{"name": "a", "image": "a"}]}})
    apply(json.dumps(DEFINITION))
    wait_for("custom resource", lambda: apply(json.dumps(CAT)))
    kubectl("scale", "--namespace=shop", "deployment/web", "--replicas=0")
    kubectl("set", "image", "--namespace=shop", "deployment/web", "web=web:2")
    kubectl("scale", "--namespace=shop", "deployment/web", "--replicas=2")
    await_pods()


def await_pods():
    wait_for("pods", lambda: kubectl("get", "--namespace=shop", "pods", "--output=name").count("pod/") == 3)


def check_changes(api):
    changes = quoratectl(api, "changes", "--since=10m", "--prefix=/registry/deployments/")
    print(changes, quoratectl(api, "history", "/registry/deployments/shop/web"))
    for text in ["created Deployment  [kubectl-client-side-apply]", "spec.replicas 3 → 0",
                 "spec.template.spec.containers[web].image web:1 → web:2  [kubectl-set]", "[kube-controller-manager]"]:
        assert text in changes, changes
    wait_for("renewal", lambda: "spec.renewTime" in quoratectl(api, "changes", "--all"))
    changes = quoratectl(api, "changes", "--limit=10000")
    assert "spec.renewTime" not in changes and "created Secret" in changes, changes


def recover(api, *options):
    command = [os.environ["QUORATECTL"], f"--endpoints={api.database.urls[0]}", *api.database.client_flags]
    return subprocess.run([*command, "recover", "--namespace=shop", *options], capture_output=True, text=True, timeout=120)


def get(*names):
    return json.loads(kubectl("get", "--namespace=shop", "--output=json", *names))["items"]


def uids():
    return sorted(item["metadata"]["uid"] for item in get(*OBJECTS) + get("pods"))


def contents():
    """The objects without what is allocated for each instance."""
    found = {item["kind"]: item.get("spec") or item["data"] for item in get(*OBJECTS)}
    del found["Service"]["clusterIP"], found["Service"]["clusterIPs"], found["Service"]["ports"][0]["nodePort"]
    del found["Job"]["selector"], found["Job"]["template"]["metadata"]
    return found

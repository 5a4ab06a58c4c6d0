"""After `recover --apply`, Helm and kubectl deploy as if nothing had been deleted.

A Helm release and an application exist twice. The copy `lost` is deleted and recovered, and must stay equal to `kept`.
"""

import base64
import difflib
import html
import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess

from api_server import ApiServer
from harness import Database, Process, flags, run, wait_for
from kubernetes import kubectl, quoratectl

HERE = pathlib.Path(__file__).parent
COPIES = ["lost", "kept"]
KEYS = "--encryption-provider-config=encryption.json"
APPLY = ["--apply", "--yes", "--kubeconfig=kubeconfig"]
FROM_BACKUP = ["--from-backup=backup", "--since=1d"]
RELEASE = ["--release", "zoo", "-n", "zoo-lost"]
COMPARED = {
    "/api/v1": "namespaces configmaps secrets services serviceaccounts persistentvolumeclaims",
    "/apis/apps/v1": "deployments replicasets statefulsets controllerrevisions",
    "/apis/batch/v1": "jobs",
    "/apis/rbac.authorization.k8s.io/v1": "clusterroles",
    "/apis/apiextensions.k8s.io/v1": "customresourcedefinitions",
    "/apis/admissionregistration.k8s.io/v1": "validatingwebhookconfigurations",
    "/apis/zoo-{copy}.example/v1": "cats",
}
# What the API server allocates or counts. Helm's records also have times.
VOLATILE = {"resourceVersion", "creationTimestamp", "generation", "time", "clusterIP", "clusterIPs", "nodePort",
            "createdAt", "modifiedAt", "release"}
MORE_OF_THE_SHOP = """
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, labels: {only-in-VERSION: a}}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: db, image: db, args: ["a && b"]}]}
  volumeClaimTemplates: [{metadata: {name: disk}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
"""


def check(program):
    os.environ["KUBECACHEDIR"] = "cache"
    api = ApiServer(Database(program, backup_to=os.path.abspath("backup")), encrypted=[
        encrypt("secrets", "aescbc", 32), encrypt("configmaps", "secretbox", 32), encrypt("*.apps", "aesgcm", 16),
        encrypt("customresourcedefinitions.apiextensions.k8s.io", "aesgcm", 32), encrypt("namespaces", "aescbc", 24)])
    Process("kube-controller-manager", "kube-controller-manager", *flags(
        kubeconfig="kubeconfig", secure_port=0, leader_elect="false", kube_api_qps=200))
    for copy in COPIES:
        install(api, copy)
    await_equality(api)
    address = api.call("GET", "/api/v1/namespaces/shop-lost/services/web")["spec"]

    helm("lost", "uninstall", "zoo")
    kubectl("delete", "namespace", "shop-lost")
    api.await_deletion("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/cats.zoo-lost.example")
    check_other_cluster(api, *RELEASE, KEYS)
    plan = recover(api, *RELEASE, KEYS, *APPLY, "--dry-run").stdout
    assert "use --release zoo -n zoo-lost" in recover(api, "-n", "zoo-lost", KEYS).stderr
    compact(api)
    assert recover(api, *RELEASE, KEYS, *APPLY, "--dry-run").stdout == plan, "the member reads its own backup"

    assert "--encryption-provider-config" in recover(api, *RELEASE, *FROM_BACKUP, *APPLY, code=1).stderr
    check_other_cluster(api, *RELEASE, *FROM_BACKUP, KEYS)
    assert "use --yes" in recover(api, *RELEASE, *FROM_BACKUP, KEYS, "--apply", "--kubeconfig=kubeconfig", code=1).stderr
    release, namespace = listed_commands(api, "--release zoo -n zoo-lost", "namespace/shop-lost")
    assert recover(api, *release).stdout.startswith(plan)
    # Compared now, because parts of the namespace are recovered before the command runs.
    whole = recover(api, "namespace/shop-lost", *FROM_BACKUP, KEYS, *APPLY, "--dry-run").stdout
    assert recover(api, *namespace, "--dry-run").stdout == whole
    recover_parts_of_shop(api, address)
    recover(api, *namespace)
    await_equality(api)

    for copy in COPIES:
        deploy_zoo(copy, 3)
        deploy_shop(copy, 3)
    await_equality(api)
    for copy in COPIES:
        helm(copy, "rollback", "zoo", "1")
        kubectl("rollout", "undo", f"--namespace=shop-{copy}", "deployment/web", "--to-revision=1")
    await_equality(api)
    assert api.call("GET", "/apis/apps/v1/namespaces/shop-lost/deployments/web")["spec"]["replicas"] == 7
    assert not job_pods(api, "lost"), "the finished Job has run again"
    check_stub(api)
    return {}


def encrypt(resource, provider, key_bytes):
    """Names of keys can have colons, and need not be unique."""
    key = {"name": "key:1", "secret": base64.b64encode(os.urandom(key_bytes)).decode()}
    return {"resources": [resource], "providers": [{provider: {"keys": [key]}}]}


def helm(copy, *words):
    return run("helm", "--kubeconfig=kubeconfig", f"--namespace=zoo-{copy}", *words)


def deploy_zoo(copy, version):
    helm(copy, "upgrade", "--install", "--create-namespace", "zoo", HERE / "zoo", f"--set=version={version}")


def deploy_shop(copy, version):
    """The owner leaves the number of replicas to an autoscaler."""
    text = (HERE / "shop.yaml").read_text().replace("replicas: 3", "strategy: {type: Recreate}")
    text = text.replace("web:1", f"web:{version}") + MORE_OF_THE_SHOP.replace("VERSION", str(version))
    run("kubectl", "--kubeconfig=kubeconfig", f"--namespace=shop-{copy}", "apply", "--filename=-", input=text)


def job_pods(api, copy):
    return api.call("GET", f"/api/v1/namespaces/shop-{copy}/pods?labelSelector=job-name")["items"]


def install(api, copy):
    shop = f"namespaces/shop-{copy}"
    config_maps = api.namespace(f"shop-{copy}")
    for version in (1, 2):
        deploy_zoo(copy, version)
        deploy_shop(copy, version)
        for namespace in (shop, f"namespaces/zoo-{copy}"):
            wait_for("rollout", lambda: len(api.call("GET", f"/apis/apps/v1/{namespace}/replicasets")["items"]) == version)
    kubectl("scale", f"--namespace=zoo-{copy}", "deployment/keeper", "--replicas=2")
    kubectl("scale", f"--namespace=shop-{copy}", "deployment/web", "--replicas=7")
    kubectl("label", f"--namespace=shop-{copy}", "job/import", "secret/login", "tier=batch")
    # It is not part of the release, but is deleted with the release's CRD.
    api.create(f"/apis/zoo-{copy}.example/v1/namespaces/default/cats", f"tom-{copy}", apiVersion=f"zoo-{copy}.example/v1", kind="Cat")
    uid = api.call("GET", f"/apis/apps/v1/{shop}/deployments/web")["metadata"]["uid"]
    owner = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": uid}
    api.create(config_maps, "owned", {"ownerReferences": [owner]}, data={"a": "b"}, immutable=True)
    (pod,) = wait_for("pod of the Job", lambda: job_pods(api, copy))
    api.call("PATCH", f"/api/v1/{shop}/pods/{pod['metadata']['name']}/status", {"status": {"phase": "Succeeded"}})
    wait_for("finished Job", lambda: api.call("GET", f"/apis/batch/v1/{shop}/jobs/import")["status"]["completionTime"])


def current_revision(api):
    return json.loads(quoratectl(api, "put", "marker", "", "--write-out=json"))["header"]["revision"]


def compact(api):
    revision = current_revision(api)
    quoratectl(api, "compaction", str(revision))
    wait_for("backup", lambda: int(quoratectl(api, "backup", "status").split("revision ")[1].split(",")[0]) >= revision)


def recover(api, *words, code=0, **options):
    command = [os.environ["QUORATECTL"], f"--endpoints={api.database.urls[0]}", *api.database.client_flags, "recover", *words]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, **options)
    print("$ recover", *words, f"\n{result.stderr}{result.stdout if '--apply' in words else ''}")
    assert code in (None, result.returncode), result.returncode
    return result


def listed_commands(api, *subjects):
    """Finds each subject once in the console and in quoratectl's list. Returns the arguments of its command."""
    text = quoratectl(api, "changes", "--deleted")
    print(text)
    commands = re.findall("(?m)^  quoratectl recover (.*)", text)
    assert "-n shop-lost" not in text, "a namespace is one entry"

    def console_agrees():
        page = run("chromium", "--headless", "--no-sandbox", "--disable-gpu", "--no-proxy-server", "--user-data-dir=browser",
                   "--disable-background-networking", "--virtual-time-budget=3000", "--dump-dom", f"{api.database.urls[1]}/ui/#/changes/?deletions")
        return list(map(html.unescape, re.findall("<code>quoratectl recover (.*?)</code>", page))) == commands

    wait_for("the same list in the console", console_agrees)
    for subject in subjects:
        (command,) = (command for command in commands if command.startswith(f"{subject} --"))
        yield [*shlex.split(command.replace(" FILE ", " encryption.json ")), "--yes", "--kubeconfig=kubeconfig"]


def check_other_cluster(api, *words):
    """This kubectl answers like a cluster with other UIDs."""
    wrapper = pathlib.Path("other/kubectl").absolute()
    wrapper.parent.mkdir(exist_ok=True)
    wrapper.write_text("""#!/bin/sh\necho '{"metadata": {"uid": "other"}}'\n""")
    wrapper.chmod(0o755)
    env = {**os.environ, "PATH": str(wrapper.parent)}
    assert "from a different cluster" in recover(api, *words, *APPLY, code=1, env=env).stderr
    assert "Plan for" in recover(api, *words, *APPLY, "--allow-other-cluster", env=env).stdout


def recover_parts_of_shop(api, address):
    # RECREATE-3: this kubectl kills quoratectl after each write.
    wrapper = pathlib.Path("killing/kubectl").absolute()
    wrapper.parent.mkdir()
    wrapper.write_text(f'#!/bin/sh\n{shutil.which("kubectl")} "$@" || exit\ncase $1 in create|replace) kill -9 $PPID; esac\n')
    wrapper.chmod(0o755)
    words, env = ["-n", "shop-lost", "-l", "tier=batch", *FROM_BACKUP, KEYS, *APPLY], {**os.environ, "PATH": str(wrapper.parent)}
    # Two writes each for the namespace and the Secret, and four for the Job.
    assert [recover(api, *words, code=None, env=env).returncode for _ in range(9)] == [-9] * 8 + [0]

    port = address["ports"][0]["nodePort"]
    api.create("/api/v1/namespaces/default/services", "rival", spec={"type": "NodePort", "ports": [{"port": 1, "nodePort": port}]})
    output = recover(api, "svc/web", "deployments.apps/web", "-n", "shop-lost", *FROM_BACKUP, KEYS, *APPLY).stdout
    assert f"has taken its node port {port}" in output and "differs in spec.ports[0].nodePort" in output
    assert "statefulset" not in output
    rival, web = (api.call("GET", f"/api/v1/namespaces/{path}") for path in ("default/services/rival", "shop-lost/services/web"))
    assert address["clusterIP"] in (web["spec"]["clusterIP"], rival["spec"]["clusterIP"])


def check_stub(api):
    """RECREATE-2: an object that has taken the name stays, and the advice to overwrite it works."""
    path = "/apis/rbac.authorization.k8s.io/v1/clusterroles"
    before = current_revision(api)
    api.call("DELETE", f"{path}/edit")
    # The aggregation controller may be faster.
    api.request("POST", path, {"metadata": {"name": "edit"}})
    for moment in ([], [f"--at={before}"]):
        assert "clusterrole/edit: it exists but differs in aggregationRule" in recover(api, "clusterrole/edit", *moment, *APPLY).stdout
    assert "aggregationRule" not in api.call("GET", f"{path}/edit")
    run("kubectl", "--kubeconfig=kubeconfig", "replace", "--filename=-", input=recover(api, "clusterrole/edit").stdout)
    assert "aggregationRule" in api.call("GET", f"{path}/edit")


def await_equality(api):
    def are_equal():
        difference = "\n".join(difflib.unified_diff(state(api, "kept"), state(api, "lost"), n=8, lineterm=""))
        assert not difference, difference
        return True

    wait_for("equal copies", are_equal)


def state(api, copy):
    """The objects of a copy as lines, with their field managers, and with names instead of UIDs."""
    objects = {}
    for root, resources in COMPARED.items():
        for resource in resources.split():
            for item in api.call("GET", f"{root.format(copy=copy)}/{resource}")["items"]:
                name = f"{resource}/{item['metadata'].get('namespace')}/{item['metadata']['name']}"
                if f"-{copy}" in name:
                    objects[name] = item
    for item in objects.values():
        # What controllers report depends on their timing.
        item.pop("status", None)
        managers = [entry for entry in item["metadata"].get("managedFields", []) if entry.get("subresource") != "status"]
        item["metadata"]["managedFields"] = sorted(managers, key=lambda entry: (entry["manager"], entry["operation"]))
    text = json.dumps(objects)
    for name, item in objects.items():
        text = text.replace(item["metadata"]["uid"], name)
    stable = json.loads(text.replace(f"-{copy}", "-copy"), object_hook=lambda fields: {
        name: value for name, value in fields.items() if name not in VOLATILE})
    return json.dumps(stable, indent=1, sort_keys=True).splitlines()

"""What Kubernetes needs from its database, over TLS with client certificates."""

import base64
import contextlib
import itertools
import json
import os
import pathlib
import shlex
import time

import yaml

from api_server import BROKEN, ApiServer, names, version
from harness import CA, CLIENT_CERT, CLIENT_KEY, Database, Process, flags, repeating, run, wait_for

KINDS = yaml.safe_load(pathlib.Path(__file__).with_name("kinds.yaml").read_text())
# Without a cache, lists and watches of Secrets go to the database.
UNCACHED = "secrets#0"


def short(program):
    api = basics(program)
    # Only without a cache: after a slow election on a busy machine, the API server rebuilds it and
    # ends its watches.
    with load(api, "faults", kinds=["secrets"]) as progress:
        kill_members(api.database, progress, 1)
    return api.database.usage()


def on_replicas(program):
    database = Database(program, tls=True)
    database.add_replicas(2)
    api = ApiServer(database, watch_cache_sizes=UNCACHED)
    steps(api, every_kind, conflicts, cached_lists, bookmarks, pages)
    with load(api, "faults", kinds=["secrets"]) as progress:
        with database.without(database.members[3]):
            progress()
        kill_members(database, progress, 1)
    return database.usage()


def rescue(program):
    """Only a stale member is left."""
    database = Database(program, tls=True)
    stale, *lost = database.members

    def disaster(write):
        wait_for("write on the stale member", lambda: run(
            os.environ["QUORATECTL"], "--endpoints", database.urls[0], *database.client_flags,
            "get", "--keys-only", "/registry/configmaps/rescue/before").strip())
        stale.kill()
        write()
        for member in lost:
            member.kill()
        stale.start()
        plan = wait_for("plan", lambda: run(program, "rescue", f"--data-dir={stale.name}"))
        print(run(program, *shlex.split(plan.splitlines()[-1])[1:]))

    return {"informer current after the rescue, s": lose_write(ApiServer(database), disaster)}


def restore_from_s3(program):
    """All members are restored to an earlier revision, and continue the backup."""
    location = "s3://backups/kubernetes"
    database = Database(program, tls=True, backup_to=location)

    def disaster(write):
        revision = database.await_backup()
        write()
        with database.without(*database.members):
            print(database.restore(f"--backup-to={location}", f"--at={revision}", "--continue-backup", "--without-leased-keys"))

    recovery_s = lose_write(ApiServer(database), disaster)
    database.await_backup()
    return {"informer current after the restore, s": recovery_s}


def lose_write(api, disaster):
    """The API server keeps running, and an informer follows it. Returns the seconds until that is current again.

    `disaster` gets a function that makes a write, and replaces the database by one without that write."""
    path = api.namespace("rescue")
    seen, cursor, lost_versions = set(), {}, []

    def inform():
        with contextlib.suppress(*BROKEN, AssertionError):
            if not cursor:
                listed = api.call("GET", path)
                seen.clear()
                seen.update(names(listed))
                cursor["at"] = version(listed)
            for kind, resource in api.watch(path, f"resourceVersion={cursor['at']}&timeoutSeconds=2"):
                if kind == "ERROR":
                    return cursor.clear()
                cursor["at"] = version(resource)
                if kind != "BOOKMARK":
                    (seen.discard if kind == "DELETED" else seen.add)(resource["metadata"]["name"])

    def create(name):
        wait_for("write", lambda: api.request("POST", path, {"metadata": {"name": name}})[0] in (201, 409))
        return version(wait_for("read", lambda: api.call("GET", f"{path}/{name}")))

    def write():
        lost_versions.append(create("missed"))
        wait_for("event", lambda: "missed" in seen)

    with repeating(inform, 0.1):
        create("before")
        disaster(write)
        began = time.monotonic()
        assert create("after") > max(lost_versions)
        wait_for("informer with the recovered state", lambda: seen == {"before", "after"})
        recovery_s = time.monotonic() - began
        assert set(names(api.call("GET", f"{path}?resourceVersion=0"))) == seen, "the cache is stale"
    return recovery_s


def whole(program):
    api = basics(program)
    controllers = Process("kube-controller-manager", "kube-controller-manager", *flags(
        kubeconfig="kubeconfig", secure_port=0, controllers="*,-root-ca-certificate-publisher-controller"))
    steps(api, garbage_collection, namespace_deletion)
    with load(api, "faults") as progress:
        kill_members(api.database, progress, 9)
    steps(api, garbage_collection)
    assert controllers.runs(), "the controller manager has lost its lease"
    controllers.kill()
    with load(api, "restart", kinds=["secrets"]):
        api.process.restart()
        api.await_ready()
    steps(api, own_compaction)
    return api.database.usage()


def migration(etcd, quorate):
    """As in docs/guide/kubernetes.md."""
    old, new = Database(etcd, tls=True), Database(quorate, tls=True, first_port=12400)
    api = ApiServer(old, watch_cache_sizes=UNCACHED)
    with load(api, "migration", kinds=["secrets"]):
        began = time.monotonic()
        print(run(quorate, "migrate", "--cut-over", "--confirm-retention", "--without-v2", "--from", ",".join(old.urls), "--to", ",".join(new.urls), *flags(
            from_cacert=CA, from_cert=CLIENT_CERT, from_key=CLIENT_KEY, to_cacert=CA, to_cert=CLIENT_CERT, to_key=CLIENT_KEY)))
        migrated = time.monotonic()
        api.database, api.process.command[1] = new, f"--etcd-servers={','.join(new.urls)}"
        api.process.restart()
        api.await_ready()
        ready = time.monotonic()
    steps(api, every_kind, encryption)
    return {"copy and cut-over, s": migrated - began, "restart of the API server, s": ready - migrated}


def basics(program):
    api = ApiServer(Database(program, tls=True), watch_cache_sizes=UNCACHED, event_ttl="10s", lease_reuse_duration_seconds=1)
    events = "/api/v1/namespaces/kinds/events"
    steps(api, every_kind)
    api.create(events, "expires", **KINDS["Event"])
    steps(api, custom_resources, decoding, conflicts, finalizers, encryption, cached_lists, bookmarks, pages)
    api.await_deletion(f"{events}/expires")
    return api


def steps(api, *functions):
    for function in functions:
        print(" ", function.__name__)
        function(api)


def life_cycle(api, path, body):
    """Creates, updates and deletes an object."""
    body = {"metadata": {"name": "test"}, **body}
    created, path = api.call("POST", path, body), f"{path}/{body['metadata']['name']}"
    updated = api.call("PATCH", path, {"metadata": {"labels": {"updated": "yes"}, "finalizers": None}})
    assert version(updated) > version(created) and "updated" in api.call("GET", path)["metadata"]["labels"]
    check_decoded(api, path)
    api.call("DELETE", f"{path}?propagationPolicy=Background")
    # Only a controller removes a namespace.
    if body["kind"] != "Namespace":
        api.await_deletion(path)


def quoratectl(api, *words):
    return api.database.etcdctl(*words, program=os.environ["QUORATECTL"])


def decoded(api, revision, *options):
    return quoratectl(api, "get", "/registry/", "--prefix", "--decode", "--print-value-only", *options, *flags(
        rev=revision, min_mod_rev=revision, max_mod_rev=revision))


def without_nulls(value):
    if isinstance(value, dict):
        return {name: without_nulls(child) for name, child in value.items() if child is not None}
    return [without_nulls(child) for child in value] if isinstance(value, list) else value


def check_decoded(api, path):
    """`get --decode` prints what the API returns, apart from nulls: protobuf has no empty lists."""
    served = api.call("GET", path)
    text = decoded(api, version(served), "--show-managed-fields")
    if served["kind"] == "Secret":
        assert 'encrypted by provider "aescbc" with key "local"' in text, text
        return
    stored = yaml.safe_load(text)
    if served["kind"] == "CustomResourceDefinition":
        # The API no longer serves the version that it stores.
        schema = served["spec"]["versions"][0]["schema"]
        assert (stored["apiVersion"], stored["spec"]["validation"]) == ("apiextensions.k8s.io/v1beta1", schema), text
        return
    if served["kind"] in ["APIService", "VolumeAttributesClass"] or served["apiVersion"] == "resource.k8s.io/v1":
        # The stored version is a beta that is not served, but it has the same fields.
        stored["apiVersion"] = stored["apiVersion"].partition("beta")[0]
    if served["apiVersion"] == "events.k8s.io/v1":
        served = api.call("GET", path.replace("/apis/events.k8s.io/", "/api/"))
    assert without_nulls(stored) == without_nulls(served), (stored, served)


def decoding(api):
    """Fields with a form of their own in JSON, and texts that YAML could take for something else."""
    api.namespace("decoding")
    kubectl("apply", "--namespace=decoding", f"--filename={pathlib.Path(__file__).with_name('decoded.yaml')}")
    deployment = "/apis/apps/v1/namespaces/decoding/deployments/web"
    for path in [deployment, "/api/v1/namespaces/decoding/configmaps/texts",
                 "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/gadgets.example.net"]:
        check_decoded(api, path)
    printed = kubectl("get", "--namespace=decoding", "deployment/web", "--output=yaml")
    text = decoded(api, version(api.call("GET", deployment)))
    assert text == f"---\n{printed}", (text, printed)

    kubectl("set", "image", "--namespace=decoding", "deployment/web", "web=web:2")
    kubectl("scale", "--namespace=decoding", "deployment/web", "--replicas=0")
    if "etcd" not in pathlib.Path(api.database.members[0].command[0]).name:
        history = quoratectl(api, "history", "/registry/deployments/decoding/web")
        for line in ["spec.replicas 3 → 0", "spec.template.spec.containers[web].image web:1 → web:2", "+kind: Deployment"]:
            assert f"\n  {line}\n" in history, history


def every_kind(api):
    request = run("openssl", "req", "-new", "-key", CLIENT_KEY, "-subj", "/CN=test")
    KINDS["CertificateSigningRequest"]["spec"]["request"] = base64.b64encode(request.encode()).decode()
    api.namespace("kinds")
    groups, tested = api.call("GET", "/apis")["groups"], set()
    for group in ["v1", *(group["preferredVersion"]["groupVersion"] for group in groups)]:
        root = "/api/v1" if group == "v1" else f"/apis/{group}"
        resources = [one for one in api.call("GET", root)["resources"] if {"create", "list"} <= set(one["verbs"])]
        # Last, because the admission of other kinds may still see a deleted one.
        for resource in sorted(resources, key=lambda one: one["kind"] in ["LimitRange", "ResourceQuota"]):
            kind, scope = resource["kind"], "/namespaces/kinds" if resource["namespaced"] else ""
            life_cycle(api, f"{root}{scope}/{resource['name']}", {"apiVersion": group, "kind": kind, **KINDS.get(kind, {})})
            tested.add(kind)
    # Kubernetes 1.34 does not serve these by default.
    assert tested > KINDS.keys() - {"MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"}
    print(f"    {len(tested)} kinds")


def custom_resources(api):
    definition = json.loads(json.dumps(KINDS["CustomResourceDefinition"]).replace("example.com", "example.org"))
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    path = "/apis/example.org/v1/widgets"
    wait_for("custom resource", lambda: api.call("GET", path))
    life_cycle(api, path, {"apiVersion": "example.org/v1", "kind": "Widget"})


def conflicts(api):
    """Of creation, of an update, and of server-side apply."""
    path = api.namespace("conflicts")
    first = api.create(path, "a")
    assert api.request("POST", path, {"metadata": {"name": "a"}})[0] == 409
    assert [api.request("PUT", f"{path}/a", {**first, "data": {"k": value}})[0] for value in "12"] == [200, 409]
    applied = {"apiVersion": "v1", "kind": "ConfigMap", "data": {"k": "3"}}
    assert api.request("PATCH", f"{path}/a?fieldManager=other", applied)[0] == 409
    api.call("PATCH", f"{path}/a?fieldManager=other&force=true", applied)
    assert kubectl("get", "--namespace=conflicts", "configmap/a", "--output=jsonpath={.data.k}") == "3"


def kubectl(*words):
    return run("kubectl", "--kubeconfig=kubeconfig", "--cache-dir=cache", *words)


def finalizers(api):
    path = api.namespace("finalizers")
    api.create(path, "a", {"finalizers": ["example.com/test"]})
    api.call("DELETE", f"{path}/a")
    assert "deletionTimestamp" in api.call("GET", f"{path}/a")["metadata"]
    api.call("PATCH", f"{path}/a", {"metadata": {"finalizers": None}})
    assert api.request("GET", f"{path}/a")[0] == 404


def encryption(api):
    path = api.namespace("encryption").replace("configmaps", "secrets")
    api.create(path, "a", stringData={"k": "plaintext"})
    stored = api.database.etcdctl("get", "/registry/secrets/encryption/a")
    assert "k8s:enc:aescbc:v1:local" in stored and "plaintext" not in stored
    assert base64.b64decode(api.call("GET", f"{path}/a")["data"]["k"]) == b"plaintext"


def cached_lists(api):
    """After a write of another kind, the cache reaches the latest revision only by a progress notification."""
    path = api.namespace("cached")
    if "3.4.23" in api.database.etcdctl("endpoint", "status"):
        print("    skipped: Kubernetes requests no progress notifications from etcd 3.4.23")
        return

    def served():
        return api.total("apiserver_watch_cache_consistent_read_total", resource="configmaps", success="true", fallback="false")

    before = served()
    for count in range(1, 6):
        api.create(path, str(count))
        other = api.create(path.replace("configmaps", "secrets"), str(count))
        listed = api.call("GET", path)
        assert len(listed["items"]) == count and version(listed) >= version(other)
    assert served() > before
    streamed = api.watch(path, "sendInitialEvents=true&resourceVersionMatch=NotOlderThan")
    assert [kind for kind, _ in itertools.islice(streamed, 6)] == ["ADDED"] * 5 + ["BOOKMARK"]


def bookmarks(api):
    """The API server sends one shortly before a watch times out."""
    if "3.4.23" in api.database.etcdctl("endpoint", "status"):
        print("    skipped: Kubernetes 1.34 sends none on etcd 3.4.23")
        return
    path = api.namespace("bookmarks")
    first = api.create(path, "a")
    other = api.create(api.namespace("elsewhere"), "a")
    kind, bookmark = wait_for("event", lambda: next(api.watch(path, f"resourceVersion={version(first)}&timeoutSeconds=4")))
    assert kind == "BOOKMARK" and version(bookmark) >= version(other)
    second = api.create(path, "b")
    assert next(api.watch(path, f"resourceVersion={version(bookmark)}")) == ("ADDED", second)


def pages(api):
    """All pages are of one revision, until it is compacted."""
    path = api.namespace("pages").replace("configmaps", "secrets")
    for name in "abcd":
        api.create(path, name)
    first = api.call("GET", f"{path}?limit=2")
    assert names(first) == ["a", "b"] and first["metadata"]["remainingItemCount"] == 2
    api.call("DELETE", f"{path}/c")
    latest, rest = api.create(path, "e"), f"{path}?continue={first['metadata']['continue']}"
    assert names(api.call("GET", rest)) == ["c", "d"]
    api.database.etcdctl("compaction", str(version(latest)))
    status, expired = api.request("GET", rest)
    assert status == 410, expired
    assert names(api.call("GET", f"{path}?continue={expired['metadata']['continue']}")) == ["d", "e"]


def own_compaction(api):
    path = api.namespace("compaction").replace("configmaps", "secrets")
    old = version(api.create(path, "a"))
    api.process.command.append("--etcd-compaction-interval=2s")
    api.process.restart()
    api.await_ready()
    wait_for("compaction", lambda: api.request("GET", f"{path}?resourceVersion={old}&resourceVersionMatch=Exact")[0] == 410)
    assert names(api.call("GET", path)) == ["a"]


def garbage_collection(api):
    def pods():
        return len(api.call("GET", "/api/v1/namespaces/default/pods")["items"])

    kubectl("create", "deployment", "a", "--image=none", "--replicas=5")
    wait_for("pods", lambda: pods() == 5)
    kubectl("delete", "deployment", "a")
    wait_for("deletion of the pods", lambda: pods() == 0)


def namespace_deletion(api):
    path = api.namespace("large")
    for number in range(1000):
        api.create(path, str(number))
    kubectl("delete", "namespace", "large")
    assert "kvs" not in api.database.etcdctl("get", "--prefix", "/registry/configmaps/large/", "--write-out=json")


def kill_members(database, progress, times):
    for number in range(times):
        with database.without(database.members[number % 3] if number % 2 else database.leader()):
            progress()
        progress()
    database.restart()


class Writer:
    """Creates objects of one kind, and watches them."""

    def __init__(self, api, path):
        self.api, self.path, self.numbers = api, path, itertools.count()
        self.acknowledged, self.events = [], []
        self.watched = version(api.call("GET", path))

    def create(self):
        name = str(next(self.numbers))
        with contextlib.suppress(*BROKEN):
            if self.api.request("POST", self.path, {"metadata": {"name": name}})[0] == 201:
                self.acknowledged.append(name)

    def watch(self):
        with contextlib.suppress(*BROKEN):
            for kind, resource in self.api.watch(self.path, f"resourceVersion={self.watched}&timeoutSeconds=4"):
                if kind == "ERROR":
                    assert resource["code"] != 410, f"the watch cannot resume: {resource}"
                    return
                self.watched = version(resource)
                if kind != "BOOKMARK":
                    self.events.append(resource["metadata"]["name"])

    def check(self):
        stored = wait_for("list", lambda: names(self.api.call("GET", self.path)))
        assert set(self.acknowledged) <= set(stored), "an acknowledged object is missing"
        wait_for("event for each object", lambda: set(stored) <= set(self.events))
        assert len(self.events) == len(set(self.events)), "an event was repeated"
        print(f"    {self.path}: {len(self.acknowledged)} acknowledged, {len(stored)} stored and watched")


@contextlib.contextmanager
def load(api, namespace, kinds=("configmaps", "secrets")):
    """Writes and watches during the block, and checks the result. Yields a function that waits for more writes."""
    print(" ", namespace)
    path = api.namespace(namespace)
    writers = [Writer(api, path.replace("configmaps", kind)) for kind in kinds]

    def progress():
        wanted = [(writer, len(writer.acknowledged) + 30) for writer in writers]
        wait_for("writes", lambda: all(len(writer.acknowledged) >= count for writer, count in wanted))

    with contextlib.ExitStack() as watching:
        with contextlib.ExitStack() as writing:
            for writer in writers:
                watching.enter_context(repeating(writer.watch, 0.05))
                writing.enter_context(repeating(writer.create, 0.01))
            progress()
            yield progress
            progress()
        for writer in writers:
            writer.check()

"""One kind fills the quota, and its controller keeps trying. Does the rest of Kubernetes continue?"""

import contextlib
import copy
import itertools
import os
import sys
import time

from api_server import ApiServer
from harness import Database, Process, flags, repeating, wait_for
from kubernetes import KINDS

QUOTA_BYTES = 64 << 20
FLOOD_S = int(os.environ.get("QUORATE_FLOOD_SECONDS", 90))
WIDGETS = "/apis/example.com/v1/namespaces/{}/widgets"
APPS = "/apis/apps/v1/namespaces/shop/deployments"


def within(limit_s, what, look):
    """Returns how many seconds it takes until `look` is true; infinity if over `limit_s`."""
    began = time.monotonic()
    with contextlib.suppress(TimeoutError):
        wait_for(what, look, limit_s)
        return time.monotonic() - began
    return float("inf")


def measure(program):
    api = ApiServer(Database(program, tls=True, quota_backend_bytes=QUOTA_BYTES))
    controllers = Process("kube-controller-manager", "kube-controller-manager", *flags(
        kubeconfig="kubeconfig", secure_port=0, controllers="*,-root-ca-certificate-publisher-controller"))
    definition = copy.deepcopy(KINDS["CustomResourceDefinition"])
    definition["spec"]["scope"] = "Namespaced"
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["x-kubernetes-preserve-unknown-fields"] = True
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    api.namespace("flood"), api.namespace("shop")
    labels = {"app": "web"}
    api.create(APPS, "web", spec={"replicas": 1, "selector": {"matchLabels": labels}, "template": {
        "metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}}})
    numbers, refusals = itertools.count(), []

    def has_pods(count):
        api.call("PATCH", f"{APPS}/web", {"spec": {"replicas": count}})
        return len(api.call("GET", "/api/v1/namespaces/shop/pods")["items"]) == count

    def write(namespace="flood"):
        status, result = api.request("POST", WIDGETS.format(namespace), {
            "apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": f"w{next(numbers)}"},
            "data": "x" * 100_000})
        if status == 500:
            refusals.append(result["message"])
        return status == 201

    def is_deleted():
        return api.request("DELETE", "/api/v1/namespaces/flood")[0] == 404

    wait_for("first pod", lambda: has_pods(1))
    with repeating(write, 0.02):
        wait_for("full quota", lambda: refusals, 300)
        print(refusals[0])
        time.sleep(FLOOD_S)
        figures = {"scale from 1 to 10 pods, s": within(30, "pods", lambda: has_pods(10))}
        figures["scale back to 2, s"] = within(30, "pods", lambda: has_pods(2))
        figures["delete the namespace, s"] = within(120, "deletion", is_deleted)
    figures["write that kind again, s"] = within(90, "write", lambda: write("shop"))
    figures["the controller manager still runs"] = controllers.runs()
    # etcd is only measured.
    if program == sys.argv[2]:
        assert "/registry/example.com/widgets/ may not grow" in refusals[0], refusals[0]
        assert controllers.runs() and max(figures.values()) < float("inf"), figures
    return {**figures, "refused writes": len(refusals)}


def check_events(program):
    """Pods are the largest kind, and Events fill the rest. Both are under another --etcd-prefix."""
    quota_bytes = QUOTA_BYTES // 4
    database = Database(program, tls=True, quota_backend_bytes=quota_bytes, kubernetes_prefix="/site")
    api = ApiServer(database, etcd_prefix="/site")
    api.namespace("shop")
    numbers, refusals = itertools.count(), []

    def create_pod():
        api.create("/api/v1/namespaces/shop/pods", f"p{next(numbers)}", {"annotations": {"data": "x" * 50_000}},
                   spec={"containers": [{"name": "web", "image": "web"}]})

    def create_event():
        status, result = api.request("POST", "/api/v1/namespaces/shop/events", {
            "metadata": {"name": f"e{next(numbers)}"}, "involvedObject": {"namespace": "shop"},
            "message": "x" * 20_000})
        if status != 201:
            refusals.append(result["message"])

    for _ in range(quota_bytes * 7 // 10 // 50_000):
        create_pod()
    with repeating(create_event, 0.02):
        wait_for("full quota", lambda: len(refusals) > 100, 300)
        for _ in range(10):
            create_pod()
    assert all("/site/events/ may not grow" in refusal for refusal in refusals), set(refusals)
    return {"refused Events": len(refusals)}

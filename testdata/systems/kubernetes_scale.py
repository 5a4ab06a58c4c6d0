"""Measures the database below 20,000 objects: 10,000 ConfigMaps, 5,000 Pods, and 5,000 Leases that are renewed every 10 s."""

import collections
import itertools
import time
from concurrent.futures import ThreadPoolExecutor

from api_server import ApiServer, version
from harness import Database, repeating, samples
from kubernetes import KINDS

NODES = 5000
RENEWAL_S = 10
ROUNDS = 3
LEASES = "/apis/coordination.k8s.io/v1/namespaces/scale/leases"


def measure(program):
    api = ApiServer(Database(program, tls=True))
    maps, probes = api.namespace("scale"), api.namespace("probes")
    pods, delays = maps.replace("configmaps", "pods"), []

    def create(node):
        for copy in "ab":
            api.create(maps, f"{node}{copy}", data={"k": "v" * 1000})
        api.create(pods, str(node), **KINDS["Pod"])
        return api.create(LEASES, str(node))

    def renew(number):
        time.sleep(max(0, began + number * RENEWAL_S / NODES - time.monotonic()))
        node, spec = number % NODES, {"renewTime": time.strftime("%FT%T.000000Z", time.gmtime())}
        leases[node] = api.call("PUT", f"{LEASES}/{node}", {**leases[node], "spec": spec})

    def probe():
        """The API server has no metric for the delay of watch events."""
        sent = time.monotonic()
        api.create(probes, str(len(delays)))
        next(kind for kind, _ in events if kind == "ADDED")
        delays.append(time.monotonic() - sent)

    with ThreadPoolExecutor(8) as pool:
        leases = list(pool.map(create, range(NODES)))
        # On etcd 3.4.23, Kubernetes 1.34 rejects a watch with bookmarks from version 0.
        events = api.watch(probes, f"resourceVersion={version(api.create(probes, 'start'))}")
        began = time.monotonic()
        with repeating(probe, 0.05), repeating(lambda: api.call("GET", f"{pods}?limit=100"), 0.1):
            list(pool.map(renew, range(ROUNDS * NODES)))
    figures = {"renewals per second": ROUNDS * NODES / (time.monotonic() - began), **api.database.usage()}
    metrics = api.call("GET", "/metrics")
    for row, name, labels in [
        ("create", "apiserver", {"verb": "POST", "resource": "configmaps"}),
        ("update", "apiserver", {"verb": "PUT", "resource": "leases"}),
        ("list", "apiserver", {"verb": "LIST", "resource": "pods"}),
        ("request to the database", "etcd", {}),
    ]:
        figures[f"{row}: mean, ms"], figures[f"{row}: p99, ms"] = latency_ms(metrics, f"{name}_request_duration_seconds", labels)
    figures["create until its watch event: p99, ms"] = 1000 * sorted(delays)[len(delays) * 99 // 100]
    return figures


def latency_ms(metrics, name, labels):
    """The mean of a histogram, and its p99, interpolated within a bucket as in Prometheus."""
    buckets = collections.Counter({0: 0})
    for found, count in samples(metrics, f"{name}_bucket", **labels):
        buckets[float(found["le"])] += count
    total = buckets[float("inf")]
    mean = sum(value for _, value in samples(metrics, f"{name}_sum", **labels)) / total
    for (low, below), (high, up_to) in itertools.pairwise(sorted(buckets.items())):
        if up_to >= 0.99 * total:
            return 1000 * mean, 1000 * (low + (high - low) * (0.99 * total - below) / (up_to - below))

"""Clients whose first endpoint is a learner, cut off, frozen or dead.

The clients connect before the fault. Each figure is the time from the first request during the
fault to the start of 20 successful requests in a row, and infinite if there are none.
"""

import contextlib
import json
import logging
import math
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dns.message
import dns.query
import requests
from patroni.dcs import get_dcs

from api_server import ApiServer
from harness import Database, Process, flags, run, wait_for

CLIENTS_DIR = Path(__file__).parents[1] / "clients/failover"
STREAK = 20
# A client that should recover gets much longer, so that the test does not depend on the load.
LIMIT_S = 300
EXPECTED_FAILURE_LIMIT_S = 60
EXPECTED_FAILURES = {("CoreDNS", "frozen")}
# The first member's group, by which the firewall recognizes its sockets.
GROUP = 65534
FIRST_PORT = 12290


def command_line(program, database):
    command = [program, f"--endpoints={','.join(database.urls)}", "put", "key", "value"]
    return lambda: run(*command, stderr=subprocess.STDOUT)


def library(stack, *command):
    """Starts a program that sends a request for each line of its input."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    child = stack.enter_context(subprocess.Popen(command, text=True, **pipes))
    stack.callback(child.kill)

    def request():
        print(file=child.stdin, flush=True)
        result = child.stdout.readline().strip()
        assert result == "ok", result

    return request


def coredns(stack, database):
    database.etcdctl("put", "/skydns/test/name", '{"host": "127.0.0.1"}')
    plugin = f"etcd {{\nendpoint {' '.join(database.urls)}\n}}"
    Path("Corefile").write_text(f"test:5353 {{\nbind 127.0.0.1\n{plugin}\n}}\n")
    stack.callback(Process("coredns", "coredns").kill)

    def request():
        query = dns.message.make_query("name.test", "A")
        assert dns.query.udp(query, "127.0.0.1", timeout=5, port=5353).answer

    return request


def patroni(database, api):
    """Patroni's store client with its default timeouts. It reads v3 from a watch's cache."""
    store = get_dcs({
        "scope": api, "name": "test", "ttl": 30, "loop_wait": 10, "retry_timeout": 10,
        api: {"hosts": database.hosts},
    })
    # It would begin with a random one.
    store._client.set_base_uri(database.urls[0])

    def request():
        config = {"time": time.time()}
        assert store.set_config_value(json.dumps(config))
        wait_for("new value", lambda: store.get_cluster().config.data == config, limit_s=5)

    return request


def kubernetes(stack, database):
    server = ApiServer(database)
    stack.callback(server.process.kill)
    path = "/api/v1/namespaces/default/configmaps?timeout=5s"
    return lambda: server.call("POST", path, {"metadata": {"generateName": "test-"}})


def connect(stack, database):
    """Returns a function for each client, which sends one request."""
    python = [os.environ["FAILOVER_PYTHON"], CLIENTS_DIR / "put.py"]
    clients = {
        "kube-apiserver": kubernetes(stack, database),
        "quoratectl": command_line(os.environ["QUORATECTL"], database),
        "etcdctl": command_line("etcdctl", database),
        "CoreDNS": coredns(stack, database),
        "Patroni v3": patroni(database, "etcd3"),
        "Patroni v2": patroni(database, "etcd"),
        "npm etcd3": library(stack, "node", CLIENTS_DIR / "put.js", *database.hosts),
        "pyetcd": library(stack, *python, "pyetcd", *database.hosts),
        "etcd3aio": library(stack, *python, "etcd3aio", *database.hosts),
    }
    for name, request in clients.items():
        # Several requests, so that a client that takes turns has used each endpoint.
        for _ in database.hosts:
            wait_for(f"response for {name}", lambda: request() or True)
    return clients


def recovery_s(label, request, limit_s):
    began = time.monotonic()
    streak_began = began
    successes = 0
    failures = 0
    durations = []
    while successes < STREAK and time.monotonic() < began + limit_s:
        sent = time.monotonic()
        try:
            request()
            durations.append(round(time.monotonic() - sent))
            successes += 1
        except Exception:
            failures += 1
            successes = 0
            streak_began = time.monotonic()
        time.sleep(0.1)
    slow = [seconds for seconds in durations if seconds > 1]
    print(f"{label}: {failures} of {failures + len(durations)} failed; slow, in s: {slow}")
    return streak_began - began if successes == STREAK else math.inf


def add_learner(database):
    """Starts a learner, makes it the first endpoint, and returns its id."""
    url, peer, probe = (f"http://127.0.0.1:{FIRST_PORT + offset}" for offset in range(3))
    added = database.etcdctl("member", "add", "first", "--learner", f"--peer-urls={peer}")
    # Of two equal flags, the last one counts.
    command = database.members[0].command + flags(
        name="first", data_dir="first", listen_client_urls=url, advertise_client_urls=url,
        listen_peer_urls=peer, initial_advertise_peer_urls=peer, listen_metrics_urls=probe,
        initial_cluster_state="existing",
        initial_cluster=added.split('ETCD_INITIAL_CLUSTER="')[1].split('"')[0])
    process = Process("first", "setpriv", f"--regid={GROUP}", "--clear-groups", *command)
    database.members.insert(0, process)
    database.hosts.insert(0, url.removeprefix("http://"))
    database.urls.insert(0, url)
    database.probes.insert(0, probe)
    database.await_health()
    return added.split()[1]


@contextlib.contextmanager
def cut_off(database):
    """Drops the packets between the first member and its peers."""
    own, *peers = (int(host.split(":")[1]) + 1 for host in database.hosts)
    run("nft", "-f", "-", input=f"""table inet test {{
        set ports {{ type inet_service; flags dynamic; elements = {{ {own} }}; }}
        chain outgoing {{
            type filter hook output priority 0;
            meta skgid {GROUP} tcp dport {{ {peers[0]}, {peers[1]} }} add @ports {{ tcp sport }};
        }}
        chain incoming {{
            type filter hook input priority 0;
            tcp dport @ports drop;
            tcp sport @ports drop;
        }}
    }}
    """)
    yield
    run("nft", "delete", "table", "inet", "test")


@contextlib.contextmanager
def long_cut_off(database):
    """The clients are idle until the member refuses requests, so no timeout sends them away."""
    def is_refusing():
        url = f"{database.urls[0]}/v3/kv/range"
        return "no leader" in requests.post(url, json={"key": "AA=="}, timeout=1).text

    with cut_off(database):
        wait_for("refusal", is_refusing)
        yield


@contextlib.contextmanager
def frozen(database):
    database.members[0].child.suspend()
    yield
    database.members[0].child.resume()


def dead(database):
    return database.without(database.members[0])


def measure_fault(database, fault_name, fault):
    with contextlib.ExitStack() as stack:
        clients = connect(stack, database)
        with fault, ThreadPoolExecutor(len(clients)) as pool:
            results = {}
            for name, request in clients.items():
                is_expected = (name, fault_name) in EXPECTED_FAILURES
                limit_s = EXPECTED_FAILURE_LIMIT_S if is_expected else LIMIT_S
                label = f"{name}, {fault_name}"
                results[name, fault_name] = pool.submit(recovery_s, label, request, limit_s)
    database.await_health()
    return {cell: result.result() for cell, result in results.items()}


def measure(program):
    # Patroni logs a traceback for each failed request.
    logging.disable(logging.CRITICAL)
    database = Database(program, size=2)
    learner_id = add_learner(database)
    results = measure_fault(database, "learner", contextlib.nullcontext())
    database.etcdctl("member", "promote", learner_id)
    faults = {"cut off": cut_off, "long cut off": long_cut_off, "frozen": frozen, "dead": dead}
    for name, fault in faults.items():
        results |= measure_fault(database, name, fault(database))
    figures = {f"{name}, {fault}, s": seconds for (name, fault), seconds in results.items()}
    stuck = {cell for cell, seconds in results.items() if seconds == math.inf}
    assert stuck <= EXPECTED_FAILURES, figures
    return figures

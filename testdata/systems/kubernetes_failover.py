"""Measures what clients of an API server notice when the database's leader is killed or frozen.

The API server is connected to all three members. QUORATE_ROUNDS is the number of each fault.
"""

import contextlib
import itertools
import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from api_server import BROKEN, ApiServer
from harness import Database, repeating, wait_for

ROUNDS = int(os.environ.get("QUORATE_ROUNDS", 2))
REQUEST_INTERVAL_S = 0.02
# Enough that no request waits for an earlier one.
THREADS = 1000
# Longer than an election.
FAULT_S = 3


def measure(program):
    api = ApiServer(Database(program, tls=True))
    path, figures = api.namespace("failover"), {}
    for name, fault in [("killed", api.database.without), ("frozen", frozen)]:
        rounds = [run_round(api, path, fault) for _ in range(ROUNDS)]
        requests, failures, pauses, latencies = zip(*rounds)
        figures |= {
            f"{name}.requests": sum(requests),
            f"{name}.failures": sum(failures),
            f"{name}.pause_s": statistics.median(pauses),
            f"{name}.longest_pause_s": max(pauses),
            f"{name}.slowest_request_s": max(latencies),
        }
    record("etcd" if os.path.basename(program).startswith("etcd") else "quorate", figures)
    return figures


def record(server, figures):
    """Appends the figures to the file that `cargo xtask evidence` reads."""
    with open(os.environ.get("QUORATE_FIGURES", os.devnull), "a") as file:
        for name, value in figures.items():
            print(name.replace(".", f".{server}."), value, file=file)


@contextlib.contextmanager
def frozen(member):
    member.child.suspend()
    yield
    member.child.resume()


def run_round(api, path, fault):
    """Creates ConfigMaps at a steady rate during one fault, and does not retry.

    Returns the numbers of requests and of failures, the longest time between two successes, and
    the longest latency.
    """
    requests, successes = [], []

    def create():
        began = time.monotonic()
        with contextlib.suppress(*BROKEN):
            if api.request("POST", path, {"metadata": {"generateName": "test-"}})[0] == 201:
                successes.append(time.monotonic())
        return time.monotonic() - began

    def await_writes():
        count = len(successes) + 50
        wait_for("writes", lambda: len(successes) >= count)

    with ThreadPoolExecutor(THREADS) as pool:
        with repeating(lambda: requests.append(pool.submit(create)), REQUEST_INTERVAL_S):
            await_writes()
            with fault(api.database.leader()):
                time.sleep(FAULT_S)
                await_writes()
    api.database.await_health()
    pause = max(later - earlier for earlier, later in itertools.pairwise(sorted(successes)))
    slowest = max(request.result() for request in requests)
    return len(requests), len(requests) - len(successes), pause, slowest

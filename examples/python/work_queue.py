"""A work queue: a job may run more than once, but gets exactly one result (an output or an error).

    pip install etcd3gw==2.8.0
    python work_queue.py                    # a worker: in two terminals, while `quorate demo` runs
    python work_queue.py red green blue     # adds three jobs
    etcdctl get --prefix /examples/queue/results/

Press k in the demo: the work continues. Kill or suspend (Ctrl-Z) a busy worker: after about ten
seconds, its claim expires and another worker takes the job. Delete the results that you have read.
"""

import base64
import contextlib
import itertools
import json
import os
import sys
import threading
import time
import uuid

import etcd3gw
import requests
from etcd3gw import exceptions

RECEIPTS = "/examples/queue/receipts/"
JOBS = "/examples/queue/jobs/"
CLAIMS = "/examples/queue/claims/"
RESULTS = "/examples/queue/results/"
NAME = str(os.getpid())
TTL = 10  # seconds
MEMBERS = itertools.cycle([("127.0.0.1", 2379), ("127.0.0.1", 22379), ("127.0.0.1", 32379)])

etcd = etcd3gw.client(*next(MEMBERS), timeout=3)


def retry(call, *args, attempts=float("inf"), **kwargs):
    """Adds failover to etcd3gw. A failed call may have run, so it must be safe to repeat."""
    while attempts > 0:
        attempts -= 1
        try:
            return call(*args, **kwargs)
        except (exceptions.ConnectionFailedError, exceptions.ConnectionTimeoutError,
                exceptions.InternalServerError, requests.RequestException):
            print(f"{etcd.host}:{etcd.port} failed: trying the next member")
            etcd.host, etcd.port = next(MEMBERS)
            time.sleep(0.2)


def raw(text):
    return text.encode(errors="surrogateescape")  # Keys and values need not be UTF-8.


def encode(text):
    return base64.b64encode(raw(text)).decode()


def created_at(key, revision):
    """A condition of a transaction. Revision 0 means that the key does not exist."""
    return {"key": encode(key), "target": "CREATE", "create_revision": revision}


def put(key, value, lease_id=0):
    return {"request_put": {"key": encode(key), "value": encode(value), "lease": lease_id}}


@contextlib.contextmanager
def session():
    """Yields a lease that a thread renews. Revoking it afterwards deletes its keys."""
    lease, done = retry(etcd.lease, TTL), threading.Event()

    def renew():
        while not done.wait(TTL / 3) and retry(lease.refresh) > 0:
            pass

    threading.Thread(target=renew, daemon=True).start()
    try:
        yield lease
    finally:
        done.set()
        # Limit the attempts, or Ctrl-C would hang without a quorum. The lease expires anyway.
        with contextlib.suppress(exceptions.Etcd3Exception):  # It may have expired already.
            retry(lease.revoke, attempts=2)


def add(task):
    """Adds a job at most once. If the lease expires, this raises, and the outcome is unknown."""
    job = uuid.uuid4().hex
    # The receipt stops a retry, even if the job and its result are gone. Once the lease has ended,
    # the server refuses a delayed request, because it cannot write the receipt.
    with session() as lease:
        retry(etcd.transaction, {
            "compare": [created_at(RECEIPTS + job, 0)],
            "success": [put(RECEIPTS + job, NAME, lease.id), put(JOBS + job, task)],
        })
    print(f"added {task}")


def next_job():
    """Waits for an unclaimed job. Returns the oldest one's ID, creation revision and task."""
    while True:
        claims = {kv["key"] for _, kv in retry(etcd.get_prefix, CLAIMS)}
        for task, kv in retry(etcd.get_prefix, JOBS, sort_order="ascend", sort_target="create"):
            job = kv["key"].decode(errors="surrogateescape").removeprefix(JOBS)
            if raw(CLAIMS + job) not in claims:
                return job, kv["create_revision"], task
        time.sleep(0.5)


def claim(job, revision, lease):
    """Returns the claim's fencing token, or None if another worker was faster."""
    retry(etcd.transaction, {
        "compare": [created_at(JOBS + job, revision), created_at(CLAIMS + job, 0)],
        "success": [put(CLAIMS + job, NAME, lease.id)],
    })
    # A retry fails if the first attempt succeeded, so ask whose claim it is.
    for _, kv in retry(etcd.get, raw(CLAIMS + job), metadata=True):
        if int(kv["lease"]) == lease.id:
            return int(kv["create_revision"])
    return None


def finish(job, token, lease, outcome):
    """Replaces the job with its result, if the claim is still ours. Returns whether it did."""
    result = json.dumps({"worker": NAME, "token": token, **outcome})
    receipt = f"{RECEIPTS}{token}"
    response = retry(etcd.transaction, {
        "compare": [created_at(CLAIMS + job, token)],
        "success": [
            put(receipt, NAME, lease.id),
            put(RESULTS + job, result),
            {"request_delete_range": {"key": encode(JOBS + job)}},
            {"request_delete_range": {"key": encode(CLAIMS + job)}},
        ],
    })
    # An earlier attempt may have succeeded. Its receipt or its result shows that, unless the lease
    # has expired and a reader has also deleted the result.
    if response.get("succeeded") or retry(etcd.get, receipt):
        return True
    return retry(etcd.get, raw(RESULTS + job)) == [result.encode()]


def execute(task):
    try:
        time.sleep(2)  # Your work. It must be safe to run twice, and retry its own transient errors.
        return {"output": task.decode().upper()}
    except Exception as error:  # Otherwise, one bad job would crash every worker in turn.
        return {"error": f"{type(error).__name__}: {error}"}


def work():
    job, revision, task = next_job()
    with session() as lease:
        if token := claim(job, revision, lease):
            label = task.decode(errors="replace")
            print(f"{NAME} started {label}")
            is_done = finish(job, token, lease, execute(task))
            print(f"{NAME} finished {label}" if is_done else f"{NAME} lost its claim on {label}")


if tasks := sys.argv[1:]:
    for task in tasks:
        add(task)
    sys.exit()

with contextlib.suppress(KeyboardInterrupt):
    while True:
        try:
            work()
        except exceptions.Etcd3Exception as error:  # Refused, for example with an expired lease.
            print(error.detail_text)
            time.sleep(1)

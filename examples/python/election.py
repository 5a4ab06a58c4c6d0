"""Leader election: one process writes the plan, and the others stand by.

    pip install etcd3gw==2.8.0
    python election.py     # in two terminals, while `quorate demo` runs

Press k in the demo: the same process keeps leading, with the same token. Stop it with Ctrl-C, and
another takes over. If you kill or suspend it (Ctrl-Z), that takes about ten seconds.
"""

import base64
import contextlib
import itertools
import os
import time

import etcd3gw
import requests
from etcd3gw import exceptions

ELECTION = "/examples/election/"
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


def encode(text):
    return base64.b64encode(text.encode()).decode()


def guarded_put(own_key, token, key, value):
    """Writes only if our key still exists. Returns the revision of the write, or None."""
    response = retry(etcd.transaction, {
        "compare": [{"key": encode(own_key), "target": "CREATE", "create_revision": token}],
        "success": [{"request_put": {"key": encode(key), "value": encode(value)}}],
    })
    return response["header"]["revision"] if response.get("succeeded") else None


def campaign(lease):
    """Waits until our key is the oldest. Returns it and its token, or None if the lease expired."""
    own_key = f"{ELECTION}{lease.id:x}"
    retry(etcd.create, own_key, NAME, lease)
    while retry(lease.refresh) > 0:
        candidates = retry(etcd.get_prefix, ELECTION, sort_order="ascend", sort_target="create")
        if own_key.encode() not in [kv["key"] for _, kv in candidates]:
            break
        leader, kv = candidates[0]
        if kv["key"] == own_key.encode():
            return own_key, int(kv["create_revision"])
        print(f"{NAME} stands by: the leader is {leader.decode()}")
        time.sleep(1)
    return None


def lead(lease, own_key, token):
    while retry(lease.refresh) > 0:
        time.sleep(1)  # Your work. Each round must be much shorter than the TTL.
        # We may have been paused and replaced meanwhile. Only the guard can tell.
        revision = guarded_put(own_key, token, "/examples/plan", f"{NAME} {token}")
        if not revision:
            break
        print(f"{NAME} leads with token {token}: wrote revision {revision}")
    print(f"{NAME} lost the leadership")


def run():
    lease = retry(etcd.lease, TTL)
    try:
        if leadership := campaign(lease):
            lead(lease, *leadership)
    finally:
        # Limit the attempts, or Ctrl-C would hang without a quorum. The lease expires anyway.
        with contextlib.suppress(exceptions.Etcd3Exception):  # It may have expired already.
            retry(lease.revoke, attempts=2)  # Deletes our key, so a successor need not wait.


with contextlib.suppress(KeyboardInterrupt):
    while True:
        try:
            run()
        except exceptions.Etcd3Exception as error:  # Refused, for example with an expired lease.
            print(error.detail_text)
            time.sleep(1)

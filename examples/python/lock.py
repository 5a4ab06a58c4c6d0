"""A lock with a fencing token: processes take turns to write a report in three steps.

    pip install etcd3gw==2.8.0
    python lock.py         # in two terminals, while `quorate demo` runs

Press k in the demo: the turns continue. Suspend the holder (Ctrl-Z) until another process has the
lock, and resume it (fg): its next write is refused.

Avoid `with etcd.lock():`, which runs the block even if somebody else holds the lock.
"""

import base64
import contextlib
import itertools
import os
import threading
import time

import etcd3gw
import requests
from etcd3gw import exceptions

LOCK = "/examples/lock/"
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


def acquire(own_key, lease):
    """Waits until our key is the oldest. Returns the fencing token, or None if the key is gone."""
    retry(etcd.create, own_key, NAME, lease)
    while True:
        queue = retry(etcd.get_prefix, LOCK, sort_order="ascend", sort_target="create")
        keys = [kv["key"].decode() for _, kv in queue]
        if own_key not in keys:
            return None
        if keys[0] == own_key:
            return int(queue[0][1]["create_revision"])
        time.sleep(0.25)


def take_turn(lease):
    own_key = f"{LOCK}{lease.id:x}"
    if not (token := acquire(own_key, lease)):
        return
    for step in (1, 2, 3):
        time.sleep(1)  # Your work. Send the token with every request to another system.
        # We may have been paused and replaced meanwhile. Only the guard can tell.
        if not guarded_put(own_key, token, "/examples/report", f"{NAME} {token}"):
            print(f"{NAME} lost the lock")
            return
        print(f"{NAME} holds the lock with token {token}: wrote step {step}")


with contextlib.suppress(KeyboardInterrupt):
    while True:
        try:
            with session() as lease:
                take_turn(lease)
        except exceptions.Etcd3Exception as error:  # Refused, for example with an expired lease.
            print(error.detail_text)
            time.sleep(1)

"""Service registration: each process registers an address, and prints those of all instances.

    pip install etcd3gw==2.8.0
    python registry.py     # in two terminals, while `quorate demo` runs

Press k in the demo: nothing changes. Stop a process with Ctrl-C, and it leaves the list. If you
kill or suspend it (Ctrl-Z), that takes about ten seconds, so callers must expect dead addresses.
After fg, it registers again. With many instances, watch the list as config.py does.
"""

import contextlib
import itertools
import os
import time

import etcd3gw
import requests
from etcd3gw import exceptions

SERVICE = "/examples/services/web/"
ADDRESS = f"web-{os.getpid()}:8080"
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


def stay_registered(lease):
    retry(etcd.put, SERVICE + ADDRESS, ADDRESS, lease)
    previous = None
    # Check your service's health in this loop: if the loop hangs, the registration expires.
    while retry(lease.refresh) > 0:
        instances = retry(etcd.get_prefix, SERVICE)
        addresses = [address.decode(errors="backslashreplace") for address, _ in instances]
        if ADDRESS not in addresses:
            break
        if addresses != previous:
            print("instances:", *addresses)
            previous = addresses
        time.sleep(1)
    print(f"{ADDRESS} lost its registration")


def run():
    lease = retry(etcd.lease, TTL)
    try:
        stay_registered(lease)
    finally:
        # Limit the attempts, or Ctrl-C would hang without a quorum. The lease expires anyway.
        with contextlib.suppress(exceptions.Etcd3Exception):  # It may have expired already.
            retry(lease.revoke, attempts=2)  # Deletes our key, so callers stop using the address.


with contextlib.suppress(KeyboardInterrupt):
    while True:
        try:
            run()
        except exceptions.Etcd3Exception as error:  # Refused, for example with an expired lease.
            print(error.detail_text)
            time.sleep(1)

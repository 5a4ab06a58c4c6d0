"""Writes a key for each line of its input, and prints `ok` or the error.

Usage: put.py pyetcd|etcd3aio HOST:PORT...
"""

import asyncio
import sys

TIMEOUT_S = 5


def with_pyetcd(hosts):
    import pyetcd

    endpoints = [pyetcd.Endpoint(*host.split(":"), secure=False) for host in hosts]
    client = pyetcd.MultiEndpointEtcd3Client(endpoints, timeout=TIMEOUT_S, failover=True)
    # It would begin with a random one.
    client._current_endpoint_label = hosts[0]
    return lambda: client.put("pyetcd", "value")


def with_etcd3aio(hosts):
    import etcd3aio

    runner = asyncio.Runner()
    client = etcd3aio.Etcd3Client(hosts)
    runner.run(client.connect())
    return lambda: runner.run(client.kv.put("etcd3aio", "value", timeout=TIMEOUT_S))


put = {"pyetcd": with_pyetcd, "etcd3aio": with_etcd3aio}[sys.argv[1]](sys.argv[2:])
for _ in sys.stdin:
    try:
        put()
        print("ok", flush=True)
    except Exception as error:
        print(repr(error).replace("\n", " "), flush=True)

"""Watches /app/ with TLS and a login, and misses no change. See docs/guide/clients.md.

Tested with etcd3gw 2.7.0. It has no failover or login, and its `watch()` hangs if the connection
drops, so this program does all three itself. REQUESTS_CA_BUNDLE, if set, overrides ca.crt.
"""

import base64
import json
import time

import etcd3gw
import requests
from etcd3gw.exceptions import ConnectionFailedError, ConnectionTimeoutError

MEMBERS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
LOST = (ConnectionFailedError, ConnectionTimeoutError, requests.RequestException)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def decode(value):
    return base64.b64decode(value).decode()


# All keys that start with /app/: "0" is the character after "/".
KEYS = {"key": encode("/app/"), "range_end": encode("/app0")}


def connect():
    """Logs in to the first member that responds."""
    while True:
        for host in MEMBERS:
            client = etcd3gw.client(host=host, protocol="https", ca_cert="ca.crt", timeout=5)
            try:
                user = {"name": "ann", "password": "pass"}
                login = client.post(client.get_url("/auth/authenticate"), json=user)
            except LOST as error:
                print(host, "is not responding:", getattr(error, "detail_text", error))
                continue
            client.session.headers["Authorization"] = login["token"]
            return client
        time.sleep(1)


def load(client):
    """Prints the keys and returns the next revision."""
    response = client.post(client.get_url("/kv/range"), json=KEYS)
    for kv in response.get("kvs", []):
        print(decode(kv["key"]), "=", decode(kv.get("value", "")))
    return int(response["header"]["revision"]) + 1


def watch(client, revision):
    """Returns the server's watch responses, starting at a revision."""
    request = {"create_request": {**KEYS, "start_revision": revision}}
    # Reconnect after a minute of silence: the member may be down.
    response = client.session.post(client.get_url("/watch"), json=request, stream=True, timeout=(5, 60))
    for line in response.iter_lines():
        message = json.loads(line)
        if "error" in message:
            raise requests.RequestException(message["error"])
        yield message["result"]


client = connect()
client.put("/app/color", "red")
print(client.get("/app/color"))
print("changed from red to green:", client.replace("/app/color", "red", "green"))

revision = None
while True:
    try:
        revision = revision or load(client)
        for result in watch(client, revision):
            if "compact_revision" in result:
                revision = None
            if result.get("canceled"):
                print("the watch was canceled:", result.get("cancel_reason"))
                break
            for event in result.get("events", []):
                kv = event["kv"]
                print(event.get("type", "PUT"), decode(kv["key"]), decode(kv.get("value", "")))
                revision = int(kv["mod_revision"]) + 1
    except LOST as error:
        print("connection lost:", getattr(error, "detail_text", error))
    time.sleep(1)
    client = connect()

"""Configuration with a watch: prints all settings after every change.

    pip install etcd3gw==2.8.0
    python config.py       # while `quorate demo` runs
    etcdctl put /examples/config/color red

Press k in the demo: if the watch was on that member, it resumes on another and misses nothing.
A frozen member looks like a quiet prefix, so the watch also moves on after five seconds of silence.
The settings can be stale for about that long, or for as long as the cluster is unreachable.

Avoid `etcd.watch()`, which waits forever if its member dies or its revision is compacted.
"""

import base64
import contextlib
import itertools
import json
import time

import etcd3gw
import requests
from etcd3gw import exceptions
from urllib3.exceptions import ReadTimeoutError

PREFIX = "/examples/config/"
MEMBERS = itertools.cycle([("127.0.0.1", 2379), ("127.0.0.1", 22379), ("127.0.0.1", 32379)])

etcd = etcd3gw.client(*next(MEMBERS), timeout=3)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def decode(field):
    return base64.b64decode(field).decode(errors="surrogateescape")  # It need not be UTF-8.


# All keys with the prefix: "0" is the character after "/".
KEYS = {"key": encode(PREFIX), "range_end": encode(PREFIX[:-1] + "0")}


def load():
    """Returns all settings, and the revision at which they were read."""
    response = etcd.post(etcd.get_url("/kv/range"), json=KEYS)
    settings = {decode(kv["key"]): decode(kv.get("value", "")) for kv in response.get("kvs", [])}
    return settings, int(response["header"]["revision"])


def watch(revision):
    """Yields the server's responses for all changes after a revision."""
    request = {"create_request": {**KEYS, "start_revision": revision + 1}}
    # Give up on a member that has no leader, or that is silent: it may be frozen or cut off.
    with etcd.session.post(etcd.get_url("/watch"), json=request, stream=True, timeout=(3, 5),
                           headers={"Grpc-Metadata-Hasleader": "true"}) as response:
        for line in filter(None, response.iter_lines()):
            message = json.loads(line)
            if "result" not in message:
                raise exceptions.Etcd3Exception(line.decode())
            yield message["result"]


def apply(settings, revision):
    print(f"revision {revision}: {json.dumps(settings, sort_keys=True)}")  # Your code.


def follow():
    """Applies the settings, and then every change. Returns if the history has been compacted."""
    settings = revision = None
    while True:
        try:
            if settings is None:
                settings, revision = load()
                apply(settings, revision)
            for response in watch(revision):
                if "compact_revision" in response:
                    return
                if response.get("canceled"):
                    raise exceptions.Etcd3Exception(response.get("cancel_reason"))
                # The events of a transaction share a revision. Apply them together.
                events = response.get("events", [])
                for revision, batch in itertools.groupby(events, mod_revision):
                    for event in batch:
                        key = decode(event["kv"]["key"])
                        if event.get("type") == "DELETE":
                            del settings[key]
                        else:
                            settings[key] = decode(event["kv"].get("value", ""))
                    apply(settings, revision)
        except (exceptions.Etcd3Exception, requests.RequestException) as error:
            is_idle = (isinstance(error, requests.ConnectionError)
                       and isinstance(error.__context__, ReadTimeoutError))
            if not is_idle:
                print("trying the next member:", getattr(error, "detail_text", error))
        etcd.host, etcd.port = next(MEMBERS)
        time.sleep(0.5)


def mod_revision(event):
    return int(event["kv"]["mod_revision"])


with contextlib.suppress(KeyboardInterrupt):
    while True:
        follow()
        print("the history was compacted: reading all settings again")

#!/usr/bin/env bash
# etcd3gw 2.8.0 (PyPI) with etcd 3.4.23: `watch_prefix_once("/app/")`.
# Expected: it returns the first change of a key below /app/, as `watch_prefix` does.
# Actual: it returns a change of /other. It encodes the end of the range in base64 twice, so it
# watches all keys from "/app/" to "L2FwcDA=".
source "$(dirname "$0")/etcd.bash"
start_etcd
etcdctl put /other 1 >/dev/null
etcdctl put /app/color red >/dev/null

python3 -m pip install --quiet --target "$folder/packages" etcd3gw==2.8.0
seen=$(PYTHONPATH=$folder/packages timeout 60 python3 - "${etcd##*:}" <<'END'
import sys, etcd3gw
client = etcd3gw.client("127.0.0.1", int(sys.argv[1]))
events, cancel = client.watch_prefix("/app/", start_revision=1)
print(next(events)["kv"]["key"].decode(), end=" ")
cancel()
print(client.watch_prefix_once("/app/", timeout=20, start_revision=1)["kv"]["key"].decode())
END
)
expect 'first key of watch_prefix, and of watch_prefix_once' '/app/color /other' "$seen"

#!/usr/bin/env bash
# python-etcd 0.4.5 (PyPI): the children of an empty directory, on etcd 3.4.23.
# Expected: the list is empty.
# Actual: the list contains the directory itself. A loop that deletes or counts children works on
# the wrong key.
source "$(dirname "$0")/etcd.bash"
start_etcd --enable-v2

python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check python-etcd==0.4.5
expect 'children of the empty directory /jobs' /jobs "$("$folder/venv/bin/python" - "${etcd##*:}" <<'END'
import sys
import etcd

client = etcd.Client(port=int(sys.argv[1]))
client.write("/jobs", None, dir=True)
print(*(child.key for child in client.read("/jobs").children))
END
)"

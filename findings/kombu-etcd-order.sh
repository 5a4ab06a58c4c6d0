#!/usr/bin/env bash
# kombu 5.7.0 (PyPI) with its `etcd://` transport, on etcd 3.4.23.
# Expected: a queue returns messages in the order in which they were put.
# Actual: it returns them in any order. kombu takes the last key of an unsorted listing, which etcd
# returns in random order.
source "$(dirname "$0")/etcd.bash"
start_etcd --enable-v2

python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check kombu==5.7.0 python-etcd==0.4.5
cat >"$folder/jobs.py" <<'END'
import sys
import kombu

with kombu.Connection(sys.argv[1]) as connection:
    queue = connection.SimpleQueue("jobs")
    for job in range(20):
        queue.put(job)
    taken = []
    for _ in range(20):
        message = queue.get(timeout=5)
        message.ack()
        taken.append(message.payload)
    print("taken:", *taken, file=sys.stderr)
    print(sorted(taken) == list(range(20)), taken == sorted(taken))
    queue.close()
END
expect 'all 20 are taken, in their order' 'True False' "$(timeout 60 "$folder/venv/bin/python" "$folder/jobs.py" "etcd://${etcd#http://}/")"

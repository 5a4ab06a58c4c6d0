#!/usr/bin/env bash
# etcd3gw 2.8.0 (PyPI) with etcd 3.4.23: `with client.lock(name):` while another client holds it.
# Expected: the statement waits for the lock, or raises an error.
# Actual: it runs the block at once, without the lock. It ignores that `acquire` returned False.
source "$(dirname "$0")/etcd.bash"
start_etcd

python3 -m pip install --quiet --target "$folder/packages" etcd3gw==2.8.0
seen=$(PYTHONPATH=$folder/packages timeout 60 python3 - "${etcd##*:}" <<'END'
import sys, etcd3gw
first, second = (etcd3gw.client("127.0.0.1", int(sys.argv[1])) for _ in range(2))
with first.lock("job", ttl=60) as held, second.lock("job", ttl=60) as other:
    print("first:", held.is_acquired(), "second:", other.is_acquired())
END
)
expect 'who has the lock inside both blocks' 'first: True second: False' "$seen"

#!/usr/bin/env bash
# PyTorch 2.13.0 (conda-forge) with its rendezvous backend `etcd-v2`, on etcd 3.4.23.
# Expected: a job's keys expire with its rendezvous state, as they do with the backend `etcd`.
# Actual: only the state has a TTL. The keys of the job's store stay forever, and once the state has
# expired, a new job with the same ID reads the old job's values.
source "$(dirname "$0")/etcd.bash"
start_etcd --enable-v2

micromamba create --yes --quiet --channel=conda-forge --prefix "$folder/torch" 'pytorch=2.13.0=cpu_generic*' python=3.11
"$folder/torch/bin/python" -m pip install -q --disable-pip-version-check --root-user-action=ignore python-etcd==0.4.5
cat >"$folder/jobs.py" <<'END'
import sys, time
import etcd
from torch.distributed.elastic.rendezvous import RendezvousParameters
from torch.distributed.elastic.rendezvous.registry import get_rendezvous_handler

def join():
    parameters = RendezvousParameters("etcd-v2", f"127.0.0.1:{sys.argv[1]}", "nightly", 1, 1, local_addr="127.0.0.1")
    node = get_rendezvous_handler(parameters)
    return node, node.next_rendezvous().store

node, store = join()
store.set("owner", "first-job")
node.shutdown()

client = etcd.Client(port=int(sys.argv[1]))
state = client.read("/torch/elastic/rendezvous/nightly")
assert state.ttl > 7000
stored = client.read("/torch/elastic/store", recursive=True)
expiring = [key for key in stored.get_subtree() if key.ttl]
# Shorten the two hours.
client.refresh(state.key, ttl=1)
while state.key in client:
    time.sleep(0.1)

node, store = join()
print(len(expiring), store.get("owner").decode())
node.shutdown()
END
expect 'keys of the store with a TTL, value that the second job reads' '0 first-job' \
  "$(timeout 120 "$folder/torch/bin/python" "$folder/jobs.py" "${etcd##*:}")"

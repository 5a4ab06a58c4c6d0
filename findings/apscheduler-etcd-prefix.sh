#!/usr/bin/env bash
# APScheduler 3.11.3 (PyPI) with its `EtcdJobStore`, on etcd 3.4.23.
# Expected: job stores with the paths `/jobs` and `/jobs-staging` are independent. Actual: the first
# lists the jobs of the second, and `remove_all_jobs` deletes them. It uses its path as a prefix
# without a final slash.
source "$(dirname "$0")/etcd.bash"
start_etcd

python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check APScheduler==3.11.3 etcd3==0.12.0 protobuf==3.20.3 grpcio==1.86.1
cat >"$folder/jobs.py" <<'END'
import sys
from apscheduler.jobstores.etcd import EtcdJobStore
from apscheduler.schedulers.background import BackgroundScheduler

def start(path):
    store = EtcdJobStore(path, host="127.0.0.1", port=sys.argv[1])
    scheduler = BackgroundScheduler(jobstores={"default": store}, timezone="UTC")
    scheduler.start(paused=True)
    return scheduler

production, staging = start("/jobs"), start("/jobs-staging")
staging.add_job("time:time", "interval", days=1)
seen = len(production.get_jobs())
production.remove_all_jobs()
print(seen, len(staging.get_jobs()))
END
expect 'jobs that /jobs lists, jobs left in /jobs-staging' '1 0' "$(timeout 60 "$folder/venv/bin/python" "$folder/jobs.py" "${etcd##*:}")"

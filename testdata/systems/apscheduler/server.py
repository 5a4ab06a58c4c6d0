"""A scheduler whose jobs are in etcd, controlled over XML-RPC. Usage: server.py HOST:PORT,..."""

import queue
import sys
from datetime import UTC, datetime
from xmlrpc.server import SimpleXMLRPCServer

from apscheduler.jobstores.etcd import EtcdJobStore
from apscheduler.schedulers.background import BackgroundScheduler

# Its client takes one host and port, but passes them to gRPC, which accepts a list after "ipv4:".
host, port = f"ipv4:{sys.argv[1]}".rsplit(":", 1)
scheduler = BackgroundScheduler(jobstores={"default": EtcdJobStore(host=host, port=port, timeout=10)}, timezone=UTC)
server = SimpleXMLRPCServer(("127.0.0.1", 8000), allow_none=True)
results = queue.Queue()


def report(result):
    results.put(result)


@server.register_function
def add(number):
    scheduler.add_job(report, "interval", [str(number)], id=str(number), days=1, misfire_grace_time=None, replace_existing=True)


@server.register_function
def run(number):
    """Makes a job due, and returns its result after the scheduler has stored its next run."""
    scheduler.modify_job(str(number), next_run_time=datetime.now(UTC))
    result = results.get(timeout=30)
    assert scheduler.get_job(str(number)).next_run_time > datetime.now(UTC)
    return result


scheduler.start()
server.serve_forever()

"""Five API servers and a Patroni cluster on one cluster, as in docs/guide/tenants.md."""

import contextlib
import datetime
import json
import os
import socket
import threading
import time

import postgres
from api_server import ApiServer, names
from harness import CA, CLIENT_CERT, CLIENT_KEY, Database, flags, repeating, run, wait_for
from kubernetes import load

API_SERVERS = 5
PROXY_PORT = 12500


class Proxy:
    """Forwards each new connection to `host`: what an operator repoints after a move."""

    def __init__(self, host):
        self.host, self.listener = host, socket.create_server(("127.0.0.1", PROXY_PORT))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            try:
                server = socket.create_connection(self.host.split(":"))
            except OSError:
                client.close()
                continue
            for pair in [(client, server), (server, client)]:
                threading.Thread(target=self.copy, args=pair, daemon=True).start()

    @staticmethod
    def copy(source, target):
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


def quoratectl(database, *words):
    return database.etcdctl(*words, program=os.environ["QUORATECTL"])


def check(program):
    database = Database(program, tls=True, backup_to=os.path.abspath("backup"))
    tenants = [database.tenant(f"k{number}") for number in range(API_SERVERS)]
    proxy, tenants[1].urls = Proxy(database.hosts[0]), [f"https://127.0.0.1:{PROXY_PORT}"]
    # The last one never compacts.
    intervals = ["15s"] * (API_SERVERS - 1) + ["0"]
    servers = [ApiServer(tenant, port=6443 + number, etcd_compaction_interval=interval)
               for number, (tenant, interval) in enumerate(zip(tenants, intervals))]
    for number, api in enumerate(servers):
        api.namespace(f"only-{number}")
    patroni = database.tenant("patroni")
    nodes = [postgres.start(node, "etcd3", patroni) for node in postgres.NODES]
    try:
        with repeating(postgres.at_most_one_primary, 1):
            primary = postgres.settled("start")
            figures = disturb(program, database, servers, proxy)
            assert postgres.settled("end") == primary
    finally:
        for node in nodes:
            postgres.crash(node)

    for number, api in enumerate(servers):
        own = [name for name in names(api.call("GET", "/api/v1/namespaces")) if name.startswith("only-")]
        assert own == [f"only-{number}"], own
    compacted = [json.loads(tenant.etcdctl("endpoint", "hashkv", "--write-out=json"))[0]["HashKV"]["compact_revision"]
                 for tenant in tenants]
    assert min(compacted[:-1]) > 0 and compacted[-1] == -1, compacted
    assert quoratectl(database, "get", "", "--prefix", "--count-only", "--write-out=fields").count('"Count" : 0') == 1
    return figures


def disturb(program, database, servers, proxy):
    with contextlib.ExitStack() as stack:
        # The first one is restored, which ends its watches.
        loads = [stack.enter_context(load(api, "load", kinds=["configmaps"])) for api in servers[1:]]

        def progress():
            for one in loads:
                one()

        for member in [database.leader(), *database.members[1:]]:
            with database.without(member):
                # The proxy leads to one member.
                proxy.host = next(host for host, other in zip(database.hosts, database.members) if other.runs())
                progress()
        listed = [initializations(api) for api in servers[1:]]
        restore_s = restore(database, servers[0])
        progress()
        move_s = move(program, database, proxy)
        progress()
        assert [initializations(api) for api in servers[1:]] == listed, "an API server has listed again"
    return {"restore of a tenant, s": restore_s, "cut-over of a move, s": move_s}


def initializations(api):
    count = api.total("apiserver_watch_cache_initializations_total")
    assert count > 0
    return count


def restore(database, api):
    path = api.namespace("restored")
    api.create(path, "before")
    time.sleep(2)
    moment = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
    time.sleep(2)
    api.create(path, "after")
    api.call("DELETE", f"{path}/before")
    marker = json.loads(quoratectl(database, "put", "marker", "", "--write-out=json"))["header"]["revision"]
    quoratectl(database, "del", "marker")
    wait_for("backup", lambda: int(quoratectl(database, "backup", "status").split("revision ")[1].split(",")[0]) >= marker)
    began = time.monotonic()
    print(quoratectl(database, "tenant", "restore", "k0", "--from-backup=backup", f"--at={moment}"))
    took_s = time.monotonic() - began
    # Also its cache follows, without a restart.
    wait_for("restored objects", lambda: names(api.call("GET", f"{path}?resourceVersion=0")) == ["before"])
    api.create(path, "after")
    return took_s


def move(program, old, proxy):
    new = Database(program, tls=True, first_port=12400)
    began = time.monotonic()
    print(run(program, "migrate", "--from-tenant=k1", "--cut-over", "--from", ",".join(old.urls), "--to", ",".join(new.urls), *flags(
        from_cacert=CA, from_cert=CLIENT_CERT, from_key=CLIENT_KEY, to_cacert=CA, to_cert=CLIENT_CERT, to_key=CLIENT_KEY)))
    proxy.host = new.hosts[0]
    took_s = time.monotonic() - began
    assert "moved" in quoratectl(old, "tenant", "show", "k1")
    return took_s

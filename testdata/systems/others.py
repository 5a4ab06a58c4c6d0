"""Other users of etcd. Each function starts one, and returns functions that write a number, read it, and restart the system."""

import contextlib
import json
import os
import socket
import statistics
import time
import uuid
import xmlrpc.client

import dns.message
import dns.query
import etcd
import requests
import urllib3
import yaml
from tooz import coordination

from harness import Database, Process, flags, wait_for, write_json


def check(program, start):
    database = Database(program)
    write, read, restart = start(database)
    delays = []

    def change(step):
        """What was written before is still there, and new writes arrive."""
        for number in range(len(delays)):
            wait_for(f"item {number}", lambda: read(number) == str(number))
        for number in range(len(delays), len(delays) + 5):
            began = time.monotonic()
            wait_for("write", lambda: write(number) or True)
            wait_for(f"item {number}", lambda: read(number) == str(number))
            delays.append(time.monotonic() - began)
        print(" ", step)

    change("start")
    restart()
    change("restart")
    with database.without(database.leader()):
        change("failover")
    database.restart()
    change("restart of the database")
    return {"write and read: median, ms": 1000 * statistics.median(delays), **database.usage()}


def http(method, url, **options):
    response = requests.request(method, f"http://127.0.0.1:{url}", timeout=10, **options)
    response.raise_for_status()
    return response


def running_host(database):
    return next(host for host, member in zip(database.hosts, database.members) if member.runs())


def coredns(database):
    """Serves SRV records."""
    with open("Corefile", "w") as file:
        file.write(f"test:5353 {{\nbind 127.0.0.1\netcd {{\nendpoint {' '.join(database.urls)}\n}}\n}}\n")

    def write(number):
        database.etcdctl("put", f"/skydns/test/s{number}", f'{{"host": "127.0.0.1", "port": {1000 + number}}}')

    def read(number):
        response = dns.query.udp(dns.message.make_query(f"s{number}.test", "SRV"), "127.0.0.1", timeout=2, port=5353)
        return str(response.answer[0][0].port - 1000)

    return write, read, Process("coredns", "coredns").restart


def traefik(database):
    """Watches its routes. Each one adds its number to the responses."""
    process = Process(
        "traefik", "traefik", f"--providers.etcd.endpoints={','.join(database.hosts)}", "--providers.providersThrottleDuration=1ms",
        "--entryPoints.web.address=127.0.0.1:8000", "--ping.manualRouting", "--global.checkNewVersion=false")

    def write(number):
        for key, value in [
            (f"middlewares/m{number}/headers/customResponseHeaders/Number", str(number)),
            (f"routers/r{number}/middlewares/0", f"m{number}"),
            (f"routers/r{number}/service", "ping@internal"),
            (f"routers/r{number}/rule", f"Path(`/{number}`)"),
        ]:
            database.etcdctl("put", f"traefik/http/{key}", value)

    return write, lambda number: http("GET", f"8000/{number}").headers["Number"], process.restart


def vault(database, has_cache=False):
    """Stores its secrets, and the lock of the active server."""
    settings = write_json("vault.json", {
        "storage": {"etcd": {"address": ",".join(database.urls), "etcd_api": "v3", "ha_enabled": "true"}},
        "listener": {"tcp": {"address": "127.0.0.1:8200", "tls_disable": True}},
        "api_addr": "http://127.0.0.1:8200", "disable_mlock": True, "disable_cache": not has_cache,
    })
    process = Process("vault", "vault", "server", f"-config={settings}")
    secrets = wait_for("Vault", lambda: http("PUT", "8200/v1/sys/init", json={"secret_shares": 1, "secret_threshold": 1}).json())

    def call(method, path, **body):
        return http(method, f"8200/v1/{path}", json=body, headers={"X-Vault-Token": secrets["root_token"]})

    def unseal():
        wait_for("unsealed Vault", lambda: call("PUT", "sys/unseal", key=secrets["keys"][0]))

    def restart():
        process.restart()
        unseal()

    unseal()
    wait_for("active Vault", lambda: call("POST", "sys/mounts/kv", type="kv"))
    return (
        lambda number: call("PUT", f"kv/{number}", number=str(number)),
        lambda number: call("GET", f"kv/{number}").json()["data"]["number"],
        restart,
    )


def check_undo(program):
    """Follows "Clients after an undo or a restore" in docs/guide/undo.md, with Vault's cache on."""
    database = Database(program)
    write, read, restart = vault(database, has_cache=True)
    quoratectl = os.environ["QUORATECTL"]
    write(0)
    before = json.loads(database.etcdctl("get", "none", "--write-out=json", program=quoratectl))["header"]["revision"]
    write(1)
    assert read(1) == "1"
    preview = database.etcdctl("undo", "--prefix", "/vault/logical/", f"--to={before}", "--yes", program=quoratectl)
    assert "1 key to delete" in preview and "Stop or restart clients" in preview, preview
    assert read(1) == "1", "Vault has noticed the undo by itself"
    restart()
    wait_for("the first secret", lambda: read(0) == "0")
    with contextlib.suppress(requests.HTTPError):
        assert not read(1), "the undone secret is still there"
    return {}


def seaweedfs(database):
    """Stores the directories of its file server, and small files."""
    with open("filer.toml", "w") as file:
        file.write(f'[etcd]\nenabled = true\nservers = "{",".join(database.hosts)}"\n')
    Process("master", "weed", "-logdir=.", "master", "-ip=127.0.0.1", "-mdir=.", "-peers=none")
    filer = Process("filer", "weed", "-logdir=.", "filer", "-ip=127.0.0.1", "-master=127.0.0.1:9333", "-saveToFilerLimit=100")

    def read(number):
        listed = http("GET", "8888/files/", headers={"Accept": "application/json"}).json()["Entries"]
        assert f"/files/{number}" in [entry["FullPath"] for entry in listed]
        return http("GET", f"8888/files/{number}").text

    def restart():
        assert "/files" in database.etcdctl("get", "--prefix", "", "--keys-only"), "the filer uses another store"
        filer.restart()

    return lambda number: http("PUT", f"8888/files/{number}", data=str(number)), read, restart


def tooz(database):
    """OpenStack's coordination library: locks and groups. It takes one endpoint, so each client chooses a running member."""
    clients = {}

    def client(name):
        host = running_host(database)
        if (name, host) not in clients:
            new = coordination.get_coordinator(f"etcd3+http://{host}?api_version=v3&membership_timeout=600", name)
            new.start()
            clients[name, host] = new
        return clients[name, host]

    def write(number):
        group = b"group-%d" % number
        with client(b"a").get_lock(group):
            assert not client(b"b").get_lock(group).acquire(blocking=False)
            client(b"a").join_group_create(group, {"number": str(number)})

    return write, lambda number: client(b"b").get_member_capabilities(b"group-%d" % number, b"a").get()["number"], clients.clear


def milvus(database):
    """A vector database. Stores its schemas, its timestamps, and the sessions through which its components find each other."""
    process = Process(
        "milvus", "milvus-server", "--data=milvus", "--extra-config=etcd.use.embed=false",
        f"--extra-config=etcd.endpoints={','.join(database.hosts)}")

    def call(path, number, **body):
        # After a restart, it takes the next port while the old one is in TIME_WAIT.
        with open("milvus/configs/milvus.yaml") as file:
            port = yaml.load(file, yaml.CSafeLoader)["proxy"]["port"]
        response = http("POST", f"{port}/v1/vector/{path}", json={"collectionName": f"c{number}", **body}).json()
        assert response["code"] == 200, response
        return response["data"]

    def write(number):
        call("collections/create", number, dimension=2)
        call("insert", number, data=[{"vector": [0, 1], "text": "far"}, {"vector": [1, 0], "text": str(number)}])

    def restart():
        assert "/root-coord/" in database.etcdctl("get", "--prefix", "", "--keys-only"), "Milvus uses its embedded etcd"
        process.restart()

    return write, lambda number: call("search", number, vector=[1, 0], limit=1, outputFields=["text"])[0]["text"], restart


def apscheduler(database):
    """A scheduler. Stores its jobs, and the time of their next run."""
    process = Process("apscheduler", "python3", f"{os.path.dirname(__file__)}/apscheduler/server.py", ",".join(database.hosts))
    server = xmlrpc.client.ServerProxy("http://127.0.0.1:8000")
    return server.add, server.run, process.restart


def mooncake(database):
    """A cache for LLM inference. Stores the lease of its master, the master's log, and the addresses of its memory segments."""
    hosts = ";".join(database.hosts)
    master = Process(
        "master", "mooncake_master", "--enable_ha", "--enable_oplog", f"--etcd_endpoints={hosts}", "--rpc_address=127.0.0.1")
    wait_for("master", lambda: socket.create_connection(("127.0.0.1", 50051)).close() or True)
    # Only the first client provides memory, so the second one must look up its segment.
    for port, segment_bytes in [(8000, 64 << 20), (8001, 0)]:
        Process(f"client-{port}", "python3", f"{os.path.dirname(__file__)}/mooncake/server.py", hosts, str(port), str(segment_bytes))
    writer, reader = (xmlrpc.client.ServerProxy(f"http://127.0.0.1:{port}") for port in [8000, 8001])
    return writer.put, reader.get, master.restart


def pytorch(database):
    """The rendezvous of distributed training, with both of its backends for etcd. It takes one endpoint."""
    # conda-forge has no python-etcd, so PyTorch gets that package and its dependencies from here.
    os.mkdir("packages")
    for package in [dns, etcd, urllib3]:
        os.symlink(package.__path__[0], f"packages/{package.__name__}")
    python = ["env", "PYTHONPATH=packages", "GLOO_SOCKET_IFNAME=lo", "python3"]
    scripts = f"{os.path.dirname(__file__)}/pytorch"
    backends = ["etcd", "etcd-v2"]
    run_ids = {}

    for backend in backends:
        torchrun = [*python, "-m", "torch.distributed.run", *flags(
            nnodes=2, local_addr="127.0.0.1", rdzv_backend=backend, rdzv_endpoint=database.hosts[0], rdzv_id="torchrun")]
        nodes = [Process(f"{backend}-node-{number}", *torchrun, f"{scripts}/worker.py") for number in range(2)]
        assert [node.child.wait(120) for node in nodes] == [0, 0], f"torchrun has failed with {backend}"

    process = Process("pytorch", *python, f"{scripts}/server.py")
    server = xmlrpc.client.ServerProxy("http://127.0.0.1:8000")
    assert not any(wait_for("PyTorch", lambda: [server.is_closed(backend, database.hosts[0], "unused") for backend in backends]))

    def write(number):
        # A retry must not join the rendezvous of a failed attempt.
        run_ids[number] = uuid.uuid4().hex
        for backend in backends:
            server.run_job(backend, running_host(database), run_ids[number])

    def read(number):
        return all(server.is_closed(backend, running_host(database), run_ids[number]) for backend in backends) and str(number)

    return write, read, process.restart

"""Three PostgreSQL servers under Patroni. They are polled all the time: at most one may be a primary."""

import contextlib
import os
import signal
import time

import psutil
import psycopg2
import requests

from harness import CA, Database, Process, repeating, run, wait_for, write_json

NODES = range(3)
TTL_S = 20


def start(node, mode, database):
    return start_with(node, {
        mode: {"hosts": database.hosts, "protocol": "https", "cacert": CA, "cert": database.cert, "key": database.key},
    })


def start_with(node, sections, path=None):
    api, address = f"127.0.0.1:{8008 + node}", f"127.0.0.1:{5432 + node}"
    settings = write_json(path or f"pg{node}.yaml", {
        "scope": "test", "name": f"pg{node}",
        "restapi": {"listen": api, "connect_address": api}, "watchdog": {"mode": "off"},
        "bootstrap": {
            "dcs": {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 9, "postgresql": {"use_pg_rewind": True}},
            "initdb": ["no-sync", {"locale": "C"}],
        },
        "postgresql": {
            "listen": address, "connect_address": address, "data_dir": os.path.abspath(f"pg{node}"),
            "pgpass": os.path.abspath(f"pgpass{node}"), "parameters": {"unix_socket_directories": ""},
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
        },
        **sections,
    })
    # PostgreSQL refuses to run as root.
    return Process(f"pg{node}", "unshare", "--map-user=nobody", "--map-group=nogroup", "patroni", settings)


def crash(patroni):
    """Also kills PostgreSQL, which is not a child of Patroni."""
    patroni.kill()
    with contextlib.suppress(FileNotFoundError, psutil.NoSuchProcess), open(f"{patroni.name}/postmaster.pid") as file:
        server = psutil.Process(int(file.readline()))
        if server.cwd() == os.path.abspath(patroni.name):
            server.send_signal(signal.SIGQUIT)


def query(node, sql):
    """The first value of the result; None if the server is down."""
    with contextlib.suppress(psycopg2.OperationalError, psycopg2.InterfaceError):
        connection = psycopg2.connect(host="127.0.0.1", port=5432 + node, user="postgres", connect_timeout=2)
        with contextlib.closing(connection):
            connection.autocommit, cursor = True, connection.cursor()
            cursor.execute(sql)
            return cursor.fetchone()[0]


def primaries():
    return [node for node in NODES if query(node, "select not pg_is_in_recovery()")]


def at_most_one_primary():
    # The servers are asked one after the other, so a single result can span a switchover.
    assert len(primaries()) < 2 or len(primaries()) < 2, "two primaries"


def settled(step):
    """Waits until a new row is on all servers, and returns the primary."""
    [primary] = wait_for("primary", primaries)
    assert query(primary, f"create table if not exists steps (name text); insert into steps values ('{step}') returning 1")
    for node in NODES:
        wait_for(f"row on pg{node}", lambda: query(node, f"select count(*) from steps where name = '{step}'"))
    wait_for("two replicas", lambda: requests.get("http://127.0.0.1:8008/cluster", timeout=10).text.count('"streaming"') == 2)
    print(" ", step)
    return primary


def seconds_until_primary(other_than=None):
    began = time.monotonic()
    wait_for("new primary", lambda: set(primaries()) - {other_than})
    return time.monotonic() - began


def check(program, mode):
    database = Database(program, tls=True)
    nodes = [start(node, mode, database) for node in NODES]
    try:
        with repeating(at_most_one_primary, 0.2):
            return {**faults(database, nodes), **database.usage()}
    finally:
        for node in nodes:
            crash(node)


def faults(database, nodes):
    candidate = (settled("start") + 1) % 3
    run("patronictl", "--config-file=pg0.yaml", "switchover", f"--candidate=pg{candidate}", "--force")
    assert settled("switchover") == candidate

    crash(nodes[candidate])
    failover_s = seconds_until_primary(other_than=candidate)
    nodes[candidate].start()
    primary = settled("failover")

    def stays_primary():
        deadline = time.monotonic() + TTL_S + 2
        while time.monotonic() < deadline:
            assert primaries() == [primary], "the primary was demoted"
            time.sleep(0.5)

    with database.without(database.leader()):
        stays_primary()
    settled("leader of the database killed")

    slow = Process("strace", "strace", "--follow-forks", f"--attach={database.leader().child.pid}",
                   "--trace=fsync,fdatasync", "--inject=fsync,fdatasync:delay_enter=500ms")
    stays_primary()
    slow.child.terminate()
    slow.child.wait()
    assert "DELAYED" in open("strace.log").read()
    settled("slow disk")

    with database.without(*database.members):
        time.sleep(60)
        assert not primaries(), "a primary without a lock"
    recovery_s = seconds_until_primary()
    assert query(settled("database down for a minute"), "select count(*) from steps") == 6
    return {"failover, s": failover_s, "primary after the outage, s": recovery_s}


def check_restore(program, mode, **options):
    """Follows "Restore a backup" in the guide, with a backup whose leader key names a node that has fallen behind.

    That is a snapshot, or with `backup_to`, a revision of the continuous backup."""
    database = Database(program, tls=True, size=1, **options)
    nodes = [start(node, mode, database) for node in NODES]
    try:
        with repeating(at_most_one_primary, 0.2):
            return restore(database, nodes, options.get("backup_to"))
    finally:
        for node in nodes:
            crash(node)


def restore(database, nodes, location):
    def stop(node):
        nodes[node].child.terminate()
        nodes[node].child.wait()

    stale = settled("start")
    primary, other = (stale + 1) % 3, (stale + 2) % 3
    if location:
        source = [f"--backup-to={location}", f"--at={database.await_backup()}", "--continue-backup"]
    else:
        database.etcdctl("snapshot", "save", "backup.db", program=os.environ["QUORATECTL"])
        source = ["--from=backup.db"]
    run("patronictl", "--config-file=pg0.yaml", "switchover", f"--candidate=pg{primary}", "--force")
    assert settled("switchover") == primary
    stop(stale)
    assert query(primary, "insert into steps values ('missed') returning 1")

    [member] = database.members
    with database.without(member):
        stop(other)
        stop(primary)
        output = database.restore(*source, "--without-leased-keys")
        assert "/service/test/leader" in output, output
    nodes[primary].start()
    recovery_s = seconds_until_primary()
    nodes[stale].start()
    nodes[other].start()
    assert settled("restore") == primary
    assert query(stale, "select count(*) from steps where name = 'missed'")
    if location:
        database.await_backup()
    return {"primary after the restore, s": recovery_s}

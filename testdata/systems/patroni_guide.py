"""Follows docs/guide/patroni.md: moves a running Patroni cluster from etcd to Quorate and back."""

import json
import os
import pathlib
import re

import yaml

from harness import Database, Process, flags, repeating, run, wait_for, write_json
from postgres import NODES, at_most_one_primary, crash, query, settled, start_with

PAGE = pathlib.Path(__file__).parents[2] / "docs/guide/patroni.md"
HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
RESTART = "systemctl restart patroni\n"
CONFIRMATION = "main\nYes I am aware\n"


def start_cluster(quorate):
    """Starts the cluster of docs/guide/cluster.md, and sets the variables of root's shell."""
    run(quorate, "util", "certificates", "cluster", *(f"m{host[-1]}={host}" for host in HOSTS))
    pathlib.Path("secret").write_text(os.urandom(32).hex())
    members = []
    for host in HOSTS:
        run("ip", "address", "add", host, "dev", "lo")
        name = f"m{host[-1]}"
        members.append(Process(name, quorate, *flags(
            name=name, data_dir=name, join=",".join(HOSTS), cluster_size=3, join_secret_file="secret",
            listen_peer_urls=f"https://{host}:2380", listen_client_urls=f"https://{host}:2379",
            cert_file=f"cluster/{name}/etc/quorate/member.crt", key_file=f"cluster/{name}/etc/quorate/member.key")))
    os.environ["PATH"] = f"{os.path.dirname(quorate)}:{os.environ['PATH']}"
    os.environ.update(ETCDCTL_ENDPOINTS=",".join(f"https://{host}:2379" for host in HOSTS), ETCDCTL_CACERT="cluster/ca.crt")
    wait_for("healthy cluster", lambda: run("quoratectl", "endpoint", "health") is not None)
    run("quoratectl", "user", "add", "root:secret")
    run("quoratectl", "auth", "enable")
    os.environ["ETCDCTL_USER"] = "root:secret"
    return members


def shell(node, commands, **options):
    """Each node has a directory in place of /etc/patroni."""
    return run("bash", "-ec", commands.replace("/etc/patroni", f"etc{node}"), **options)


def patronictl(node, arguments):
    return shell(node, f"patronictl -c /etc/patroni/config.yml {arguments}")


def primary_first(primary):
    return sorted(NODES, key=lambda node: node != primary)


def stop(process):
    """systemd would stop Patroni with SIGTERM."""
    if process.child.is_running():
        process.child.terminate()
        process.child.wait(120)


def switch(nodes, order, commands):
    """Runs the commands on the nodes in `order`, which begins with the primary."""
    assert commands.endswith(RESTART)
    for node in order:
        # Repeating the step must be harmless.
        shell(node, commands.removesuffix(RESTART) * 2)
        stop(nodes[node])
        nodes[node].start()

        def roles():
            return {row["Member"]: row["Role"] for row in json.loads(patronictl(node, "list -f json"))}

        wait_for(f"pg{node} in the list", lambda: roles()[f"pg{node}"] == ("Leader" if node == order[0] else "Replica"))


def wait_for_lists(lists, in_quorate, in_etcd):
    """Waits until the page's two `list` commands show these numbers of nodes."""
    def counts():
        return [len(re.findall(r"\| pg\d", shell(0, command))) for command in lists.splitlines()]

    wait_for(f"{in_quorate} nodes in Quorate and {in_etcd} in etcd", lambda: counts() == [in_quorate, in_etcd])


def start_times():
    return [query(node, "select pg_postmaster_start_time()") for node in NODES]


def check(etcd, quorate):
    old, members = Database(etcd, size=1), start_cluster(quorate)
    for node in NODES:
        os.mkdir(f"etc{node}")
    nodes = [start_with(node, {"scope": "main", "etcd3": {"hosts": old.hosts}}, f"etc{node}/config.yml") for node in NODES]
    try:
        with repeating(at_most_one_primary, 0.5):
            follow(old, members, nodes)
    finally:
        for node in nodes:
            crash(node)
    return {}


def follow(old, members, nodes):
    text = PAGE.read_text().replace("/etc/quorate/ca.crt", os.path.abspath("cluster/ca.crt"))
    login, copy, trial, pause, to_quorate, lists, resume, leave, to_etcd, resume_again = re.findall(r"```sh\n(.*?)```", text, re.S)
    section = yaml.safe_load(re.search(r"```yaml\n(.*?)```", text, re.S)[1])
    remove = leave.splitlines()[1]
    primary = settled("on etcd")
    shell(primary, login)
    section["etcd3"]["password"] = pathlib.Path("patroni-password").read_text().strip()
    for node in NODES:
        shell(node, copy)
        write_json(f"etc{node}/quorate.yml", json.loads(pathlib.Path(f"etc{node}/quorate.yml").read_text()) | section)
        assert "uninitialized" in shell(node, trial)

    def move_to_quorate():
        started = start_times()
        shell(primary, remove.replace("etcd.yml", "quorate.yml"), input=CONFIRMATION)
        assert "Success" in shell(primary, pause)
        switch(nodes, primary_first(primary), to_quorate)
        wait_for_lists(lists, 3, 0)
        shell(primary, resume)
        assert settled(f"on Quorate with pg{primary}") == primary and start_times() == started

    def check_settings():
        settings = yaml.safe_load(patronictl(primary, "show-config"))
        assert settings["maximum_lag_on_failover"] == 12345 and not settings.get("pause"), settings

    # The operator gives up halfway, after repeating step 2.
    started = start_times()
    assert "Success" in shell(primary, pause)
    switch(nodes, [primary], to_quorate)
    wait_for_lists(lists, 1, 2)
    shell(primary, copy)
    switch(nodes, [primary], to_etcd)
    wait_for_lists(lists, 0, 3)
    shell(primary, resume_again)
    assert settled("switch abandoned") == primary and start_times() == started

    move_to_quorate()
    # Patroni must work without etcd and one member. Its changes must survive the way back.
    with old.without(*old.members):
        members[0].kill()
        primary = (primary + 1) % 3
        patronictl(primary, f"switchover --candidate=pg{primary} --force")
        assert settled("switchover without etcd and m1") == primary
        patronictl(primary, "edit-config --force --set maximum_lag_on_failover=12345")

    started = start_times()
    assert "Success" in shell(primary, leave, input=CONFIRMATION)
    switch(nodes, primary_first(primary), to_etcd)
    wait_for_lists(lists, 0, 3)
    shell(primary, resume_again)
    assert settled("back on etcd") == primary and start_times() == started
    check_settings()

    move_to_quorate()
    for member in members:
        member.kill()
    wait_for("read-only primary", lambda: query(primary, "select pg_is_in_recovery()"))
    for node in reversed(primary_first(primary)):
        stop(nodes[node])
    shell(primary, remove, input=CONFIRMATION)
    switch(nodes, primary_first(primary), to_etcd)
    assert settled("back on etcd while Quorate is down") == primary
    check_settings()

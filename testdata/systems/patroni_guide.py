"""Follows docs/guide/patroni.md: moves a running Patroni cluster from etcd to Quorate and back."""

import json
import os
import pathlib
import re
import shutil

import yaml

from harness import Database, Process, flags, repeating, run, wait_for, write_json
from postgres import NODES, at_most_one_primary, crash, query, settled, start_with

PAGE = pathlib.Path(__file__).parents[2] / "docs/guide/patroni.md"
HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
RESTART = "systemctl restart patroni\n"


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


def switch(nodes, primary, commands):
    """Runs the commands on each node, the primary first. systemd would stop Patroni with SIGTERM."""
    assert commands.endswith(RESTART)
    for node in sorted(NODES, key=lambda node: node != primary):
        # Repeating the step must be harmless.
        shell(node, commands.removesuffix(RESTART) * 2)
        nodes[node].child.terminate()
        nodes[node].child.wait()
        nodes[node].start()

        def roles():
            return {row["Member"]: row["Role"] for row in json.loads(patronictl(node, "list -f json"))}

        wait_for(f"pg{node} in the list", lambda: roles()[f"pg{node}"] == ("Leader" if node == primary else "Replica"))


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
    login, trial, pause, to_quorate, resume, list_old, leave, to_etcd, resume_again = re.findall(r"```sh\n(.*?)```", text, re.S)
    section = yaml.safe_load(re.search(r"```yaml\n(.*?)```", text, re.S)[1])
    primary = settled("on etcd")
    shell(primary, login)
    for node in NODES:
        shutil.copy(f"etc{node}/config.yml", f"etc{node}/etcd.yml")
        write_json(f"etc{node}/quorate.yml", json.loads(pathlib.Path(f"etc{node}/config.yml").read_text()) | section)
        assert "uninitialized" in shell(node, trial)

    started = start_times()
    shell(primary, pause)
    switch(nodes, primary, to_quorate)
    shell(primary, resume)
    assert settled("on Quorate") == primary and start_times() == started

    # Patroni must work without etcd and one member. Its changes must survive the way back.
    with old.without(*old.members):
        members[0].kill()
        primary = (primary + 1) % 3
        patronictl(primary, f"switchover --candidate=pg{primary} --force")
        assert settled("switchover without etcd and m1") == primary
        patronictl(primary, "edit-config --force --set maximum_lag_on_failover=12345")

    started = start_times()
    wait_for("empty list in etcd", lambda: not re.search(r"pg\d", shell(primary, list_old)))
    shell(primary, leave, input="main\nYes I am aware\n")
    switch(nodes, primary, to_etcd)
    shell(primary, resume_again)
    for member in members:
        member.kill()
    assert settled("back on etcd") == primary and start_times() == started
    settings = yaml.safe_load(patronictl(primary, "show-config"))
    assert settings["maximum_lag_on_failover"] == 12345 and not settings.get("pause"), settings

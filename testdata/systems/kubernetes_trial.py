"""Tries Quorate beside a plain etcd, and beside the etcd of an API server."""

import itertools
import os
import pathlib
import re
import shutil
import signal
import time

import requests

from api_server import ApiServer, names
from harness import CA, CLIENT_CERT, CLIENT_KEY, SERVER_CERT, SERVER_KEY, Database, Process, flags, repeating, run, samples, wait_for
from kubernetes import KINDS

PAGE = pathlib.Path(__file__).parents[2] / "docs/guide/try.md"


def metric(url, name, **labels):
    return sum(value for _, value in samples(requests.get(f"{url}/metrics", timeout=30).text, name, **labels))


def log_of(process):
    return pathlib.Path(f"{process.name}.log").read_text()


def await_log(process, text):
    wait_for(f"{text!r} in {process.name}.log", lambda: text in log_of(process))


def stop(process):
    """Signals the program, which may be the child of a shell."""
    [*process.child.children(), process.child][0].terminate()
    assert process.child.wait(60) == 0, log_of(process)


def final_report(verifier):
    stop(verifier)
    return "".join(log_of(verifier).rpartition("Report after")[1:])


def changes(api):
    """Creates, updates and deletes objects, and creates Events, which expire. Yields after each round."""
    path = api.namespace("kinds")
    for number in itertools.count():
        api.create(path, str(number), data={"k": "x" * (number * 37 % 4000)})
        api.call("PATCH", f"{path}/{max(number - 20, 0)}", {"data": {"round": str(number)}})
        api.create(path.replace("configmaps", "events"), str(number), **KINDS["Event"])
        if number >= 200:
            api.call("DELETE", f"{path}/{number - 200}")
        yield


def verification(etcd, quorate):
    """`--verify` finds no difference while the API server writes and compacts, and the copy is killed once."""
    old, new = Database(etcd, tls=True, size=1), Database(quorate, size=1, first_port=12400)
    api = ApiServer(old, etcd_compaction_interval="30s", event_ttl="60s", lease_reuse_duration_seconds=5)
    verifier = Process("verify", quorate, "migrate", "--verify", "--from", *old.urls, "--to", *new.urls, *flags(
        from_cacert=CA, from_cert=CLIENT_CERT, from_key=CLIENT_KEY, listen_metrics="127.0.0.1:2390"))

    def comparisons(**labels):
        return metric("http://127.0.0.1:2390", "quorate_verify_comparisons_total", **labels)

    minutes, compactions = int(os.environ.get("QUORATE_SOAK", 2)), set()
    cpu_s = sum(process.cpu_s() for process in Process.started)
    with repeating(changes(api).__next__, 1):
        for minute in range(1, minutes + 1):
            for _ in range(4):
                time.sleep(15)
                compactions.add(metric(new.probes[0], "etcd_debugging_mvcc_compact_revision"))
            memory = verifier.child.memory_info()
            print(f"  minute {minute}: {comparisons(result='equal'):.0f} equal, {(memory.rss - memory.shared) / 1e6:.1f} MB,",
                  f"{metric(old.probes[0], 'etcd_debugging_mvcc_watcher_total'):.0f} watchers in etcd")
            assert comparisons(result="different") == 0, log_of(verifier)
            if minute == minutes // 2:
                new.restart()
    cpu_s = sum(process.cpu_s() for process in Process.started) - cpu_s
    compactions = [revision for revision in compactions if revision > 0]
    assert compactions and all(comparisons(check=check, result="equal") >= minutes for check in ["checksum", "range", "watch"])
    print(final_report(verifier))
    return {"compactions": len(compactions), "all processes, % of a core": cpu_s / minutes / 0.6}


def plain(etcd, quorate):
    """Runs the first three commands of the guide in one shell, beside an etcd without TLS."""
    old = Database(etcd, size=1, first_port=2379)
    old.etcdctl("put", "greeting", "hello")
    commands = re.search(r"```sh\n(.*?)```", PAGE.read_text(), re.S)[1]
    shell = Process("shell", "bash", "-ec", f"PATH={os.path.dirname(quorate)}:$PATH\n{commands}")
    for check in ["checksum", "range", "watch"]:
        await_log(shell, f"the first {check} matches")
    [verifier] = [child for child in shell.child.children() if "--verify" in child.cmdline()]
    verifier.send_signal(signal.SIGINT)
    assert shell.child.wait(60) == 0 and "no differences" in log_of(shell), log_of(shell)
    assert not os.path.exists("copy")
    return {}


class Page:
    """Runs the commands of the guide in their order, with kubeadm's files in the current directory."""

    def __init__(self, quorate):
        text = PAGE.read_text().split("## With Kubernetes")[1].replace("/etc/kubernetes/pki/etcd", ".").replace("/var/lib/", "")
        functions, *blocks = re.findall(r"```sh\n(.*?)```", text, re.S)
        self.prelude = f"PATH={os.path.dirname(quorate)}:$PATH\n{functions}"
        self.commands = "".join(blocks).splitlines()
        self.override, self.servers = re.findall(r"^- (--etcd-.*)", text, re.M)
        self.probes = re.findall(r"^path: (.*)", text, re.M)
        shutil.copy(CA, "ca.crt")
        for name in ["server", "peer"]:
            shutil.copy(SERVER_CERT, f"{name}.crt")
            shutil.copy(SERVER_KEY, f"{name}.key")

    def next_command(self):
        print("  $", self.commands[0])
        return "bash", "-c", self.prelude + self.commands.pop(0).removesuffix("&")


def restart(api, *extra_flags):
    """Restarts the API server with these `--etcd-servers` flags."""
    api.process.command = [word for word in api.process.command if not word.startswith("--etcd-servers")] + [*extra_flags]
    api.process.restart()
    api.await_ready()


def guide(etcd, quorate):
    """As in docs/guide/try.md."""
    # The etcd of a Kubernetes cluster does not serve the v2 API.
    del os.environ["ETCD_ENABLE_V2"]
    page = Page(quorate)
    api = ApiServer(Database(etcd, tls=True, size=1, first_port=2379), event_ttl="20s", lease_reuse_duration_seconds=1)
    path, old_servers = api.namespace("kinds"), api.process.command[1]
    Process("copy", *page.next_command())
    verifier = Process("verify", *page.next_command())
    for check in ["checksum", "range", "watch"]:
        await_log(verifier, f"the first {check} matches")
    restart_s = only_events(api, page, path, old_servers)
    print(final_report(verifier))

    # Like the lease of the API server's address, it expires in etcd during the switch.
    api.database.etcdctl("lease", "grant", "15")
    expired_at = time.monotonic() + 16
    assert "Switch now" in run(*page.next_command())
    restart(api, page.servers)
    api.create(path, "switched")
    stale = api.database.etcdctl("get", "--prefix", "--keys-only", "/registry/configmaps/kinds/")
    assert "outage" in stale and "switched" not in stale
    run(*page.next_command())
    time.sleep(max(expired_at - time.monotonic(), 0))
    back = Process("back", *page.next_command())
    await_log(back, "restart its leader now")
    api.database.restart()
    api.database.etcdctl("get", "/registry/configmaps/kinds/switched")
    stop(back)
    assert "Switch now" in run(*page.next_command())
    restart(api, old_servers)
    api.create(path, "returned")
    assert names(api.call("GET", path)) == ["outage", "returned", "switched"] and not page.commands
    return {"failed start without the Events' database, s": restart_s}


def only_events(api, page, path, old_servers):
    """Moves the Events, and kills their database. Returns how long the API server tries to start without it."""
    events, database = path.replace("configmaps", "events"), Process("events", *page.next_command())
    restart(api, old_servers, page.override)
    api.create(events, "moved", **KINDS["Event"])
    assert "kvs" not in api.database.etcdctl("get", "/registry/events/kinds/moved", "--write-out=json")

    database.kill()
    assert api.request("POST", f"{events}?timeout=2s", {"metadata": {"name": "lost"}, **KINDS["Event"]})[0] in [500, 504]
    api.create(path, "outage")
    assert names(api.call("GET", path)) == ["outage"]
    for probe in page.probes:
        wait_for("failed probe", lambda: api.request("GET", probe.partition("?")[0])[0] == 500)
        api.call("GET", probe)
    # The API server recovers by itself, and the lease of the Event still expires.
    database.start()
    api.await_ready()
    api.create(events, "later", **KINDS["Event"])
    api.await_deletion(f"{events}/moved")

    database.kill()
    api.process.restart()
    began = time.monotonic()
    assert api.process.child.wait(120) != 0
    return time.monotonic() - began

"""Processes, and a cluster of three that is Quorate or etcd. Ports are fixed: the test provides a network namespace."""

import contextlib
import json
import os
import re
import subprocess
import threading
import time

import psutil
import requests


def wait_for(what, look, limit_s=120):
    """Returns the first true result of `look`. An exception counts as false."""
    deadline, error = time.monotonic() + limit_s, None
    while time.monotonic() < deadline:
        try:
            if found := look():
                return found
        except Exception as raised:
            error = raised
        time.sleep(0.1)
    raise TimeoutError(f"no {what} within {limit_s} s") from error


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=120, **options).stdout


def flags(**values):
    return [f"--{name.replace('_', '-')}={value}" for name, value in values.items()]


def write_json(path, content):
    """JSON is also valid YAML."""
    with open(path, "w") as file:
        json.dump(content, file)
    return path


def samples(text, name, **labels):
    """The labels and values of a metric in Prometheus' text format."""
    for found, value in re.findall(rf"^{name}(?:\{{(.*)\}})? (\S+)$", text, re.M):
        found = dict(re.findall(r'(\w+)="([^"]*)"', found))
        if labels.items() <= found.items():
            yield found, float(value)


@contextlib.contextmanager
def repeating(step, pause_s):
    """Calls `step` in a thread until the block ends. Its exception fails the block."""
    stop, errors = threading.Event(), []

    def loop():
        try:
            while not stop.wait(pause_s):
                step()
        except Exception as error:
            errors.append(error)

    thread = threading.Thread(target=loop, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
        # Also if the block has failed: this may be the reason.
        if errors:
            raise errors[0]


def has_exited(process):
    """An orphan may never be reaped. A zombie keeps its files while it has other threads."""
    try:
        return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() == 1
    except psutil.NoSuchProcess:
        return True


class Process:
    """A program whose output is in NAME.log."""

    started = []

    def __init__(self, name, *command):
        self.name, self.command, self.past_cpu_s = name, list(command), 0
        self.start()
        Process.started.append(self)

    def start(self):
        with open(f"{self.name}.log", "a") as log:
            self.child = psutil.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def runs(self):
        return self.child.poll() is None

    def cpu_s(self):
        return self.past_cpu_s + (sum(self.child.cpu_times()[:2]) if self.runs() else 0)

    def kill(self):
        """Sends SIGKILL, also to its descendants, and waits until they have released their files."""
        if self.runs():
            self.past_cpu_s = self.cpu_s()
            descendants = self.child.children(recursive=True)
            for process in [self.child, *descendants]:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
            self.child.wait()
            wait_for(f"exit of {self.name}", lambda: all(map(has_exited, descendants)))

    def restart(self):
        self.kill()
        self.start()


class Database:
    """Three members by default. With `tls`, clients need the certificate `client`."""

    def __init__(self, program, tls=False, first_port=12300, size=3, **options):
        ports = [first_port + 10 * number for number in range(size)]
        self.hosts = [f"127.0.0.1:{port}" for port in ports]
        self.urls = [f"{'https' if tls else 'http'}://{host}" for host in self.hosts]
        self.probes = [f"http://127.0.0.1:{port + 2}" for port in ports]
        self.cert, self.key = CLIENT_CERT, CLIENT_KEY
        self.client_flags = flags(cacert=CA, cert=self.cert, key=self.key) if tls else []
        peers = {f"member-{port}": f"http://127.0.0.1:{port + 1}" for port in ports}
        common = flags(initial_cluster=",".join(map("=".join, peers.items())), **options)
        if tls:
            common += flags(cert_file=SERVER_CERT, key_file=SERVER_KEY, trusted_ca_file=CA, client_cert_auth="true")
        self.members = [
            Process(name, program, *common, *flags(
                name=name, data_dir=name, listen_client_urls=url, advertise_client_urls=url,
                listen_peer_urls=peer, initial_advertise_peer_urls=peer, listen_metrics_urls=probe))
            for (name, peer), url, probe in zip(peers.items(), self.urls, self.probes)
        ]
        self.await_health()

    def add_replicas(self, count):
        """Starts read replicas. From now on, `urls` has only theirs."""
        command, urls = self.members[0].command, []
        for port in range(12350, 12350 + 10 * count, 10):
            name, url, peer = f"replica-{port}", f"https://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
            added = self.etcdctl("member", "add", name, "--learner", f"--peer-urls={peer}")
            self.probes.append(f"http://127.0.0.1:{port + 2}")
            # Of two equal flags, the last one counts.
            self.members.append(Process(name, *command, "--replica", *flags(
                name=name, data_dir=name, listen_client_urls=url, advertise_client_urls=url, listen_peer_urls=peer,
                initial_advertise_peer_urls=peer, listen_metrics_urls=self.probes[-1], initial_cluster_state="existing",
                initial_cluster=added.split('ETCD_INITIAL_CLUSTER="')[1].split('"')[0])))
            self.await_health()
            urls.append(url)
        self.urls = urls

    def await_health(self):
        for probe in self.probes:
            wait_for("healthy member", lambda: requests.get(f"{probe}/health", timeout=10).ok)

    def leader(self):
        def leads(probe):
            return "\netcd_server_is_leader 1" in requests.get(f"{probe}/metrics", timeout=10).text

        members = list(zip(self.members, self.probes))
        return wait_for("leader", lambda: next(member for member, probe in members if member.runs() and leads(probe)))

    @contextlib.contextmanager
    def without(self, *members):
        """Kills these members, and starts them again after the block."""
        for member in members:
            member.kill()
        yield
        for member in members:
            member.start()
        self.await_health()

    def restart(self):
        with self.without(*self.members):
            pass

    def etcdctl(self, *words, program="etcdctl"):
        """Retries, because the leader may be changing."""
        command = [program, "--endpoints", ",".join(self.urls), *self.client_flags, *words]
        return wait_for(f"result of etcdctl {words[0]}", lambda: run(*command, errors="replace"))

    def await_backup(self):
        """Waits until the continuous backup has all writes so far. Returns the revision at which it ends."""
        quoratectl = os.environ["QUORATECTL"]
        revision = json.loads(self.etcdctl("get", "none", "--write-out=json", program=quoratectl))["header"]["revision"]

        def covered():
            end = int(re.search(r"complete up to revision (\d+),", self.etcdctl("backup", "status", program=quoratectl))[1])
            return end >= int(revision) and end

        return wait_for("backup", covered)

    def restore(self, *options):
        """Replaces the directories of all members, which must be down. Returns the output of the last restore."""
        bump = []
        for member in self.members:
            os.rename(member.name, f"{member.name}.old")
            identity = [flag for flag in member.command if flag.startswith(("--name", "--data-dir", "--initial-"))]
            command = [member.command[0], "restore", *options, *identity]
            if len(self.members) > 1 and not bump:
                # The first run refuses, and prints the number that all members must share.
                refusal = subprocess.run(command, capture_output=True, text=True).stderr
                bump = re.findall(r"--bump-revision=\d+", refusal)
            output = run(*command, *bump, stderr=subprocess.STDOUT)
        return output

    def usage(self):
        """Sums over the members. Resident memory includes mapped files, which the kernel can evict."""
        memory = [member.child.memory_info() for member in self.members]
        disk_kib = run("du", "-sck", *(member.name for member in self.members)).split()[-2]
        return {
            "CPU time, s": sum(member.cpu_s() for member in self.members),
            "anonymous memory, MB": sum(one.rss - one.shared for one in memory) / 1e6,
            "resident memory, MB": sum(one.rss for one in memory) / 1e6,
            "disk, MB": int(disk_kib) * 1024 / 1e6,
        }


# Created by run.py, with `quorate util certificates`.
CA, CLIENT_CERT, CLIENT_KEY, SERVER_CERT, SERVER_KEY = (
    os.path.abspath(f"pki/{name}")
    for name in ["ca.crt", "client.crt", "client.key", "server/etc/quorate/member.crt", "server/etc/quorate/member.key"]
)

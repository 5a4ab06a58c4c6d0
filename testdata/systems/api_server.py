"""Runs kube-apiserver on a database, and is its client."""

import base64
import http.client
import json
import ssl
import threading
import time

from harness import CA, SERVER_CERT, SERVER_KEY, Process, flags, samples, wait_for, write_json

PORT = 6443

TOKEN = "only-for-tests"
# The API server is down, or has closed the connection.
BROKEN = (OSError, http.client.HTTPException)


class ApiServer:
    def __init__(self, database, encrypted="secrets", **options):
        self.database, self.local = database, threading.local()
        self.tls = ssl.create_default_context(cafile=CA)
        with open("tokens.csv", "w") as file:
            file.write(f"{TOKEN},admin,1,system:masters\n")
        key = {"name": "local", "secret": base64.b64encode(bytes(range(32))).decode()}
        if isinstance(encrypted, str):
            encrypted = [{"resources": [encrypted], "providers": [{"aescbc": {"keys": [key]}}]}]
        encryption = write_json("encryption.json", {
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
            "resources": encrypted,
        })
        write_json("kubeconfig", {
            "apiVersion": "v1", "kind": "Config", "current-context": "c",
            "clusters": [{"name": "c", "cluster": {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": CA}}],
            "users": [{"name": "c", "user": {"token": TOKEN}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}],
        })
        self.process = Process("kube-apiserver", "kube-apiserver", *flags(
            etcd_servers=",".join(database.urls), etcd_cafile=CA, etcd_certfile=database.cert, etcd_keyfile=database.key,
            bind_address="127.0.0.1", advertise_address="127.0.0.1", endpoint_reconciler_type="none", secure_port=PORT,
            tls_cert_file=SERVER_CERT, tls_private_key_file=SERVER_KEY, token_auth_file="tokens.csv",
            service_account_key_file=SERVER_CERT, service_account_signing_key_file=SERVER_KEY,
            service_account_issuer="https://localhost", service_cluster_ip_range="10.96.0.0/24",
            authorization_mode="RBAC", disable_admission_plugins="ServiceAccount",
            encryption_provider_config=encryption, **options))
        self.await_ready()

    def await_ready(self):
        wait_for("ready API server", lambda: self.call("GET", "/readyz"))

    def connect(self):
        return http.client.HTTPSConnection("127.0.0.1", PORT, context=self.tls, timeout=90)

    @staticmethod
    def send(connection, method, path, body=None):
        patch = "apply-patch+yaml" if "fieldManager" in path else "merge-patch+json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{patch if method == 'PATCH' else 'json'}"}
        connection.request(method, path, body and json.dumps(body, separators=(",", ":")), headers)
        return connection.getresponse()

    def request(self, method, path, body=None):
        """Returns the status and the body. Each thread keeps a connection."""
        connection, used = self.local.__dict__.pop("idle", (None, 0))
        # The API server closes idle connections.
        if not connection or time.monotonic() - used > 30:
            connection = self.connect()
        response = self.send(connection, method, path, body)
        text = response.read().decode()
        self.local.idle = connection, time.monotonic()
        return response.status, json.loads(text) if text.startswith("{") else text

    def call(self, method, path, body=None):
        """Returns the body of a request that must succeed."""
        for _ in range(60):
            status, result = self.request(method, path, body)
            # A cache is being filled.
            if status != 429:
                break
            time.sleep(0.5)
        assert status < 300, (method, path, result)
        return result

    def create(self, path, name, metadata=None, **fields):
        return self.call("POST", path, {"metadata": {"name": name, **(metadata or {})}, **fields})

    def namespace(self, name):
        """Creates a namespace, and returns the path of its ConfigMaps."""
        self.create("/api/v1/namespaces", name)
        return f"/api/v1/namespaces/{name}/configmaps"

    def await_deletion(self, path):
        wait_for(f"deletion of {path}", lambda: self.request("GET", path)[0] == 404)

    def watch(self, path, query):
        """Yields the type and the object of each event. A refused watch yields an ERROR."""
        response = self.send(self.connect(), "GET", f"{path}?watch=1&allowWatchBookmarks=true&{query}")
        if response.status != 200:
            yield "ERROR", json.load(response)
        for line in response:
            if line.endswith(b"\n"):
                event = json.loads(line)
                yield event["type"], event["object"]

    def total(self, name, **labels):
        return sum(value for _, value in samples(self.call("GET", "/metrics"), name, **labels))


def version(resource):
    return int(resource["metadata"]["resourceVersion"])


def names(listed):
    return [item["metadata"]["name"] for item in listed["items"]]

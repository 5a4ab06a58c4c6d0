"""Runs a system on Quorate, and with the same assertions on etcd, and prints the figures of both.

Usage, in an empty directory: run.py SYSTEM QUORATE [ETCD]
"""

import contextlib
import os
import sys

import bad_endpoint
import helm_rollouts
import kubernetes
import kubernetes_failover
import kubernetes_flood
import kubernetes_recovery
import kubernetes_redeployment
import kubernetes_trial
import others
import patroni_guide
import postgres
from harness import Process, run

system, quorate, *etcd = sys.argv[1:]
scenario = {
    "bad-endpoint": bad_endpoint.measure,
    "helm-rollouts": helm_rollouts.check,
    "kubernetes-short": kubernetes.short,
    "kubernetes-replicas": kubernetes.on_replicas,
    "kubernetes-rescue": kubernetes.rescue,
    "kubernetes-restore-s3": kubernetes.restore_from_s3,
    "kubernetes": kubernetes.whole,
    "kubernetes-failover": kubernetes_failover.measure,
    "kubernetes-flood": kubernetes_flood.measure,
    "kubernetes-events": kubernetes_flood.check_events,
    "kubernetes-recovery": kubernetes_recovery.check,
    "kubernetes-redeployment": kubernetes_redeployment.check,
    "kubernetes-migration": lambda _: kubernetes.migration(*etcd, quorate),
    "kubernetes-trial": lambda _: kubernetes_trial.guide(*etcd, quorate),
    "kubernetes-verification": lambda _: kubernetes_trial.verification(*etcd, quorate),
    "trial": lambda _: kubernetes_trial.plain(*etcd, quorate),
    "patroni-guide": lambda _: patroni_guide.check(*etcd, quorate),
    "patroni-v2": lambda program: postgres.check(program, "etcd"),
    "patroni-v3": lambda program: postgres.check(program, "etcd3"),
    "patroni-restore-v2": lambda program: postgres.check_restore(program, "etcd"),
    "patroni-restore-v3": lambda program: postgres.check_restore(program, "etcd3"),
    "patroni-restore-s3": lambda program: postgres.check_restore(program, "etcd3", backup_to="s3://backups/patroni"),
    "vault-undo": others.check_undo,
}.get(system) or (lambda program: others.check(program, getattr(others, system)))
only_quorate = ["kubernetes-migration", "kubernetes-recovery", "kubernetes-redeployment", "kubernetes-replicas",
                "kubernetes-rescue", "kubernetes-trial", "kubernetes-verification", "patroni-restore-v2",
                "patroni-restore-v3", "patroni-guide", "trial", "kubernetes-restore-s3", "patroni-restore-s3",
                "kubernetes-events", "vault-undo", "bad-endpoint", "helm-rollouts"]
programs = [quorate] if system in only_quorate else [quorate, *etcd]

# etcd 3.6 refuses the flag, but ignores the variable.
os.environ["ETCD_ENABLE_V2"] = "true"
run(quorate, "util", "certificates", "pki", "server=127.0.0.1", "client")
results = {}
for name, program in zip(["Quorate", "etcd"], programs):
    print(f"{system} on {name}")
    os.mkdir(name)
    with contextlib.chdir(name):
        try:
            results[name] = scenario(program)
        finally:
            while Process.started:
                Process.started.pop().kill()

print(f"{system:48}", *(f"{name:>10}" for name in results))
for figure in results["Quorate"]:
    print(f"  {figure:46}", *(f"{figures[figure]:10.2f}" for figures in results.values()))

//! Runs Kubernetes, Patroni and other systems that use etcd, with the scripts in
//! `testdata/systems`.
//!
//! A soak runs each on etcd, too, and prints the figures of both. See
//! docs/internals/system-tests.md.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_programs::needs::{
    APSCHEDULER, CHROMIUM, COREDNS, ETCD, FAILOVER, HELM, IBVERBS, IP, KUBERNETES, MILVUS, MINIO,
    MOONCAKE, NETFILTER, NODE, Need, OPENSSL, POSTGRES, PYTORCH, SEAWEEDFS, SYSTEMS, TRAEFIK,
    VAULT, needs,
};
use quorate_programs::search_path;
use quorate_programs::workspace::{empty_dir, root};
use quorate_testkit::minio::Minio;
use quorate_testkit::os::use_own_network;
use quorate_testkit::{program_path, server, soak_time};

use crate::run_script;

/// Runs a scenario of `run.py`, with directories of programs in `PATH`. A scenario whose name ends
/// with `-s3` gets an object store.
fn run(scenario: &str, programs: &[&Path]) {
    run_with_variables(scenario, programs, &[]);
}

fn run_with_variables(scenario: &str, programs: &[&Path], variables: &[(&str, &Path)]) {
    let [venv, etcd] = needs([SYSTEMS, ETCD]);
    // The logs of the system are kept if the test fails.
    let dir = empty_dir(scenario).expect("a directory");
    let minio_programs = scenario.ends_with("-s3").then(|| needs([MINIO]));
    use_own_network();
    let minio = minio_programs.map(|[programs]| Minio::start(&programs));
    let mut script = Command::new(venv.join("python"));
    script.envs(minio.iter().flat_map(Minio::variables));
    script.envs(variables.iter().copied());
    script.arg("-uB").arg(root().join("testdata/systems/run.py"));
    script.arg(scenario).arg(server()).current_dir(&dir);
    script.env("QUORATECTL", program_path("quoratectl"));
    let from_etcd = [
        "kubernetes-migration",
        "kubernetes-trial",
        "kubernetes-verification",
        "patroni-guide",
        "trial",
    ];
    if soak_time().is_some() || from_etcd.contains(&scenario) {
        script.arg(std::env::var_os("QUORATE_ETCD").map_or(etcd, PathBuf::from));
    } else {
        script.env("ETCD_CLIENT_THREADS", "2");
    }
    println!("logs: {}", dir.display());
    run_script(script.env("PATH", search_path(&[programs, &[&venv]].concat())));
    std::fs::remove_dir_all(dir).expect("its own directory");
}

fn run_with(scenario: &str, need: Need) {
    let [programs] = needs([need]);
    run(scenario, &[&programs]);
}

/// `QUORATE_KUBERNETES` names a directory with the programs of another version.
fn run_kubernetes(scenario: &str) {
    let [programs, _] = needs([KUBERNETES, OPENSSL]);
    run(scenario, &[&std::env::var_os("QUORATE_KUBERNETES").map_or(programs, PathBuf::from)]);
}

fn run_patroni(scenario: &str) {
    let [postgres] = needs([POSTGRES]);
    run(scenario, &[&postgres.with_file_name("")]);
}

#[test]
fn kubernetes_short() {
    run_kubernetes("kubernetes-short");
}

#[test]
fn kubernetes_on_replicas() {
    run_kubernetes("kubernetes-replicas");
}

/// RESCUE-5
#[test]
fn kubernetes_rescue() {
    run_kubernetes("kubernetes-rescue");
}

#[test]
fn kubernetes_restore_from_s3() {
    run_kubernetes("kubernetes-restore-s3");
}

#[test]
fn kubernetes_failover() {
    run_kubernetes("kubernetes-failover");
}

/// QUOTA-3
#[test]
fn kubernetes_flood() {
    run_kubernetes("kubernetes-flood");
}

/// Only the Events are refused, although pods are the largest kind (QUOTA-3).
#[test]
fn kubernetes_creates_pods_during_a_flood_of_events() {
    run_kubernetes("kubernetes-events");
}

#[test]
fn kubernetes_recovery() {
    run_kubernetes("kubernetes-recovery");
}

#[test]
fn kubernetes_redeployment() {
    let [kubernetes, helm, ..] = needs([KUBERNETES, HELM, OPENSSL, CHROMIUM]);
    run("kubernetes-redeployment", &[&kubernetes, &helm]);
}

/// No rollout costs the quorum or the last copy (ROLLOUT-1, ROLLOUT-2, ROLLOUT-3).
#[test]
fn helm_rollouts() {
    let [kubernetes, helm] = needs([KUBERNETES, HELM]);
    let servers = std::env::var_os("QUORATE_KUBERNETES").map_or(kubernetes, PathBuf::from);
    run("helm-rollouts", &[&servers, &helm]);
}

#[test]
fn kubernetes_migration() {
    run_kubernetes("kubernetes-migration");
}

#[test]
fn kubernetes_trial() {
    run_kubernetes("kubernetes-trial");
}

/// Runs the first commands of docs/guide/try.md, which are for a plain etcd.
#[test]
fn trial_beside_a_plain_etcd() {
    run("trial", &[]);
}

/// Runs for two minutes, or for those of `QUORATE_SOAK`.
#[test]
fn kubernetes_verification() {
    run_kubernetes("kubernetes-verification");
}

#[test]
fn kubernetes_with_controllers() {
    run_kubernetes("kubernetes");
}

#[test]
fn patroni_v2() {
    run_patroni("patroni-v2");
}

#[test]
fn patroni_v3() {
    run_patroni("patroni-v3");
}

/// Follows docs/guide/patroni.md from etcd to Quorate and back.
#[test]
fn patroni_guide() {
    needs([IP]);
    run_patroni("patroni-guide");
}

#[test]
fn patroni_keeps_its_primary_after_a_restore() {
    run_patroni("patroni-restore-v2");
    run_patroni("patroni-restore-v3");
}

#[test]
fn patroni_keeps_its_primary_after_a_restore_from_s3() {
    run_patroni("patroni-restore-s3");
}

/// Prints how long each client fails when its first endpoint has a fault.
#[test]
fn clients_get_past_one_bad_endpoint() {
    let [kubernetes, coredns, venv, node_modules, ..] =
        needs([KUBERNETES, COREDNS, FAILOVER, NODE, NETFILTER]);
    let variables = [("FAILOVER_PYTHON", &*venv.join("python")), ("NODE_PATH", &*node_modules)];
    run_with_variables("bad-endpoint", &[&kubernetes, &coredns], &variables);
}

#[test]
fn coredns() {
    run_with("coredns", COREDNS);
}

#[test]
fn traefik() {
    run_with("traefik", TRAEFIK);
}

#[test]
fn vault() {
    run_with("vault", VAULT);
}

#[test]
fn vault_sees_an_undo_only_after_a_restart() {
    run_with("vault-undo", VAULT);
}

#[test]
fn seaweedfs() {
    run_with("seaweedfs", SEAWEEDFS);
}

#[test]
fn tooz() {
    run_with("tooz", SYSTEMS);
}

#[test]
fn milvus() {
    run_with("milvus", MILVUS);
}

#[test]
fn apscheduler() {
    run_with("apscheduler", APSCHEDULER);
}

#[test]
fn mooncake() {
    let [programs, _] = needs([MOONCAKE, IBVERBS]);
    run("mooncake", &[&programs]);
}

#[test]
fn pytorch() {
    run_with("pytorch", PYTORCH);
}

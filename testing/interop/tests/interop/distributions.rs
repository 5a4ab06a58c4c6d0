//! Replays what distributions of Kubernetes do with etcd, with the scripts in
//! `testdata/distributions`. The steps come from their sources; none of their programs runs.

use std::process::Command;

use quorate_programs::needs::{CURL, ETCD, IP, OPENSSL, needs};
use quorate_programs::workspace::root;
use quorate_testkit::os::needs_root;
use quorate_testkit::{scratch, server};

use crate::run_script;

fn replay(script: &str) {
    needs([CURL, ETCD, IP, OPENSSL]);
    needs_root();
    let (scripts, dir) = (root().join("testdata/distributions"), scratch());
    let mut command = Command::new(scripts.join("replay.sh"));
    command.arg(scripts.join(script)).arg(server());
    run_script(command.current_dir(dir.path()));
}

#[test]
fn talos_bootstraps_joins_reboots_and_recovers() {
    replay("talos.sh");
}

#[test]
fn k0s_joins_restarts_leaves_and_restores() {
    replay("k0s.sh");
}

#[test]
fn rke2_joins_and_resets_but_its_embedded_etcd_refuses_the_directory() {
    replay("rke2.sh");
}

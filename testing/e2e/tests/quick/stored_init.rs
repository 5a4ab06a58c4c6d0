//! The files that `quorate init` of an earlier build has written still start a cluster.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_testkit::InitCluster;
use quorate_testkit::stored::Sample;

use crate::preload::compile;

#[test]
fn the_init_files_of_66da0ce8_start_a_cluster() {
    check_init_files("66da0ce8");
}

#[test]
fn the_init_files_of_377386695_start_a_cluster() {
    check_init_files("377386695");
}

#[test]
fn the_init_files_of_format_7_start_a_cluster() {
    check_init_files("format-7");
}

#[test]
fn the_init_files_of_format_8_start_a_cluster() {
    check_init_files("format-8");
}

#[test]
fn the_init_files_of_format_9_start_a_cluster() {
    check_init_files("format-9");
}

fn check_init_files(name: &str) {
    let sample = Sample::unpack(name);
    // The certificates expire, so the programs run at the time of the sample.
    let init_time: u64 = sample.text("init-time").parse().expect("a Unix time");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970");
    let offset_s = now.as_secs().cast_signed() - init_time.cast_signed();
    let library = compile(&sample.path(""), include_str!("earlier_clock.c"));
    let variables = vec![("LD_PRELOAD", library), ("CLOCK_OFFSET_S", offset_s.to_string())];

    let cluster = InitCluster::of_sample(&sample, variables);
    cluster.put("/key", "value");
    assert_eq!(cluster.get("/key"), "value");
    cluster.wait_for_backup();
    assert_eq!(cluster.timelines().len(), 1);
    let anonymous = ". cluster/operator/env; unset ETCDCTL_USER; quoratectl get /key";
    cluster.shell(anonymous).assert_refusal("user name is empty");
}

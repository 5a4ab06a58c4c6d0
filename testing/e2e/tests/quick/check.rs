//! `quoratectl check`.

use quorate_testkit::{Process, Signal, cluster, program, wait_until};

#[test]
fn an_interrupted_check_has_no_verdict_and_only_deletes_its_keys() {
    let [member] = cluster(&[]);
    for check in ["perf", "datascale"] {
        let revision = member.revision();
        let mut command = program("quoratectl");
        command.args(["--endpoints", &member.url(), "check", check, "--auto-compact"]);
        let mut process = Process::spawn(&mut command);
        wait_until("a write", || member.revision() > revision);
        process.signal(Signal::INT);
        let output = process.wait().failure();
        assert!(output.contains("interrupted"), "{output}");
        assert!(!output.contains("PASS") && !output.contains("Compact"), "{output}");
        assert_eq!(member.ctl(&["get", "--prefix", "/etcdctl-check"]).success(), "");
    }
}

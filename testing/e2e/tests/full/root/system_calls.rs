//! Fails each kind of system call that a member makes, one kind at a time.
//!
//! A workload first runs with strace recording the calls. It then runs once for each recorded call,
//! on a new cluster, with strace answering that call with EPERM.
//!
//! SYSCALLS-1: no response is wrong, whichever call fails.
//! SYSCALLS-2: the workload succeeds, or the member reports the system's error.
//! SYSCALLS-3: once the call works again, the member recovers, with all acknowledged writes. It
//!     needs a restart only if it has exited, or says so.
//!
//! `QUORATE_CALLS=fdatasync,mincore` selects some of the calls.

mod site;
mod strace;
mod workloads;

use std::panic::catch_unwind;
use std::process::Command;

use anyhow::{Result, anyhow, ensure};
use quorate_programs::needs::{STRACE, needs};
use quorate_testkit::os::needs_root;
use quorate_testkit::{Process, run, sandbox};

use self::site::Site;
use self::strace::Tracer;
use self::workloads::Workload;

/// Calls that have no failure to report, so that neither libc nor Rust checks their result.
const INFALLIBLE: [&str; 13] = [
    "exit",
    "exit_group",
    "futex",
    "getegid",
    "geteuid",
    "getgid",
    "getpid",
    "getppid",
    "gettid",
    "getuid",
    "restart_syscall",
    "rt_sigreturn",
    "sched_yield",
];

/// Each of these tests checks SYSCALLS-1, SYSCALLS-2 and SYSCALLS-3.
#[test]
fn a_leader_that_serves_and_backs_up_survives_or_reports_each_failed_call() -> Result<()> {
    sweep(Workload::Serve)
}

#[test]
fn a_member_that_is_repaired_survives_or_reports_each_failed_call() -> Result<()> {
    sweep(Workload::Repair)
}

#[test]
fn a_member_that_starts_and_stops_survives_or_reports_each_failed_call() -> Result<()> {
    sweep(Workload::Restart)
}

#[test]
fn a_call_that_the_units_forbid_fails_a_test() {
    let sandboxed = |program: &[&str]| {
        let mut command = Command::new(&sandbox::wrapper()[0]);
        command.args(&sandbox::wrapper()[1..]).args(program);
        command
    };
    run(&mut sandboxed(&["true"])).success();
    // `setpriority` is in `@resources`.
    let forbidden = catch_unwind(|| Process::spawn(&mut sandboxed(&["nice", "true"])).wait());
    assert!(forbidden.is_err(), "{forbidden:?}");
}

fn sweep(workload: Workload) -> Result<()> {
    needs_root();
    needs([STRACE]);
    let calls = record(workload)?;
    let selection = std::env::var("QUORATE_CALLS").ok();
    let mut faults = Vec::new();
    for call in &calls {
        let is_selected =
            selection.as_ref().is_none_or(|names| names.split(',').any(|name| name == call));
        if !is_selected || INFALLIBLE.contains(&&call[..]) {
            continue;
        }
        // The helpers of testkit panic, and the remaining calls must still be tested.
        let result = catch_unwind(|| fail(workload, call));
        match result.unwrap_or_else(|_| Err(anyhow!("the test panicked"))) {
            Ok(outcome) => println!("{workload:?}, {call}: {outcome}"),
            Err(error) => {
                println!("{workload:?}, {call}: FAULT: {error:#}");
                faults.push(&call[..]);
            }
        }
    }
    ensure!(faults.is_empty(), "to repeat the faults, set QUORATE_CALLS={}", faults.join(","));
    Ok(())
}

/// Returns the calls that the member makes in this workload. The units must allow all of them.
fn record(workload: Workload) -> Result<Vec<String>> {
    let mut site = Site::start()?;
    let mut tracer = Tracer::new(None);
    workload.run(&mut site, &mut tracer)?;
    ensure!(site.failures.is_empty(), "without a fault: {:?}", site.failures);
    let calls = tracer.finish()?;
    println!("{workload:?} makes these calls: {}", calls.join(" "));
    ensure!(calls.iter().any(|call| call == "fdatasync"), "the recording is incomplete");
    let allowed = sandbox::allowed_calls()?;
    let forbidden: Vec<_> = calls.iter().filter(|call| !allowed.contains(*call)).collect();
    ensure!(forbidden.is_empty(), "the systemd units forbid {forbidden:?}");
    Ok(calls)
}

/// Runs the workload while `call` fails, and describes what the member did.
fn fail(workload: Workload, call: &str) -> Result<String> {
    let mut site = Site::start()?;
    let mut tracer = Tracer::new(Some(call));
    workload.run(&mut site, &mut tracer)?;
    let was_called = !tracer.finish()?.is_empty();
    if matches!(workload, Workload::Restart) && site.has_ended_before_main() {
        return Ok("the program could not be loaded".to_owned());
    }
    let report = site.error_report();
    let failures = site.failures.join("; ");
    // The server's log needs `write`, so it cannot report that failure.
    ensure!(
        failures.is_empty() || report.is_some() || call == "write",
        "SYSCALLS-2: {failures}\n{}",
        site.victim.log_tail()
    );
    site.recover()?;
    Ok(match report {
        Some(line) if failures.is_empty() => format!("continued, and reported: {line}"),
        Some(line) => format!("reported: {line}\n    and failed: {failures:.300}"),
        None if !failures.is_empty() => format!("failed: {failures}"),
        None if was_called => "continued".to_owned(),
        None => "not called in this run".to_owned(),
    })
}

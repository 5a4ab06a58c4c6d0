//! The examples in Python.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_programs::needs::{SYSTEMS, needs};
use quorate_programs::workspace::root;
use quorate_testkit::os::use_own_network;
use quorate_testkit::{
    Member, Process, Signal, base64, program, run, scratch, wait_for, wait_until,
};
use serde_json::{Value, json};

use super::exclusion::{check_election, check_lock};
use super::harness::{Harness, Snapshot};
use crate::languages;

#[test]
fn lock() -> Result<()> {
    check_lock("python/lock.py")
}

#[test]
fn election() -> Result<()> {
    check_election("python/election.py")
}

/// What a new user does first, with the demo itself.
#[test]
fn the_leader_survives_k_in_the_demo_and_resigns_on_ctrl_c() -> Result<()> {
    let ([python], dir) = (needs([SYSTEMS]), scratch());
    let words = languages::prepare("python/election.py", &python, dir.path())?;
    use_own_network();
    let mut demo = Process::spawn(program("quorate").arg("demo").env("TMPDIR", dir.path()));
    let mut leader = Process::spawn(&mut languages::command(&words));
    leader.wait_for_log(" leads ");
    let follower = Process::spawn(&mut languages::command(&words));
    follower.wait_for_log(&format!("the leader is {}", leader.pid()));
    wait_until("a ready demo", || {
        let log = demo.log();
        let status = log.lines().rfind(|line| line.starts_with("m1: ")).unwrap_or_default();
        status.contains("leader") && status.matches("follower").count() == 2
    });
    demo.write("k");
    demo.wait_for_log("writes paused");
    let count_writes = || leader.log().matches(" leads ").count();
    let writes = count_writes();
    wait_until("two more writes", || count_writes() >= writes + 2);
    assert!(!leader.log().contains(" lost ") && !follower.log().contains(" leads "));
    interrupt(&mut leader);
    leader.wait().success();
    follower.wait_for_log(" leads ");
    demo.write("q");
    demo.wait().success();
    Ok(())
}

#[test]
fn work_queue() -> Result<()> {
    let mut harness = Harness::start("python/work_queue.py", 3, Box::new(check_queue))?;
    let mut tasks = Vec::new();
    harness.kill_each_member(|harness| {
        add_jobs(harness, &mut tasks, 3);
        await_results(harness, &tasks)
    })?;
    let killed = freeze_busy_worker(&mut harness, &mut tasks)?;
    harness.kill(&killed);
    await_results(&mut harness, &tasks)?;
    // On a slow machine, the result may already be in flight when the signal arrives.
    for _ in 0..5 {
        let frozen = freeze_busy_worker(&mut harness, &mut tasks)?;
        await_results(&mut harness, &tasks)?;
        harness.signal(&frozen, Signal::CONT);
        let task = tasks.last().context("a task")?;
        let is_lost = harness.wait_for("the worker's report", |harness| {
            let log = harness.log(&frozen);
            let is_lost = log.contains(&format!("lost its claim on {task}\n"));
            (is_lost || log.contains(&format!("finished {task}\n"))).then_some(is_lost)
        })?;
        if is_lost {
            return harness.catch_up().map(drop);
        }
    }
    bail!("no frozen worker has lost its claim")
}

#[test]
fn work_queue_handles_unknown_outcomes() -> Result<()> {
    let mut harness = Harness::start("python/work_queue.py", 0, Box::new(check_queue))?;
    let [python] = needs([SYSTEMS]);
    let lossy_command = || {
        let mut command = Command::new(python.join("python"));
        command.arg("-uB").arg(root().join("testdata/clients/lose_responses.py"));
        command.arg(root().join("examples/python/work_queue.py"));
        command
    };
    let worker = harness.spawn(lossy_command());
    let tasks = ["a".to_owned(), "b".to_owned()];
    ensure!(run(lossy_command().args(&tasks)).success().contains("trying the next member"));
    await_results(&mut harness, &tasks)?;
    harness.wait_until("the last report", |harness| harness.log(&worker).contains("finished b"))?;
    let log = harness.log(&worker);
    ensure!(log.matches(" started ").count() == 2 && log.contains("finished a"), "{log}");
    Ok(())
}

/// A job disappears exactly when its result appears. Only the owner of the claim writes the result.
fn check_queue(before: &Snapshot, after: &Snapshot) -> Result<()> {
    let (jobs, results) = (after.below("queue/jobs/"), after.below("queue/results/"));
    for job in before.below("queue/jobs/").keys() {
        ensure!(
            jobs.contains_key(job) != results.contains_key(job),
            "job {job} is lost or doubled"
        );
    }
    for (job, entry) in results.iter().filter(|(_, entry)| entry.mod_revision == after.revision) {
        let result: Value = serde_json::from_str(&entry.value)?;
        let claims = before.below("queue/claims/");
        let claim = claims.get(job).context("a result without a claim")?;
        ensure!(result["token"] == claim.create_revision, "a result of a former worker");
        ensure!(entry.create_revision == after.revision, "a second result");
    }
    Ok(())
}

fn add_jobs(harness: &Harness, tasks: &mut Vec<String>, count: usize) {
    let start = tasks.len();
    tasks.extend((start..start + count).map(|number| format!("task-{number:02}")));
    run(harness.command().args(&tasks[start..])).success();
}

/// Waits until the queue is empty, and checks that each task has one result.
fn await_results(harness: &mut Harness, tasks: &[String]) -> Result<()> {
    harness
        .wait_until("an empty queue", |harness| harness.latest().below("queue/jobs/").is_empty())?;
    let mut outputs = Vec::new();
    for entry in harness.latest().below("queue/results/").values() {
        let result: Value = serde_json::from_str(&entry.value)?;
        outputs.push(result["output"].as_str().context("an output")?.to_lowercase());
    }
    outputs.sort();
    ensure!(outputs == tasks, "{tasks:?} have the results {outputs:?}");
    Ok(())
}

/// Adds a job, and freezes the worker that starts it. Returns that worker's name.
fn freeze_busy_worker(harness: &mut Harness, tasks: &mut Vec<String>) -> Result<String> {
    add_jobs(harness, tasks, 1);
    let line = format!("started {}\n", tasks.last().context("a task")?);
    let worker = wait_for("a busy worker", || {
        harness.names().into_iter().find(|name| harness.log(name).contains(&line))
    });
    harness.signal(&worker, Signal::STOP);
    Ok(worker)
}

#[test]
fn registry() -> Result<()> {
    let mut harness = Harness::start("python/registry.py", 3, Box::new(|_, _| Ok(())))?;
    let mut names = harness.names();
    await_instances(&mut harness, &names)?;
    harness.kill_each_member(|harness| {
        // Everybody must notice a newcomer and its departure, and nobody else may leave.
        let start = harness.history.len();
        let newcomer = harness.spawn(harness.command());
        await_instances(harness, &[&names[..], std::slice::from_ref(&newcomer)].concat())?;
        // Python 3.11 drops a KeyboardInterrupt that is raised while it finalizes a response.
        let mut next_signal = Instant::now();
        harness.wait_until("the departure", |harness| {
            if Instant::now() >= next_signal {
                harness.signal(&newcomer, Signal::INT);
                next_signal += Duration::from_secs(5);
            }
            harness.history.len() >= start + 2
        })?;
        await_instances(harness, &names)?;
        harness.kill(&newcomer);
        ensure!(harness.history.len() == start + 2, "a healthy instance has registered again");
        Ok(())
    })?;
    let killed = names.pop().context("a process")?;
    harness.kill(&killed);
    harness.signal(&names[0], Signal::STOP);
    await_instances(&mut harness, &names[1..])?;
    harness.signal(&names[0], Signal::CONT);
    await_instances(&mut harness, &names)
}

/// Waits until exactly these processes are registered, and each has printed that list last.
fn await_instances(harness: &mut Harness, names: &[String]) -> Result<()> {
    let mut addresses: Vec<_> = names.iter().map(|name| format!("web-{name}:8080")).collect();
    addresses.sort();
    let line = format!("instances: {}", addresses.join(" "));
    harness.wait_until(&line, |harness| {
        let has_printed = |name: &String| {
            harness.log(name).lines().rfind(|line| line.starts_with("instances:")) == Some(&line)
        };
        let registered = harness.latest().below("services/web/");
        registered.keys().eq(&addresses) && names.iter().all(has_printed)
    })
}

#[test]
fn config() -> Result<()> {
    let mut harness = Harness::start("python/config.py", 3, Box::new(|_, _| Ok(())))?;
    await_settings(&mut harness, 0..0)?;
    harness.kill_each_member(|harness| {
        change_settings(harness);
        await_settings(harness, 0..0)
    })?;
    let killed = harness.names().remove(0);
    harness.kill(&killed);
    // Frozen watchers lose their connections, and must catch up from the history. The second time,
    // it has been compacted, and they must read the keys again.
    for is_compacted in [false, true] {
        let names = harness.names();
        names.iter().for_each(|name| harness.signal(name, Signal::STOP));
        harness.members.iter_mut().for_each(Member::restart);
        harness.members.iter_mut().for_each(Member::wait_ready);
        let start = harness.latest().revision + 1;
        change_settings(&harness);
        let newest = harness.catch_up()?.revision;
        if is_compacted {
            harness.members[0].call("kv/compaction", json!({"revision": newest}));
            // A linearizable read shows that a member has applied the compaction.
            harness.members.iter().for_each(|member| _ = member.revision());
        }
        names.iter().for_each(|name| harness.signal(name, Signal::CONT));
        let gap = if is_compacted { start..newest } else { 0..0 };
        await_settings(&mut harness, gap.clone())?;
        change_settings(&harness);
        await_settings(&mut harness, gap)?;
    }
    Ok(())
}

/// Makes three transactions. Each writes two keys, and deletes one that the previous one wrote.
fn change_settings(harness: &Harness) {
    let key = |number: i64| base64(format!("/examples/config/{number}"));
    let first = harness.latest().revision;
    for number in first..first + 3 {
        let put = |key| json!({"request_put": {"key": key, "value": base64(number.to_string())}});
        let delete = json!({"request_delete_range": {"key": key(number - 1)}});
        harness.call("kv/txn", &json!({"success": [put(key(number)), put(key(-1)), delete]}));
    }
}

/// Waits until each process has printed the settings of every revision once, except in `gap`.
fn await_settings(harness: &mut Harness, gap: std::ops::Range<i64>) -> Result<()> {
    harness.wait_until("all changes", |harness| {
        let snapshots = harness.history[1..].iter();
        let expected =
            snapshots.filter(|snapshot| !gap.contains(&snapshot.revision)).map(|snapshot| {
                let keys = snapshot.keys.iter();
                let settings: BTreeMap<_, _> =
                    keys.map(|(key, entry)| (format!("/examples/{key}"), &entry.value)).collect();
                format!("revision{}:{}", snapshot.revision, json!(settings))
            });
        let expected: Vec<_> = expected.collect();
        harness.names().iter().all(|name| {
            let log = harness.log(name).replace(' ', "");
            log.lines().filter(|line| line.starts_with("revision")).eq(&expected)
        })
    })
}

#[test]
fn work_queue_stores_the_error_of_a_failed_job() -> Result<()> {
    let mut harness = Harness::start("python/work_queue.py", 1, Box::new(check_queue))?;
    let job = json!({"key": base64(b"/examples/queue/jobs/\xff"), "value": base64(b"\xff")});
    harness.call("kv/put", &job);
    run(harness.command().arg("good")).success();
    harness.wait_until("an error and an output", |harness| {
        let results = harness.latest().below("queue/results/");
        let has_result = |text: &str| results.values().any(|entry| entry.value.contains(text));
        has_result("UnicodeDecodeError") && has_result("GOOD")
    })
}

#[test]
fn config_tolerates_binary_values() -> Result<()> {
    check_binary_value("python/config.py", "/examples/config/binary", r"\udcff")
}

#[test]
fn registry_tolerates_binary_values() -> Result<()> {
    check_binary_value("python/registry.py", "/examples/services/web/binary", r"\xff")
}

fn check_binary_value(file: &str, key: &str, expected: &str) -> Result<()> {
    let mut harness = Harness::start(file, 1, Box::new(|_, _| Ok(())))?;
    let name = harness.names().remove(0);
    harness.call("kv/put", &json!({"key": base64(key), "value": base64(b"\xff")}));
    harness.wait_until("the escaped value", |harness| harness.log(&name).contains(expected))
}

/// Loses the first response to each transaction. Before the retry, a reader deletes the results.
/// The producer's retry also waits until the job is done.
const DELETE_RESULTS_BEFORE_RETRY: &str = r#"
import runpy, sys, time, etcd3gw, requests
transaction, seen = etcd3gw.Etcd3Client.transaction, []
def lossy_transaction(etcd, request):
    response = transaction(etcd, request)
    if request in seen:
        return response
    seen.append(request)
    while sys.argv[1:] and etcd.get_prefix("/examples/queue/jobs/"):
        time.sleep(0.1)
    etcd.delete_prefix("/examples/queue/results/")
    raise requests.ConnectionError()
etcd3gw.Etcd3Client.transaction = lossy_transaction
del sys.argv[0]
runpy.run_path(sys.argv[0])
"#;

#[test]
fn work_queue_retries_are_safe_after_a_result_is_deleted() -> Result<()> {
    let mut harness = Harness::start("python/work_queue.py", 0, Box::new(check_queue))?;
    let [python] = needs([SYSTEMS]);
    let lossy_command = || {
        let mut command = Command::new(python.join("python"));
        command.args(["-uBc", DELETE_RESULTS_BEFORE_RETRY]);
        command.arg(root().join("examples/python/work_queue.py"));
        command
    };
    let worker = harness.spawn(lossy_command());
    run(lossy_command().arg("a")).success();
    harness.wait_until("the report", |harness| harness.log(&worker).contains("finished a"))?;
    let additions = harness.history.iter().filter(|snapshot| {
        snapshot.below("queue/jobs/").values().any(|job| job.mod_revision == snapshot.revision)
    });
    assert_eq!(additions.count(), 1);
    Ok(())
}

#[test]
fn ctrl_c_stops_the_leader_without_a_quorum() -> Result<()> {
    let mut harness = Harness::start("python/election.py", 0, Box::new(|_, _| Ok(())))?;
    let mut leader = Process::spawn(&mut harness.command());
    leader.wait_for_log(" leads ");
    harness.members[1..].iter_mut().for_each(Member::kill);
    interrupt(&mut leader);
    leader.wait().success();
    Ok(())
}

/// Sends SIGINT until the process exits, because Python 3.11 drops a few interrupts.
fn interrupt(process: &mut Process) {
    let mut next_signal = Instant::now();
    wait_until("the exit after Ctrl-C", || {
        if Instant::now() >= next_signal {
            process.signal(Signal::INT);
            next_signal += Duration::from_secs(30);
        }
        !process.is_running()
    });
}

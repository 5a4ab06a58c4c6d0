//! Workers that are killed, interrupted or concurrent, and `quoratectl job`.
//!
//! The tests of deadlines are in `full`.

use quorate_proto::JOB_HEADER;
use quorate_proto::mirrorpb::mirror_client::MirrorClient;
use quorate_proto::mirrorpb::{Role, SetUsersRequest};
use quorate_testkit::{Gate, Member, Process, Signal, grpc, program, run, wait_until};
use serde_json::{Value, json};

use super::moving::migrate;
use super::{Client, assert_fails, ctl, path, start};

/// The name of a v2 directory. A worker sends it last, and a move only while it holds the tenant.
const MARKER: &str = "stalls-the-worker";

/// Fills a tenant, and saves it. Returns the file.
fn save(member: &Member, name: &str) -> String {
    let (client, file) = (Client(member, name), path(member, name));
    client.put("k", name);
    client.v2("PUT", &format!("/{MARKER}"), "dir=true");
    ctl(member, &format!("--tenant {name} snapshot save {file}")).success();
    file
}

fn spawn_ctl(url: &str, line: &str) -> Process {
    let mut command = program("quoratectl");
    command.args(["--endpoints", url, "--command-timeout=80s"]);
    Process::spawn(command.args(line.split(' ')))
}

/// Runs `quoratectl` until it stalls in its job.
fn stall(member: &Member, line: &str) -> (Process, Gate) {
    let gate = Gate::new(member.client.number, MARKER);
    let worker = spawn_ctl(&gate.url(), line);
    gate.wait();
    (worker, gate)
}

fn spawn_move(old: &Member, gate: &Gate) -> Process {
    let mut command = program("quorate");
    command.args(["migrate", "--from", &old.url(), "--to", &gate.url()]);
    Process::spawn(command.args(["--from-tenant=a", "--cut-over", "--stall-timeout=90"]))
}

/// Runs a cut-over until it stalls while it holds the tenant `a`.
fn stall_move(old: &Member, new: &Member) -> (Process, Gate) {
    let gate = Gate::new(new.client.number, MARKER);
    let worker = spawn_move(old, &gate);
    gate.wait();
    (worker, gate)
}

/// The id of the only job that is not finished, in hexadecimal.
#[track_caller]
fn unfinished_id(member: &Member) -> String {
    let [job] = &unfinished(member)[..] else { panic!("{}", ctl(member, "job list").text) };
    let id = job["id"].as_str().and_then(|id| id.parse::<u64>().ok());
    format!("{:016x}", id.expect("an id"))
}

fn unfinished(member: &Member) -> Vec<Value> {
    let response = member.call("inspect/jobs", json!({}));
    let jobs = response["jobs"].as_array().into_iter().flatten();
    jobs.filter(|job| job["step"] != "FINISHED").cloned().collect()
}

/// Leaves both clusters as a cut-over does that is killed after it has prepared the target, or
/// after it has committed the source. Returns the id of the job.
fn prepare_move(old: &Member, new: &Member, commits: bool) -> String {
    let follower = Process::spawn(&mut migrate([old, new], "--from-tenant=a"));
    follower.wait_for_log("the copy is complete");
    drop(follower);
    let id = &unfinished(new)[0]["id"];
    let tenant = &old.call("inspect/tenants", json!({"name": "a"}))["tenants"][0];
    let steps = [(old, "START"), (new, "PREPARE"), (old, "COMMIT")];
    for (member, action) in &steps[..if commits { 3 } else { 2 }] {
        let revision = &tenant["revision"];
        let request = json!({
            "action": action, "id": id, "kind": "MOVE_OUT", "tenant": tenant, "revision": revision,
        });
        member.call("inspect/job/change", request);
    }
    unfinished_id(new)
}

#[test]
fn a_job_shows_its_progress_and_can_be_awaited() {
    let member = start(&["a"], &[]);
    let restore = format!("tenant restore a --from-snapshot {}", save(&member, "a"));
    Client(&member, "a").put("k", "later");
    let (mut worker, gate) = stall(&member, &restore);
    let id = unfinished_id(&member);
    let mut waiter = spawn_ctl(&member.url(), &format!("job wait {id}"));
    waiter.wait_for_log("copying (v2 directories and TTLs)");
    let list = ctl(&member, "job list").success();
    let row: Vec<_> = list.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row[..4], [&*id, "restore", "a", "copying"], "{list}");
    assert!(list.contains("v2 directories"), "{list}");
    for line in [&*restore, "tenant delete a --force"] {
        assert_fails(ctl(&member, line), &format!("quoratectl job cancel {id}"));
    }
    assert_eq!(Client(&member, "a").get("k").as_deref(), Some("later"));

    gate.open();
    worker.wait().success();
    assert!(waiter.wait().success().trim_end().ends_with("done"));
    assert_eq!(Client(&member, "a").get("k").as_deref(), Some("a"));
    assert_fails(ctl(&member, &format!("job cancel {id}")), "is done");
    for line in ["job wait 7", "job wait 0", "job cancel 7"] {
        assert_fails(ctl(&member, line), "not found");
    }
}

/// RESTORE-1
#[test]
fn a_restore_or_clone_that_is_killed_cancelled_or_interrupted_changes_nothing() {
    let member = start(&["a"], &[]);
    let restore = format!("tenant restore a --from-snapshot {}", save(&member, "a"));
    for line in [&*restore, "tenant clone a copy"] {
        Client(&member, "a").put("k", "later");
        let tenants = ctl(&member, "tenant list").success().lines().count();
        for signal in [Some(Signal::KILL), Some(Signal::INT), None] {
            let (mut worker, gate) = stall(&member, line);
            let id = unfinished_id(&member);
            signal.into_iter().for_each(|signal| worker.signal(signal));
            if signal != Some(Signal::INT) {
                ctl(&member, &format!("job cancel {id}")).success();
            }
            let text = worker.wait().text;
            let is_reported = text.contains("Nothing was changed");
            assert!(is_reported || signal == Some(Signal::KILL), "{text}");
            gate.open();
            ctl(&member, &format!("job wait {id}")).failure();
            assert!(unfinished(&member).is_empty());
            assert_eq!(Client(&member, "a").get("k").as_deref(), Some("later"));
            let list = ctl(&member, "tenant list").success();
            assert_eq!(list.lines().count(), tenants, "{list}");
        }
        ctl(&member, line).success();
    }
}

#[test]
fn tenants_with_similar_names_are_restored_at_once() {
    let names = ["a", "b"].map(|end| format!("customer-example-production-eu-west-1-{end}"));
    let member = start(&[&names[0], &names[1]], &[]);
    let workers = names.each_ref().map(|name| {
        let file = save(&member, name);
        Client(&member, name).put("k", "later");
        stall(&member, &format!("tenant restore {name} --from-snapshot {file}"))
    });
    assert_eq!(unfinished(&member).len(), 2);
    for ((mut worker, gate), name) in workers.into_iter().zip(&names) {
        gate.open();
        worker.wait().success();
        assert_eq!(Client(&member, name).get("k").as_ref(), Some(name));
    }
}

#[test]
fn a_move_that_is_killed_during_its_hold_is_cancelled_aborted_or_repeated() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    let (source, target) = (Client(&old, "a"), Client(&new, "a"));
    save(&old, "a");
    let (mut worker, _gate) = stall_move(&old, &new);
    assert!(ctl(&old, "tenant list").success().contains("held"));
    assert!(source.try_put("k", "v").is_err());
    ctl(&old, "--tenant a put k v").failure();
    worker.kill();
    ctl(&old, &format!("job cancel {}", unfinished_id(&old))).success();
    source.put("k", "after the cancellation");
    assert_fails(ctl(&old, "doctor"), "--from-tenant=a --cut-over`");

    stall_move(&old, &new).0.kill();
    run(&mut migrate([&old, &new], "--from-tenant=a --abort")).success();
    source.put("k", "after the abort");
    assert!(unfinished(&old).is_empty() && unfinished(&new).is_empty());

    let (mut worker, _gate) = stall_move(&old, &new);
    worker.signal(Signal::INT);
    assert_fails(worker.wait(), "Tenant a stays in the old cluster");
    source.put("k", "last");

    let (mut worker, gate) = stall_move(&old, &new);
    worker.kill();
    run(&mut migrate([&old, &new], "--from-tenant=a --cut-over")).success();
    gate.open();
    assert_eq!(target.get("k").as_deref(), Some("last"));
    assert!(source.try_put("k", "v").is_err());
    assert!(unfinished(&old).is_empty() && unfinished(&new).is_empty());
}

#[test]
fn a_cut_over_takes_over_from_a_follower_which_then_cannot_undo_it() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    Client(&old, "a").put("k", "v");
    let mut follower = Process::spawn(&mut migrate([&old, &new], "--from-tenant=a"));
    wait_until("its progress", || {
        let list = ctl(&new, "job list").success();
        list.contains("following, at revision 2 of 2")
    });
    let list = path(&new, "tenants.txt");
    std::fs::write(&list, "a\nb").unwrap();
    let text = ctl(&new, &format!("tenant apply {list}")).success();
    assert!(text.contains("a skipped") && text.contains("b created"), "{text}");

    follower.signal(Signal::STOP);
    save(&old, "a");
    let (mut worker, gate) = stall_move(&old, &new);
    follower.signal(Signal::CONT);
    assert_fails(follower.wait(), "taken over");
    let restarted = Process::spawn(&mut migrate([&old, &new], "--from-tenant=a"));
    restarted.wait_for_log("waiting for the current worker");
    gate.open();
    worker.wait().success();
}

/// MOVE-2
#[test]
fn a_move_fails_if_a_late_request_has_set_outdated_users() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    save(&old, "a");
    ctl(&old, "--tenant a role add first-role").success();
    // Two gates in a row: the roles change after their first copy, and are copied again.
    let holding = Gate::new(new.client.number, MARKER);
    let copying = Gate::new(holding.port(), "first-role");
    let mut worker = spawn_move(&old, &copying);
    copying.wait();
    ctl(&old, "--tenant a role add second-role").success();
    copying.open();
    holding.wait();
    let late = SetUsersRequest {
        roles: vec![Role { name: "first-role".to_owned(), permissions: Vec::new() }],
        ..SetUsersRequest::default()
    };
    let mut late = tonic::Request::new(late);
    let job = unfinished_id(&new).parse().unwrap();
    late.metadata_mut().insert(JOB_HEADER, job);
    grpc::runtime().unwrap().block_on(async {
        let mut client = MirrorClient::new(grpc::channel(new.client.number).unwrap());
        client.set_users(late).await.unwrap();
    });
    holding.open();
    assert_fails(worker.wait(), "users differ");

    // The same without the late request.
    let copying = Gate::new(new.client.number, "first-role");
    let mut worker = spawn_move(&old, &copying);
    copying.wait();
    ctl(&old, "--tenant a role add third-role").success();
    copying.open();
    worker.wait().success();
    assert!(ctl(&new, "--tenant a role list").success().contains("third-role"));
}

/// MOVE-1
#[test]
fn a_move_is_finished_after_either_cluster_has_lost_its_last_step() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    save(&old, "a");
    // As if the target had lost the preparation.
    let (mut worker, _gate) = stall_move(&old, &new);
    let id = unfinished_id(&old);
    let (job, tenants) = (&unfinished(&old)[0], old.call("inspect/tenants", json!({})));
    let revision = &tenants["tenants"][0]["revision"];
    let commit = json!({"action": "COMMIT", "id": job["id"], "revision": revision});
    old.call("inspect/job/change", commit);
    worker.kill();
    let abort = run(&mut migrate([&old, &new], "--from-tenant=a --abort"));
    assert_fails(abort, "has moved");
    run(&mut migrate([&old, &new], "--from-tenant=a --cut-over")).success();
    assert_eq!(Client(&new, "a").get("k").as_deref(), Some("a"));
    assert!(Client(&new, "a").v2("GET", &format!("/{MARKER}"), "")["node"]["dir"] == true);
    ctl(&new, &format!("job wait {id}")).success();

    // As if the source had lost the commit.
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    let id = prepare_move(&old, &new, false);
    ctl(&new, &format!("job finish {id} --force")).success();
    let abort = run(&mut migrate([&old, &new], "--from-tenant=a --abort"));
    assert_fails(abort, "has moved");
    assert!(Client(&old, "a").try_put("k", "v").is_err());
}

/// MOVE-1
#[test]
fn a_prepared_copy_ends_only_on_the_verdict_of_its_source() {
    let [old, new, other] = [&["a"][..], &[], &[]].map(|tenants| start(tenants, &[]));
    let (source, target) = (Client(&old, "a"), Client(&new, "a"));
    source.put("k", "first");
    let id = prepare_move(&old, &new, false);
    assert_fails(ctl(&new, &format!("job cancel {id}")), "fetch the outcome");
    assert_fails(ctl(&new, "doctor"), &format!("job finish {id} --force"));
    let wrong_source = run(&mut migrate([&other, &new], "--from-tenant=a --cut-over"));
    assert_fails(wrong_source, "check --from");
    run(&mut migrate([&old, &new], "--from-tenant=a --abort")).success();
    source.put("k", "second");

    prepare_move(&old, &new, true);
    assert!(source.try_put("k", "v").is_err() && target.try_put("k", "v").is_err());
    assert!(ctl(&old, "job list").success().contains("may be unavailable"));
    let wrong_target = run(&mut migrate([&old, &other], "--from-tenant=a --cut-over"));
    assert_fails(wrong_target, "has already moved");
    assert_fails(ctl(&old, "doctor"), "the tenant is offline");
    assert_fails(ctl(&old, "tenant delete a"), "may be its only copy");
    let mut waiter = spawn_ctl(&old.url(), &format!("job wait {}", unfinished_id(&old)));
    waiter.wait_for_log("done, undelivered");
    ctl(&old, "tenant delete a --force").success();
    run(&mut migrate([&old, &new], "--from-tenant=a --cut-over")).success();
    assert!(waiter.wait().success().trim_end().ends_with("done"));
    assert_eq!(target.get("k").as_deref(), Some("second"));
    assert!(unfinished(&old).is_empty() && unfinished(&new).is_empty());
}

#[test]
fn the_operator_decides_for_a_cluster_that_is_lost() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    Client(&old, "a").put("k", "v");
    let id = prepare_move(&old, &new, false);
    ctl(&new, &format!("job cancel {id} --force")).success();
    ctl(&old, &format!("job cancel {id}")).success();
    ctl(&old, &format!("job finish {id} --force")).success();
    assert!(unfinished(&old).is_empty() && unfinished(&new).is_empty());

    let id = prepare_move(&old, &new, true);
    drop(old);
    assert_fails(ctl(&new, &format!("job finish {id}")), "--force");
    ctl(&new, &format!("job finish {id} --force")).success();
    assert_eq!(Client(&new, "a").get("k").as_deref(), Some("v"));
}

/// MOVE-1
#[test]
fn a_source_that_has_lost_its_commit_keeps_the_verdict_until_its_tenant_is_deleted() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    let id = prepare_move(&old, &new, false);
    ctl(&new, &format!("job finish {id} --force")).success();
    // As after a restore to the hold, and its expiry.
    ctl(&old, "tenant set a --suspended").success();
    let advice = format!("first check the other cluster in job {id}");
    assert_fails(ctl(&old, "doctor"), &advice);
    let repeat = |flag| run(migrate([&old, &new], "--from-tenant=a").arg(flag));
    for flag in ["--cut-over", "--abort"] {
        assert_fails(repeat(flag), "never resume it");
        assert_eq!(unfinished_id(&old), id);
    }
    ctl(&old, "tenant delete a --force").success();
    repeat("--cut-over").success();
    assert!(unfinished(&old).is_empty());
    assert_fails(repeat("--abort"), "the new one serves it");
}

#[test]
fn an_abort_reports_what_has_become_of_the_copy() {
    let (old, new) = (start(&["a"], &[]), start(&[], &[]));
    let abort = || run(&mut migrate([&old, &new], "--from-tenant=a --abort"));
    let id = prepare_move(&old, &new, true);
    ctl(&new, &format!("job cancel {id} --force")).success();
    let error = abort().failure();
    assert!(error.contains("tenant clone"), "{error}");
    assert!(!error.contains("may still have a copy"), "{error}");
    ctl(&old, &format!("job finish {id} --force")).success();
    assert_fails(abort(), "--to does not serve it either");

    ctl(&old, "tenant delete a").success();
    ctl(&old, "tenant create a").success();
    let id = prepare_move(&old, &new, false);
    ctl(&old, &format!("job cancel {id}")).success();
    ctl(&old, "tenant delete a").success();
    assert!(abort().success().contains("in the new one was deleted"));
}

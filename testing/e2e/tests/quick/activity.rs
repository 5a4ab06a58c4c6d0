//! Events, `top` and `clients` cover all members, whichever of them is asked.

use quorate_testkit::{Member, Signal, cluster, wait_for};
use serde_json::{Value, json};

/// Waits until an event that begins with `text` was seen by `observers` members, and checks that it
/// is listed once.
fn expect_event(member: &Member, text: &str, observers: usize) {
    let events = wait_for(text, || {
        let response = member.call("inspect/activity", json!({"events": 1000}));
        let mut events = response["events"].as_array()?.clone();
        events.retain(|event| {
            let field = |name| event[name].as_str().unwrap_or_default();
            format!("{} {}", field("member_name"), field("text")).starts_with(text)
        });
        let seen_by = events.first()?["seen_by"].as_array()?.len();
        (seen_by >= observers).then_some(events)
    });
    assert_eq!(events.len(), 1, "{events:?}");
}

#[test]
fn the_loss_of_a_leader_and_its_restart_are_listed_once() {
    let mut members: [Member; 3] = cluster(&[]);
    let at = wait_for("a leader", || members.iter().position(Member::is_leader));
    members.rotate_left(at);
    let [leader, second, third] = &mut members;
    let status = second.call("maintenance/status", json!({}));
    let term = status["raftTerm"].as_str().unwrap();
    expect_event(second, &format!("m{at} became the leader in term {term}"), 3);
    // A member reports an alarm only after it has seen its own start applied.
    wait_for("a sample of each member", || {
        let response = second.call("inspect/activity", json!({"samples": 1}));
        let mut members = response["members"].as_array()?.iter();
        members.all(|one| one["samples"].is_array()).then_some(())
    });
    let alarm =
        |action| json!({"action": action, "memberID": status["leader"], "alarm": "NOSPACE"});
    second.call("maintenance/alarm", alarm("ACTIVATE"));
    expect_event(second, &format!("m{at} has a NOSPACE alarm"), 3);
    second.call("maintenance/alarm", alarm("DEACTIVATE"));
    expect_event(second, &format!("m{at} no longer has a NOSPACE alarm"), 3);

    leader.kill();
    expect_event(third, &format!("m{at} became unreachable"), 1);
    leader.restart();
    leader.wait_ready();
    expect_event(leader, &format!("m{at} restarted (start #2)"), 3);
    // It has forgotten this, but the others have not.
    expect_event(leader, &format!("m{at} has a NOSPACE alarm"), 2);
}

#[test]
fn top_and_clients_name_each_member_and_those_that_do_not_answer() {
    let [first, second, third] = cluster(&[]);
    let watch = json!({"create_request": {"key": "YQ=="}}).to_string();
    let _watch = second.stream("watch", &watch).unwrap();
    // Its connections stay open, so the others must wait for it.
    third.signal(Signal::STOP);
    let watchers = || {
        let text = first.ctl(&["clients"]).success();
        let rows = text.lines().filter(|row| row.ends_with(" 1"));
        let cells = rows.map(|row| row.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        cells.collect::<Vec<_>>()
    };
    let row = wait_for("the watcher", || watchers().pop());
    assert_eq!(row[0], "m1");
    let text = first.ctl(&["clients"]).text;
    assert!(text.contains("m2 did not respond"), "{text}");

    wait_for("requests to the second member", || {
        let top = std::thread::scope(|scope| {
            let top = scope.spawn(|| first.ctl(&["top", "--once", "--interval=300ms", "-wjson"]));
            while !top.is_finished() {
                second.call("maintenance/status", json!({}));
            }
            top.join().unwrap().success()
        });
        let top: Value = serde_json::from_str(&top).unwrap();
        let missing = json!({"member": "m2", "reason": "did not respond"});
        assert!(top["missing"].as_array()?.contains(&missing), "{top}");
        let busiest = &top["requests"][0];
        (busiest["member"] == "m1" && busiest["method"] == "Status").then_some(())
    });

    let close = |flags: &[&str]| first.ctl(&[&["clients", "close", &row[1]], flags].concat());
    assert!(close(&[]).failure().contains("use --member"));
    assert!(close(&["--member=m2"]).failure().contains("did not respond"));
    close(&["--member=m1"]).success();
    assert!(close(&["--member=m1"]).failure().contains("has no client"));
    wait_for("the end of the watch", || watchers().is_empty().then_some(()));
}

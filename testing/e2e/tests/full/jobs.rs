//! The deadlines of restores, clones and moves.

use quorate_testkit::{Gate, Member, Output, Process, cluster, http, program, run};

/// The name of a v2 directory. A worker sends it last, and a move only while it holds the tenant.
const MARKER: &str = "stalls-the-worker";

#[track_caller]
fn ctl(member: &Member, line: &str) -> Output {
    member.ctl(&line.split(' ').collect::<Vec<_>>())
}

/// Whether a client of the tenant can write through the v2 API.
fn put(member: &Member, tenant: &str, path: &str) -> bool {
    let host = format!("{tenant}.tenants.test");
    let (port, path) = (member.client.number, format!("/v2/keys/{path}"));
    let response = http::open(port, "PUT", &path, &[("Host", &host)], b"");
    response.is_ok_and(|response| response.status < 300)
}

/// Runs a command until it stalls. Its last argument is the URL of `member`.
fn stall(member: &Member, name: &str, line: &str) -> (Process, Gate) {
    let gate = Gate::new(member.client.number, MARKER);
    let worker = Process::spawn(program(name).args(line.split(' ')).arg(gate.url()));
    gate.wait();
    (worker, gate)
}

#[test]
fn the_jobs_of_killed_workers_expire_and_that_of_a_slow_one_does_not() {
    let [[old], [new]] = [(); 2].map(|()| cluster(&["--tenant-domain=tenants.test"]));
    for name in ["restored", "moved"] {
        ctl(&old, &format!("tenant create {name} --open")).success();
        assert!(put(&old, name, "k?value=v") && put(&old, name, &format!("{MARKER}?dir=true")));
    }
    let file = old.path("saved.db").display().to_string();
    ctl(&old, &format!("--tenant restored snapshot save {file}")).success();
    let stall_ctl = |line: &str| {
        let line = format!("tenant {line} --command-timeout=80s --endpoints");
        stall(&old, "quoratectl", &line)
    };
    // It begins first, so its deadline would pass first.
    let (mut slow, gate) = stall_ctl("clone restored slow");
    let migrate = format!("migrate --from-tenant=moved --cut-over --from {} --to", old.url());
    let killed = [
        stall_ctl(&format!("restore restored --from-snapshot {file}")),
        stall_ctl("clone restored killed"),
        stall(&new, "quorate", &migrate),
    ];
    assert!(!put(&old, "moved", "k?value=held"));
    drop(killed);

    let list = ctl(&old, "job list").success();
    let rows = list.lines().skip(1).filter(|row| !row.contains("slow"));
    let ids: Vec<_> = rows.filter_map(|row| row.split(' ').next()).collect();
    assert_eq!(ids.len(), 3, "{list}");
    for id in ids {
        let error = ctl(&old, &format!("job wait {id}")).failure();
        assert!(error.contains("expired"), "{error}");
    }
    assert!(put(&old, "moved", "k?value=served") && put(&old, "restored", "k?value=served"));
    ctl(&old, "tenant create killed").success();
    gate.open();
    slow.wait().success();

    // The copy has no deadline. A follower takes it over, and ends at the v2 directory.
    let follow = migrate.replace(" --cut-over", "");
    let text = run(program("quorate").args(follow.split(' ')).arg(new.url())).success();
    assert!(text.contains("waiting for the current worker"), "{text}");
    assert!(!text.contains("reading a snapshot"), "{text}");
    let mut repeated = Process::spawn(program("quorate").args(migrate.split(' ')).arg(new.url()));
    repeated.wait().success();
    assert!(put(&new, "moved", "k?value=new&prevValue=served"));
}

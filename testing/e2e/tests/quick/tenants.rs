//! `quoratectl tenant`, and tenants in a cluster whose members come and go.

use std::fs;

use quorate_testkit::{Member, Output, Port, cluster, http, program, run, wait_until};

const LONG_VALUE: &str = "long enough to stay in the log";

#[track_caller]
fn ctl(member: &Member, line: &str) -> Output {
    member.ctl(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn get(member: &Member, tenant: &str, key: &str) -> String {
    let value = ctl(member, &format!("--tenant={tenant} get {key} --print-value-only"));
    value.success().trim_end().to_owned()
}

#[test]
fn tenants_are_created_changed_and_deleted() {
    let [member] = cluster(&[]);
    ctl(&member, "tenant create a --max-keys=1 --quota-bytes=1MiB").success();
    ctl(&member, "--tenant=a put key 1").success();
    for (line, error) in [
        ("tenant create a", "tenant a already exists"),
        ("tenant create A", "lowercase letters"),
        ("tenant show b", "tenant b not found"),
        ("tenant set a", "nothing to set"),
        ("tenant delete a", "add --force"),
        ("--tenant=b put key 1", "tenant b not found"),
        ("--tenant=a put other 1", "max-keys limit of 1 was exceeded"),
    ] {
        let text = ctl(&member, line).failure();
        assert!(text.contains(error), "{line}: {text}");
    }
    assert_eq!(member.get("key"), None);
    let doctor = || ctl(&member, "doctor").failure();
    assert!(doctor().contains("a is using 100% of its --max-keys"));

    ctl(&member, "tenant set a --suspended --max-keys=0").success();
    assert!(ctl(&member, "tenant list").success().contains("suspended"));
    assert!(doctor().contains("a is suspended"));
    ctl(&member, "--tenant=a put key 1").success();
    assert_eq!(get(&member, "a", "key"), "1");
    ctl(&member, "tenant set a --suspended=false").success();
    ctl(&member, "--tenant=a put other 1").success();
    let shown = ctl(&member, "tenant show a").success();
    let mut lines = shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    assert!(lines.any(|words| words == ["max-keys", "none", "2"]), "{shown}");

    ctl(&member, "tenant delete a --force").success();
    ctl(&member, "tenant create a").success();
    assert_eq!(get(&member, "a", "key"), "");
}

#[test]
fn a_file_of_tenants_is_applied_as_often_as_needed() {
    let [member] = cluster(&[]);
    let apply = |text: &str| {
        fs::write(member.path("tenants"), text).unwrap();
        ctl(&member, &format!("tenant apply {}", member.path("tenants").display()))
    };
    let many: String = (0..300).map(|number| format!("t{number}\n")).collect();
    let first = format!("# Shops\n\na --open --max-keys=5 # small\n{many}");
    assert_eq!(apply(&first).success().matches("created").count(), 301);
    assert_eq!(apply(&first).success(), "");
    assert_eq!(apply("a\n").success(), "Tenant a updated\n");
    for (text, error) in
        [("b\nc --max-kyes=1", "line 2: unexpected"), ("b\nb", "line 2: b is listed twice")]
    {
        assert!(apply(text).failure().contains(error), "{text}");
    }
    let list = ctl(&member, "tenant list").success();
    assert!(list.lines().count() == 1 + 301 && !list.contains("open"), "{list}");
}

#[test]
fn a_full_tenant_stops_alone_and_continues_after_a_compaction() {
    let [member] = cluster(&[]);
    ctl(&member, "tenant create a --quota-bytes=10kB").success();
    ctl(&member, "tenant create b").success();
    let put = |tenant| ctl(&member, &format!("--tenant={tenant} put key {}", "x".repeat(6_000)));
    put("a").success();
    assert!(put("a").failure().contains("database space exceeded"));
    assert!(ctl(&member, "--tenant=a alarm list").success().contains("NOSPACE"));
    assert_eq!(ctl(&member, "alarm list").success(), "");
    let findings = ctl(&member, "doctor").failure();
    assert!(findings.contains("a has a NOSPACE alarm"), "{findings}");
    put("b").success();
    member.put("key", "1");

    for line in ["del key", "compaction 3"] {
        ctl(&member, &format!("--tenant=a {line}")).success();
    }
    wait_until("no alarm", || ctl(&member, "--tenant=a alarm list").success().is_empty());
    put("a").success();

    let alarm = br#"{"action": "ACTIVATE", "memberID": 1, "alarm": "CORRUPT"}"#;
    let (port, headers) = (member.client.number, [("quorate-tenant", "a")]);
    http::open(port, "POST", "/v3/maintenance/alarm", &headers, alarm).unwrap();
    let findings = ctl(&member, "doctor").failure();
    assert!(findings.contains("a has a CORRUPT alarm"), "{findings}");
    ctl(&member, "--tenant=a alarm disarm").success();
    ctl(&member, "--tenant=a del key").success();
}

#[test]
fn doctor_reports_refusals_on_another_member_and_notes_overcommitment() {
    let members: [Member; 3] = cluster(&["--tenant-domain=etcd.test"]);
    let create = "tenant create a --open --max-leases=1 --quota-bytes=1000TiB";
    ctl(&members[1], create).success();
    let host = [("Host", "a.etcd.test")];
    let grant = || members[1].http("POST", "/v3/lease/grant", &host, r#"{"TTL": 600}"#);
    assert_eq!([grant().status, grant().status], [200, 429]);
    let problem = "limits: a has reached its --max-leases of 1. Rejections: 1 on m1";
    wait_until(problem, || ctl(&members[0], "doctor").text.contains(problem));
    ctl(&members[1], "tenant set a --max-leases=100").success();
    wait_until("only a note", || {
        let text = ctl(&members[0], "doctor").text;
        text.contains("note: overcommitted disk space") && !text.contains("limits:")
    });
}

/// UPKEEP-4
#[test]
fn a_full_default_store_stops_no_tenant() {
    let [mut member] = cluster(&["--quota-backend-bytes=10000"]);
    ctl(&member, "tenant create a").success();
    let put = format!("put key {}", "x".repeat(6_000));
    ctl(&member, &put).success();
    for _ in 0..2 {
        let refusal = ctl(&member, &put).failure();
        assert!(refusal.contains("database space exceeded"), "{refusal}");
        assert!(ctl(&member, "alarm list").success().contains("NOSPACE"));
        ctl(&member, &format!("--tenant=a {put}")).success();
        assert_eq!(ctl(&member, "--tenant=a alarm list").success(), "");
        member.kill();
        member.restart();
        member.wait_ready();
    }
}

#[test]
fn keys_and_leases_of_tenants_survive_their_leader() {
    let mut members: [Member; 3] = cluster(&[]);
    let leader = members.iter().position(Member::is_leader).unwrap();
    let follower = (leader + 1) % 3;
    let mut leases = Vec::new();
    for (tenant, ttl_s) in [("a", 2), ("b", 600)] {
        let member = &members[follower];
        ctl(member, &format!("tenant create {tenant}")).success();
        member
            .ctl(&["--tenant", tenant, "put", "key", &format!("{tenant} {LONG_VALUE}")])
            .success();
        let granted = ctl(member, &format!("--tenant={tenant} lease grant {ttl_s}")).success();
        let lease = granted.split(' ').nth(1).unwrap().to_owned();
        // The first one may have expired already.
        ctl(member, &format!("--tenant={tenant} put leased 1 --lease={lease}"));
        leases.push(lease);
    }
    let renew =
        |member: &Member| ctl(member, &format!("--tenant=b lease keep-alive --once {}", leases[1]));
    assert!(renew(&members[follower]).success().contains("TTL(600)"));

    members.iter_mut().for_each(Member::kill);
    members.iter_mut().for_each(Member::restart);
    for member in &mut members {
        member.wait_ready();
        assert_eq!(get(member, "a", "key"), format!("a {LONG_VALUE}"));
        assert!(renew(member).success().contains("TTL(600)"));
        wait_until("expiry", || ctl(member, "--tenant=a lease list").success().contains("found 0"));
        assert_eq!(["a", "b"].map(|tenant| get(member, tenant, "leased")), ["", "1"]);
    }
}

#[test]
fn a_certificate_is_written_only_if_it_reaches_its_tenant() {
    let [mut member] = Member::group();
    let (port, directory) = (Port::reserve(), tempfile::tempdir().unwrap());
    let url = port.url().replace("http", "https");
    let run_in = |name: &str, line: &str| {
        let mut command = program(name);
        run(command.current_dir(&directory).args(line.split(' ')))
    };
    run_in("quorate", "util certificates pki m=127.0.0.1").success();
    let pki = directory.path().join("pki").display().to_string();
    let flags = [
        format!("--listen-client-urls={},{url}", member.url()),
        format!("--advertise-client-urls={url}"),
        format!("--cert-file={pki}/m/etc/quorate/member.crt"),
        format!("--key-file={pki}/m/etc/quorate/member.key"),
        format!("--trusted-ca-file={pki}/ca.crt"),
    ];
    let flags = flags.each_ref().map(String::as_str);
    let issue = format!("--endpoints={} tenant certificate a --ca-cert=pki/ca.crt", member.url());
    let issue = format!("{issue} --dial-timeout=60s");
    member.start(&flags[..4]);
    member.wait_ready();
    ctl(&member, "tenant create a").success();
    let text = run_in("quoratectl", &issue).failure();
    assert!(text.contains("ignores the certificate"), "{text}");
    assert!(!directory.path().join("a.key").exists());

    member.kill();
    member.start(&flags);
    member.wait_ready();
    let text = run_in("quoratectl", &issue).success();
    assert!(text.contains("--etcd-keyfile") && !text.contains("could not test"), "{text}");
    let text = run_in("quoratectl", "--cert=a.crt --key=a.key get k --from-backup=b").failure();
    assert!(text.contains("cannot select a tenant in a backup"), "{text}");
}

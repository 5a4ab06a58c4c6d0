//! `quoratectl doctor`, and the help and demo of `quorate`.

use quorate_testkit::{Member, Port, Process, cluster, http, program, run, wait_for, wait_until};

#[test]
fn an_unreachable_advertised_url_is_not_a_missing_leader() {
    let (closed, [other]) = (Port::reserve(), cluster(&[]));
    for url in [closed.url(), other.url()] {
        let [member] = cluster(&[&format!("--advertise-client-urls={url}")]);
        member.put("a", "b");
        let text = member.ctl(&["doctor"]).failure();
        assert!(text.contains("m0 is running but unreachable"), "{text}");
        assert!(!text.contains("no leader") && !text.contains("rescue"));
        member.ctl(&["upgrade", "check"]).success();
    }
}

#[test]
fn upgrade_check_refuses_an_unknown_version() {
    let [member] = cluster(&[]);
    member.put("a", "b");
    let text = member.ctl(&["upgrade", "check", "0.0.1"]).failure();
    assert!(text.contains("known versions are"), "{text}");
    let text = member.ctl(&["upgrade", "check"]).success();
    assert!(text.contains("all members run"), "{text}");
}

#[test]
fn doctor_reports_an_open_cluster_without_a_backup() {
    let [mut member] = Member::group();
    let listen = format!("--listen-client-urls=http://0.0.0.0:{}", member.client.number);
    member.start(&[&listen, "--bcrypt-cost=4"]);
    member.wait_ready();
    let text = member.ctl(&["doctor"]).failure();
    assert!(text.contains("security: the cluster is open to the network"));
    assert!(text.contains("backups: there is no backup"), "{text}");

    member.ctl(&["user", "add", "root:r"]).success();
    member.ctl(&["auth", "enable"]).success();
    let text = member.ctl(&["--user=root:r", "doctor", "--skip=backups"]).text;
    assert!(!text.contains("security") && !text.contains("backup"), "{text}");
}

#[test]
fn guests_of_the_v2_api_leave_a_cluster_open() {
    let [mut member] = Member::group();
    let port = member.client.number;
    let listen = format!("--listen-client-urls=http://0.0.0.0:{port}");
    member.start(&[&listen, "--bcrypt-cost=4"]);
    member.wait_ready();
    member.ctl(&["user", "add", "root:r"]).success();
    member.ctl(&["user", "add", "ann:a"]).success();
    member.v2("PUT", "auth/enable", "").text();
    let doctor = |user| member.ctl(&[user, "doctor", "--dial-timeout=60s"]).text;
    let text = doctor("--user=root:r");
    assert!(text.contains("gets the guest role"), "{text}");
    let text = doctor("--user=ann:a");
    assert!(text.contains("permission denied. This command needs the root role"), "{text}");

    let revoke = "--user=root:r role revoke-permission guest / --prefix";
    member.ctl(&revoke.split(' ').collect::<Vec<_>>()).success();
    let text = doctor("--user=root:r");
    assert!(text.contains("no backup") && !text.contains("security"), "{text}");
}

/// TLS-3
#[test]
fn an_expired_authority_is_refused_and_reported() {
    let [mut member] = Member::group();
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    authority.distinguished_name.push(rcgen::DnType::CommonName, "ca");
    let [authority_key, key] = [(); 2].map(|()| rcgen::KeyPair::generate().unwrap());
    let valid = authority.self_signed(&authority_key).unwrap().pem();
    authority.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let expired = authority.self_signed(&authority_key).unwrap().pem();
    let issuer = rcgen::Issuer::new(authority, authority_key);
    let server_params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let [cert, key, valid, expired] = [
        ("cert", server_params.signed_by(&key, &issuer).unwrap().pem()),
        ("key", key.serialize_pem()),
        ("valid", valid),
        ("expired", expired),
    ]
    .map(|(name, text)| {
        std::fs::write(member.path(name), text).unwrap();
        member.path(name).display().to_string()
    });
    let port = Port::reserve();
    let url = port.url().replace("http", "https");
    member.start(&[
        &format!("--listen-client-urls={},{url}", member.url()),
        &format!("--cert-file={cert}"),
        &format!("--key-file={key}"),
        &format!("--trusted-ca-file={expired}"),
    ]);
    member.wait_ready();
    let get = |cacert: &str| {
        let mut command = program("quoratectl");
        command.args(["get", "a", "--endpoints", &url, "--cacert", cacert]);
        run(command.args(["--cert", &cert, "--key", &key]))
    };
    let text = get(&expired).failure();
    assert!(text.contains("the CA certificate has expired"), "{text}");
    get(&valid).failure();
    member.process().wait_for_log("the CA certificate has expired");

    let text = member.ctl(&["doctor", "--cacert", &expired]).failure();
    assert!(text.contains("(--trusted-ca-file) has expired"), "{text}");
    assert!(text.contains("(--cacert) has expired"), "{text}");
    let metric = "quorate_certificate_expiry_timestamp_seconds{flag=\"trusted-ca-file\"}";
    assert_eq!(member.metric(metric), Some(978_307_200.0));

    std::fs::copy(&valid, &expired).unwrap();
    get(&valid).success();
}

#[test]
fn the_help_lists_all_commands() {
    let help = run(program("quorate").arg("--help")).success();
    let util = ["verify", "snapshot status", "move-aside", "import", "export"];
    for command in util.iter().chain(&["certificates", "completion"]) {
        assert!(help.contains(&format!("quorate util {command} ")), "{command}");
    }
}

#[test]
fn the_demo_passes_flags_to_its_members_and_has_a_writable_console() {
    let directory = tempfile::tempdir().unwrap();
    let start = |flags: &[&str]| {
        let mut command = program("quorate");
        Process::spawn(command.arg("demo").args(flags).env("TMPDIR", directory.path()))
    };
    let mut demo = start(&["--quota-backend-bytes", "12345678"]);
    let port = wait_for("the console's URL", || {
        let log = demo.log();
        log.split_once("/ui/")?.0.rsplit_once(':')?.1.parse().ok()
    });
    let get = |path| http::open(port, "GET", path, &[], b"").map(|response| response.text());
    wait_until("a writable console", || {
        get("/ui/").is_ok_and(|page| page.contains(r#"data-access="write""#))
    });
    assert!(get("/metrics").unwrap().contains("quota_backend_bytes 12345678"));
    wait_until("a wiped member", || {
        let is_wiped = demo.log().split(": leader").skip(1).any(|later| later.contains(": empty"));
        if !is_wiped
            && demo.log().lines().last().is_some_and(|line| line.matches(": follower").count() == 2)
        {
            demo.write("w");
        }
        is_wiped
    });
    demo.write("q");
    demo.wait().success();

    let text = start(&["--peer-trusted-ca-file=/no/such"]).wait().failure();
    assert!(text.contains("/no/such"), "{text}");
}

#[test]
fn the_demo_has_sample_data_for_every_page_of_the_console() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = program("quorate");
    command.arg("demo").env("TMPDIR", directory.path()).env("PATH", "");
    let mut demo = Process::spawn(&mut command);
    let address = wait_for("the console's URL", || {
        let log = demo.log();
        Some(log.split_once("/ui/")?.0.rsplit_once(' ')?.1.to_owned())
    });
    // No client is installed, so the demo provides one.
    let client = wait_for("the client's path", || {
        let log = demo.log();
        let line = log.lines().find(|line| line.contains(" history /registry/"))?;
        Some(line.split_once(" --endpoints")?.0.trim().to_owned())
    });
    let ctl = |line: &str| {
        let mut command = std::process::Command::new(&client);
        run(command.args(["--endpoints", &address]).args(line.split(' '))).text
    };
    for (line, text) in [
        ("history /registry/deployments/shop/web", "web:4.1.0 → "),
        ("history /registry/leases/shop/web-leader", "spec.renewTime"),
        ("history /registry/configmaps/shop/prices", ", deleted"),
        ("get /registry/secrets/ --prefix --decode", "user: (hidden)"),
        ("get /locks/billing/ --prefix", "10.0.0.12"),
        ("lease list", "found 3 leases"),
        ("reboot-lock status", "node-3"),
        ("user get checkout", "config-reader"),
        ("backup status", "quorate-demo-"),
    ] {
        wait_until(line, || ctl(line).contains(text));
    }
    let objects = ctl("get /registry/ --prefix --decode --show-managed-fields");
    assert_eq!(objects.matches("\n  managedFields:").count(), 5, "{objects}");
    // A field with a wrong number or type is shown by its number.
    assert!(!objects.contains('#'), "{objects}");
    demo.write("q");
    demo.wait().success();
}

/// DEMO-1
#[test]
fn the_demo_keeps_its_first_port_through_a_kill_and_an_undo() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = program("quorate");
    let mut demo = Process::spawn(command.arg("demo").env("TMPDIR", directory.path()));
    demo.wait_for_log(": leader");
    let log = demo.log();
    let first_status = log.split_once("q: quit").unwrap().1.trim_start();
    assert!(first_status.starts_with("starting\nm1: "), "{log}");
    let all = log.split_once("Clients:").unwrap().1.split_whitespace().next().unwrap();
    let first = all.split(',').next().unwrap();
    let ctl = |endpoints, line: &str| {
        run(program("quoratectl").args(["--endpoints", endpoints]).args(line.split(' '))).text
    };
    let has_motd = || ctl(first, "get /config/motd").contains("Welcome");
    wait_until("the sample data", has_motd);

    // Its priority keeps m1 from leading by chance.
    wait_until("m1 as the leader", || {
        let members = ctl(all, "member list");
        let id = members.lines().find_map(|line| line.split_once(", started, m1,"));
        id.is_some_and(|(id, _)| ctl(all, &format!("move-leader {id}")).contains("transferred"))
    });
    demo.write("k");
    demo.wait_for_log("writes paused for ");
    wait_until("a read at the first port", has_motd);

    demo.write("u");
    demo.wait_for_log("1 key to restore");
    demo.wait_for_log("done at revision ");
    assert!(has_motd() && ctl(first, "history /config/motd").contains(", deleted"));
    demo.write("q");
    demo.wait().success();
}

/// Servers that ran before they were configured are healthy clusters of one.
#[test]
fn endpoints_of_different_clusters_are_reported() {
    let ([one], [other]) = (cluster(&[]), cluster(&[]));
    let endpoints = format!("--endpoints={},{}", one.url(), other.url());
    for command in ["endpoint health", "endpoint status", "doctor", "status"] {
        let text = run(program("quoratectl").arg(&endpoints).args(command.split(' '))).failure();
        assert!(text.contains("belong to 2 different clusters"), "{command}: {text}");
    }
}

#[test]
fn migrate_reports_a_failed_connection_before_its_request_times_out() {
    let source = Port::reserve();
    let target = Port::reserve();
    let mut command = program("quorate");
    command.args(["migrate", "--from", &source.url(), "--to", &target.url(), "--without-v2"]);
    let migration = Process::spawn(command.args(["--cut-over", "--stall-timeout=1h"]));
    migration.wait_for_log(&format!("cannot connect to {}", source.url()));
}

#[test]
fn two_demos_that_start_at_once_use_different_ports() {
    let directory = tempfile::tempdir().unwrap();
    let start = || Process::spawn(program("quorate").arg("demo").env("TMPDIR", directory.path()));
    let mut demos = [start(), start()];
    let urls = demos.each_ref().map(|demo| {
        wait_for("the clients' URLs", || {
            Some(demo.log().split_once("Clients:")?.1.split_once('\n')?.0.trim().to_owned())
        })
    });
    let is_shared = |url| urls[1].split(',').any(|other| other == url);
    assert!(!urls[0].split(',').any(is_shared), "{urls:?}");
    demos.iter().for_each(|demo| demo.wait_for_log(": leader"));
    for demo in &mut demos {
        demo.write("q");
        demo.wait().success();
    }
}

//! What the console shows, as Debian's Chromium renders it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use quorate_programs::needs::{CHROMIUM, needs};
use quorate_testkit::{Member, cluster, http, run, wait_for};
use serde_json::json;

/// Renders a page of the console until it contains `text`.
fn page_with(port: u16, page: &str, text: &str) -> String {
    let [chromium] = needs([CHROMIUM]);
    wait_for(text, || {
        let profile = quorate_testkit::scratch();
        let mut chromium = Command::new(&chromium);
        chromium
            .args(["--headless", "--no-sandbox", "--disable-gpu", "--no-proxy-server"])
            .args(["--no-first-run", "--disable-background-networking"])
            .args(["--disable-component-update", "--virtual-time-budget=3000", "--dump-dom"])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg(format!("http://127.0.0.1:{port}/ui/#/{page}"));
        Some(run(&mut chromium).text).filter(|html| html.contains(text))
    })
}

/// Returns the port of a proxy that adds a token to all requests, as the console does after a
/// login.
fn logged_in(member: &Member, token: String) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (proxy_address, port) = (listener.local_addr().expect("bound"), member.client.number);
    let forward = move |mut stream: TcpStream| {
        let (mut reader, mut head) = (BufReader::new(&stream), String::new());
        while reader.read_line(&mut head).ok()? > 2 {}
        let headers = head.lines().filter_map(|line| line.split_once(": "));
        let (length, mut headers): (Vec<_>, Vec<_>) =
            headers.partition(|(name, _)| *name == "Content-Length");
        let mut body = vec![0; length.first().map_or(Ok(0), |(_, text)| text.parse()).ok()?];
        reader.read_exact(&mut body).ok()?;
        headers.retain(|(name, _)| *name != "Connection");
        headers.push(("Authorization", &token));
        let mut words = head.split(' ');
        let response = http::open(port, words.next()?, words.next()?, &headers, &body).ok()?;
        let text = response.head.clone() + &response.text();
        stream.write_all(text.as_bytes()).ok()
    };
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let forward = forward.clone();
            std::thread::spawn(move || forward(stream));
        }
    });
    proxy_address.port()
}

#[test]
fn the_periods_of_a_backup_and_its_failure_are_shown() {
    let [mut member] = Member::group();
    let backup = member.path("backup");
    member.start(&[&format!("--backup-to={}", backup.display())]);
    member.wait_ready();
    page_with(member.client.number, "backup", "Last successful upload");
    page_with(member.client.number, "backup", "data-name=\"Revisions\">1 to 1<");
    page_with(member.client.number, "events", "added a full copy");
    std::fs::rename(&backup, member.path("moved")).unwrap();
    std::fs::write(&backup, "").unwrap();
    member.put("a", "b");
    for page in ["", "backup"] {
        page_with(member.client.number, page, " is failing on ");
    }
    page_with(member.client.number, "events", "cannot write the backup: ");
}

#[test]
fn a_non_root_user_does_not_see_a_dead_member_as_up() {
    let [member, _second, mut third] = cluster(&["--bcrypt-cost=4"]);
    for command in [["user", "add", "root:r"], ["user", "add", "ann:a"]] {
        member.ctl(&command).success();
    }
    member.ctl(&["auth", "enable"]).success();
    let login = member.call("auth/authenticate", json!({"name": "ann", "password": "a"}));
    third.kill();
    let port = logged_in(&member, login["token"].as_str().unwrap().to_owned());
    let html = page_with(port, "", "with the root role");
    for claim in ["up to date", "3 of 3 up", "is not responding"] {
        assert!(!html.contains(claim), "{claim}");
    }
}

#[test]
fn a_user_other_than_root_sees_that_an_alarm_refuses_writes() {
    let [member] = cluster(&["--bcrypt-cost=4"]);
    for command in [["user", "add", "root:r"], ["user", "add", "ann:a"]] {
        member.ctl(&command).success();
    }
    member.ctl(&["auth", "enable"]).success();
    let token = |name: &str| {
        let login = json!({"name": name, "password": &name[..1]});
        member.call("auth/authenticate", login)["token"].as_str().unwrap().to_owned()
    };
    let (root, ann) = (token("root"), token("ann"));
    let alarm = r#"{"action": "ACTIVATE", "memberID": "1", "alarm": "NOSPACE"}"#;
    let headers = [("Authorization", &root[..])];
    member.http("POST", "/v3/maintenance/alarm", &headers, alarm).text();
    let html = page_with(logged_in(&member, ann), "", "Writes are blocked: the NOSPACE alarm");
    assert!(!html.contains("0 of 1"));
}

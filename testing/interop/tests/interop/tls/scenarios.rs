//! The scenarios with their expected results.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::clients::{curl, curl_refused, openssl, try_curl};
use super::{Bench, Secured};
use quorate_testkit::certificates::{Authority, Identity};
use quorate_testkit::{Process, http, os, try_wait_for};

const HOST: &[&str] = &["127.0.0.1"];

/// Flags for the same certificate on both ports.
pub(super) fn server_flags(server: &Identity) -> Vec<String> {
    [server.flags(""), server.flags("peer-")].concat()
}

pub(super) fn trusting(mut flags: Vec<String>, authority: &Authority) -> Vec<String> {
    flags.push(format!("--trusted-ca-file={}", authority.file.display()));
    flags
}

fn text(path: &std::path::Path) -> Result<&str> {
    path.to_str().context("a path in UTF-8")
}

pub(super) fn served(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let other = Authority::new(bench.dir, "other")?;
    let server = bench.start(&server_flags(&ours.server()?));
    let ca = text(&ours.file)?;
    let url = |path: &str| server.url(path);
    let version = ["--http2", "-w", "%{http_version}"];
    let h2 = curl(&[&version, &["--cacert", ca, &url("/version")][..]].concat())?;
    ensure!(h2.contains("etcdserver") && h2.ends_with('2'), "{h2}");
    let v2 = &url("/v2/keys/over");
    let put = curl(&["--http1.1", "--cacert", ca, v2, "-XPUT", "-dvalue=tls"])?;
    ensure!(put.contains("\"action\":\"set\""), "{put}");
    let body = r#"{"key":"anNvbg==","value":"dGxz"}"#;
    let put = curl(&["--cacert", ca, &url("/v3/kv/put"), "-d", body])?;
    ensure!(put.contains("revision"), "{put}");
    let etcdctl = server.etcdctl(&ours.file, None);
    etcdctl.gets(&["put", "grpc", "tls"], "OK")?;
    etcdctl.gets(&["get", "json"], "json\ntls")?;
    let metrics = curl(&["--cacert", ca, &url("/metrics")])?;
    ensure!(metrics.contains("etcd_server_has_leader 1"), "{metrics}");
    let peers = format!("https://127.0.0.1:{}/version", server.member.peer.number);
    ensure!(curl(&["--http1.1", "--cacert", ca, &peers])?.contains("etcdserver"));
    // Without ALPN, and with TLS 1.2, the oldest supported version.
    let request = "GET /version HTTP/1.0\r\nHost: a\r\n\r\n";
    let response = openssl(server.member.client.number, &["-tls1_2", "-CAfile", ca], request)?;
    let is_old = response.contains("etcdcluster") && response.contains("TLSv1.2");
    ensure!(is_old, "{response}");

    let error = curl_refused(&["--cacert", text(&other.file)?, &url("/version")])?;
    ensure!(error.contains("certificate"), "{error}");
    server.etcdctl(&other.file, None).is_refused()?;
    large_values(&server, ca)
}

pub(super) fn half_handshakes(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    os::raise_open_files_limit()?;
    let server = bench.start(&server_flags(&ours.server()?));
    for (port, connections) in
        [(server.member.client.number, 6_000), (server.member.peer.number, 700)]
    {
        let mut halves = Vec::new();
        for _ in 0..connections {
            let mut half = TcpStream::connect(("127.0.0.1", port))?;
            half.write_all(&[0x16, 3, 1, 2, 0, 1])?;
            halves.push(half);
        }
        let url = format!("https://127.0.0.1:{port}/version");
        let response = curl(&["--cacert", text(&ours.file)?, &url])?;
        ensure!(response.contains("etcdserver"), "{response}");
    }
    Ok(())
}

/// Values larger than TLS buffers, in both directions.
fn large_values(server: &Secured, ca: &str) -> Result<()> {
    let url = server.url("/v2/keys/large");
    let value = "0123456789abcdef".repeat(60_000);
    let file = server.member.path("value");
    fs::write(&file, &value)?;
    let sent = format!("value@{}", text(&file)?);
    for version in ["--http1.1", "--http2"] {
        let form = ["-XPUT", "--data-urlencode", &sent];
        let put = curl(&[&[version, "--cacert", ca, &url], &form[..]].concat())?;
        ensure!(put.contains(&value));
        ensure!(curl(&[version, "--cacert", ca, &url])?.contains(&value));
    }
    Ok(())
}

pub(super) fn client_certificates(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let other = Authority::new(bench.dir, "other")?;
    // The client port does not check the client's address.
    let friend = ours.sign("friend", "friend", &["10.9.8.7", "elsewhere.example"])?;
    let untrusted = other.sign("untrusted", "untrusted", HOST)?;
    let server_identity = ours.server()?;
    let mut flags = trusting(server_flags(&server_identity), ours);
    flags.push("--client-cert-auth".to_owned());
    let server = bench.start(&flags);
    let ca = &ours.file;
    server.etcdctl(ca, Some(&friend)).writes()?;
    server.etcdctl(ca, Some(&untrusted)).is_refused()?;
    server.etcdctl(ca, None).is_refused()?;
    let url = server.url("/v2/keys/");
    curl_refused(&["--cacert", text(ca)?, &url])?;
    let identity = ["--cert", text(&friend.cert)?, "--key", text(&friend.key)?];
    let all = [&["--cacert", text(ca)?, &url], &identity[..]].concat();
    ensure!(curl(&all)?.contains("\"action\":\"get\""));
    server.etcdctl(ca, Some(&friend)).reads()
}

pub(super) fn allowed_names(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let server_identity = ours.server()?;
    let mut flags = trusting(server_flags(&server_identity), ours);
    flags.push("--client-cert-allowed-hostname=db.corp.example".to_owned());
    flags.push(format!("--peer-trusted-ca-file={}", ours.file.display()));
    flags.push("--peer-cert-allowed-cn=server".to_owned());
    let server = bench.start(&flags);
    let ca = text(&ours.file)?;
    let named = ours.sign("named", "x", &["db.corp.example"])?;
    let wild = ours.sign("wild", "x", &["*.corp.example"])?;
    let misnamed = ours.sign("misnamed", "db.corp.example", &["web.corp.example"])?;
    for good in [&named, &wild] {
        server.etcdctl(&ours.file, Some(good)).writes()?;
    }
    server.etcdctl(&ours.file, Some(&misnamed)).is_refused()?;

    // The peer port checks the name and the client's address.
    let url = format!("https://127.0.0.1:{}/version", server.member.peer.number);
    let check_access = |identity: &Identity, is_served: bool| {
        let (cert, key) = (text(&identity.cert)?, text(&identity.key)?);
        let client_flags = ["--cert", cert, "--key", key];
        let all = [&["--http1.1", "--cacert", ca, &url], &client_flags[..]].concat();
        try_curl(&all, is_served)
    };
    check_access(&server_identity, true)?;
    check_access(&ours.sign("unnamed", "server", &[])?, true)?;
    check_access(&ours.sign("false", "web", HOST)?, false)?;
    check_access(&ours.sign("away", "server", &["10.9.8.7"])?, false)?;
    let home = ours.sign("home", "server", &["10.9.8.7", "localhost"])?;
    check_access(&home, true).map(drop)
}

pub(super) fn own_certificate(bench: &Bench<'_>, _: &Authority) -> Result<()> {
    let flags = ["--auto-tls", "--peer-auto-tls"].map(str::to_owned);
    let mut server = bench.start(&flags);
    let fixtures = server.member.data_dir().join("fixtures");
    let read = || {
        let files = ["client/cert", "client/key", "peer/cert", "peer/key"].into_iter();
        let all = files.map(|name| fs::read(fixtures.join(name).with_extension("pem")));
        all.collect::<Result<Vec<_>, _>>()
    };
    let first = read()?;
    let cert = fixtures.join("client/cert.pem");
    server.etcdctl(&cert, None).writes()?;
    for port in [server.member.client.number, server.member.peer.number] {
        let url = format!("https://127.0.0.1:{port}/version");
        ensure!(curl(&["--http1.1", "-k", &url])?.contains("etcdserver"));
    }
    server.member.restart();
    let server = server.ready();
    ensure!(read()? == first, "the certificates were made again");
    server.etcdctl(&cert, None).reads()
}

pub(super) fn files_change(bench: &Bench<'_>, old: &Authority) -> Result<()> {
    let new = Authority::new(bench.dir, "new")?;
    let both = bench.dir.join("both.pem");
    fs::copy(&old.file, &both)?;
    let server_identity = old.sign("server", "first", HOST)?;
    let mut flags = server_flags(&server_identity);
    flags.push(format!("--trusted-ca-file={}", both.display()));
    let server = bench.start(&flags);
    let friend = old.sign("friend", "friend", HOST)?;
    let successor = new.sign("successor", "successor", HOST)?;
    server.etcdctl(&old.file, Some(&successor)).is_refused()?;

    let mut watch = server.etcdctl(&old.file, Some(&friend)).command("10s");
    let watch = Process::spawn(watch.args(["watch", "a"]));
    try_wait_for("watcher", Duration::from_secs(20), || {
        let watchers = http::metric(server.metrics.number, "etcd_debugging_mvcc_watcher_total")?;
        Ok((watchers == 1.0).then_some(()))
    })?;

    // Replace the clients' authority and the server's certificate.
    new.sign("server", "second", HOST)?;
    fs::write(&both, &new.pem)?;
    server.etcdctl(&new.file, Some(&friend)).is_refused()?;
    let (identity, trusted) = (&successor, &new.file);
    server.etcdctl(trusted, Some(identity)).writes()?;
    watch.wait_for_log("PUT\na\nb\n");
    server.etcdctl(&old.file, Some(identity)).is_refused()?;

    // Invalid files are logged, and change nothing.
    fs::write(&server_identity.cert, "nonsense")?;
    fs::write(&both, "nonsense")?;
    server.etcdctl(trusted, Some(identity)).gets(&["put", "a", "c"], "OK")?;
    watch.wait_for_log("PUT\na\nb\nPUT\na\nc\n");
    ensure!(watch.log().starts_with("PUT\na\nb\n"), "{}", watch.log());
    let log = server.member.log_tail();
    for file in [&server_identity.cert, &both] {
        ensure!(log.contains(text(file)?), "{file:?} is not in {log}");
    }
    Ok(())
}

pub(super) fn revoked(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let server_identity = ours.server()?;
    let [good, bad] = ["good", "bad"].map(|name| ours.sign(name, name, HOST));
    let identities = [good?, bad?];
    let mut flags = trusting(server_flags(&server_identity), ours);
    let list = ours.revoke(&identities[1])?;
    flags.push(format!("--client-crl-file={}", list.display()));
    let server = bench.start(&flags);
    let [good, bad] =
        identities.each_ref().map(|identity| server.etcdctl(&ours.file, Some(identity)));
    good.writes()?;
    bad.is_refused()?;
    ours.revoke(&identities[0])?;
    good.is_refused()?;
    bad.writes()
}

pub(super) fn versions(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let server_identity = ours.server()?;
    // Required by Go for HTTP/2.
    let suite = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    let mut flags = server_flags(&server_identity);
    flags.push(format!("--cipher-suites={suite}"));
    let mut server = bench.start(&flags);
    let response =
        openssl(server.member.client.number, &["-tls1_2"], "GET /version HTTP/1.0\r\n\r\n")?;
    let is_chosen = response.contains("Cipher is ECDHE-ECDSA-AES128-GCM-SHA256");
    ensure!(is_chosen, "{response}");
    let other = ["-tls1_2", "-cipher", "ECDHE-ECDSA-AES256-GCM-SHA384"];
    let response = openssl(server.member.client.number, &other, "")?;
    ensure!(response.contains("handshake failure"), "{response}");
    server.member.kill();
    for (flag, old, new) in
        [("min-version=TLS1.3", false, true), ("max-version=TLS1.2", true, false)]
    {
        let mut flags = server_flags(&server_identity);
        flags.push(format!("--tls-{flag}"));
        let server = bench.start(&flags);
        let url = server.url("/version");
        let old_one = ["-k", "--tls-max", "1.2", &url];
        let new_one = ["-k", "--tlsv1.3", "--http1.1", &url];
        for (arguments, is_served) in [(old_one, old), (new_one, new)] {
            try_curl(&arguments, is_served)?;
        }
        ensure!(server.connections("failed")? == 1.0);
    }
    Ok(())
}

pub(super) fn members(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let mut each = Vec::new();
    for name in ["m0", "m1", "m2"] {
        let mut flags = server_flags(&ours.sign(name, name, HOST)?);
        flags.push(format!("--peer-trusted-ca-file={}", ours.file.display()));
        flags.push("--peer-client-cert-auth".to_owned());
        flags.push("--peer-cert-allowed-cn=m0,m1,m2".to_owned());
        each.push(flags);
    }
    let each: Vec<_> = each.iter().map(Vec::as_slice).collect();
    let members = bench.start_cluster(&each);
    members[0].etcdctl(&ours.file, None).writes()?;
    for member in &members {
        member.etcdctl(&ours.file, None).reads()?;
    }
    drop(members);

    // Members with self-signed certificates.
    let server_identity = ours.server()?;
    let flags = [server_identity.flags(""), vec!["--peer-auto-tls".to_owned()]].concat();
    let members = bench.start_cluster(&[&flags, &flags]);
    members[0].etcdctl(&ours.file, None).writes()?;
    members[1].etcdctl(&ours.file, None).reads()
}

pub(super) fn wrong_port(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let server = bench.start(&server_flags(&ours.server()?));
    for port in [server.member.client.number, server.member.peer.number] {
        let url = format!("http://127.0.0.1:{port}/version");
        let response = curl(&["-w", "%{http_code}", &url])?;
        let sentence = "Client sent an HTTP request to an HTTPS server.\n400";
        ensure!(response == sentence, "{response}");
    }
    // The server updates the metric asynchronously.
    try_wait_for("count of both", Duration::from_secs(10), || {
        Ok((server.connections("not_tls")? == 2.0).then_some(()))
    })?;
    let url = format!("https://127.0.0.1:{}/metrics", server.metrics.number);
    curl_refused(&["-k", &url])?;
    ensure!(server.connections("unexpected")? == 1.0);
    let log = server.member.log_tail();
    for sentence in [
        "rejected connection on client endpoint",
        "rejected connection on peer endpoint",
        "TLS handshake on an http:// URL",
    ] {
        ensure!(log.contains(sentence), "{log}");
    }
    Ok(())
}

pub(super) fn both_schemes(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let mut flags = server_flags(&ours.server()?);
    let server = bench.server("default");
    let host = format!("127.0.0.1:{}", server.member.client.number);
    flags.push(format!("--listen-client-urls=http://{host},https://{host}"));
    let server = server.spawn(&flags).ready();
    let secret = format!("https://{host}/v2/keys/one");
    let trusted = ours.file.display().to_string();
    curl(&["--cacert", &trusted, "-XPUT", "-dvalue=both", &secret])?;
    let response = curl(&[&format!("http://{host}/v2/keys/one")])?;
    ensure!(response.contains("both"), "{response}");
    server.etcdctl(&ours.file, None).gets(&["get", "/one"], "")
}

pub(super) fn refused(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let [one, two] = ["one", "two"].map(|name| ours.sign(name, name, HOST));
    let (one, two) = (one?, two?);
    let mixed = Identity { cert: one.cert.clone(), ..two };
    let missing = Identity { cert: bench.dir.join("missing.crt"), ..one.clone() };
    let mut no_authority = server_flags(&one);
    let authority = bench.dir.join("ca");
    no_authority.push(format!("--trusted-ca-file={}", authority.display()));
    for (flags, sentence) in [
        (one.flags("peer-"), "must be provided for client url"),
        (server_flags(&mixed), "private key does not match public key"),
        (server_flags(&missing), "missing.crt: no such file or directory"),
        (no_authority, "ca: no such file or directory"),
    ] {
        let mut server = bench.server("default").spawn(&flags);
        let log = server.member.process().wait().failure();
        ensure!(log.contains(sentence), "{sentence}: {log}");
        ensure!(!server.member.data_dir().exists(), "a data directory was created");
    }
    Ok(())
}

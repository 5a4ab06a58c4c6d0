//! Requests that web pages and proxies cause.

use quorate_testkit::{Member, Port, http};

const FORM: (&str, &str) = ("Content-Type", "application/x-www-form-urlencoded");

/// Starts a member that also listens on all addresses, at the returned port.
fn member_with_public_port() -> (Member, Port) {
    let ([mut member], public) = (Member::group(), Port::reserve());
    let urls = format!("http://0.0.0.0:{},{}", public.number, member.url());
    member.start(&[&format!("--listen-client-urls={urls}")]);
    member.wait_ready();
    (member, public)
}

fn status(port: &Port, line: &str, headers: &[(&str, &str)]) -> u16 {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let body = if path.contains("/v3") { r#"{"key":"YQ=="}"# } else { "" };
    let headers = [headers, &[FORM]].concat();
    let response = http::open(port.number, method, path, &headers, body.as_bytes());
    response.expect("a response").status
}

/// ORIGIN-1
#[test]
fn each_listener_checks_hosts_and_no_foreign_page_changes_anything() {
    let (member, public) = member_with_public_port();
    let host = ("Host", "other.example");
    assert_eq!(status(&member.client, "PUT /v2/keys/a", &[host]), 421);
    assert_eq!(status(&public, "PUT /v2/keys/a", &[host]), 201);

    let revision = member.revision();
    let rebound = [host, ("Origin", "http://other.example")];
    for headers in [
        &rebound[..],
        &[host, ("Referer", "http://other.example/page")],
        &[("Origin", "http://page.example")],
        &[("Referer", "http://page.example/")],
        &[("Sec-Fetch-Site", "same-site")],
    ] {
        for line in ["POST /v2/keys/b", "POST /v3/kv/put", "POST /v3beta/kv/%70ut", "POST /new"] {
            assert_eq!(status(&public, line, headers), 403, "{line} {headers:?}");
        }
    }
    // An image on a page: to an `http` URL, browsers send neither `Origin` nor `Sec-Fetch-Site`.
    for header in [("User-Agent", "Mozilla/5.0"), ("Accept-Language", "")] {
        assert_eq!(status(&public, "GET /new", &[header]), 403, "{header:?}");
    }
    assert_eq!(status(&member.peer, "GET /quorate/2/late", &[]), 405);
    assert_eq!(member.revision(), revision);

    assert_eq!(status(&public, "POST /v3/kv/range", &rebound), 200);
    assert_eq!(status(&public, "POST /ui/v3/maintenance/snapshot", &rebound), 403);
    let same_origin = [("Host", "10.0.0.1:2379"), ("Origin", "http://10.0.0.1:2379")];
    assert_eq!(status(&public, "POST /v3/kv/put", &same_origin), 200);
    assert_eq!(status(&public, "GET /new", &[("User-Agent", "curl/8")]), 200);
}

/// CONSOLE-4
#[test]
fn the_default_console_refuses_forwarded_requests() {
    let (member, _public) = member_with_public_port();
    for line in ["GET /ui/", "POST /ui/v3/maintenance/snapshot"] {
        assert_eq!(status(&member.client, line, &[]), 200);
        for header in [("X-Forwarded-For", "203.0.113.9"), ("Connection", "close")] {
            assert_eq!(status(&member.client, line, &[header]), 403, "{header:?}");
        }
    }
}

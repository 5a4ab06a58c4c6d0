//! Tests the load generator against a member: its counts must be correct.

use std::time::Duration;

use prost::Message;
use quorate_load::{DIGITS, Generator, Keys, Pace, Spread, TIME, Template, Until, Work};
use quorate_testkit::{cluster, grpc};

const TEN: Spread = Spread { connections: 5, clients: 2 };
const TEN_CONNECTIONS: Spread = Spread { connections: 10, clients: 1 };

/// Starts a member, and calls `test` with its client port and its revision.
fn with_member(test: impl FnOnce(u16, &dyn Fn() -> i64)) {
    let [mut member] = cluster(&[]);
    test(member.client.number, &|| member.revision());
    member.stop().success();
}

fn put(value: &str) -> Template {
    let message = grpc::put(format!("/load/{DIGITS}"), value);
    Template::grpc("/etcdserverpb.KV/Put", &message.encode_to_vec(), 2)
}

fn range(min_response_bytes: usize) -> Template {
    let message = grpc::range(format!("/load/{DIGITS}"));
    Template::grpc("/etcdserverpb.KV/Range", &message.encode_to_vec(), min_response_bytes)
}

#[test]
fn each_counted_put_creates_one_revision() {
    with_member(|port, revision| {
        let put = put("~~~~~~~~~~~~~~~~");
        let mut generator = Generator::connect(port, TEN, &put).expect("it listens");
        let before = revision();
        let work = Work::closed(put, Keys::Any(100), Until::Elapsed(Duration::from_secs(1)));
        let report = generator.run(&work).expect("a good connection");
        assert_eq!((report.failed, report.failure), (0, None));
        assert!(report.done > 0 && report.latencies.count() == report.done);
        assert_eq!(revision() - before, i64::try_from(report.done).expect("few"));
    });
}

#[test]
fn each_key_is_written_once_and_then_found() {
    with_member(|port, _| {
        let work = |template, count| Work {
            templates: vec![(1, template)],
            keys: Keys::Each((0..300).collect()),
            pace: Pace::Closed,
            until: Until::Count(count),
        };
        let mut generator = Generator::connect(port, TEN, &put("v")).expect("it listens");
        assert_eq!(generator.run(&work(put("v"), 299)).expect("answers").done, 299);
        // A key with its value and revisions. An empty response is only a header.
        let report = generator.run(&work(range(45), 300)).expect("answers");
        assert_eq!((report.done, report.failed), (299, 1), "{:?}", report.failure);
    });
}

#[test]
fn refused_requests_are_counted() {
    with_member(|port, revision| {
        let work = |template| Work {
            templates: vec![(1, template)],
            keys: Keys::Any(10),
            pace: Pace::Open(1000),
            until: Until::Count(50),
        };
        let before = revision();
        for (template, text) in [
            (Template::grpc("/etcdserverpb.KV/Nothing", &[], 0), "status 12"),
            (Template::grpc("/etcdserverpb.KV/Put", &[], 0), "status 3"),
            (Template::http("GET", "/v2/keys/nothing", "", 0), "404"),
        ] {
            let connected = Generator::connect(port, TEN_CONNECTIONS, &template);
            let report = connected.expect("it listens").run(&work(template)).expect("answers");
            assert_eq!((report.done, report.failed), (0, 50));
            assert!(report.failure.is_some_and(|failure| failure.contains(text)), "{text}");
        }
        assert_eq!(revision(), before);
    });
}

#[test]
fn every_watcher_receives_every_put() {
    with_member(|port, _| {
        let create = grpc::watch(grpc::watcher_between("/load/", "/load0"));
        let watch = Template::grpc("/etcdserverpb.Watch/Watch", &create.encode_to_vec(), 0);
        let put = put(TIME);
        let mut generator = Generator::connect(port, TEN, &put).expect("it listens");
        generator.watch(7, &watch).expect("watches");
        let work = Work {
            templates: vec![(1, put)],
            keys: Keys::Any(5),
            pace: Pace::Open(2000),
            until: Until::Count(400),
        };
        let report = generator.run(&work).expect("answers");
        assert_eq!((report.done, report.events), (400, 2800));
        assert!(report.event_latencies.count() > 0);
        // A time from another run would be off by hours.
        assert!(report.event_latencies.max() < 60_000_000_000);
    });
}

#[test]
fn forms_are_written_over_http_1() {
    with_member(|port, revision| {
        let path = format!("/v2/keys/load/{DIGITS}");
        let put = Template::http("PUT", &path, "value=v", 0);
        let mut generator = Generator::connect(port, TEN_CONNECTIONS, &put).expect("it listens");
        let before = revision();
        let work = Work::closed(put, Keys::Any(100), Until::Elapsed(Duration::from_millis(300)));
        let report = generator.run(&work).expect("answers");
        assert_eq!(report.failed, 0);
        assert_eq!(revision() - before, i64::try_from(report.done).expect("few"));
    });
}

//! Runs the scripts of `testdata/golden/v2` and `testdata/golden/one-store`, each on a new member.
//!
//! A script consists of blocks: requests, `---`, their output, and an empty line. `UPDATE_GOLDEN=1`
//! accepts the current output. The requests:
//!
//! - `v2 METHOD PATH [by=USER:PASSWORD] [json=BODY] [NAME=VALUE ...]`: the pairs are a form for PUT
//!   and POST, otherwise a query;
//! - `v2 watch NAME PATH [accept=KIND] [last-event-id=ID] [NAME=VALUE ...]` starts a watch,
//!   `v2 next NAME` waits for its next line or event;
//! - `v3 put KEY VALUE [lease=N] [prev] [ignore_value] [ignore_lease]`, `v3 get KEY [END] [rev=N]`,
//!   `v3 del KEY [END]`, `v3 txn PUT-OR-DEL; ...`, `v3 grant ID TTL`, `v3 revoke ID`,
//!   `v3 compact REVISION`, `v3 revision`, and `v3 events FROM`, which prints the events of a v3
//!   watch on all keys.
//!
//! `\xNN` is a byte in hex.

mod bodies;
mod session;
mod v2;
mod v3;

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;

use session::Session;

use quorate_embedded::block_on;

/// Scripts that run in parallel: some only wait for a TTL.
const AT_ONCE: usize = 4;

/// TREEWATCH-1 is tested by the script `watches_end_with_their_rights`.
#[test]
fn one_store() {
    run("one-store");
}

#[test]
fn v2_alone() {
    run("v2");
}

/// A member caches passwords that were set or compared on it: with bcrypt, 10,000 requests would
/// take eight minutes of CPU time.
#[test]
fn ten_thousand_requests_of_a_user_cost_no_comparison() {
    block_on(async {
        let mut session = Session::start().await;
        for request in [
            r#"v2 PUT /v2/auth/users/root json={"user":"root","password":"pw"}"#,
            "v2 PUT /v2/auth/enable",
        ] {
            assert!(session.run(request).await.starts_with("20"), "{request}");
        }
        let get = "v2 GET /v2/keys/ by=root:pw";
        for _ in 0..100 {
            let session = &session;
            let crowd = (0..100).map(|_| v2::run_once(session, get.split_at(3).1));
            for run in futures_util::future::join_all(crowd).await {
                assert!(run.starts_with("200"), "{run}");
            }
        }
        let metrics = v2::metrics(&session).await;
        let compared =
            metrics.lines().find(|line| line.starts_with("quorate_passwords_compared_total"));
        assert_eq!(compared, Some("quorate_passwords_compared_total 0"));
        session.stop().await;
    });
}

/// Abandoned tokens expire, and their number is limited.
/// DISCOVERY-1, DISCOVERY-2.
#[test]
fn discovery_tokens_end_and_are_bounded() {
    block_on(async {
        let mut session = Session::start().await;
        let crowd = (0..1000).map(|_| v2::run_once(&session, "GET /new"));
        for run in futures_util::future::join_all(crowd).await {
            let token = run.strip_prefix("200 index - http://localhost/");
            assert_eq!(token.map(str::len), Some(32), "{run}");
        }
        let run = session.run("v2 GET /new").await;
        assert!(run.starts_with("429 "), "{run}");
        let listing = session.run("v2 GET /v2/keys/_etcd/registry").await;
        assert_eq!(listing.matches("\"ttl\":").count(), 1000, "{listing}");
        session.stop().await;
    });
}

/// Clients take a job from the end of an unsorted list, as kombu does, or from its start. No job
/// may starve while others are added and taken.
#[test]
fn no_job_of_a_queue_starves() {
    block_on(async {
        let mut session = Session::start().await;
        for (queue, takes_last) in [("last", true), ("first", false)] {
            let put = format!("v2 POST /v2/keys/{queue} value=job");
            let mut waiting = Vec::new();
            for _ in 0..5 {
                waiting.push(keys(&session.run(&put).await).remove(0));
            }
            for _ in 0..60 {
                session.run(&put).await;
                let list = format!("v2 GET /v2/keys/{queue} recursive=true");
                let mut jobs = keys(&session.run(&list).await);
                let job = if takes_last { jobs.pop() } else { Some(jobs.remove(1)) };
                let job = job.expect("a job");
                session.run(&format!("v2 DELETE /v2/keys{job}")).await;
                waiting.retain(|waits| *waits != job);
            }
            assert!(waiting.is_empty(), "{queue}: {waiting:?} were never taken");
            let sorted = format!("v2 GET /v2/keys/{queue} sorted=true");
            assert!(keys(&session.run(&sorted).await).is_sorted());
        }
        session.stop().await;
    });
}

/// The keys in a response, in order.
fn keys(run: &str) -> Vec<String> {
    let keys = run.split("\"key\":\"").skip(1);
    keys.map(|rest| rest.split('"').next().unwrap_or_default().to_owned()).collect()
}

fn run(folder: &str) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testdata/golden").join(folder);
    let entries = folder.read_dir().expect("scripts");
    let mut scripts: Vec<PathBuf> = entries.map(|entry| entry.expect("a file").path()).collect();
    scripts.sort();
    assert!(!scripts.is_empty());
    let (left, wrong) = (Mutex::new(scripts.iter()), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                while let Some(script) = next(&left) {
                    wrong.lock().expect("no panic").extend(check(script));
                }
            });
        }
    });
    let wrong = wrong.into_inner().expect("no panic");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn next<'a>(left: &Mutex<std::slice::Iter<'a, PathBuf>>) -> Option<&'a PathBuf> {
    left.lock().expect("no panic").next()
}

/// Returns the differences of a script, if any.
fn check(script: &Path) -> Option<String> {
    let expected = std::fs::read_to_string(script).expect("a script");
    let printed = block_on(replay(&expected));
    if printed == expected {
        return None;
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(script, &printed).expect("a script that can be written");
        return None;
    }
    Some(format!("{}:\n{}", script.display(), difference(&expected, &printed)))
}

fn difference(expected: &str, printed: &str) -> String {
    let (mut old, mut new) = (expected.lines(), printed.lines());
    loop {
        match (old.next(), new.next()) {
            (None, None) => return "  line ends differ".to_owned(),
            (old, new) if old != new => {
                return format!("  expected: {old:?}\n  printed:  {new:?}");
            }
            _ => {}
        }
    }
}

async fn replay(script: &str) -> String {
    let mut session = Session::start().await;
    let mut printed = String::new();
    let mut lines = script.lines().peekable();
    while let Some(first) = lines.next() {
        printed += &format!("{first}\n");
        if first.is_empty() || first.starts_with('#') {
            continue;
        }
        let mut requests = vec![first];
        for line in lines.by_ref().take_while(|line| *line != "---") {
            printed += &format!("{line}\n");
            requests.push(line);
        }
        printed += "---\n";
        for request in requests {
            printed += &session.run(request).await;
        }
        // The expected output.
        while lines.next_if(|line| !line.is_empty()).is_some() {}
    }
    session.stop().await;
    printed
}

//! Lets the tests of clients run inside a tenant, beside a hostile one.

use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use quorate_testkit::os::use_own_mounts;
use quorate_testkit::{Member, base64, http, int, run};
use serde_json::{Value, json};

/// The flag with which the members must start.
pub(crate) const DOMAIN: &str = "--tenant-domain=etcd.test";
/// The host name that selects the tenant.
pub(crate) const HOST: &str = "tested.etcd.test";
/// Time between two rounds of the hostile tenant.
const PAUSE: Duration = Duration::from_millis(20);

/// Creates the tenant, and runs `test`. For the programs that it starts, [`HOST`] is this machine.
pub(crate) fn run_inside<T: Send>(members: &[Member], test: impl FnOnce() -> T + Send) -> T {
    let first = &members[0];
    for name in ["tested", "hostile"] {
        first.ctl(&["tenant", "create", name, "--open"]).success();
    }
    let names = members.iter().map(|member| format!(" tested.{}.etcd.test", member.name));
    let hosts = format!("127.0.0.1 localhost {HOST}{}\n", names.collect::<String>());
    let file = first.path("hosts");
    std::fs::write(&file, hosts).expect("a scratch directory");
    let (port, (is_running, has_ended)) = (first.client.number, mpsc::channel::<()>());
    let result = std::thread::scope(|scope| {
        let hostile = scope.spawn(move || {
            let mut rounds = 0;
            while has_ended.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                rounds += usize::from(disturb(port).is_some());
            }
            rounds
        });
        // The mount ends with this thread.
        let tested = scope.spawn(|| {
            use_own_mounts();
            run(Command::new("mount").arg("--bind").arg(&file).arg("/etc/hosts")).success();
            test()
        });
        let result = tested.join();
        drop(is_running);
        assert!(hostile.join().expect("it does not panic") > 0);
        result.expect("the test passes")
    });
    assert_eq!(first.revision(), 1, "a client has reached the default store");
    result
}

/// Does what would break any test if it were in the same store. Fails if a test pauses members.
fn disturb(port: u16) -> Option<()> {
    let host = [("Host", "hostile.etcd.test")];
    let call = |path: &str, message: Value| http::call(port, &host, path, &message).ok();
    let lease = call("lease/grant", json!({"TTL": 60}))?["ID"].take();
    for key in ["a", "foo", "/a", "/foo", "/doot/a"] {
        call("kv/put", json!({"key": base64(key), "lease": lease}))?;
    }
    let all = json!({"key": base64("\0"), "range_end": base64("\0")});
    let revision = int(&call("kv/deleterange", all)?["header"]["revision"]);
    call("kv/compaction", json!({"revision": revision}))?;
    call("lease/revoke", json!({"ID": lease}))?;
    call("auth/role/add", json!({"name": "root"}))?;
    call("auth/role/delete", json!({"role": "root"}))?;
    for action in ["ACTIVATE", "DEACTIVATE"] {
        let alarm = json!({"action": action, "alarm": "NOSPACE", "memberID": 1});
        call("maintenance/alarm", alarm)?;
    }
    Some(())
}

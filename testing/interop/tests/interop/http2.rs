//! HTTP/2 settings, gzip and deadlines, with the client of Node.js.

use std::process::Command;

use quorate_programs::needs::{NODE, needs};
use quorate_programs::workspace::root;
use quorate_testkit::{server, single};

use crate::run_script;

#[test]
fn node_may_change_its_settings_compress_and_set_deadlines() {
    needs([NODE]);
    let member = single(&server(), &[]);
    let script = root().join("testdata/clients/http2.mjs");
    run_script(Command::new("node").arg(script).arg(member.url()));
}

//! Libraries in C that change or observe what a server does.

use std::fs;
use std::process::Command;

use quorate_testkit::{Member, run};

/// Compiles `source`, and makes the member load it at each later start.
pub(crate) fn preload(member: &mut Member, source: &str) {
    fs::write(member.path("preload.c"), source).expect("a writable directory");
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-o", "preload.so", "preload.c"]);
    run(cc.current_dir(member.path(""))).success();
    let library = member.path("preload.so").display().to_string();
    member.variables.insert("LD_PRELOAD", library);
}

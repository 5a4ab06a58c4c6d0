//! Libraries in C that change or observe what a server does.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_testkit::{Member, run};

/// Compiles `source`, and makes the member load it at each later start.
pub(crate) fn preload(member: &mut Member, source: &str) {
    let library = compile(&member.path(""), source);
    member.variables.insert("LD_PRELOAD", library);
}

/// Compiles `source` in `directory`. Returns the path of the library.
pub(crate) fn compile(directory: &Path, source: &str) -> String {
    fs::write(directory.join("preload.c"), source).expect("a writable directory");
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-o", "preload.so", "preload.c"]);
    run(cc.current_dir(directory)).success();
    directory.join("preload.so").display().to_string()
}

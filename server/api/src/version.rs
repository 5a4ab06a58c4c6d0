//! The version of this program, and the version of etcd with whose API it is compatible.

/// The compatible release of etcd, as in `--version`, `/version` and Status.
pub const API_VERSION: &str = "3.7.1";

/// The cluster version of [`API_VERSION`], also used as the storage version.
pub const CLUSTER_VERSION: &str = "3.7.0";

/// The version of Quorate.
pub const QUORATE_VERSION: &str = quorate_node::VERSION;

/// The commit of this build, if it was set: `QUORATE_GIT_SHA=... cargo build`.
pub const GIT_SHA: Option<&str> = option_env!("QUORATE_GIT_SHA");

/// The output of `--version`: the four lines of etcd, which scripts parse, and one of our own.
pub fn text() -> String {
    format!(
        "etcd Version: {API_VERSION}\nGit SHA: {}\nGo Version: none (Rust {})\nGo OS/Arch: {}/{}\n\
         Quorate Version: {QUORATE_VERSION}\n",
        GIT_SHA.unwrap_or("not recorded in this build"),
        env!("CARGO_PKG_RUST_VERSION"),
        std::env::consts::OS,
        go_arch(std::env::consts::ARCH),
    )
}

/// Go's name of an architecture.
fn go_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// [`CLUSTER_VERSION`] without its last number.
pub fn minor() -> &'static str {
    CLUSTER_VERSION.rsplit_once('.').expect("three numbers").0
}

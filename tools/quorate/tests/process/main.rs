//! Tests the server as a child process.
//!
//! These are not part of `../all`: while a child starts, it has a copy of every open file, and with
//! it the locks of data directories that members in that process are about to open again.

mod crowd;
mod hostile_names;
mod init;
mod leases;
mod log_lines;
mod migrate;
mod program;
mod revocation;
mod secret_urls;
mod settings;
mod snapshot;
#[cfg(target_os = "linux")]
mod stolen_machine;
mod systemd;
mod test_server;
mod traces;

use std::process::Command;

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_testkit::Member;
use tonic::transport::{Channel, Endpoint};

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");

/// Returns the only member of a new cluster, without starting it.
fn new_member() -> Member {
    let [member] = Member::named(PROGRAM.as_ref(), ["m0"]);
    member
}

/// Returns the program's command without arguments.
fn quorate() -> Command {
    Command::new(PROGRAM)
}

async fn kv_client(member: &Member) -> KvClient<Channel> {
    let endpoint = Endpoint::from_shared(member.url()).expect("a URL");
    KvClient::new(endpoint.connect().await.expect("the member listens"))
}

//! Finding the client that leaks leases.

use std::process::Command;

use quorate_proto::etcdserverpb::LeaseGrantRequest;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_testkit::{Member, run};
use serde_json::json;

use crate::new_member;

/// Returns the words of each line that the command prints.
fn table(member: &Member, arguments: &[&str]) -> Vec<Vec<String>> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quoratectl"));
    let text = run(command.args(["--endpoints", &member.url()]).args(arguments)).success();
    text.lines().map(|line| line.split_whitespace().map(str::to_owned).collect()).collect()
}

#[test]
fn top_counts_the_leases_of_a_host_and_clients_those_of_a_connection() {
    let mut member = new_member();
    member.start(&[]);
    member.wait_ready();
    // Each of these calls has its own connection.
    member.call("lease/grant", json!({"ID": 1, "TTL": 600}));
    member.call("lease/revoke", json!({"ID": 1}));
    let runtime = quorate_net::runtime().expect("a runtime");
    let _client = runtime.block_on(async {
        let endpoint = tonic::transport::Endpoint::from_shared(member.url()).expect("a URL");
        let mut client = LeaseClient::new(endpoint.connect().await.expect("the member listens"));
        for _ in 0..7 {
            client.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await.expect("a lease");
        }
        client
    });

    let top = table(&member, &["top", "--once", "--interval=1ms"]);
    assert!(top.iter().any(|row| row[..] == ["127.0.0.1", "-", "8", "1"]), "{top:?}");
    let clients = table(&member, &["clients"]);
    assert!(clients[0].ends_with(&["LEASES".into(), "WATCHES".into()]), "{clients:?}");
    assert!(clients[1].ends_with(&["7".into(), "0".into()]), "{clients:?}");
}

//! What a client sees if it is too slow, or at the wrong port or API.

use std::io::{Read as _, Write as _};

use anyhow::Result;
use quorate_testkit::{base64, grpc, http, server, single};
use serde_json::json;

/// LONGREADS-1: the status is sent before the list, so only the missing end shows the error.
#[test]
fn a_json_list_that_a_compaction_overtakes_is_incomplete_and_logged() -> Result<()> {
    let mut member = single(&server(), &[]);
    let value = "v".repeat(1 << 20);
    (0..20).for_each(|number| _ = member.put(&format!("k{number}"), &value));
    let body = json!({"key": base64("k"), "range_end": base64("l")}).to_string();
    let head =
        format!("POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}", body.len());
    let mut connection = http::connect(member.client.number)?;
    connection.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    let mut response = vec![0; 12];
    connection.read_exact(&mut response)?;
    assert_eq!(response, b"HTTP/1.1 200");
    let revision = member.put("k0", "newer");
    member.call("kv/compaction", json!({"revision": revision, "physical": true}));
    response.extend(http::to_end(&mut connection)?);
    assert!(!response.ends_with(b"0\r\n\r\n"), "the last chunk was sent");
    member.process().wait_for_log("aborted a long list");
    Ok(())
}

#[test]
fn a_grpc_client_is_told_that_it_has_reached_the_peer_port() -> Result<()> {
    let member = single(&server(), &[]);
    let error = grpc::runtime()?.block_on(async {
        anyhow::Ok(grpc::kv(member.peer.number)?.put(grpc::put("a", "b")).await.unwrap_err())
    })?;
    assert!(error.message().starts_with("this is a peer port"), "{error}");
    Ok(())
}

#[test]
fn without_the_gateway_other_json_apis_need_their_own_flags() -> Result<()> {
    let off = ["--enable-grpc-gateway=false", "--enable-v2", "--console=read"];
    for (flags, status) in [(&off[..1], 404), (&off[..], 200)] {
        let member = single(&server(), flags);
        for path in ["/v2/members", "/ui/"] {
            assert_eq!(http::get(member.client.number, path)?.status, status, "{path}");
        }
    }
    Ok(())
}

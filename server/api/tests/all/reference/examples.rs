//! Sends the page's `curl` commands to a member, in order, and compares the responses.

use axum::body::Body;
use axum::http::Request;
use quorate_embedded::{Member, block_on, respond};
use serde_json::{Deserializer, Value};
use tokio_stream::StreamExt as _;

use super::{PAGE, read};

const ENABLE_AUTH: [&str; 3] = [
    r#"curl localhost:2379/v3/auth/user/add -d '{"name":"root","password":"pw"}'"#,
    r#"curl localhost:2379/v3/auth/user/grant -d '{"user":"root","role":"root"}'"#,
    "curl localhost:2379/v3/auth/enable -d '{}'",
];
/// The content of the file that the page calls `login.json`.
const LOGIN: &str = r#"{"name":"root","password":"pw"}"#;
const DISABLE_AUTH: &str = "curl localhost:2379/v3/auth/disable -H 'Authorization: TOKEN' -d '{}'";

#[test]
fn the_examples_return_what_the_page_shows() {
    let page = read(PAGE);
    for path in ["kv/put", "kv/range", "kv/txn", "watch", "lease/grant"] {
        assert!(page.contains(&format!("localhost:2379/v3/{path} ")), "no example of {path}");
    }
    block_on(async {
        let member = Member::start_with(|config| config.member.logins.bcrypt_cost = 4).await;
        let mut curl = Curl { member, token: String::new() };
        for block in page.split("```console").skip(1) {
            let (block, _) = block.split_once("```").expect("the end of the block");
            let has_login = block.contains("TOKEN");
            for command in ENABLE_AUTH.into_iter().filter(|_| has_login) {
                curl.run(command, 1).await;
            }
            for example in block.split("\n$ ").skip(1) {
                // Every command ends with its quoted body.
                let end = example.rfind('\'').expect("a body");
                let (command, output) = example.split_at(end + 1);
                let expected: Result<Vec<Value>, _> =
                    Deserializer::from_str(output).into_iter().collect();
                let expected = expected.expect("JSON");
                assert!(!expected.is_empty(), "{command} shows no response");
                assert_eq!(curl.run(command, expected.len()).await, expected, "{command}");
            }
            if has_login {
                curl.run(DISABLE_AUTH, 1).await;
            }
        }
        curl.member.stop().await;
    });
}

/// Replaces curl, which `cargo test` must not need.
struct Curl {
    member: Member,
    /// What the page calls `TOKEN`.
    token: String,
}

impl Curl {
    /// Returns the first `count` responses, without the parts that differ between runs.
    async fn run(&mut self, command: &str, count: usize) -> Vec<Value> {
        let response = respond(&self.member.node, self.request(command)).await;
        // Each response of a stream is one frame (GATEWAY-1).
        let mut frames = response.into_body().into_data_stream().take(count);
        let mut responses = Vec::new();
        while let Some(frame) = frames.next().await {
            let mut response = serde_json::from_slice(&frame.expect("a frame")).expect("JSON");
            remove_ids(&mut response);
            if let Some(Value::String(token)) = response.get_mut("token") {
                self.token = std::mem::replace(token, "TOKEN".to_owned());
            }
            responses.push(response);
        }
        responses
    }

    fn request(&self, command: &str) -> Request<Body> {
        let parts = command.split('\'').enumerate();
        let mut words = parts.flat_map(|(position, part)| {
            let is_quoted = position % 2 == 1;
            if is_quoted { vec![part] } else { part.split_whitespace().collect() }
        });
        let form = "application/x-www-form-urlencoded";
        let mut request = Request::builder().method("POST").header("content-type", form);
        while let Some(word) = words.next() {
            let mut argument = || words.next().expect("an argument");
            request = match word {
                "curl" | "-N" => request,
                "-X" => request.method(argument()),
                "-H" => {
                    let (name, value) = argument().split_once(": ").expect("a header");
                    request.header(name, value.replace("TOKEN", &self.token))
                }
                "-d" => {
                    let body = argument().replace("@login.json", LOGIN);
                    return request.body(body.into()).expect("a request");
                }
                url => request.uri(url.strip_prefix("localhost:2379").expect("a known option")),
            };
        }
        panic!("{command} has no body");
    }
}

fn remove_ids(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !["cluster_id", "member_id", "raft_term"].contains(&&**name));
            fields.values_mut().for_each(remove_ids);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_ids),
        _ => {}
    }
}

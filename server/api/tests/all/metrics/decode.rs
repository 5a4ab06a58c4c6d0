//! Decode: shows the values of Kubernetes. The decoder itself is tested in its own crate.

use quorate_embedded::{Member, block_on};
use quorate_proto::inspect::inspect_client::InspectClient;
use quorate_proto::inspect::{DecodeRequest, DecodeResponse};
use serde_json::{Map, Value, json};
use tonic::{Code, Status};

async fn decode(member: &Member, request: DecodeRequest) -> Result<DecodeResponse, Status> {
    let mut inspect = InspectClient::new(member.channel().await);
    Ok(inspect.decode(request).await?.into_inner())
}

fn request(previous: &str, value: &str) -> DecodeRequest {
    DecodeRequest {
        value: value.to_owned().into(),
        previous: previous.to_owned().into(),
        revision: 7,
        ..DecodeRequest::default()
    }
}

fn object(kind: &str, data: impl Into<Value>) -> String {
    let (data, metadata) = (data.into(), json!({"managedFields": [{"manager": "helm"}]}));
    json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": data}).to_string()
}

fn lines(response: &DecodeResponse) -> Vec<String> {
    let differences = response.differences.iter();
    let lines = differences.map(|one| format!("{} {}|{}", one.path, one.before, one.after));
    lines.collect()
}

#[test]
fn an_object_is_printed_or_compared_by_field() {
    block_on(async {
        let member = Member::start_with(|_| {}).await;
        let old = object("ConfigMap", json!({"a": "x", "b": "z"}));
        let new = object("ConfigMap", json!({"a": "w", "c": "z"}));
        let printed = decode(&member, request("", &new)).await.unwrap();
        assert!(printed.is_object && !printed.is_compared && !printed.is_secret);
        let end = "kind: ConfigMap\nmetadata:\n  resourceVersion: \"7\"\n";
        assert!(printed.yaml.ends_with(end), "{}", printed.yaml);
        let unfolded = DecodeRequest { show_managed_fields: true, ..request("", &new) };
        let unfolded = decode(&member, unfolded).await.unwrap();
        assert!(unfolded.yaml.contains("- manager: helm"));

        let compared = decode(&member, request(&old, &new)).await.unwrap();
        assert!(compared.is_compared && compared.previous_is_object);
        assert_eq!(lines(&compared), ["data.a x|w", "data.b z|", "data.c |z"]);
        member.stop().await;
    });
}

/// DECODE-3.
#[test]
fn the_data_of_a_secret_is_only_in_the_response_on_request() {
    block_on(async {
        let member = Member::start_with(|_| {}).await;
        let [old, new] =
            ["private1", "private2"].map(|value| object("Secret", json!({"a": value})));
        for other in ["", "text", "k8s:enc:aescbc:v1:k:", &old, &old[..old.len() - 1]] {
            for request in [request(other, &new), request(&new, other)] {
                let response = decode(&member, request).await.unwrap();
                assert!(response.is_secret, "{response:?}");
                assert!(!format!("{response:?}").contains("private"), "{response:?}");
            }
        }
        let request = DecodeRequest { show_secrets: true, ..request(&old, &new) };
        let response = decode(&member, request).await.unwrap();
        assert_eq!(lines(&response), ["data.a private1|private2"]);
        member.stop().await;
    });
}

#[test]
fn a_value_that_cannot_be_shown_has_a_reason() {
    block_on(async {
        let member = Member::start_with(|_| {}).await;
        let deep = format!(r#"{{"apiVersion":"v1","a":{}"#, "[".repeat(50_000));
        for (value, reason) in [
            ("k8s:enc:kms:v2:vault:x", r#""kms" with key "vault""#),
            ("k8s\0\n\x7f", "malformed protobuf"),
            (&deep, "nested more than 127 levels"),
            (&object("ConfigMap", "x".repeat(8 << 20)), "too large"),
        ] {
            let response = decode(&member, request("", value)).await.unwrap();
            assert!(response.is_object && response.yaml.is_empty());
            assert!(response.error.contains(reason), "{}", response.error);
        }
        let other = decode(&member, request("", r#"{"a":1}"#)).await.unwrap();
        assert!(!other.is_object && other.error.is_empty());
        member.stop().await;
    });
}

#[test]
fn long_responses_are_cut_and_long_requests_refused() {
    block_on(async {
        let member = Member::start_with(|_| {}).await;
        // Each of the 50,000 fields is indented by 200 columns, and has a path of 200 bytes.
        let wide = |value: i32| {
            let fields =
                (0..50_000).map(|at| (format!("é{at}"), value.into())).collect::<Map<_, _>>();
            let (open, close) = (r#"{"a":"#.repeat(100), "}".repeat(100));
            let nested = format!("{open}{}{close}", Value::from(fields));
            object("ConfigMap", Value::Null).replace("null", &nested)
        };
        let printed = decode(&member, request("", &wide(1))).await.unwrap();
        assert!(printed.is_cut && printed.yaml.len() <= 1 << 20);
        let compared = decode(&member, request(&wide(1), &wide(2))).await.unwrap();
        assert!(compared.is_cut);
        assert!((1_000..5_000).contains(&compared.differences.len()));

        let refused = decode(&member, request("", &"x".repeat(90 << 20))).await;
        assert_eq!(refused.unwrap_err().code(), Code::ResourceExhausted);
        member.stop().await;
    });
}

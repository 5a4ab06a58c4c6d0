//! gRPC's server reflection. The messages are compiled from the protocol's definitions, so they are
//! independent of the server's.

use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage};
use quorate_embedded::{Member, block_on};
use quorate_net::memory::Purpose;
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_testkit::{bytes, grpc};
use serde_json::{Value, json};
use tonic::Code;

const PROTOCOL: &str = r#"
    syntax = "proto3";
    message Request {
      string host = 1;
      oneof kind {
        string file_by_filename = 3;
        string file_containing_symbol = 4;
        string all_extension_numbers_of_type = 6;
        string list_services = 7;
      }
    }
    message Response {
      Request original_request = 2;
      oneof kind { Files files = 4; Services services = 6; Error error = 7; }
    }
    message Files { repeated bytes file = 1; }
    message Services { repeated Service service = 1; }
    message Service { string name = 1; }
    message Error { int32 code = 1; string message = 2; }
"#;

fn message(name: &str) -> prost_reflect::MessageDescriptor {
    static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::write(directory.path().join("a.proto"), PROTOCOL).expect("it is writable");
        let files = protox::compile(["a.proto"], [directory.path()]).expect("it compiles");
        DescriptorPool::from_file_descriptor_set(files).expect("no imports")
    });
    POOL.get_message_by_name(name).expect("a message")
}

fn encode(request: &Value) -> Bytes {
    grpc::encode(&DynamicMessage::deserialize(message("Request"), request).expect("a request"))
}

fn path(version: &str) -> String {
    format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo")
}

fn open(
    connection: &mut SendRequest<Bytes>,
    host: &str,
    version: &str,
) -> (ResponseFuture, SendStream<Bytes>) {
    let head = grpc::request("/").uri(format!("http://{host}{}", path(version))).body(());
    connection.send_request(head.expect("a request"), false).expect("an open connection")
}

/// One stream, for any number of requests.
struct Client {
    requests: SendStream<Bytes>,
    responses: RecvStream,
}

impl Client {
    async fn connect(member: &Member, host: &str, version: &str) -> Self {
        let mut connection = grpc::connect(member.client.address.port()).await.expect("HTTP/2");
        let (response, requests) = open(&mut connection, host, version);
        Self { requests, responses: response.await.expect("a response").into_body() }
    }

    async fn call(&mut self, request: &Value) -> Value {
        self.requests.send_data(encode(request), false).expect("an open stream");
        let mut received = BytesMut::new();
        loop {
            if let Some(response) = grpc::take_message(&mut received) {
                let response = DynamicMessage::decode(message("Response"), response);
                return serde_json::to_value(response.expect("a response")).expect("JSON");
            }
            let piece = self.responses.data().await.expect("a response").expect("no reset");
            self.responses.flow_control().release_capacity(piece.len()).expect("it was received");
            received.extend_from_slice(&piece);
        }
    }

    async fn services(&mut self) -> Vec<String> {
        let response = self.call(&json!({"listServices": ""})).await;
        let services = response["services"]["service"].as_array().expect("a list").iter();
        let names = services.map(|service| service["name"].as_str().expect("a name").to_owned());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    /// Returns the files of one response, which must have all their imports.
    async fn files(&mut self, request: Value) -> DescriptorPool {
        let response = self.call(&request).await;
        assert_eq!(response["originalRequest"], request);
        let files = response["files"]["file"].as_array().expect("files").iter();
        let files = files.map(|file| Message::decode(&bytes(file)[..]).expect("a file"));
        let mut pool = DescriptorPool::new();
        pool.add_file_descriptor_protos(files).expect("all imports");
        pool
    }
}

#[test]
fn both_versions_describe_every_service_without_a_login() {
    block_on(async {
        let member = Member::start_with(|config| config.member.logins.bcrypt_cost = 4).await;
        let permission = Permission { key: "k".into(), ..Permission::default() };
        let mut auth = AuthClient::new(member.channel().await);
        grpc::enable_auth(&mut auth, "al", "reader", permission).await;
        let all = DescriptorPool::decode(quorate_proto::DESCRIPTORS).unwrap();
        let mut services: Vec<_> = all.services().map(|one| one.full_name().to_owned()).collect();
        services.sort();
        for version in ["v1", "v1alpha"] {
            let mut client = Client::connect(&member, "localhost", version).await;
            for unknown in [
                json!({"fileContainingSymbol": "etcdserver.KV"}),
                json!({"fileByFilename": "../rpc.proto"}),
                json!({"allExtensionNumbersOfType": "mvccpb.Event"}),
                json!({}),
            ] {
                assert_eq!(client.call(&unknown).await["error"]["code"], Code::NotFound as i32);
            }
            assert_eq!(client.services().await, services);
            for file in all.files() {
                let services = file.services().map(|service| service.full_name().to_owned());
                let message = file.messages().map(|message| message.full_name().to_owned()).take(1);
                let symbols = services.chain(message);
                let requests = symbols.map(|symbol| json!({"fileContainingSymbol": symbol}));
                for request in requests.chain([json!({"fileByFilename": file.name()})]) {
                    let found = client.files(request).await.get_file_by_name(file.name()).unwrap();
                    assert_eq!(found.file_descriptor_proto(), file.file_descriptor_proto());
                }
            }
        }
        drop(auth);
        member.stop().await;
    });
}

#[test]
fn a_malformed_or_long_request_ends_the_call() {
    block_on(async {
        let member = Member::start().await;
        let long = encode(&json!({"fileByFilename": "x".repeat(1 << 10)}));
        for (body, expected) in [
            (&grpc::framed(&[0xff])[..], Code::Internal),
            (&[0, 0], Code::Internal),
            (&long, Code::ResourceExhausted),
            (&[], Code::Ok),
        ] {
            let called = grpc::call(member.client.address.port(), &path("v1"), body, &[]).await;
            assert_eq!(Code::from(called.unwrap().0), expected, "{body:?}");
        }
        member.stop().await;
    });
}

#[test]
fn unread_responses_use_limited_memory() {
    const STREAMS: usize = 500;
    block_on(async {
        let member = Member::start().await;
        let socket = tokio::net::TcpStream::connect(member.client.address).await.unwrap();
        let handshake = h2::client::Builder::new().initial_window_size(0).handshake(socket);
        let (mut connection, driver) = handshake.await.unwrap();
        let driver = tokio::spawn(driver);
        // Each response has more than 25 KB, so one for each stream would be 12 MB.
        let requests = encode(&json!({"fileByFilename": "inspect.proto"})).repeat(10);
        let mut streams = Vec::new();
        for _ in 0..STREAMS {
            connection = connection.ready().await.unwrap();
            let (response, mut body) = open(&mut connection, "localhost", "v1");
            body.send_data(requests.clone().into(), false).unwrap();
            streams.push((response, body));
        }
        // Short responses count twice.
        let pool = &member.node.metrics().network.memory;
        let buffered = || pool.usage().bytes[Purpose::Output as usize] / 2;
        let (mut highest, mut attempts) = (0, 0..60_000);
        // Continue for a while after the connection is full, in case its buffer still grows.
        for _ in 0..500 {
            while buffered() < 2 << 20 {
                attempts.next().expect("the responses are buffered");
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
            highest = highest.max(buffered());
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
        assert!(highest < 5 << 20, "{highest}");
        driver.abort();
        member.stop().await;
    });
}

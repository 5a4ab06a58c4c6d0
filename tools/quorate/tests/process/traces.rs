//! Traces of requests, as a collector receives them from the server's process.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::{Span, span::SpanKind, status::StatusCode};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request as Op};
use quorate_testkit::{Member, Port, grpc};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

use crate::{kv_client, new_member};

/// The number of spans that a member keeps for the collector.
const QUEUE: usize = 50;

type Attributes = BTreeMap<String, Value>;

/// A collector that passes on what it receives. It stops listening and closes its connections when
/// this is dropped.
struct Collector {
    _stop: oneshot::Sender<()>,
    received: UnboundedReceiver<(Attributes, Span)>,
}

struct Sink(UnboundedSender<(Attributes, Span)>);

#[tonic::async_trait]
impl TraceService for Sink {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for group in request.into_inner().resource_spans {
            let resource = attributes(&group.resource.expect("a resource").attributes);
            for span in group.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                let _ = self.0.send((resource.clone(), span));
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn attributes(list: &[KeyValue]) -> Attributes {
    let value = |one: &KeyValue| one.value.clone()?.value;
    let all = list.iter();
    all.map(|one| (one.key.clone(), value(one).expect("a value"))).collect()
}

fn text(text: &str) -> Value {
    Value::StringValue(text.to_owned())
}

impl Collector {
    fn start(port: &Port) -> Self {
        let (sender, received) = unbounded_channel();
        let address = SocketAddr::from(([127, 0, 0, 1], port.number));
        let serving = Server::builder().serve(address, TraceServiceServer::new(Sink(sender)));
        let (stop, stopped) = oneshot::channel::<()>();
        // Dropping its runtime closes its connections.
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async {
                tokio::select! {
                    served = serving => served.expect("a free port"),
                    _ = stopped => {}
                }
            });
        });
        Self { _stop: stop, received }
    }

    /// The next request: its server span, and its steps in order. The SDK sends steps first, since
    /// they end first.
    async fn request(&mut self) -> (Span, Vec<Span>) {
        let mut steps = Vec::new();
        loop {
            let (resource, span) = self.received.recv().await.expect("it listens");
            assert_eq!(resource["service.name"], text("database"));
            assert_eq!(resource["service.instance.id"], text("m1"));
            if span.kind == SpanKind::Server as i32 {
                return (span, steps);
            }
            steps.push(span);
        }
    }
}

/// Starts a member whose traces reach the collector without delay.
async fn start_member(collector: &Port, sampling_rate: u32) -> (Member, KvClient<Channel>) {
    let mut member = new_member();
    let mut command = member.command(&[
        "--enable-distributed-tracing",
        &format!("--distributed-tracing-address=127.0.0.1:{}", collector.number),
        "--distributed-tracing-service-name=database",
        "--distributed-tracing-instance-id=m1",
        &format!("--distributed-tracing-sampling-rate={sampling_rate}"),
    ]);
    command
        .env("OTEL_BSP_SCHEDULE_DELAY", "10")
        .env("OTEL_BSP_MAX_QUEUE_SIZE", QUEUE.to_string())
        .env("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", QUEUE.to_string());
    member.spawn(&mut command);
    // A request for its health could be traced.
    member.process().wait_for_log("ready to serve");
    let client = kv_client(&member).await;
    (member, client)
}

/// The header of a client's span in trace `trace`.
fn traceparent(trace: u8, is_sampled: bool) -> String {
    format!("00-{}-{}-0{}", format!("{trace:02x}").repeat(16), "ab".repeat(8), u8::from(is_sampled))
}

fn traced<T>(message: T, trace: u8, is_sampled: bool) -> Request<T> {
    let mut request = Request::new(message);
    let parent = traceparent(trace, is_sampled).parse().expect("ASCII");
    request.metadata_mut().insert("traceparent", parent);
    request
}

fn put() -> PutRequest {
    grpc::put("a", "b")
}

/// Checks a request's place in its trace, and that its steps are within it.
fn assert_traced((span, steps): &(Span, Vec<Span>), trace: u8, name: &str, expected: &[&str]) {
    assert_eq!(span.name, name);
    assert_eq!(span.trace_id, [trace; 16], "{name}");
    assert_eq!(span.parent_span_id, [0xab; 8], "{name}");
    let names: Vec<&str> = steps.iter().map(|step| &step.name[..]).collect();
    assert_eq!(names, expected, "{name}");
    for step in steps {
        assert_eq!(step.trace_id, span.trace_id);
        assert_eq!(step.parent_span_id, span.span_id);
        assert!(step.start_time_unix_nano <= step.end_time_unix_nano);
        assert!(step.end_time_unix_nano <= span.end_time_unix_nano);
    }
}

#[tokio::test]
async fn requests_continue_the_traces_of_their_clients() {
    const WRITE: [&str; 3] = ["log sync", "quorum", "apply"];
    let port = Port::reserve();
    let mut collector = Collector::start(&port);
    let (member, mut kv) = start_member(&port, 0).await;
    // Neither of these may arrive before the others.
    kv.put(put()).await.expect("done");
    kv.put(traced(put(), 1, false)).await.expect("done");

    kv.put(traced(put(), 2, true)).await.expect("done");
    let span = collector.request().await;
    assert_traced(&span, 2, "etcdserverpb.KV/Put", &WRITE);
    let found = attributes(&span.0.attributes);
    assert_eq!(found["rpc.system.name"], text("grpc"));
    assert_eq!(found["rpc.method"], text("etcdserverpb.KV/Put"));
    assert_eq!(found["rpc.response.status_code"], text("OK"));

    let range = grpc::range("a");
    let ranged = kv.range(traced(range, 3, true)).await;
    assert_eq!(ranged.expect("done").into_inner().count, 1);
    let span = collector.request().await;
    assert_traced(&span, 3, "etcdserverpb.KV/Range", &["read"]);

    let txn = TxnRequest {
        success: vec![RequestOp { request: Some(Op::RequestPut(put())) }],
        ..TxnRequest::default()
    };
    kv.txn(traced(txn, 4, true)).await.expect("done");
    let span = collector.request().await;
    assert_traced(&span, 4, "etcdserverpb.KV/Txn", &WRITE);

    let refused = kv.put(traced(PutRequest::default(), 5, true)).await;
    refused.expect_err("it has no key");
    let span = collector.request().await;
    assert_traced(&span, 5, "etcdserverpb.KV/Put", &[]);
    let found = attributes(&span.0.attributes);
    assert_eq!(found["rpc.response.status_code"], text("INVALID_ARGUMENT"));
    let status = span.0.status.expect("a status").code;
    assert_eq!(status, StatusCode::Unset as i32, "it is the client's mistake");

    let parent = traceparent(6, true);
    let form = ("Content-Type", "application/x-www-form-urlencoded");
    let headers = [("Traceparent", &*parent), form];
    let response = member.http("PUT", "/v2/keys/x", &headers, "value=secret");
    assert_eq!(response.status, 201, "{}", response.head);
    let span = collector.request().await;
    assert_traced(&span, 6, "PUT /v2/keys", &WRITE);
    let found = attributes(&span.0.attributes);
    assert_eq!(found["http.request.method"], text("PUT"));
    assert_eq!(found["url.path"], text("/v2/keys/x"));
    assert_eq!(found["http.response.status_code"], Value::IntValue(201));

    // Without `Connection: close`, the request takes the fast path.
    let mut socket = TcpStream::connect(("127.0.0.1", member.client.number)).expect("it listens");
    let parent = traceparent(8, true);
    let put = format!("PUT /v2/keys/y?value=secret HTTP/1.1\r\nTraceparent: {parent}\r\n\r\n");
    socket.write_all(put.as_bytes()).expect("it reads");
    let span = collector.request().await;
    assert_traced(&span, 8, "PUT /v2/keys", &WRITE);
    let found = attributes(&span.0.attributes);
    assert_eq!(found["url.path"], text("/v2/keys/y"));
    assert_eq!(found["http.response.status_code"], Value::IntValue(201));

    let json = r#"{"key": "YQ=="}"#;
    let parent = traceparent(7, true);
    let response = member.http("POST", "/v3/kv/range", &[("traceparent", &parent)], json);
    assert_eq!(response.status, 200, "{}", response.head);
    let span = collector.request().await;
    assert_traced(&span, 7, "etcdserverpb.KV/Range", &["read"]);
}

#[tokio::test]
async fn the_sampling_rate_selects_requests_without_a_traced_client() {
    let port = Port::reserve();
    let mut collector = Collector::start(&port);
    let (_member, mut kv) = start_member(&port, 1_000_000).await;
    kv.put(traced(put(), 1, false)).await.expect("done");
    kv.put(put()).await.expect("done");
    let (span, steps) = collector.request().await;
    assert_eq!(span.parent_span_id, [0; 0], "it begins a trace");
    assert_ne!(span.trace_id, [1; 16]);
    assert_eq!(steps.len(), 3);
}

#[tokio::test]
async fn traces_resume_after_a_collector_outage() {
    const LOST: &str = "cannot send traces; requests are not affected";
    let port = Port::reserve();
    let mut collector = Collector::start(&port);
    let (mut member, mut kv) = start_member(&port, 1_000_000).await;
    kv.put(put()).await.expect("done");
    collector.request().await;
    drop(collector);
    // More spans than may wait for the collector.
    for _ in 0..QUEUE {
        kv.put(put()).await.expect("done");
    }
    member.process().wait_for_log(LOST);

    let mut collector = Collector::start(&port);
    let mut has_returned = false;
    while !has_returned {
        kv.put(put()).await.expect("done");
        let next = tokio::time::timeout(Duration::from_millis(50), collector.request());
        has_returned = next.await.is_ok();
    }
    member.kill();
    let lines = member.log().matches(LOST).count();
    assert_eq!(lines, 1, "it is logged once a minute");
}

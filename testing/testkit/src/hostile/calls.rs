//! Sends bursts of calls: gRPC over HTTP/2, and the gateway and v2 over HTTP/1.1.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use h2::client::SendRequest;
use quorate_proto::method::{Kind, Method};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::grpc;

const STREAMS_PER_CONNECTION: usize = 16;

#[derive(Clone)]
pub(super) enum Call {
    /// A method and its framed messages.
    Grpc(Method, Bytes),
    /// A verb with a path, and the body. Each has its own connection.
    Http(String, Bytes),
}

/// The last step of a call that the client performs.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Until {
    /// It sends no request.
    Connected,
    /// It omits the last byte of the request.
    Unfinished,
    /// It never reads the response.
    Sent,
    Answered,
}

/// Calls that start at the same time.
pub(super) struct Burst(pub(super) Until, pub(super) Vec<Call>);

/// The tasks of a burst. Dropping them closes its connections.
#[derive(Default)]
pub(super) struct Connections {
    calls: JoinSet<()>,
    http2: JoinSet<Result<(), h2::Error>>,
}

impl Connections {
    pub(super) fn is_finished(&self) -> bool {
        self.calls.is_empty()
    }
}

#[derive(Clone)]
pub(super) struct Target {
    pub(super) port: u16,
    pub(super) token: String,
    pub(super) outcomes: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl Target {
    /// Starts all calls, and waits for them for at most `wait`.
    pub(super) async fn send(&self, Burst(until, calls): Burst, wait: Duration) -> Connections {
        let mut tasks = Connections::default();
        for calls in calls.chunks(STREAMS_PER_CONNECTION) {
            let mut sender = None;
            for call in calls {
                if sender.is_none() && matches!(call, Call::Grpc(..)) {
                    sender = self.handshake(until, &mut tasks).await.ok();
                }
                let call = self.clone().call(call.clone(), sender.clone(), until);
                tasks.calls.spawn(call);
            }
        }
        let all = async { while tasks.calls.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(wait, all).await;
        tasks
    }

    async fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn handshake(&self, until: Until, tasks: &mut Connections) -> Result<SendRequest<Bytes>> {
        // With a small window, an unread response stays in the member.
        let window_bytes = if until == Until::Sent { 1_024 } else { 4 << 20 };
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(window_bytes);
        builder.initial_connection_window_size(4 << 20);
        let (sender, connection) = builder.handshake(self.connect().await?).await?;
        tasks.http2.spawn(connection);
        Ok(sender)
    }

    async fn call(self, call: Call, sender: Option<SendRequest<Bytes>>, until: Until) {
        let omitted_bytes = usize::from(until == Until::Unfinished);
        let (Call::Grpc(_, body) | Call::Http(_, body)) = &call;
        let part = body.slice(..body.len() - omitted_bytes);
        let outcome = match &call {
            Call::Grpc(method, _) => self.grpc(sender, *method, part, until).await,
            Call::Http(line, _) => self.http(line, body.len(), part, until).await,
        };
        let outcome = outcome.unwrap_or_else(|_| "closed".to_owned());
        let mut outcomes = self.outcomes.lock().expect("no holder panics");
        *outcomes.entry(outcome).or_default() += 1;
    }

    async fn grpc(
        &self,
        sender: Option<SendRequest<Bytes>>,
        method: Method,
        body: Bytes,
        until: Until,
    ) -> Result<String> {
        let mut sender = sender.context("no connection")?.ready().await?;
        pause_if(until == Until::Connected).await;
        let service = method.service();
        let name = method.name();
        let mut head = grpc::request("/").uri(format!("http://127.0.0.1/{service}/{name}"));
        // Later attacks need authentication to stay enabled, so `AuthDisable` must fail.
        if !self.token.is_empty() && name != "AuthDisable" {
            head = head.header("token", &self.token);
        }
        let (response, mut stream) = sender.send_request(head.body(())?, false)?;
        let is_complete = until != Until::Unfinished && method.kind() != Kind::BidiStream;
        // Fails if the member responds early.
        let _ = stream.send_data(body, is_complete);
        pause_if(until != Until::Answered).await;
        let (code, _) = grpc::status(response).await?;
        Ok(format!("{:?}", tonic::Code::from(code)))
    }

    async fn http(&self, line: &str, length: usize, body: Bytes, until: Until) -> Result<String> {
        let mut stream = self.connect().await?;
        pause_if(until == Until::Connected).await;
        let mut head =
            format!("{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}\r\n");
        if line.contains(" /v2/auth/") {
            let guess = crate::base64(format!("root:{line}"));
            head += &format!("Authorization: Basic {guess}\r\n");
        } else if line.contains(" /v2/") {
            head += "Content-Type: application/x-www-form-urlencoded\r\n";
        } else if !self.token.is_empty() && !line.ends_with("auth/disable") {
            head += &format!("Authorization: {}\r\n", self.token);
        }
        if until == Until::Answered {
            head += "Connection: close\r\n";
        }
        stream.write_all((head + "\r\n").as_bytes()).await?;
        stream.write_all(&body).await?;
        pause_if(until != Until::Answered).await;
        let mut status = *b"HTTP/1.1 000";
        stream.read_exact(&mut status).await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
        Ok(String::from_utf8_lossy(&status["HTTP/1.1 ".len()..]).into_owned())
    }
}

/// Keeps the caller's connection open until its task is dropped.
async fn pause_if(condition: bool) {
    if condition {
        pending().await
    }
}

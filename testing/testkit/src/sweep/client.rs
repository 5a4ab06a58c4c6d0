//! Sends a case on a connection of its own.

use std::future::pending;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::case::{Case, Transport};
use crate::{TIMEOUT, grpc};

/// An endless response that need not have any bytes counts as complete after this pause.
const QUIET_TIME: Duration = Duration::from_millis(300);

/// A client of a member on loopback.
#[derive(Clone, Default)]
pub struct Client {
    /// The member's client port.
    pub port: u16,
    /// The token for v3, and `NAME:PASSWORD` for v2.
    pub login: Option<(String, String)>,
    /// It reads nothing, and keeps the connection until the call is dropped.
    pub is_stalled: bool,
}

/// What a client has received.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The length of the response, over HTTP/1.1 with its head.
    pub bytes: usize,
    /// The beginning of a response that reports an error.
    pub error: Option<String>,
}

impl Client {
    /// Sends a case, and reads its response.
    ///
    /// # Errors
    /// If the connection fails, or the member does not respond.
    pub async fn send(&self, case: &Case) -> Result<Outcome> {
        match case.transport {
            Transport::Grpc => self.grpc(case).await,
            Transport::Http | Transport::WebSocket => self.http(case).await,
        }
    }

    async fn connect(&self) -> Result<tokio::net::TcpStream> {
        let socket = TcpSocket::new_v4()?;
        if self.is_stalled {
            socket.set_recv_buffer_size(4 << 10)?;
        }
        socket.set_nodelay(true)?;
        Ok(socket.connect(([127, 0, 0, 1], self.port).into()).await?)
    }

    async fn grpc(&self, case: &Case) -> Result<Outcome> {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(if self.is_stalled { 0 } else { 4 << 20 });
        builder.initial_connection_window_size(4 << 20);
        let (mut sender, connection) = builder.handshake(self.connect().await?).await?;
        // Dropping the set closes the connection.
        let mut tasks = JoinSet::new();
        tasks.spawn(connection);
        let mut head = grpc::request(&case.path);
        if let Some((token, _)) = &self.login {
            head = head.header("token", token);
        }
        let (response, mut stream) = sender.send_request(head.body(())?, false)?;
        stream.send_data(case.body.clone(), true)?;
        self.stall().await;
        let mut outcome = Outcome::default();
        let Some(response) = next(case, response).await? else { return Ok(outcome) };
        let (head, mut body) = response?.into_parts();
        let mut trailers = head.headers;
        while !is_complete(case, &outcome) {
            let Some(data) = next(case, body.data()).await? else { break };
            let Some(data) = data.transpose()? else {
                trailers.extend(body.trailers().await?.unwrap_or_default());
                break;
            };
            outcome.bytes += data.len();
            body.flow_control().release_capacity(data.len())?;
        }
        let status = tonic::Status::from_header_map(&trailers);
        let error = status.filter(|status| status.code() != tonic::Code::Ok);
        Ok(Outcome { error: error.map(|status| start_of(status.message().as_bytes())), ..outcome })
    }

    async fn http(&self, case: &Case) -> Result<Outcome> {
        let (mut reader, mut writer) = self.connect().await?.into_split();
        let mut tasks = JoinSet::new();
        let mut request = self.http_request(case);
        let mut start = Vec::new();
        if case.transport == Transport::WebSocket {
            writer.write_all(&request).await?;
            while !start.ends_with(b"\r\n\r\n") {
                start.push(timeout(TIMEOUT, reader.read_u8()).await??);
            }
            request = [&text_frame_head(case.body.len())[..], &case.body].concat();
        }
        // The member may respond before it has read the request.
        tasks.spawn(async move { (writer.write_all(&request).await, pending::<()>().await) });
        self.stall().await;
        let mut outcome = Outcome::default();
        let mut buffer = vec![0; 256 << 10];
        while !is_complete(case, &outcome) {
            let Some(Ok(len @ 1..)) = next(case, reader.read(&mut buffer)).await? else { break };
            outcome.bytes += len;
            start.extend_from_slice(&buffer[..len.min(1_000 - start.len())]);
        }
        let start = start_of(&start);
        let is_error = !start.starts_with("HTTP/1.1 2") && !start.starts_with("HTTP/1.1 101")
            || start.contains(r#"{"code":"#);
        Ok(Outcome { error: is_error.then_some(start), ..outcome })
    }

    /// For a WebSocket, this is only the handshake.
    fn http_request(&self, case: &Case) -> Vec<u8> {
        let Case { verb, path, body, .. } = case;
        let mut headers = "Host: localhost\r\n".to_owned();
        match &self.login {
            Some((token, _)) if path.starts_with("/v3/") => {
                headers += &format!("Authorization: {token}\r\n");
            }
            Some((_, password)) => {
                headers += &format!("Authorization: Basic {}\r\n", crate::base64(password));
            }
            None => {}
        }
        if case.transport == Transport::WebSocket {
            let head = format!(
                "GET {path} HTTP/1.1\r\n{headers}Upgrade: websocket\r\nConnection: Upgrade\r\n\
                 Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
            );
            return head.into_bytes();
        }
        let is_form = path.starts_with("/v2/keys");
        let kind = if is_form { "x-www-form-urlencoded" } else { "json" };
        let head = format!(
            "{verb} {path} HTTP/1.1\r\n{headers}Content-Type: application/{kind}\r\n\
             Content-Length: {}\r\nConnection: close\r\n\r\n",
            body.len()
        );
        [head.as_bytes(), body].concat()
    }

    async fn stall(&self) {
        if self.is_stalled {
            pending().await
        }
    }
}

/// The head of a WebSocket message of `len` bytes, with a mask of zeros.
fn text_frame_head(len: usize) -> Vec<u8> {
    let length: &[u8] = match len {
        0..126 => &[0x80 | len as u8],
        126..0x1_0000 => &[0x80 | 126, (len >> 8) as u8, len as u8],
        _ => &[&[0x80 | 127][..], &(len as u64).to_be_bytes()].concat(),
    };
    [&[0x81], length, &[0; 4]].concat()
}

fn is_complete(case: &Case, outcome: &Outcome) -> bool {
    case.is_endless && case.min_bytes > 0 && outcome.bytes >= case.min_bytes
}

/// Waits for the next part of a response; `None` if an endless one has paused.
async fn next<T>(case: &Case, part: impl Future<Output = T>) -> Result<Option<T>> {
    if case.is_endless && case.min_bytes == 0 {
        return Ok(timeout(QUIET_TIME, part).await.ok());
    }
    timeout(TIMEOUT, part).await.map(Some).context("the member does not respond")
}

fn start_of(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(1_000)]).into_owned()
}

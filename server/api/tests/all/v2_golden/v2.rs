//! The v2 client: calls the server's handler, and prints each response as one line.

use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::{Request, Response};
use futures_util::StreamExt as _;
use quorate_testkit::base64;

use super::session::{Session, bytes};

/// Longer than any request takes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// A body that is read by lines or events.
pub(super) struct Lines {
    body: BodyDataStream,
    buffer: Vec<u8>,
    end: &'static str,
}

pub(super) async fn run(session: &mut Session, request: &str) -> String {
    let (verb, rest) = request.split_once(' ').expect("a method and a path");
    match verb {
        "next" => {
            let lines = session.watches.get_mut(rest).expect("a watch of that name");
            format!("{rest}: {}", lines.next().await)
        }
        "watch" => {
            let (name, rest) = rest.split_once(' ').expect("a name and a path");
            let response = send(session, "GET", &format!("{rest} wait=true")).await;
            let head = head(&response);
            if response.status().is_success() {
                let kind = &response.headers()["content-type"];
                let end = if kind == "text/event-stream" { "\n\n" } else { "\n" };
                let body = response.into_body().into_data_stream();
                session.watches.insert(name.to_owned(), Lines { body, buffer: Vec::new(), end });
                return format!("{name}: {head}");
            }
            format!("{name}: {head} {}", read_body(response).await)
        }
        _ => run_once(session, request).await,
    }
}

/// The response to a request other than a watch.
pub(super) async fn run_once(session: &Session, request: &str) -> String {
    let (method, rest) = request.split_once(' ').expect("a method and a path");
    let response = send(session, method, rest).await;
    format!("{} {}", head(&response), read_body(response).await)
}

pub(super) async fn metrics(session: &Session) -> String {
    let response = send(session, "GET", "/metrics").await;
    let read = axum::body::to_bytes(response.into_body(), usize::MAX);
    String::from_utf8(read.await.expect("a body").to_vec()).expect("text")
}

async fn send(session: &Session, method: &str, request: &str) -> Response<Body> {
    let mut words = request.split(' ');
    let path = words.next().expect("a path");
    let mut words: Vec<&str> = words.collect();
    let mut take = |name: &str| {
        let at = words.iter().position(|word| word.starts_with(name))?;
        Some(words.remove(at)[name.len()..].to_owned())
    };
    let (user, json) = (take("by="), take("json="));
    let (accept, last_id) = (take("accept="), take("last-event-id="));
    let pairs: Vec<String> = words.into_iter().map(pair).collect();
    let pairs = pairs.join("&");
    let mut builder = Request::builder().method(method).header("host", "localhost");
    if let Some(user) = user {
        builder = builder.header("authorization", format!("Basic {}", base64(user)));
    }
    for (name, value) in [("accept", accept), ("last-event-id", last_id)] {
        if let Some(value) = value {
            builder = builder.header(name, value);
        }
    }
    let built = if let Some(json) = json {
        builder.uri(path).body(Body::from(json))
    } else if matches!(method, "PUT" | "POST") {
        let kind = "application/x-www-form-urlencoded";
        builder.uri(path).header("content-type", kind).body(Body::from(pairs))
    } else {
        builder.uri(format!("{path}?{pairs}")).body(Body::empty())
    };
    quorate_embedded::respond(&session.node, built.expect("a request")).await
}

/// `name=value` with the value escaped.
fn pair(word: &str) -> String {
    let (name, value) = word.split_once('=').expect("name=value");
    let escaped: String = bytes(value).iter().map(|byte| format!("%{byte:02x}")).collect();
    format!("{name}={escaped}")
}

fn head(response: &Response<Body>) -> String {
    let index = response.headers().get("x-etcd-index").map(|index| index.to_str().expect("text"));
    format!("{} index {}", response.status().as_u16(), index.unwrap_or("-"))
}

async fn read_body(response: Response<Body>) -> String {
    let read = axum::body::to_bytes(response.into_body(), usize::MAX);
    let body =
        tokio::time::timeout(RESPONSE_TIMEOUT, read).await.expect("an answer").expect("a body");
    render(&body)
}

/// Masks what differs between runs: times, and the remaining TTL in a get or a previous node.
fn render(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body).trim_end().to_owned();
    let text = mask(&text, "\"expiration\":\"", '"', "TIME");
    let is_get = text.contains("\"action\":\"get\"");
    let left_from = if is_get { Some(0) } else { text.find("\"prevNode\"") };
    let (now, left) = text.split_at(left_from.unwrap_or(text.len()));
    now.to_owned() + &mask(left, "\"ttl\":", ',', "LEFT")
}

fn mask(text: &str, start: &str, end: char, with: &str) -> String {
    let mut parts = text.split(start);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.split_once(end).expect("an end").1;
        out += &format!("{start}{with}{end}{rest}");
    }
    out
}

impl Lines {
    async fn next(&mut self) -> String {
        tokio::time::timeout(RESPONSE_TIMEOUT, self.line()).await.expect("a line or the end")
    }

    async fn line(&mut self) -> String {
        loop {
            let end = self.end.as_bytes();
            if let Some(at) = self.buffer.windows(end.len()).position(|part| part == end) {
                let line: Vec<u8> = self.buffer.drain(..at + end.len()).collect();
                return render(&line).replace('\n', " | ");
            }
            match self.body.next().await {
                Some(Ok(piece)) => self.buffer.extend_from_slice(&piece),
                Some(Err(error)) => return format!("broken: {error}"),
                None => return "the end".to_owned(),
            }
        }
    }
}

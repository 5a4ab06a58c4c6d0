//! The gateway over WebSocket, with a client that shares no code with the server.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use quorate_testkit::{Member, base64, http, int, server, single, wait_until};
use serde_json::{Value, json};

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
const FINAL: u8 = 0x80;

struct Socket {
    stream: TcpStream,
    /// The head of the handshake's response.
    head: String,
}

impl Socket {
    /// `headers` are complete lines.
    fn open(member: &Member, path: &str, headers: &str) -> Self {
        let mut stream = http::connect(member.client.number).expect("a connection");
        // The key is the example of RFC 6455, 1.3.
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: keep-alive, Upgrade\r\n\
             Upgrade: websocket\r\n{headers}Sec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).expect("it is open");
        let mut socket = Self { stream, head: String::new() };
        while !socket.head.ends_with("\r\n\r\n") {
            let byte = socket.read(1)[0];
            socket.head.push(byte.into());
        }
        socket
    }

    fn status(&self) -> &str {
        &self.head[9..12]
    }

    fn read(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.stream.read_exact(&mut bytes).expect("a response");
        bytes
    }

    fn send_frame(&mut self, first_byte: u8, payload: &[u8]) {
        let len = (payload.len() as u64).to_be_bytes();
        let mut frame = match payload.len() {
            ..126 => vec![first_byte, 0x80 | len[7]],
            126..0x1_0000 => vec![first_byte, 0xfe, len[6], len[7]],
            _ => [&[first_byte, 0xff], &len[..]].concat(),
        };
        frame.extend([7; 4].into_iter().chain(payload.iter().map(|byte| byte ^ 7)));
        // The server may refuse a message before its end.
        let _ = self.stream.write_all(&frame);
    }

    fn send(&mut self, message: Value) {
        self.send_frame(FINAL | TEXT, message.to_string().as_bytes());
    }

    /// The opcode and the payload of the next frame, which must be a whole message.
    fn frame(&mut self) -> (u8, Vec<u8>) {
        let head = self.read(2);
        assert_ne!(head[0] & FINAL, 0);
        let len = match head[1] {
            126 => self.read(2),
            127 => self.read(8),
            len => vec![len],
        };
        let len = len.into_iter().fold(0, |len, byte| len << 8 | usize::from(byte));
        (head[0] & !FINAL, self.read(len))
    }

    fn receive(&mut self) -> Value {
        let (opcode, payload) = self.frame();
        assert!(opcode == TEXT && !payload.contains(&b'\n'), "{}", payload.escape_ascii());
        serde_json::from_slice(&payload).expect("JSON")
    }

    fn close_code(&mut self) -> u16 {
        let (opcode, payload) = self.frame();
        assert_eq!(opcode, CLOSE, "{}", payload.escape_ascii());
        u16::from_be_bytes([payload[0], payload[1]])
    }
}

fn watch(key: &str) -> Value {
    json!({"create_request": {"key": base64(key)}})
}

/// The calls of Vitastor 3.0.8, with its spelling of the fields.
#[test]
fn vitastors_monitor_subscribes_and_sees_its_own_election() {
    let member = single(&server(), &[]);
    let start_revision = member.put("/vitastor/config/global", "{}") + 1;
    let mut socket = Socket::open(&member, "/v3/watch", "");
    assert!(socket.head.contains(": s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"), "{}", socket.head);
    socket.send(json!({"create_request": {
        "key": base64("/vitastor/"),
        "range_end": base64("/vitastor0"),
        "start_revision": start_revision.to_string(),
        "watch_id": 1,
        "progress_notify": true,
    }}));
    assert_eq!(socket.receive()["result"]["created"], true);
    let lease = member.call("lease/grant", json!({"TTL": 60}))["ID"].clone();
    let key = base64("/vitastor/mon/master");
    let election = json!({
        "compare": [{"target": "CREATE", "create_revision": 0, "key": key}],
        "success": [{"requestPut": {"key": key, "value": base64("{}"), "lease": lease}}],
    });
    assert_eq!(member.call("kv/txn", election)["succeeded"], true);
    assert_eq!(socket.receive()["result"]["events"][0]["kv"]["key"], key);
    // The monitor reconnects unless this is answered.
    socket.send(json!({"progress_request": {}}));
    assert_eq!(int(&socket.receive()["result"]["header"]["revision"]), start_revision);
    socket.send_frame(FINAL | CLOSE, &4_000_u16.to_be_bytes());
    assert_eq!(socket.close_code(), 4_000);
}

#[test]
fn messages_may_be_split_joined_or_long_and_each_end_has_a_close_frame() {
    let mut member = single(&server(), &[]);
    let mut socket = Socket::open(&member, "/v3beta/watch", "");
    let requests = format!("{}{}", watch("a"), watch("b"));
    socket.send_frame(TEXT, &requests.as_bytes()[..5]);
    socket.send_frame(FINAL | PING, b"ping");
    assert_eq!(socket.frame(), (PONG, b"ping".to_vec()));
    socket.send_frame(FINAL | CONTINUATION, &requests.as_bytes()[5..]);
    (0..2).for_each(|_| assert_eq!(socket.receive()["result"]["created"], true));

    let value = base64("v".repeat(1_400_000));
    for (path, request) in [
        ("/v3/kv/put", json!({"key": base64("b"), "value": value})),
        ("/v3/kv/range", json!({"key": base64("b")})),
    ] {
        let mut unary = Socket::open(&member, path, "");
        unary.send(request);
        let response = unary.receive();
        assert_eq!(response["header"]["revision"], "2");
        assert!(path.ends_with("put") || response["kvs"][0]["value"] == value);
        assert_eq!(unary.close_code(), 1_000);
    }
    assert!(socket.receive()["result"]["events"][0]["kv"]["value"] == value);

    let mut invalid = Socket::open(&member, "/v3/lease/keepalive", "");
    invalid.send_frame(FINAL | TEXT, b"not JSON");
    assert_eq!(invalid.receive()["error"]["code"], 3);
    assert_eq!(invalid.close_code(), 1_000);
    let mut long = Socket::open(&member, "/v3/watch", "");
    long.send_frame(FINAL | TEXT, &vec![b' '; 40 << 20]);
    assert_eq!(long.close_code(), 1_009);
    assert_eq!(Socket::open(&member, "/v3/watch", "Sec-WebSocket-Version: 8\r\n").status(), "400");
    let mut deaf = Socket::open(&member, "/v3/watch", "");
    let pings = [&[FINAL | PING, 0x80 | 125][..], &[0; 4 + 125]].concat().repeat(1_000);
    // The server discards input for a while before it closes, so no number of writes is enough.
    wait_until("the close after unread pongs", || deaf.stream.write_all(&pings).is_err());
    assert_eq!(Socket::open(&member, "/version", "").status(), "200");

    member.stop();
    assert_eq!(socket.receive()["error"]["code"], 14);
    assert_eq!(socket.close_code(), 1_000);
}

/// ORIGIN-1
#[test]
fn a_page_needs_an_allowed_origin_and_a_cookie_needs_a_named_one() {
    for (cors, takes_cookie) in [("--cors=http://app.test", true), ("--cors=*", false)] {
        let mut member = single(&server(), &[cors, "--bcrypt-cost=4"]);
        member.ctl(&["user", "add", "root:secret"]).success();
        member.ctl(&["auth", "enable"]).success();
        member.log_in("root", "secret");
        let token = member.token.as_ref().unwrap();
        let reads = |headers: &str| {
            let mut socket = Socket::open(&member, "/v3/kv/range", headers);
            socket.send(json!({"key": base64("a")}));
            socket.receive().get("header").is_some()
        };
        assert!(!reads(""));
        assert!(reads(&format!("Authorization: {token}\r\n")));
        assert!(reads(&format!("Sec-WebSocket-Protocol: Bearer, {token}\r\n")));
        let cookie = format!("Origin: http://app.test\r\nCookie: a=b; token={token}\r\n");
        assert_eq!(reads(&cookie), takes_cookie);
        // Libraries send the server's own origin, or a URL that no browser would send.
        for origin in ["http://localhost", "http://other.test/"] {
            assert!(reads(&format!("Origin: {origin}\r\nCookie: token={token}\r\n")));
        }
        let same_origin = "Origin: http://localhost\r\nUser-Agent: Mozilla/5.0";
        assert!(!reads(&format!("{same_origin}\r\nCookie: token={token}\r\n")));
        let browser = "Origin: http://other.test/\r\nUser-Agent: Mozilla/5.0\r\n";
        let browser = Socket::open(&member, "/v3/kv/range", browser);
        assert_eq!(browser.status(), if takes_cookie { "403" } else { "101" });
        let foreign = Socket::open(&member, "/v3/kv/range", "Origin: http://other.test\r\n");
        assert_eq!(foreign.status(), if takes_cookie { "403" } else { "101" });
        // Without a login, a message must be short.
        let mut anonymous = Socket::open(&member, "/v3/watch", "");
        anonymous.send(watch(&"k".repeat(100_000)));
        assert_eq!(anonymous.close_code(), 1_009);
    }
}

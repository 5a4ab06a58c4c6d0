//! A server that answers every complete request, and a client whose frames are written as text.

use std::io::IoSlice;

use bytes::Bytes;
use quorate_http2::{Connection, ConnectionLimits, Event, PREFACE, hpack};

pub(crate) const LIMITS: ConnectionLimits = ConnectionLimits {
    streams: 10,
    stream_window: 1 << 20,
    connection_window: 2 << 20,
    header_bytes: 16 << 10,
    long_data_bytes: 64 << 10,
};
pub(crate) const RESPONSE_BODY: &[u8] = b"answer";

pub(crate) struct Server {
    pub(crate) http2: Connection,
    /// Whether complete requests are answered.
    pub(crate) auto_responds: bool,
    sent: Vec<u8>,
}

pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

impl Server {
    /// Creates a server that has received the client's settings.
    pub(crate) fn new() -> Self {
        Self::with_limits(LIMITS)
    }

    pub(crate) fn with_limits(limits: ConnectionLimits) -> Self {
        let mut server =
            Self { http2: Connection::new(limits), auto_responds: true, sent: Vec::new() };
        server.take(&[&PREFACE[..], &frames("SETTINGS 0")].concat());
        let kinds: Vec<u8> = server.sent().iter().map(|frame| frame.kind).collect();
        assert_eq!(kinds, [4, 8, 4], "our settings, our window, and that theirs came");
        server
    }

    /// Processes complete frames and responds.
    pub(crate) fn take(&mut self, mut input: &[u8]) {
        while let Ok(Some(event)) = self.http2.read(&mut input) {
            let (stream, ended) = match event {
                Event::Request { stream, ended, .. } | Event::Data { stream, ended, .. } => {
                    (stream, ended)
                }
                Event::Reset { .. } => continue,
            };
            if ended && self.auto_responds {
                let mut head = Vec::new();
                hpack::put_status(&mut head, 200);
                self.http2.head(stream, &head, false);
                self.http2.data(stream, Bytes::from_static(RESPONSE_BODY), true);
            }
        }
        self.write();
    }

    /// Sends all output that flow control allows.
    pub(crate) fn write(&mut self) {
        while self.http2.send() {
            let mut slices = [IoSlice::new(&[]); 4];
            let count = self.http2.output().slices(&mut slices);
            let bytes: Vec<u8> = slices[..count].iter().flat_map(|s| s.to_vec()).collect();
            self.http2.output().advance(bytes.len());
            self.sent.extend(bytes);
        }
    }

    /// Returns the frames sent since the last call.
    pub(crate) fn sent(&mut self) -> Vec<Frame> {
        let sent = std::mem::take(&mut self.sent);
        let (mut rest, mut frames) = (&sent[..], Vec::new());
        while let Some((&[a, b, c, kind, flags, stream @ ..], behind)) =
            rest.split_first_chunk::<9>()
        {
            let (payload, behind) = behind.split_at(u32::from_be_bytes([0, a, b, c]) as usize);
            rest = behind;
            frames.push(Frame {
                kind,
                flags,
                stream: u32::from_be_bytes(stream),
                payload: payload.to_vec(),
            });
        }
        assert!(rest.is_empty(), "frames are whole");
        frames
    }
}

pub(crate) fn request(stream: u32) -> Vec<u8> {
    frames(&format!("HEADERS {stream}+whole get"))
}

/// Encodes frames in the notation of `testdata/conformance.txt`.
pub(crate) fn frames(text: &str) -> Vec<u8> {
    text.split(';').flat_map(frame).collect()
}

fn frame(text: &str) -> Vec<u8> {
    const KINDS: [&str; 10] = [
        "DATA",
        "HEADERS",
        "PRIORITY",
        "RST_STREAM",
        "SETTINGS",
        "PUSH_PROMISE",
        "PING",
        "GOAWAY",
        "WINDOW_UPDATE",
        "CONTINUATION",
    ];
    let mut words = text.split_whitespace();
    let kind = words.next().expect("a frame has a kind");
    let kind = KINDS.iter().position(|known| *known == kind);
    let mut on = words.next().expect("a stream").split('+');
    let stream: u32 = on.next().expect("a stream").parse().expect("a number");
    let flags = on.map(|flag| match flag {
        "ack" | "end_stream" => 0x1,
        "end_headers" => 0x4,
        "whole" => 0x5,
        "padded" => 0x8,
        "priority" => 0x20,
        flag => hex(flag)[0],
    });
    let flags = flags.fold(0, |all, flag| all | flag);
    let payload: Vec<u8> = words.flat_map(payload).collect();
    let len = u32::try_from(payload.len()).expect("short").to_be_bytes();
    let kind = kind.map_or(0x16, |kind| kind as u8);
    let head = [&len[1..], &[kind, flags], &stream.to_be_bytes()].concat();
    [head, payload].concat()
}

fn payload(word: &str) -> Vec<u8> {
    if let Some((word, times)) = word.split_once('*') {
        return payload(word).repeat(times.parse().expect("a number"));
    }
    let text = word.strip_circumfix('\'', '\'');
    match word {
        "get" => vec![0x82, 0x86, 0x84],
        "post" => vec![0x83, 0x86, 0x84],
        _ if let Some(text) = text => text.into(),
        _ if word.starts_with("0x") => hex(word),
        _ if let Ok(number) = word.parse::<u32>() => number.to_be_bytes().into(),
        _ => {
            let (name, value) = word.split_once('=').expect("a field");
            let mut block = Vec::new();
            hpack::put_field(&mut block, name.as_bytes(), value.as_bytes());
            block
        }
    }
}

fn hex(word: &str) -> Vec<u8> {
    let digits = word.strip_prefix("0x").expect("bytes");
    let bytes = (0..digits.len()).step_by(2);
    bytes.map(|at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hex")).collect()
}

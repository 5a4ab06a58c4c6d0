//! Runs `testdata/conformance.txt`, and cases that depend on when the server responds.

use crate::server::{Frame, LIMITS, RESPONSE_BODY, Server, frames, request};
use quorate_http2::{Connection, Event, PREFACE, Reason};

#[derive(Clone, Copy, Debug)]
enum Expected {
    Response(u32),
    Continues,
    Reset(u32, Reason),
    Closes(Reason),
}
use Expected::{Closes, Continues, Reset, Response};

fn expected(text: &str) -> Expected {
    let reason = |name| match name {
        "Protocol" => Reason::Protocol,
        "FlowControl" => Reason::FlowControl,
        "StreamClosed" => Reason::StreamClosed,
        "FrameSize" => Reason::FrameSize,
        "Compression" => Reason::Compression,
        _ => panic!("no reason: {name}"),
    };
    let words: Vec<&str> = text.split_whitespace().collect();
    match words[..] {
        ["goes"] => Continues,
        ["answer", stream] => Response(stream.parse().expect("a number")),
        ["reset", stream, code] => Reset(stream.parse().expect("a number"), reason(code)),
        ["ends", code] => Closes(reason(code)),
        _ => panic!("nothing to expect: {text}"),
    }
}

/// Checks the output so far. Sends a PING to find out whether the connection still works.
fn check_outcome(server: &mut Server, expected: Expected) -> Result<(), String> {
    let before = server.sent();
    server.take(&frames("PING 0 'question'"));
    let is_pong = |frame: &Frame| (frame.kind, frame.flags) == (6, 1);
    let is_open = server.sent().iter().any(is_pong);
    let fault = server.http2.fault();
    let has_code = |frame: &Frame, at: usize, reason: Reason| {
        frame.payload[at..at + 4] == (reason as u32).to_be_bytes()
    };
    let resets = |stream, reason| {
        let mut resets = before.iter().filter(|frame| frame.kind == 3);
        resets.any(|frame| frame.stream == stream && has_code(frame, 0, reason))
    };
    let is_right = match expected {
        Continues => is_open,
        Response(stream) => {
            let data = before.iter().filter(|f| (f.kind, f.stream) == (0, stream));
            let data: Vec<u8> = data.flat_map(|frame| frame.payload.clone()).collect();
            is_open && data == RESPONSE_BODY && before.iter().all(|frame| frame.kind != 3)
        }
        Reset(stream, reason) => is_open && resets(stream, reason),
        Closes(reason) => {
            let last = before.last().ok_or("nothing was sent")?;
            !is_open && fault.is_some() && last.kind == 7 && has_code(last, 4, reason)
        }
    };
    let sent: Vec<_> = before.iter().map(|f| (f.kind, f.flags, f.stream)).collect();
    let found = || format!("expected {expected:?}, found {fault:?}, sent {sent:?}");
    is_right.then_some(()).ok_or_else(found)
}

/// HTTP2-2
#[test]
fn conformance_cases_get_the_responses_that_the_rfcs_require() {
    let text = include_str!("../../testdata/conformance.txt");
    let cases = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (mut count, mut wrong) = (0, Vec::new());
    for case in cases {
        let [name, input, outcome] = case.split('|').collect::<Vec<_>>()[..] else {
            panic!("no case: {case}");
        };
        let mut server = Server::new();
        server.take(&frames(input));
        if let Err(found) = check_outcome(&mut server, expected(outcome)) {
            wrong.push(format!("{}: {found}", name.trim()));
        }
        count += 1;
    }
    assert!(count > 100);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_half_closed_stream_refuses_further_frames() {
    for more in ["DATA 1+end_stream 'x'", "HEADERS 1+whole get"] {
        let mut server = Server::new();
        server.auto_responds = false;
        server.take(&frames("HEADERS 1+whole get"));
        server.take(&frames(more));
        check_outcome(&mut server, Reset(1, Reason::StreamClosed)).expect("as the standard says");
    }
}

#[test]
fn a_stream_over_the_concurrency_limit_is_refused_and_can_be_retried() {
    let mut server = Server::new();
    server.auto_responds = false;
    for number in 0..=LIMITS.streams {
        server.take(&request(2 * number + 1));
    }
    let refused = 2 * LIMITS.streams + 1;
    check_outcome(&mut server, Reset(refused, Reason::Refused)).expect("as the standard says");
    server.take(&frames("RST_STREAM 1 8"));
    server.auto_responds = true;
    server.take(&request(refused + 2));
    check_outcome(&mut server, Response(refused + 2)).expect("as the standard says");
}

#[test]
fn a_connection_begins_with_its_preface_and_settings() {
    let ping = frames("PING 0 'question'");
    for input in [&ping[..], &[&PREFACE[..], &ping].concat()] {
        let mut http2 = Connection::new(LIMITS);
        let fault = http2.read(&mut &input.repeat(3)[..]).expect_err("a fault");
        assert_eq!(fault.reason, Reason::Protocol);
    }
}

#[test]
fn parsing_does_not_depend_on_how_input_is_split() {
    let input = [
        &frames(
            "HEADERS 1+end_headers post x=y; DATA 1 'ab'; DATA 1+end_stream+padded 0x01 'cd' 0x00",
        )[..],
        &frames("HEADERS 3+end_stream get; CONTINUATION 3+end_headers a=b"),
    ]
    .concat();
    for piece in 1..input.len() {
        let mut server = Server::new();
        let (mut buffered, mut bodies) = (Vec::new(), Vec::new());
        for bytes in input.chunks(piece) {
            buffered.extend_from_slice(bytes);
            let mut rest = &buffered[..];
            while let Some(event) = server.http2.read(&mut rest).expect("no fault") {
                match event {
                    Event::Data { data, .. } => bodies.extend_from_slice(data),
                    Event::Request { request, .. } => assert_eq!(request.fields().count(), 1),
                    Event::Reset { .. } => panic!("nobody gave up"),
                }
            }
            buffered = rest.to_vec();
        }
        assert_eq!((bodies, buffered), (b"abcd".to_vec(), Vec::new()));
    }
}

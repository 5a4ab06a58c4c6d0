//! Watches a key by server-sent events with sseclient-py instead of a browser, and checks a long poll on a server that
//! stops.

use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::member::{Member, url};
use crate::{http, tools, workspace};

/// The origin that CORS allows.
const ORIGIN: &str = "http://page.example";

pub(crate) fn suite(server: &Path) -> Result<String> {
    let python = tools::venv("events")?;
    let dir = workspace::empty_dir("events")?;
    let member = Member::start(server, &dir, &["--cors", ORIGIN])?;
    let script = workspace::root().join("testdata/clients/events.py");
    let url = url(member.client_port);
    tools::run(Command::new(python).arg(script).args([&url, ORIGIN]))?;
    end_under_a_wait(&member)?;
    Ok("watched, cut off, resumed".into())
}

/// If the server stops during a long poll, it must close the connection without the final chunk: clients would reject
/// a complete but empty response.
fn end_under_a_wait(member: &Member) -> Result<()> {
    let mut stream = http::connect(member.client_port)?;
    stream.write_all(b"GET /v2/keys/nothing?wait=true HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")?;
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        answer.extend(byte);
    }
    member.signal(Signal::TERM)?;
    stream.read_to_end(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer);
    let is_open = answer.contains("chunked") && answer.ends_with("\r\n\r\n");
    let is_complete = answer.ends_with("\r\n0\r\n\r\n");
    ensure!(is_open && !is_complete, "it ended as it should: {answer}");
    Ok(())
}

//! Scenarios of the v3 JSON gateway.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use serde_json::{Value, json};

use super::client::{Client, Request};
use super::json::{compare, fields, items, string};
use crate::http::{Next, is_timeout};
use crate::{TIMEOUT, base64, int};

/// The values of the placeholders.
#[derive(Default)]
struct Variables {
    /// The revision before the scenario.
    revision: i64,
    captures: BTreeMap<String, String>,
}

/// Runs a scenario, and calls `record` with the differences of each step.
pub(super) fn replay(
    scenario: &Value,
    client: &mut Client,
    mut record: impl FnMut(Vec<String>),
) -> io::Result<()> {
    let mut variables = Variables::default();
    let range = json!({"method": "POST", "path": "/v3/kv/range", "body": {"key": base64("x")}});
    let (_, _, body) = exchange(&range, client, &variables)?;
    variables.revision = int(&body["header"]["revision"]);

    for step in items(&scenario["steps"]) {
        std::thread::sleep(seconds(&step["sleep"]).unwrap_or_default());
        let (status, kind, body) = exchange(step, client, &variables)?;
        for (name, path) in fields(&step["capture"]) {
            let value = body.pointer(&format!("/{}", path.replace('.', "/")));
            // Generated IDs and tokens are long, so a short one must not match.
            let value = value.and_then(Value::as_str).filter(|text| text.len() > 3);
            let value = value.unwrap_or("<missing>");
            variables.captures.insert(name.into(), value.into());
        }
        let mut matcher = |_: &Value, pattern: &str, actual: &Value| {
            pattern == "{{any}}" || *actual == variables.fill(pattern)
        };
        let mut differences = compare("status", &step["status"], &status.into(), &mut matcher);
        let mut expected = step[kind].clone();
        // The recordings have etcd 3.7's errors, and we add the field that 3.4 had.
        if expected["code"].is_number() {
            expected["error"] = expected["message"].clone();
        }
        differences.extend(compare(kind, &expected, &body, &mut matcher));
        record(differences);
    }
    Ok(())
}

/// Returns the status, the step's field for this kind of body, and the body. The status of a stream
/// is 0 until its first message.
fn exchange(
    step: &Value,
    client: &mut Client,
    variables: &Variables,
) -> io::Result<(u16, &'static str, Value)> {
    let body = step["raw"].as_str().map(str::to_owned);
    let body = body.or_else(|| step.get("body").map(Value::to_string));
    let headers = fields(&step["headers"]).map(|(name, value)| (name, variables.fill(value)));
    // The recorded timeout applies only where silence is expected.
    let silence = seconds(&step["stream"]["timeout"]);
    let request = Request {
        method: string(&step["method"]),
        target: string(&step["path"]).into(),
        headers: headers.collect(),
        content_type: body.is_some().then_some("application/json"),
        body: body.map(|body| variables.fill(&body)),
        timeout: silence.filter(|_| step["status"] == 0),
    };
    let mut response = match client.send(&request) {
        Err(error) if silence.is_some() && is_timeout(&error) => {
            return Ok((0, "messages", json!([])));
        }
        result => result?,
    };
    let Some(silence) = silence else {
        let text = response.checked_text()?;
        return Ok(match serde_json::from_str(&text) {
            Ok(body) => (response.status, "json", body),
            Err(_) => (response.status, "text", text.trim().into()),
        });
    };
    let mut messages = Vec::new();
    while step["stream"]["max"] != messages.len() {
        let is_expected = messages.len() < items(&step["messages"]).len();
        match response.next(if is_expected { TIMEOUT } else { silence })? {
            Next::Message(message) => messages.push(message),
            Next::End | Next::Silence => break,
        }
    }
    Ok((response.status, "messages", messages.into()))
}

impl Variables {
    /// Replaces `{{R+N}}`, `{{b64zeros:N}}` and the names of captures.
    fn fill(&self, text: &str) -> String {
        let mut pieces = text.split("{{");
        let mut filled = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let (name, rest) = piece.split_once("}}").expect("a placeholder's end");
            filled += &if let Some(offset) = name.strip_prefix('R') {
                (self.revision + offset.parse::<i64>().expect("an offset")).to_string()
            } else if let Some(length) = name.strip_prefix("b64zeros:") {
                base64(vec![0; length.parse().expect("a length")])
            } else {
                self.captures[name].clone()
            };
            filled += rest;
        }
        filled
    }
}

fn seconds(value: &Value) -> Option<Duration> {
    value.as_f64().map(Duration::from_secs_f64)
}

//! Scenarios of the v2 API.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::client::{Client, Request};
use super::json::{compare, fields, items, string, strings};
use crate::http::{Next, Response};
use crate::{TIMEOUT, base64};

/// How long a watch must send nothing to count as silent.
const SILENCE: Duration = Duration::from_millis(700);
const EXPIRATION_TOLERANCE_SECONDS: f64 = 2.0;

/// When a request was sent and when its response arrived, in seconds since 1970.
pub(super) type Span = (f64, f64);

/// What the markers of a scenario are relative to.
#[derive(Default)]
pub(super) struct Context {
    /// `X-Etcd-Index` before the scenario.
    base: i64,
    /// The request that first returned each expiration, which is the one that set it.
    writes: BTreeMap<String, Span>,
}

/// Runs a scenario, and calls `record` with the differences of each step.
pub(super) fn replay(
    scenario: &Value,
    client: &mut Client,
    mut record: impl FnMut(Vec<String>),
) -> io::Result<()> {
    let mut context = Context::default();
    let root = json!({"method": "GET", "path": "/v2/keys/", "basic_auth": "root:pw"});
    let index = client.send(&context.request(&root))?.header("X-Etcd-Index");
    context.base = index.unwrap_or_default().parse().map_err(io::Error::other)?;

    let mut watches = BTreeMap::new();
    for step in items(&scenario["steps"]) {
        let delay = step["delay_ms"].as_u64().unwrap_or(0);
        std::thread::sleep(Duration::from_millis(delay));
        if let Some(name) = step["join"].as_str() {
            let (watch, span) = watches.remove(name).expect("a started watch");
            record(context.check_events(step, watch, span)?);
            continue;
        }
        let start = unix_seconds(SystemTime::now());
        let mut response = client.send(&context.request(step))?;
        let span = (start, unix_seconds(SystemTime::now()));
        let mut differences = context.check_head(&step["expect"], &response);
        if let Some(name) = step["async"].as_str() {
            watches.insert(name, (response, span));
        } else {
            differences.extend(context.check_body(step, &mut response, span)?);
        }
        record(differences);
    }
    for key in strings(&scenario["cleanup"]) {
        let path = format!("/v2/keys/{key}?recursive=true");
        let delete = json!({"method": "DELETE", "path": path});
        client.send(&context.request(&delete))?;
    }
    Ok(())
}

impl Context {
    fn request<'a>(&self, step: &'a Value) -> Request<'a> {
        let mut target = self.fill(string(&step["path"]));
        match &step["query"] {
            Value::Null => {}
            Value::String(query) => target += &format!("?{}", self.fill(query)),
            pairs => target += &format!("?{}", self.encode(pairs)),
        }
        let mut headers: Vec<_> =
            fields(&step["headers"]).map(|(k, v)| (k, v.to_owned())).collect();
        if let Some(credentials) = step["basic_auth"].as_str() {
            headers.push(("Authorization", format!("Basic {}", base64(credentials))));
        }
        let form = step.get("form").map(|pairs| self.encode(pairs));
        Request {
            method: string(&step["method"]),
            target,
            headers,
            content_type: form.as_ref().and(Some("application/x-www-form-urlencoded")),
            body: form.or_else(|| step["raw_body"].as_str().map(|body| self.fill(body))),
            timeout: None,
        }
    }

    /// Encodes pairs of names and values as a form.
    fn encode(&self, pairs: &Value) -> String {
        let escape_byte = |byte: u8| match byte {
            b' ' => "+".into(),
            _ if byte.is_ascii_alphanumeric() || b"_.-~".contains(&byte) => char::from(byte).into(),
            _ => format!("%{byte:02X}"),
        };
        let escape = |text| self.fill(string(text)).bytes().map(escape_byte).collect::<String>();
        let pairs = items(pairs).iter();
        let pairs = pairs.map(|pair| format!("{}={}", escape(&pair[0]), escape(&pair[1])));
        pairs.collect::<Vec<_>>().join("&")
    }

    /// Converts a relative index, `+N` or `-N`, to an absolute one.
    fn index(&self, offset: &str) -> Option<i64> {
        let number: i64 = offset.parse().ok()?;
        offset.starts_with(['+', '-']).then(|| self.base + number)
    }

    /// Replaces `{+N}` and `{+N:020}` with indexes.
    fn fill(&self, text: &str) -> String {
        let expand = |piece: &str| {
            let (marker, rest) = piece.split_once('}')?;
            Some(match marker.strip_suffix(":020") {
                Some(offset) => format!("{:020}{rest}", self.index(offset)?),
                None => format!("{}{rest}", self.index(marker)?),
            })
        };
        let mut pieces = text.split('{');
        let start = pieces.next().unwrap_or_default().to_owned();
        pieces.fold(start, |filled, piece| {
            filled + &expand(piece).unwrap_or_else(|| format!("{{{piece}"))
        })
    }

    fn check_head(&self, expect: &Value, response: &Response) -> Vec<String> {
        let status = response.status.into();
        let mut differences = compare("status", &expect["status"], &status, &mut |_, _, _| false);
        for (name, pattern) in fields(&expect["headers"]) {
            let actual = response.header(name);
            let is_match = |value: &String| match (pattern, self.index(pattern)) {
                (_, Some(index)) => *value == index.to_string(),
                ("<uint>", _) => is_digits(value),
                ("<hexid>", _) => is_hex_id(value),
                _ => value == pattern,
            };
            if !actual.as_ref().is_some_and(is_match) {
                differences.push(format!("header {name}: expected {pattern}, got {actual:?}"));
            }
        }
        for name in strings(&expect["headers_absent"]) {
            let describe = |value| format!("header {name}: unexpected {value}");
            differences.extend(response.header(name).map(describe));
        }
        differences
    }

    fn check_body(
        &mut self,
        step: &Value,
        response: &mut Response,
        span: Span,
    ) -> io::Result<Vec<String>> {
        let (expect, text) = (&step["expect"], response.checked_text()?);
        let mut differences = Vec::new();
        if let Some(expected) = expect.get("json") {
            let content_type = response.header("Content-Type").unwrap_or_default();
            let is_json =
                content_type.starts_with("application/json") || step["json_anyway"] == true;
            match serde_json::from_str(&text).ok().filter(|_| is_json) {
                Some(mut actual) => {
                    if !items(&step["query"]).iter().any(|pair| pair[0] == "sorted") {
                        sort_nodes(&mut actual);
                    }
                    differences = self.compare("json", expected, &actual, span);
                }
                None => differences.push(format!("json: expected JSON, got {text:?}")),
            }
        }
        if let Some(expected) = expect["text"].as_str()
            && text != self.fill(expected)
        {
            differences.push(format!("text: expected {expected:?}, got {text:?}"));
        }
        for part in strings(&expect["raw_contains"]).filter(|part| !text.contains(&self.fill(part)))
        {
            differences.push(format!("text: expected to contain {part:?}, got {text:?}"));
        }
        Ok(differences)
    }

    fn check_events(
        &mut self,
        step: &Value,
        mut watch: Response,
        span: Span,
    ) -> io::Result<Vec<String>> {
        let (expected, then) = (&step["expect"]["events"], string(&step["expect"]["then"]));
        let mut events = Vec::new();
        while events.len() < items(expected).len()
            && let Next::Message(mut event) = watch.next(TIMEOUT)?
        {
            sort_nodes(&mut event);
            events.push(event);
        }
        let mut differences = self.compare("events", expected, &events.into(), span);
        let next = watch.next(if then == "silent" { SILENCE } else { TIMEOUT })?;
        if !matches!((then, &next), ("eof", Next::End) | ("silent", Next::Silence)) {
            differences.push(format!("then: expected {then}, got {next:?}"));
        }
        Ok(differences)
    }

    pub(super) fn compare(
        &mut self,
        path: &str,
        expected: &Value,
        actual: &Value,
        span: Span,
    ) -> Vec<String> {
        compare(path, expected, actual, &mut |parent, pattern, actual| {
            self.is_match(parent, pattern, actual, span)
        })
    }

    fn is_match(&mut self, parent: &Value, pattern: &str, actual: &Value, span: Span) -> bool {
        let argument = |prefix: &str| -> Option<i64> {
            pattern.strip_prefix(prefix)?.strip_suffix('>')?.parse().ok()
        };
        if let Some(ttl) = argument("<ttl:") {
            let (start, end) = self.since_write(parent, span);
            let min = ttl - 1 - (end - start) as i64;
            return actual.as_i64().is_some_and(|actual| (min..=ttl).contains(&actual));
        }
        let text = actual.as_str().unwrap_or_default();
        let zone = time_zone(text).map(zero_digits);
        if let Some(offset) = argument("<expiration:") {
            let (start, end) = self.since_write(parent, span);
            let range = start - EXPIRATION_TOLERANCE_SECONDS..=end + EXPIRATION_TOLERANCE_SECONDS;
            let is_in_range = |time| range.contains(&(unix_seconds(time) - offset as f64));
            let is_utc = zone.as_deref() == Some("Z");
            return is_utc && humantime::parse_rfc3339(text).is_ok_and(is_in_range);
        }
        if let Some(index) = self.index(pattern) {
            return *actual == index;
        }
        match pattern {
            "<any>" => true,
            "<uint>" => actual.is_u64(),
            "<number>" => actual.is_number(),
            "<string>" => actual.is_string(),
            "<hexid>" => is_hex_id(text),
            "<url>" => text.starts_with("http"),
            "<duration>" => is_duration(text),
            "<rfc3339>" => matches!(zone.as_deref(), Some("Z" | "+00:00" | "-00:00")),
            _ => *actual == self.fill(pattern),
        }
    }

    /// Extends `span` to include the write that set the expiration of `node`. On a busy machine,
    /// seconds can pass between the two.
    fn since_write(&mut self, node: &Value, span: Span) -> Span {
        let write = self.writes.entry(node["expiration"].to_string());
        let write = write.or_insert(span);
        (write.0.min(span.0), write.1.max(span.1))
    }
}

/// Sorts listings by key, as they are in the recordings.
fn sort_nodes(value: &mut Value) {
    for (name, field) in value.as_object_mut().into_iter().flatten() {
        if let ("nodes", Some(nodes)) = (name.as_str(), field.as_array_mut()) {
            nodes.sort_by(|a, b| a["key"].as_str().cmp(&b["key"].as_str()));
            nodes.iter_mut().for_each(sort_nodes);
        }
        sort_nodes(field);
    }
}

fn unix_seconds(time: SystemTime) -> f64 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_secs_f64()
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_hex_id(text: &str) -> bool {
    let is_hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    (1..=16).contains(&text.len()) && text.bytes().all(is_hex)
}

fn zero_digits(text: &str) -> String {
    text.replace(|c: char| c.is_ascii_digit(), "0")
}

/// Returns what follows the date and the time, which has at most nanoseconds.
fn time_zone(text: &str) -> Option<&str> {
    let (time, zone) = text.split_at(19 + text.get(19..)?.find(['Z', '+', '-'])?);
    let is_valid = "0000-00-00T00:00:00.000000000".starts_with(&zero_digits(time));
    (is_valid && !time.ends_with('.')).then_some(zone)
}

/// Whether `text` is a duration of Go, such as `1h2m3.5s` or `12µs`.
fn is_duration(text: &str) -> bool {
    let mut rest = text;
    for unit in ['h', 'm'] {
        match rest.split_once(unit) {
            Some((number, tail)) if is_digits(number) && tail != "s" => rest = tail,
            _ => {}
        }
    }
    let unit = rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    unit != rest && ["ns", "µs", "ms", "s"].contains(&unit)
}

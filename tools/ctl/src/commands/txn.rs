use std::io::{IsTerminal as _, stdin};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest, TxnResponse};
use tokio::time::timeout;

use super::{del, get, put, words};
use crate::arguments::number;
use crate::context::Context;
use crate::input::{self, Lines};
use crate::print::Text;

/// How long to wait for more input after the last section. A program may keep its pipe open until
/// it has the result. A terminal has more only if it was pasted together with the transaction.
const PIPE_TIMEOUT: Duration = Duration::from_secs(1);
const TERMINAL_TIMEOUT: Duration = Duration::from_millis(50);

const ONE_EMPTY_LINE: &str = "Nothing was written: end each section with exactly one empty line";

/// Run several operations as one transaction if all conditions hold.
///
/// Reads three sections from standard input, each followed by an empty line: conditions, operations
/// to run on success, and operations to run on failure.
///
/// A condition is TARGET("KEY") OP "VALUE", where TARGET is value, version, create, mod or lease,
/// and OP is <, >, = or !=. Operations are get, put and del, written as on the command line.
/// Quote a value that has spaces.
#[derive(clap::Args)]
pub(crate) struct Txn {
    /// Prompt for each section.
    #[arg(short, long)]
    interactive: bool,
}

#[derive(clap::Subcommand)]
enum Op {
    Get(get::Get),
    Put(put::Put),
    Del(del::Del),
}

impl Txn {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let prompt = |text: &str| if self.interactive { context.print.line(text) } else { Ok(()) };
        let request = read(&mut input::lines(), prompt).await?;
        let response = context.client.write(request).await?;
        context.print.response(&response, |out| simple(out, &response))
    }
}

/// Reads a transaction, and calls `prompt` before each section.
async fn read(
    lines: &mut Lines,
    prompt: impl Fn(&str) -> Result<(), Failure>,
) -> Result<TxnRequest, Failure> {
    prompt("compares:")?;
    let compare = section(lines, compare).await?;
    prompt("success requests (get, put, del):")?;
    let success = section(lines, operation).await?;
    prompt("failure requests (get, put, del):")?;
    let failure = section(lines, operation).await?;
    let has_extra_line = read_empty_lines(lines).await?;

    let is_write = |op: &RequestOp| !matches!(op.request, Some(Request::RequestRange(_)));
    if failure.iter().any(is_write) {
        // A doubled empty line leaves the success section empty, and one line over at the end.
        if success.is_empty() && (has_extra_line || compare.is_empty()) {
            return Err(Failure::input(format!(
                "the writes are in the failure section, and an extra empty line may have moved \
                 them there. {ONE_EMPTY_LINE}"
            )));
        }
        if compare.is_empty() {
            note!("warning: without conditions, the writes in the failure section never run");
        }
    }
    Ok(TxnRequest { compare, success, failure })
}

/// Reads lines until an empty one.
async fn section<T>(
    lines: &mut Lines,
    parse: impl Fn(&[u8]) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut items = Vec::new();
    while let Some(line) = lines.recv().await {
        match line?.trim_ascii() {
            [] => return Ok(items),
            line => items.push(parse(line)?),
        }
    }
    // The input may have been cut.
    Err(Failure::input("EOF: compares, successes and failures must each end with an empty line"))
}

/// Reads the input after the last section, which must be empty lines. Returns whether it has any.
async fn read_empty_lines(lines: &mut Lines) -> Result<bool, Failure> {
    let is_terminal = stdin().is_terminal();
    let limit = if is_terminal { TERMINAL_TIMEOUT } else { PIPE_TIMEOUT };
    let mut has_lines = false;
    while let Ok(line) = timeout(limit, lines.recv()).await {
        let Some(line) = line.transpose()? else { return Ok(has_lines) };
        if !line.trim_ascii().is_empty() {
            return Err(Failure::input(format!(
                "a line follows the last section: {}. {ONE_EMPTY_LINE}",
                String::from_utf8_lossy(line.trim_ascii())
            )));
        }
        has_lines = true;
    }
    if !is_terminal {
        note!("warning: standard input is still open after the last section, and is not read");
    }
    Ok(has_lines)
}

fn compare(bytes: &[u8]) -> Result<Compare, Failure> {
    let line = String::from_utf8_lossy(bytes);
    let malformed = |reason: &str| Failure::input(format!("malformed comparison: {line}{reason}"));
    let split = || {
        let (target, rest) = words::split_once(bytes, b'(')?;
        let (key, rest) = words::quoted(rest.trim_ascii_start())?;
        let rest = rest.trim_ascii_start().strip_prefix(b")")?;
        let (op, value) = rest.split_at(rest.iter().position(|byte| b"\"`".contains(byte))?);
        let (value, rest) = words::quoted(value)?;
        let target = str::from_utf8(target).ok()?;
        let op = str::from_utf8(op).ok()?;
        rest.is_empty().then_some((target.trim(), key, op.trim(), value))
    };
    let (target, key, op, value) = split().ok_or_else(|| malformed(""))?;
    let result = match op {
        "=" | "==" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed(&format!(" (unknown operator {op}: expected =, !=, < or >)"))),
    };
    let text = String::from_utf8_lossy(&value);
    let integer = |radix| {
        number(&text, radix).map_err(|Failure { text, .. }| {
            Failure::input(format!("invalid txn compare request: {line} ({text})"))
        })
    };
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    let (target, value) = match &target.to_ascii_lowercase()[..] {
        "ver" | "version" => (Version, TargetUnion::Version(integer(10)?)),
        "c" | "create" => (Create, TargetUnion::CreateRevision(integer(10)?)),
        "m" | "mod" => (Mod, TargetUnion::ModRevision(integer(10)?)),
        "val" | "value" => (Value, TargetUnion::Value(value.into())),
        "lease" => (Lease, TargetUnion::Lease(integer(16)?)),
        _ => {
            let choices = "version, create, mod, value or lease";
            return Err(malformed(&format!(" (unknown target {target}: expected {choices})")));
        }
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(value),
        range_end: Bytes::new(),
    })
}

fn operation(line: &[u8]) -> Result<RequestOp, Failure> {
    let request = words::command(line).and_then(|op| match op {
        Op::Get(get) if get.backup.location().is_some() || get.rev.time > 0 => {
            Err(Failure::arguments("a transaction cannot read a backup, or at a time"))
        }
        Op::Get(get) => get.request().map(Request::RequestRange),
        Op::Put(put) => put.request(|| Ok(Bytes::new())).map(Request::RequestPut),
        Op::Del(del) => del.request().map(Request::RequestDeleteRange),
    });
    let request = request.map_err(|Failure { text, .. }| {
        let line = String::from_utf8_lossy(line);
        Failure::input(format!("invalid txn request: {line} ({text})"))
    })?;
    Ok(RequestOp { request: Some(request) })
}

fn simple(out: &mut Text, txn: &TxnResponse) {
    out.line(if txn.succeeded { "SUCCESS" } else { "FAILURE" });
    for response in txn.responses.iter().filter_map(|op| op.response.as_ref()) {
        out.line("");
        match response {
            Response::ResponseRange(range) => get::simple(out, range),
            Response::ResponsePut(put) => put::simple(out, put),
            Response::ResponseDeleteRange(deleted) => del::simple(out, deleted),
            Response::ResponseTxn(txn) => simple(out, txn),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read_text(text: &str) -> Result<TxnRequest, Failure> {
        let (sender, mut lines) = tokio::sync::mpsc::unbounded_channel();
        for line in text.split_terminator('\n') {
            sender.send(Ok(line.into())).expect("the channel is open");
        }
        drop(sender);
        read(&mut lines, |_| Ok(())).await
    }

    #[test]
    fn an_invalid_comparison_lists_the_valid_words() {
        for (line, choices) in [
            (r#"mod("k") >= "0""#, "=, !=, < or >"),
            (r#"size("k") > "0""#, "version, create, mod, value or lease"),
        ] {
            let text = compare(line.as_bytes()).unwrap_err().text;
            assert!(text.contains(choices), "{text}");
        }
    }

    #[tokio::test]
    async fn line_ends_spaces_and_letter_case_do_not_matter() {
        let clean = read_text("mod(\"k\") > \"0\"\n\nput k V\n\nget k\n\n").await.unwrap();
        for text in [
            "mod(\"k\") > \"0\"\r\n\r\nput k V\r\n\r\nget k\r\n\r\n",
            "mod(\"k\") > \"0\" \n \nput k V \t\n\nget k \n ",
            "MOD(\"k\") > \"0\"\n\nPUT k V\n\nGet k\n\n\n\n",
        ] {
            assert_eq!(read_text(text).await.unwrap(), clean, "{text:?}");
        }
    }

    #[tokio::test]
    async fn the_success_section_may_be_empty() {
        let request = read_text("mod(\"k\") > \"0\"\n\n\nput k v\n\n").await.unwrap();
        assert_eq!((request.success.len(), request.failure.len()), (0, 1));
    }

    #[tokio::test]
    async fn input_that_would_be_dropped_or_moved_is_refused() {
        for (text, reason) in [
            ("\nput k {\"port\": 80}\n\n\n", "one key and one value"),
            ("\nput k \"{\"port\":80}\"\n\n\n", "text follows a closing quote"),
            ("\nget a b c\n\n\n", "too many arguments"),
            ("\nput a 1\n\n\nput b 2\n", "a line follows the last section: put b 2"),
            ("mod(\"k\") > \"0\"\n\n\nput a 1\n\nput b 2\n\n", "a line follows the last section"),
            ("mod(\"k\") > \"0\"\n\n\nput k v\n\n\n", "the writes are in the failure section"),
            ("\n\nput k v\n\n", "the writes are in the failure section"),
            ("\nput k v\n\nput k w", "must each end with an empty line"),
        ] {
            let failure = read_text(text).await.unwrap_err();
            assert!(failure.code == 3 && failure.text.contains(reason), "{text:?}: {failure:?}");
        }
    }

    #[test]
    fn lines_may_have_any_bytes_backquotes_and_shortened_commands() {
        let condition = compare(b"val(\"\xff\") = `a\\n`").unwrap();
        assert_eq!(condition.key, b"\xff"[..]);
        let value = TargetUnion::Value("a\\n".into());
        assert_eq!(condition.target_union, Some(value));
        // The value has a no-break space.
        let request = operation(b"p \xff a\xc2\xa0b").unwrap().request;
        assert!(matches!(request, Some(Request::RequestPut(put))
                if put.key == b"\xff"[..] && put.value == "a\u{a0}b"));
    }
}

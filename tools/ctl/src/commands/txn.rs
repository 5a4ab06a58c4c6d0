use std::io::{BufRead as _, Write as _, stdin, stdout};

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest, TxnResponse};

use super::{del, get, put, words};
use crate::arguments::number;
use crate::context::Context;
use crate::print::Text;

/// Run several operations as one transaction if all conditions hold.
///
/// Reads three sections from standard input, each followed by an empty line: conditions, operations
/// to run on success, and operations to run on failure.
///
/// A condition is TARGET("KEY") OP "VALUE", where TARGET is value, version, create, mod or lease,
/// and OP is <, >, = or !=. Operations are get, put and del, written as on the command line.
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
        let request = TxnRequest {
            compare: self.part("compares:", compare)?,
            success: self.part("success requests (get, put, del):", operation)?,
            failure: self.part("failure requests (get, put, del):", operation)?,
        };
        let response = context.client.write(request).await?;
        context.print.response(&response, |out| simple(out, &response))
    }

    /// Reads lines until an empty one.
    fn part<T>(
        &self,
        name: &str,
        parse: impl Fn(&[u8]) -> Result<T, Failure>,
    ) -> Result<Vec<T>, Failure> {
        if self.interactive {
            writeln!(stdout(), "{name}")?;
        }
        let mut items = Vec::new();
        loop {
            let mut line = Vec::new();
            if stdin().lock().read_until(b'\n', &mut line)? == 0 {
                let text = "EOF: compares, successes and failures must each end with an empty line";
                return Err(Failure::input(text));
            }
            match line.trim_ascii() {
                [] => return Ok(items),
                line => items.push(parse(line)?),
            }
        }
    }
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
        _ => return Err(malformed(&format!(" (unknown operator {op})"))),
    };
    let text = String::from_utf8_lossy(&value);
    let integer = |radix| {
        number(&text, radix).map_err(|Failure { text, .. }| {
            Failure::input(format!("invalid txn compare request: {line} ({text})"))
        })
    };
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    let (target, value) = match target {
        "ver" | "version" => (Version, TargetUnion::Version(integer(10)?)),
        "c" | "create" => (Create, TargetUnion::CreateRevision(integer(10)?)),
        "m" | "mod" => (Mod, TargetUnion::ModRevision(integer(10)?)),
        "val" | "value" => (Value, TargetUnion::Value(value.into())),
        "lease" => (Lease, TargetUnion::Lease(integer(16)?)),
        _ => return Err(malformed(&format!(" (unknown target {target})"))),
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

//! Describes a write for the audit log: its name and the keys that it changes, never a value.

use quorate_store::command::{DeleteRange, Op, Put, Txn, mirror, tree};
use quorate_store::{
    AlarmKind, Key, KeyEnd, KeyRange, Operation, Outcome, Reply, Revision, Store, TxnReply,
};

use super::line::{Client, Line, Verdict};

/// Length of a line after which further keys go to the next line or are only counted, in bytes.
const MAX_LINE_BYTES: usize = 256 << 10;
/// Maximum number of a lease's keys that are copied under the store's lock.
const MAX_LEASE_KEYS: usize = 1_000;

/// The keys that the revocation of a lease will delete.
#[derive(Default)]
pub struct LeaseKeys {
    first: Vec<Key>,
    count: usize,
}

impl LeaseKeys {
    /// The keys of the lease with this id; none if it does not exist.
    pub fn of(store: &Store, id: i64) -> Self {
        let lease = store.leases().get(&id);
        lease.map_or_else(Self::default, |lease| Self {
            first: lease.keys.iter().take(MAX_LEASE_KEYS).cloned().collect(),
            count: lease.keys.len(),
        })
    }
}

/// A write of a client.
pub(crate) struct Write {
    pub(crate) client: Client,
    pub(crate) operation: Operation,
    pub(crate) lease_keys: LeaseKeys,
}

impl Write {
    pub(crate) fn new(client: Client, operation: Operation) -> Self {
        Self { client, operation, lease_keys: LeaseKeys::default() }
    }

    /// Passes the write's lines to `push`; none if `prefixes` exclude all its keys. `outcome` is
    /// present if the write was applied.
    pub(super) fn format(
        &self,
        prefixes: &[String],
        outcome: Option<&Outcome>,
        mut verdict: Verdict<'_>,
        mut push: impl FnMut(&[u8], Verdict<'_>),
    ) {
        let Some(call) = call(&self.operation) else {
            return;
        };
        let revision = outcome.map_or(Revision::ZERO, |outcome| outcome.revision);
        let reply = outcome.and_then(|outcome| outcome.result.as_ref().ok());
        let mut line = Line::begin(&self.client, call);
        let mut keys = Keys::new(&mut line, prefixes);
        let txn_verdict = verdict;
        let mut push_full_line = |line: Line| push(&line.end(revision, txn_verdict), txn_verdict);
        // A refusal gets only one line, because anyone can cause refusals.
        if matches!(self.operation, Operation::Txn(_)) && !matches!(verdict, Verdict::Refused(_)) {
            keys.push_full_line = Some(&mut push_full_line);
        }
        match (&self.operation, reply) {
            (Operation::Put(put), _) => keys.put(put),
            (Operation::DeleteRange(delete), _) => keys.delete(delete, reply),
            (Operation::Txn(txn), Some(Reply::Txn(reply))) => {
                keys.executed(txn, reply);
                // A failed compare-and-swap wrote nothing. Log the keys that it tried to write.
                if keys.examined == 0 {
                    verdict = Verdict::Refused("the executed branch contains no writes");
                    keys.push_full_line = None;
                    keys.requested(txn);
                }
            }
            (Operation::Txn(txn), _) => keys.requested(txn),
            (Operation::Tree(request), _) => keys.node(request, reply),
            (Operation::LeaseRevoke { .. }, _) => keys.attached(&self.lease_keys),
            _ => {}
        }
        let is_selected = keys.end();
        // Keys may be attached to a lease until it is revoked, so no prefix excludes a revocation.
        let is_revocation = matches!(self.operation, Operation::LeaseRevoke { .. });
        if !is_selected && !is_revocation {
            return;
        }
        describe(&mut line, &self.operation);
        push(&line.end(revision, verdict), verdict);
    }
}

/// The name of an operation; `None` if it has no line of its own.
fn call(operation: &Operation) -> Option<&'static str> {
    Some(match operation {
        Operation::Put(_) => "Put",
        Operation::DeleteRange(_) => "DeleteRange",
        Operation::Txn(_) => "Txn",
        Operation::Compact { .. } => "Compact",
        Operation::LeaseGrant { .. } => "LeaseGrant",
        Operation::LeaseRevoke { .. } => "LeaseRevoke",
        Operation::Alarm { .. } => "Alarm",
        Operation::Tree(request) => match request.op {
            tree::Op::Set { .. } => "Set",
            tree::Op::Create { .. } => "Create",
            tree::Op::Update { .. } => "Update",
            tree::Op::CompareAndSwap { .. } => "CompareAndSwap",
            tree::Op::Delete { .. } => "Delete",
            tree::Op::CompareAndDelete { .. } => "CompareAndDelete",
        },
        Operation::Mirror(change) => match change {
            mirror::Change::Begin { .. } => "MirrorBegin",
            mirror::Change::Write(_) | mirror::Change::WriteV2(_) => "MirrorWrite",
            mirror::Change::Leases(_) => "MirrorSetLeases",
            mirror::Change::End { .. } => "MirrorEnd",
            mirror::Change::Freeze => "MirrorFreeze",
            mirror::Change::ResumeExpiry => "MirrorResumeExpiry",
            // As for `Operation::Auth`.
            mirror::Change::Users(_) => return None,
        },
        // The API logs these calls, with their requests.
        Operation::Member { .. } | Operation::Auth(_) | Operation::UpgradeFormat => return None,
        // Only members propose these.
        Operation::LeaseRenew { .. }
        | Operation::LeaseRenewBatch { .. }
        | Operation::LeaseEnds { .. }
        | Operation::Expire
        | Operation::Tick => return None,
    })
}

/// Appends the arguments of an operation that are not keys. Their names are those of the v3 API.
fn describe(line: &mut Line, operation: &Operation) {
    match operation {
        Operation::Compact { revision } => line.text("request", &format!("revision={revision}")),
        Operation::LeaseGrant { id, ttl_s } => {
            line.lease(*id);
            line.text("request", &format!("TTL={ttl_s}"));
        }
        Operation::LeaseRevoke { id } => line.lease(*id),
        Operation::Alarm { alarm, raise, .. } => {
            let action = if *raise { "ACTIVATE" } else { "DEACTIVATE" };
            let kind = match alarm.kind {
                AlarmKind::NoSpace => "NOSPACE",
                AlarmKind::Corrupt => "CORRUPT",
            };
            let request = format!("action={action} memberID={} alarm={kind}", alarm.member);
            line.text("request", &request);
        }
        _ => {}
    }
}

/// Appends the field `keys` to a line: the written keys that have one of the prefixes.
struct Keys<'a> {
    line: &'a mut Line,
    /// Length of the fields before `keys`, which a further line repeats.
    head_bytes: usize,
    /// Set if the keys continue in further lines (AUDITLOG-5).
    push_full_line: Option<&'a mut dyn FnMut(Line)>,
    /// Empty for all keys.
    prefixes: &'a [String],
    /// Number of keys and ranges, including those that the prefixes exclude.
    examined: usize,
    /// Number of keys and ranges in the current line.
    listed: usize,
    /// Number of keys and ranges for which the line has no room.
    omitted: usize,
}

impl<'a> Keys<'a> {
    fn new(line: &'a mut Line, prefixes: &'a [String]) -> Self {
        let head_bytes = line.len();
        Self {
            line,
            head_bytes,
            push_full_line: None,
            prefixes,
            examined: 0,
            listed: 0,
            omitted: 0,
        }
    }

    fn put(&mut self, put: &Put) {
        if self.begin("put", &put.key, |_| false) {
            if put.lease != 0 {
                self.line.lease(put.lease);
            }
            self.line.raw("}");
        }
    }

    fn delete(&mut self, delete: &DeleteRange, reply: Option<&Reply>) {
        let range @ KeyRange { start, end } = &delete.range;
        if self.begin("delete", start, |prefix| range.contains(prefix)) {
            match end {
                KeyEnd::Point => {}
                KeyEnd::Before(end) => self.line.key("range_end", end),
                // The v3 API encodes "to the end of the key space" as a zero byte.
                KeyEnd::Open => self.line.key("range_end", b"\0"),
            }
            if let Some(Reply::Deleted { count, .. }) = reply {
                self.line.number("deleted", *count);
            }
            self.line.raw("}");
        }
    }

    /// Adds the writes of the branches that were executed.
    fn executed(&mut self, txn: &Txn, reply: &TxnReply) {
        let branch = if reply.succeeded { &txn.success } else { &txn.failure };
        for (op, (_, reply)) in branch.iter().zip(&reply.responses) {
            match (op, reply) {
                (Op::Put(put), _) => self.put(put),
                (Op::DeleteRange(delete), _) => self.delete(delete, Some(reply)),
                (Op::Txn(txn), Reply::Txn(reply)) => self.executed(txn, reply),
                (Op::Txn(txn), _) => self.requested(txn),
                (Op::Range(_), _) => {}
            }
        }
    }

    /// Adds the writes of all branches.
    fn requested(&mut self, txn: &Txn) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => self.put(put),
                Op::DeleteRange(delete) => self.delete(delete, None),
                Op::Txn(txn) => self.requested(txn),
                Op::Range(_) => {}
            }
        }
    }

    /// Adds the node of a v2 write. A write to a directory concerns the keys below it.
    fn node(&mut self, request: &tree::Request, reply: Option<&Reply>) {
        let path: &[u8] = match (&request.op, reply) {
            // The store chooses the name.
            (tree::Op::Create { in_order: true, .. }, Some(Reply::Tree(event))) => &event.node.path,
            _ => request.path.as_bytes(),
        };
        let op = match request.op {
            tree::Op::Delete { .. } | tree::Op::CompareAndDelete { .. } => "delete",
            tree::Op::Set { .. }
            | tree::Op::Create { .. }
            | tree::Op::Update { .. }
            | tree::Op::CompareAndSwap { .. } => "put",
        };
        // Require the slash: `/ab` is not below `/a`.
        let is_below =
            |key: &[u8]| key.strip_prefix(path).is_some_and(|rest| rest.starts_with(b"/"));
        if self.begin(op, path, is_below) {
            if matches!(request.op, tree::Op::Delete { recursive: true, .. }) {
                self.line.raw(",\"recursive\":true");
            }
            self.line.raw("}");
        }
    }

    fn attached(&mut self, keys: &LeaseKeys) {
        for key in &keys.first {
            if self.begin("delete", key, |_| false) {
                self.line.raw("}");
            }
        }
        self.omitted += keys.count - keys.first.len();
    }

    /// Opens the object of a write to `key`, if it is listed. `covers` returns whether the write
    /// also concerns a given key after `key`.
    fn begin(&mut self, op: &str, key: &[u8], covers: impl Fn(&[u8]) -> bool) -> bool {
        self.examined += 1;
        let mut prefixes = self.prefixes.iter().map(String::as_bytes);
        // A range that starts before a prefix can still reach into it.
        if !self.prefixes.is_empty()
            && !prefixes.any(|prefix| key.starts_with(prefix) || covers(prefix))
        {
            return false;
        }
        if self.line.len() >= MAX_LINE_BYTES {
            let Some(push_full_line) = &mut self.push_full_line else {
                self.omitted += 1;
                return false;
            };
            self.line.raw("],\"continued\":true");
            push_full_line(self.line.restart(self.head_bytes));
            self.listed = 0;
        }
        let separator = if self.listed == 0 { ",\"keys\":[" } else { "," };
        self.line.raw(separator);
        self.line.raw("{\"op\":\"");
        self.line.raw(op);
        self.line.raw("\"");
        self.line.key("key", key);
        self.listed += 1;
        true
    }

    /// Completes the field. Returns false if there are keys, and the prefixes exclude them all.
    fn end(self) -> bool {
        if self.listed > 0 {
            self.line.raw("]");
        }
        if self.omitted > 0 {
            self.line.number("omitted_keys", self.omitted as u64);
        }
        self.listed > 0 || self.examined == 0
    }
}

#[cfg(test)]
mod tests {
    use quorate_store::Requester;
    use quorate_store::command::Blob;
    use quorate_store::tree::Path;
    use serde_json::{Value, json};

    use super::super::line::MAX_FIELD_BYTES;
    use super::*;

    fn put(key: impl Into<Vec<u8>>) -> Put {
        Put {
            key: key.into().into(),
            value: Blob::new("secret".into()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }
    }

    fn txn(success: impl IntoIterator<Item = Op>, failure: impl IntoIterator<Item = Op>) -> Txn {
        Txn {
            compare: Vec::new(),
            success: success.into_iter().collect(),
            failure: failure.into_iter().collect(),
            undo: None,
        }
    }

    fn txn_reply(succeeded: bool, replies: impl IntoIterator<Item = Reply>) -> Reply {
        let responses = replies.into_iter().map(|reply| (Revision::ZERO, reply));
        Reply::Txn(TxnReply { succeeded, responses: responses.collect() })
    }

    /// The line of a write that was applied with `reply`, or has timed out.
    fn line(prefixes: &[&str], operation: Operation, reply: Option<Reply>) -> Option<Value> {
        let verdict = (reply.as_ref()).map_or(Verdict::Unknown("timeout"), |_| Verdict::Done);
        let mut lines = lines(prefixes, operation, reply, verdict);
        assert!(lines.len() <= 1);
        lines.pop()
    }

    fn lines(
        prefixes: &[&str],
        operation: Operation,
        reply: Option<Reply>,
        verdict: Verdict<'_>,
    ) -> Vec<Value> {
        let write = Write::new(Client::new("grpc", &Requester::Anonymous), operation);
        let prefixes: Vec<_> = prefixes.iter().map(ToString::to_string).collect();
        let outcome = reply.map(|reply| Outcome { revision: Revision::new(7), result: Ok(reply) });
        let mut lines = Vec::new();
        write.format(&prefixes, outcome.as_ref(), verdict, |line, _| {
            let line = str::from_utf8(line).unwrap();
            assert!(!line.contains("secret"), "AUDITLOG-1: {line}");
            assert!(line.len() < MAX_LINE_BYTES + 13 * MAX_FIELD_BYTES);
            assert_eq!(line.find('\n'), Some(line.len() - 1));
            lines.push(serde_json::from_str(line).unwrap());
        });
        lines
    }

    fn names(line: &Value) -> Vec<&str> {
        let keys = line["keys"].as_array().unwrap().iter();
        keys.map(|key| key["key"].as_str().unwrap()).collect()
    }

    #[test]
    fn keys_are_text_or_base64_and_long_ones_are_cut() {
        let listed = |key: &[u8]| line(&[], Operation::Put(put(key)), None).unwrap()["keys"].take();
        let text = "/a\n\"},\\\0€";
        assert_eq!(listed(text.as_bytes()), json!([{"op": "put", "key": text}]));
        for text in (0..128).map(|byte| format!("/a{}", char::from(byte))) {
            assert_eq!(listed(text.as_bytes())[0]["key"], text);
        }
        assert_eq!(listed(&[b'a'; MAX_FIELD_BYTES + 1])[0]["key_bytes"], MAX_FIELD_BYTES + 1);
        let binary = json!([{"op": "put", "key_base64": "L/8K"}]);
        assert_eq!(listed(b"/\xff\n"), binary);
        let cut = "€".repeat(MAX_FIELD_BYTES / 3);
        let expected = json!([{"op": "put", "key": cut, "key_bytes": 1_500_000}]);
        assert_eq!(listed("€".repeat(500_000).as_bytes()), expected);
        assert_eq!(listed(&vec![0xff; 1 << 20])[0]["key_bytes"], 1 << 20);
    }

    fn huge() -> Operation {
        let puts = (0..250_000).map(|number| Op::Put(put(format!("/many/{number}"))));
        Operation::Txn(Box::new(txn(puts, [Op::Put(put("/last"))])))
    }

    #[test]
    fn auditlog_5_the_keys_of_a_txn_continue_in_further_lines() {
        let lines = lines(&[], huge(), None, Verdict::Unknown("timeout"));
        assert_eq!(lines.iter().flat_map(names).count(), 250_001);
        for (index, line) in lines.iter().enumerate() {
            assert_eq!(line["continued"] == true, index + 1 < lines.len());
            assert_eq!(line["ts"], lines[0]["ts"]);
            assert_eq!(line["outcome"], "unknown");
        }
    }

    #[test]
    fn auditlog_1_the_keys_of_a_refusal_beyond_one_line_are_counted() {
        let [all] = &lines(&[], huge(), None, Verdict::Refused("denied"))[..] else { panic!() };
        let omitted = all["omitted_keys"].as_u64().unwrap() as usize;
        assert_eq!(names(all).len() + omitted, 250_001);
        // Other keys cannot push those with a prefix out of the line.
        assert_eq!(names(&line(&["/last"], huge(), None).unwrap()), ["/last"]);
    }

    #[test]
    fn a_txn_lists_the_writes_that_were_executed_or_else_all() {
        let inner = txn([Op::Put(put("b"))], [Op::Put(put("c"))]);
        let outer = txn([Op::Put(put("a")), Op::Txn(Box::new(inner))], []);
        let logged = |reply| line(&[], Operation::Txn(Box::new(outer.clone())), reply).unwrap();
        let done = Reply::Put { prev: None };
        let applied = logged(Some(txn_reply(true, [done.clone(), txn_reply(false, [done])])));
        assert_eq!(names(&applied), ["a", "c"]);
        assert_eq!(applied["revision"], 7);
        for (reply, outcome) in [(Some(txn_reply(false, [])), "refused"), (None, "unknown")] {
            let failed = logged(reply);
            assert_eq!(names(&failed), ["a", "b", "c"]);
            assert_eq!(failed["outcome"], outcome);
            assert_eq!(failed["revision"], Value::Null);
        }
    }

    #[test]
    fn prefixes_select_each_write_that_can_change_a_key_with_one_of_them() {
        let is_logged = |operation| line(&["/x", "/app/db/"], operation, None).is_some();
        assert!(is_logged(Operation::Put(put("/app/db/a"))));
        assert!(!is_logged(Operation::Put(put("/app/db"))));
        for (start, end, expected) in [
            ("/app/db/a", "", true),
            ("/app/", "/app0", true),
            ("\0", "\0", true),
            ("/app/a", "/app/db/", false),
            ("/app/db0", "/x", false),
            ("/y", "\0", false),
        ] {
            let range = KeyRange::from_parts(start.into(), end.into());
            let prev_kv = false;
            let delete = Operation::DeleteRange(DeleteRange { range, prev_kv });
            assert_eq!(is_logged(delete), expected, "{start} to {end}");
        }
        for (path, expected) in [("/app", true), ("/app/db", true), ("/app/d", false)] {
            let dir = true;
            let recursive = true;
            let request = tree::Request {
                path: Path::parse(path.into()).unwrap(),
                op: tree::Op::Delete { dir, recursive },
            };
            assert_eq!(is_logged(Operation::Tree(request)), expected, "{path}");
        }
        assert!(is_logged(Operation::Compact { revision: 1 }));
    }
}

//! Runs the scripts of `testdata`: contenders, their requests step by step, and who holds in the
//! end.
//!
//! A script is the rule that it shows, then blocks: commands, `---`, their output, an empty line.
//! `UPDATE=1` accepts the output. The keys are a map that behaves like a store.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use quorate_proto::recipes::{
    Compare, Contender, LeaderStatus, LockGrant, Next, Op, Row, Semaphore, Txn, TxnResponse, leader,
};

#[test]
fn scripts() {
    let testdata = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/recipes"));
    let mut wrong = Vec::new();
    for entry in testdata.read_dir().unwrap() {
        let path = entry.unwrap().path();
        let expected = std::fs::read_to_string(&path).unwrap();
        let printed = run(&expected);
        if printed != expected && std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, printed).unwrap();
        } else if printed != expected {
            wrong.push(format!("{}:\n{printed}", path.display()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn run(script: &str) -> String {
    let (rule, blocks) = script.split_once('\n').expect("a rule");
    assert!(rule.starts_with("# "), "the first line says the rule");
    let mut world = World { revision: 1, ..World::default() };
    let blocks = blocks.trim_end().split("\n\n").map(|block| {
        let (commands, _) = block.split_once("\n---").unwrap_or((block, ""));
        for command in commands.lines() {
            world.command(command);
        }
        format!("{commands}\n---\n{}", std::mem::take(&mut world.printed))
    });
    format!("{rule}\n{}", blocks.collect::<Vec<_>>().join("\n"))
}

#[derive(Default)]
struct World {
    revision: i64,
    keys: BTreeMap<Bytes, Row>,
    /// By lease: waiting contenders, and the key that each waits for.
    waiting: BTreeMap<i64, (Contender, Bytes)>,
    grant: BTreeMap<i64, LockGrant>,
    semaphore: Option<Semaphore>,
    printed: String,
}

impl World {
    fn command(&mut self, line: &str) {
        let words: Vec<_> = line.split(' ').collect();
        let lease = || i64::from_str_radix(words[1], 16).expect("a lease in hex");
        match words[0] {
            "lock" => self.enter(lease(), Contender::lock(words[2].as_bytes(), lease())),
            "campaign" => {
                let proposal = Bytes::copy_from_slice(words[3].as_bytes());
                let contender = Contender::campaign(words[2].as_bytes(), lease(), proposal);
                self.enter(lease(), contender);
            }
            "withdraw" => {
                let (contender, _) = self.waiting.remove(&lease()).expect("it waits");
                if let Some(ended) = words.get(2) {
                    self.end(i64::from_str_radix(ended, 16).expect("a lease in hex"));
                }
                if let Some(txn) = contender.withdraw() {
                    self.execute(&txn);
                }
            }
            "release" => {
                let grant = self.grant[&lease()].clone();
                self.execute(&grant.release());
            }
            "proclaim" => {
                let grant = self.grant[&lease()].clone();
                let value = Bytes::copy_from_slice(words[2].as_bytes());
                self.execute(&grant.proclaim(value, lease()));
            }
            "write" => self.write_guarded(lease(), words[2], words[3]),
            "end" => self.end(lease()),
            "leader" => self.leader(words[1]),
            _ => self.semaphore_command(&words),
        }
        self.wake();
    }

    fn enter(&mut self, lease: i64, mut contender: Contender) {
        let response = self.execute(&contender.enter());
        let next = contender.next(&response);
        self.follow(lease, contender, next);
    }

    fn follow(&mut self, lease: i64, mut contender: Contender, mut next: Next) {
        while let Next::Send(txn) = &next {
            let response = self.execute(txn);
            next = contender.next(&response);
        }
        match next {
            Next::Send(_) => unreachable!("sent above"),
            Next::Wait { key, from } => {
                self.print(&format!("{lease:x} waits for {} from {from}", text(&key)));
                self.waiting.insert(lease, (contender, key));
            }
            Next::Acquired(grant) => {
                self.print(&format!("{lease:x} holds, token {}", grant.revision));
                self.grant.insert(lease, grant);
            }
            Next::Lost => self.print(&format!("{lease:x} has lost its place")),
        }
    }

    /// Wakes contenders whose awaited key is deleted.
    fn wake(&mut self) {
        while let Some(lease) = self.waiting.iter().find_map(|(lease, (_, key))| {
            let is_deleted = !self.keys.contains_key(key);
            is_deleted.then_some(*lease)
        }) {
            let (contender, _) = self.waiting.remove(&lease).expect("found above");
            let next = Next::Send(contender.check());
            self.follow(lease, contender, next);
        }
    }

    fn write_guarded(&mut self, lease: i64, key: &str, value: &str) {
        let put = Op::Put {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            lease: 0,
        };
        let when = vec![self.grant[&lease].guard()];
        self.execute(&Txn { when, then: vec![put], otherwise: Vec::new() });
    }

    fn end(&mut self, lease: i64) {
        self.revision += 1;
        self.keys.retain(|_, row| row.lease != lease);
    }

    fn leader(&mut self, name: &str) {
        let response = self.execute(&leader(name.as_bytes()));
        let line = match LeaderStatus::new(name.as_bytes(), &response) {
            LeaderStatus::Leader { row, from } => {
                let (value, key) = (text(&row.value), text(&row.key));
                format!("{value:?} leads; watch {key} from {from}")
            }
            LeaderStatus::NoLeader { prefix, from } => {
                format!("no leader; watch {}* from {from}", text(&prefix))
            }
        };
        self.print(&line);
    }

    /// Machines that contend for places; `by hand TEXT` edits the document.
    fn semaphore_command(&mut self, words: &[&str]) {
        let key = Semaphore::key(None);
        let txn = match words[0] {
            "read" => Semaphore::get(&key),
            "save" => self.semaphore.as_ref().expect("it was read").write(),
            "by" => {
                let value = words[2..].join(" ").into();
                let put = Op::Put { key, value, lease: 0 };
                self.execute(&Txn::always(put));
                return;
            }
            _ => return self.change(words),
        };
        let response = self.execute(&txn);
        if words[0] == "save" && response.succeeded {
            return;
        }
        match Semaphore::read(&key, &response) {
            Ok(read) => {
                self.print(&format!(
                    "{} of {} free, {:?}",
                    read.free(),
                    read.max(),
                    read.holders()
                ));
                self.semaphore = Some(read);
            }
            Err(error) => self.print(&error.to_string()),
        }
    }

    fn change(&mut self, words: &[&str]) {
        let semaphore = self.semaphore.as_mut().expect("it was read");
        let done = match words[0] {
            "take" => semaphore.lock(words[1], self.revision.unsigned_abs()),
            "return" => semaphore.unlock(words[1]),
            "max" => {
                semaphore.set_max(words[1].parse().expect("a number"));
                Ok(())
            }
            other => panic!("no command {other}"),
        };
        let text = match done {
            Ok(()) => format!("{} of {} free", semaphore.free(), semaphore.max()),
            Err(full) => full.to_string(),
        };
        self.print(&text);
    }

    fn print(&mut self, line: &str) {
        let _ = writeln!(self.printed, "{line}");
    }

    /// Executes a transaction, and prints it with the result of its compares.
    fn execute(&mut self, txn: &Txn) -> TxnResponse {
        let succeeded = txn.when.iter().all(|compare| self.holds(compare));
        let ops = if succeeded { &txn.then } else { &txn.otherwise };
        let is_put = |op: &Op| matches!(op, Op::Put { .. });
        let writes = ops.iter().any(|op| is_put(op) || self.deletes(op));
        self.revision += i64::from(writes);
        let rows = ops.iter().map(|op| self.perform(op)).collect();
        let when: Vec<_> = txn.when.iter().map(compare).collect();
        let ops: Vec<_> = ops.iter().map(operation).collect();
        let branch = if succeeded { "then" } else { "else" };
        self.print(&format!("  {}{branch}: {}", when.join(" "), ops.join(", ")));
        TxnResponse { revision: self.revision, succeeded, rows }
    }

    fn deletes(&self, op: &Op) -> bool {
        match op {
            Op::Delete(key) => self.keys.contains_key(key),
            Op::DeleteBehind { key, prefix, before } => {
                let is_older = |row: &Row| row.key.starts_with(prefix) && row.created < *before;
                self.keys.contains_key(key) && self.keys.values().any(is_older)
            }
            Op::Put { .. } | Op::Get(_) | Op::Oldest(_) | Op::Newest { .. } => false,
        }
    }

    fn holds(&self, compare: &Compare) -> bool {
        match compare {
            Compare::Created(key, is) => self.keys.get(key).map_or(0, |row| row.created) == *is,
            Compare::Modified(key, is) => self.keys.get(key).map_or(0, |row| row.modified) == *is,
        }
    }

    fn perform(&mut self, op: &Op) -> Option<Row> {
        let below = |prefix: &Bytes| {
            let prefix = prefix.clone();
            let rows = self.keys.values();
            rows.filter(move |row| row.key.starts_with(&prefix))
        };
        match op {
            Op::Put { key, value, lease } => {
                let before = self.keys.get(key);
                let created = before.map_or(self.revision, |row| row.created);
                let row = Row {
                    key: key.clone(),
                    value: value.clone(),
                    created,
                    modified: self.revision,
                    version: 1 + before.map_or(0, |row| row.version),
                    lease: *lease,
                };
                self.keys.insert(key.clone(), row);
                None
            }
            Op::Delete(key) | Op::DeleteBehind { key, .. } => {
                if self.deletes(op) {
                    self.keys.remove(key);
                }
                None
            }
            Op::Get(key) => self.keys.get(key).cloned(),
            Op::Oldest(prefix) => below(prefix).min_by_key(|row| row.created).cloned(),
            Op::Newest { prefix, before } => below(prefix)
                .filter(|row| row.created < *before)
                .max_by_key(|row| row.created)
                .cloned(),
        }
    }
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn compare(compare: &Compare) -> String {
    match compare {
        Compare::Created(key, is) => format!("created({}) = {is}, ", text(key)),
        Compare::Modified(key, is) => format!("modified({}) = {is}, ", text(key)),
    }
}

fn operation(op: &Op) -> String {
    match op {
        Op::Put { key, value, lease } => {
            format!("put {}={} lease {lease:x}", text(key), text(value))
        }
        Op::Delete(key) => format!("delete {}", text(key)),
        Op::DeleteBehind { key, prefix, before } => {
            format!("delete {} if any {}* before {before}", text(key), text(prefix))
        }
        Op::Get(key) => format!("get {}", text(key)),
        Op::Oldest(prefix) => format!("oldest {}*", text(prefix)),
        Op::Newest { prefix, before } => format!("newest {}* before {before}", text(prefix)),
    }
}

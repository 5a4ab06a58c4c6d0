//! What a script's commands do.

use std::fmt::Write as _;

use bytes::Bytes;
use quorate_store::command::{Operation, RequestLimits};
use quorate_store::{AlarmBy, ClusterTime, Cursor, Refusal, ReplicatedState, Revision};

use super::parse::{self, Command, Parsed};
use super::users;
use crate::support::{World, everything, load, print};

/// A script's state.
pub(crate) struct Session {
    world: World,
    limits: RequestLimits,
    /// A walk under way, with the rows it gave.
    walk: Option<(Cursor, Vec<Bytes>)>,
    requester: Option<users::Caller>,
}

impl Default for Session {
    fn default() -> Self {
        Self {
            world: World::default(),
            limits: RequestLimits { max_txn_ops: 128 },
            walk: None,
            requester: None,
        }
    }
}

impl Session {
    /// Performs a block of commands, and gives what they print.
    pub(crate) fn run(&mut self, lines: &[&str]) -> Result<String, String> {
        let mut out = String::new();
        for Parsed { text, refused, command } in parse::block(lines)? {
            match (self.perform(command), refused) {
                (Ok(printed), false) => out.push_str(&printed),
                (Err(reason), true) => {
                    let _ = write!(out, "Error: {reason}");
                }
                (Ok(_), true) => return Err(format!("{text:?} was not refused")),
                (Err(reason), false) => return Err(format!("{text:?} was refused: {reason}")),
            }
        }
        Ok(out)
    }

    fn perform(&mut self, command: Result<Command, Refusal>) -> Result<String, String> {
        let refused = |refusal: Refusal| format!("{refusal}\n");
        let world = &mut self.world;
        if let Some(requester) = &self.requester {
            world.requester = requester.requester(world.store().auth());
        }
        match command.map_err(refused)? {
            Command::Operation(time, operation) => {
                world.time = time.map_or(world.time, ClusterTime);
                operation.check(self.limits).map_err(refused)?;
                print::outcome(&world.apply(&operation))
            }
            Command::Get(range) => {
                let reply = world.store().range_reply(&range, &world.log);
                let reply = reply.map_err(|reason| format!("{reason}\n"))?;
                let mut out = String::new();
                print::range(&mut out, "", world.store().revision(), &reply);
                Ok(out)
            }
            Command::ReadTxn(txn) => {
                let reply = world.store().read_txn(&txn, &world.log);
                let reply = reply.map_err(|reason| format!("{reason}\n"))?;
                print::outcome(&quorate_store::Outcome {
                    revision: world.store().revision(),
                    result: Ok(quorate_store::Reply::Txn(reply)),
                })
            }
            Command::Caller(requester) => {
                self.requester = Some(requester);
                Ok(String::new())
            }
            Command::May(range, write) => {
                let rights = world.store().auth().rights(&world.requester);
                let rights = rights.map_err(|reason| format!("{reason}\n"))?;
                let may = if write { rights.may_write(&range) } else { rights.may_read(&range) };
                Ok(format!("{may}\n"))
            }
            Command::Format(format) => {
                self.world.format = format;
                Ok(String::new())
            }
            Command::Limits(limits) => {
                self.limits = limits;
                Ok(String::new())
            }
            Command::Purge(max) => {
                let more = world.state.purge(max);
                Ok(format!("purge: {}\n", if more { "more" } else { "done" }))
            }
            Command::History(from) => Ok(history(world, Revision::new(from))),
            Command::Show(what) => show(world, &what),
            Command::Reload(chunk) => {
                self.reload(chunk);
                Ok("reloaded\n".to_owned())
            }
            Command::WalkBegin => {
                self.walk = Some((world.state.begin_walk(), Vec::new()));
                Ok(format!("walk: of revision {}\n", world.store().revision()))
            }
            Command::Walk(chunk) => {
                let (cursor, rows) = self.walk.as_mut().ok_or("no walk has begun\n")?;
                let before = rows.len();
                let mut take = |row: &[u8]| rows.push(Bytes::copy_from_slice(row));
                let more = world.state.walk(cursor, chunk, &mut take);
                let more = if more { "more" } else { "done" };
                Ok(format!("walk: {} rows, {more}\n", rows.len() - before))
            }
            Command::Load => {
                let (mut cursor, rows) = self.walk.take().ok_or("no walk has begun\n")?;
                let mut missing = 0;
                let more = world.state.walk(&mut cursor, 1, &mut |_| missing += 1);
                if more || missing > 0 {
                    return Err("the walk is not done\n".to_owned());
                }
                world.state = load(&rows).map_err(|reason| format!("{reason}\n"))?;
                Ok(format!("load: revision {}\n", world.store().revision()))
            }
        }
    }

    /// Walks and loads the store, which must answer as before, and goes on with the loaded one.
    pub(crate) fn reload(&mut self, chunk: usize) {
        let world = &mut self.world;
        let mut loaded = world.reloaded(chunk);
        assert_eq!(everything(&world.state, &world.log), everything(&loaded, &world.log));
        // A loaded store has nothing to purge; the old one had perhaps.
        while world.state.purge(1) {}
        assert_eq!(world.state.digest(), loaded.digest());
        let [old, new] = [&world.state, &loaded].map(counts);
        assert_eq!(old, new);
        while loaded.purge(1) {}
        assert_eq!(new, counts(&loaded));
        world.state = loaded;
    }
}

fn counts(state: &ReplicatedState) -> (u64, usize, Vec<u32>, String) {
    let segments = (0..100).filter(|&segment| state.bytes_by_segment().contains_key(&segment));
    let changes: Vec<_> = state.store().changes(Revision::ZERO).collect();
    let changes = format!("{changes:?}");
    (state.store().live_bytes(), state.store().key_count(), segments.collect(), changes)
}

fn history(world: &World, from: Revision) -> String {
    let (store, log) = (world.store(), &world.log);
    let mut out = String::new();
    for change in store.changes(from) {
        let _ = writeln!(out, "{}", print::change(store, change, log));
    }
    out
}

fn show(world: &World, what: &str) -> Result<String, String> {
    let (store, log) = (world.store(), &world.log);
    let mut out = String::new();
    let _ = match what {
        "live_bytes" => writeln!(out, "live_bytes: {}", store.live_bytes()),
        "keys" => writeln!(out, "keys: {}", store.key_count()),
        "revision" => writeln!(
            out,
            "revision {}, compacted {}, oldest {}",
            store.revision(),
            store.compacted(),
            store.oldest()
        ),
        "segments" => {
            let needed: Vec<u32> = log
                .numbers()
                .filter(|&n| world.state.bytes_by_segment().contains_key(&n))
                .collect();
            writeln!(out, "segments: {needed:?} of {}", log.numbers().end())
        }
        "deadline" => match store.next_deadline() {
            Some(at) => writeln!(out, "deadline: {} ms", at.0),
            None => writeln!(out, "deadline: none"),
        },
        "leases" => store.leases().iter().try_for_each(|(id, lease)| {
            let keys: Vec<String> = lease.keys.iter().map(|key| print::bytes(key)).collect();
            let ends = lease.ends.map(|ends| format!(", ends at {}", ends.0));
            let (ttl_s, ends) = (lease.ttl_s, ends.unwrap_or_default());
            writeln!(out, "lease {id}: {ttl_s} s{ends}, keys [{}]", keys.join(" "))
        }),
        "members" => world
            .state
            .members()
            .values()
            .try_for_each(|member| writeln!(out, "{member:?}"))
            .and_then(|()| writeln!(out, "removed {:?}", world.state.membership().removed())),
        "size" => writeln!(out, "{:?}", world.state.membership().cluster_size()),
        "mirrored" => match store.last_mirror() {
            Some(mirror) => writeln!(out, "{mirror:?}, incomplete: {}", store.is_incomplete()),
            None => writeln!(out, "no mirror"),
        },
        "users" => write!(out, "{}", users::show(store.auth())),
        "alarms" => store.alarms().iter().try_for_each(|(alarm, by)| match by {
            AlarmBy::Client => writeln!(out, "{alarm:?}"),
            AlarmBy::Member => writeln!(out, "{alarm:?} by itself"),
        }),
        _ => return Err(format!("what is {what:?}?\n")),
    };
    Ok(out)
}

/// For the parser: an operation that is none of the store's own time.
impl From<Operation> for Command {
    fn from(operation: Operation) -> Self {
        Self::Operation(None, operation)
    }
}

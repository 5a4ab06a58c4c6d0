//! The locks and elections of all languages. The holder writes "NAME TOKEN" to one key, and the
//! rule is that the token belongs to the oldest key in the queue at that very revision.

use anyhow::{Context, Result, bail, ensure};
use quorate_testkit::Signal;

use super::harness::{Harness, Snapshot};

/// Where a recipe keeps its keys.
#[derive(Clone, Copy)]
struct Keys {
    queue: &'static str,
    output: &'static str,
}

const LOCK: Keys = Keys { queue: "lock/", output: "report" };
const ELECTION: Keys = Keys { queue: "election/", output: "plan" };

/// The author of a write.
#[derive(Debug, PartialEq)]
struct Holder {
    name: String,
    token: i64,
}

pub(super) fn check_lock(file: &str) -> Result<()> {
    let mut harness = LOCK.start(file)?;
    harness.kill_each_member(|harness| LOCK.next_holder(harness).map(drop))?;
    LOCK.replace_holders(&mut harness)
}

pub(super) fn check_election(file: &str) -> Result<()> {
    let mut harness = ELECTION.start(file)?;
    let leader = ELECTION.next_write(&mut harness, |_| true)?;
    harness.kill_each_member(|harness| {
        // The first write may have been in flight during the kill.
        for _ in 0..2 {
            let writer = ELECTION.next_write(harness, |_| true)?;
            ensure!(writer == leader, "{writer:?} has replaced {leader:?}, which is healthy");
        }
        Ok(())
    })?;
    ELECTION.replace_holders(&mut harness)
}

impl Keys {
    fn start(self, file: &str) -> Result<Harness> {
        let mut harness = Harness::start(file, 3, Box::new(move |_, after| self.check(after)))?;
        harness
            .wait_until("a full queue", |harness| harness.latest().below(self.queue).len() == 3)?;
        Ok(harness)
    }

    fn check(self, snapshot: &Snapshot) -> Result<()> {
        if let Some(writer) = self.writer(snapshot) {
            let token = self.current_token(snapshot);
            ensure!(token == Some(writer.token), "{writer:?} wrote, but the holder has {token:?}");
        }
        Ok(())
    }

    fn current_token(self, snapshot: &Snapshot) -> Option<i64> {
        snapshot.below(self.queue).values().map(|entry| entry.create_revision).min()
    }

    /// Returns who wrote the output in this revision.
    fn writer(self, snapshot: &Snapshot) -> Option<Holder> {
        let output = snapshot.keys.get(self.output);
        let value = &output.filter(|entry| entry.mod_revision == snapshot.revision)?.value;
        let (name, token) = value.split_once(' ').expect("a name and a token");
        Some(Holder { name: name.to_owned(), token: token.parse().expect("a numeric token") })
    }

    /// Waits for a new write whose author is accepted.
    fn next_write(self, harness: &mut Harness, accept: impl Fn(&Holder) -> bool) -> Result<Holder> {
        harness.catch_up()?;
        let start = harness.history.len();
        harness.wait_for("a write", |harness| {
            let snapshots = harness.history[start..].iter();
            snapshots.filter_map(|snapshot| self.writer(snapshot)).find(&accept)
        })
    }

    /// Waits for the first write of the next holder.
    fn next_holder(self, harness: &mut Harness) -> Result<Holder> {
        let token = self.current_token(harness.catch_up()?).unwrap_or_default();
        self.next_write(harness, |holder| holder.token > token)
    }

    /// Kills a holder, and freezes the next until it is replaced. That one must then write nothing
    /// under its old token, and take over again when it is the last process.
    fn replace_holders(self, harness: &mut Harness) -> Result<()> {
        let killed = self.next_write(harness, |_| true)?;
        harness.kill(&killed.name);
        let frozen = self.freeze_holder(harness, killed.token)?;
        for name in harness.names().iter().filter(|name| **name != frozen.name) {
            harness.kill(name);
        }
        let is_back = |holder: &Holder| holder.name == frozen.name && holder.token > frozen.token;
        self.next_write(harness, is_back).map(drop).context("after the freeze")
    }

    /// Freezes a holder with a token above `min_token` in the middle of its work. Returns once it
    /// has been replaced and resumed, and has reported the loss.
    fn freeze_holder(self, harness: &mut Harness, mut min_token: i64) -> Result<Holder> {
        // On a slow machine, a lock's holder may finish its turn before the signal arrives.
        for _ in 0..5 {
            let holder = self.next_write(harness, |holder| holder.token > min_token)?;
            harness.signal(&holder.name, Signal::STOP);
            let log_length = harness.log(&holder.name).len();
            min_token = self.next_write(harness, |next| next.name != holder.name)?.token;
            harness.signal(&holder.name, Signal::CONT);
            let has_lost = harness.wait_for("a report of the loss", |harness| {
                let log = &harness.log(&holder.name)[log_length..];
                let has_lost = log.contains(" lost ");
                (has_lost || log.contains("wrote step 3")).then_some(has_lost)
            })?;
            if has_lost {
                return Ok(holder);
            }
        }
        bail!("no frozen holder has reported the loss")
    }
}

//! Disasters that cost a cluster its quorum, its only member, or its single history (P11).
//!
//! A cluster of one, three or five takes writes. Some members fall behind, or lead while they are
//! cut off. Then each host suffers a [`Damage`], and the hosts start again in any order, while
//! clients write wherever they can. Finally the [`operator`](super::operator) takes over.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use quorate_backup::{CopyUpload, ObjectStore, Point, Repository, Request, Response, StoreResult};
use quorate_log::Disk as _;
use quorate_member::transfer::Sending;
use quorate_member::{DiskValues, HoldPurpose};
use quorate_store::command::Blob;
use quorate_store::{Operation, UnixMs};

use super::host::{Fate, NEVER, Server};
use super::promise::{Keys, Promise, keys_of};
use super::site::{AdmissionStats, Site};
use crate::disk::{Crash, SimDisk};
use crate::plan::Plan;
use crate::tally::Fault;
use crate::trace::Trace;
use crate::workload;

/// What happens to one host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Damage {
    None,
    /// The machine is gone.
    Lost,
    /// Its identity file is corrupt or missing.
    Identity,
    /// One bit of one value has flipped, a different one on each host.
    Value,
    /// It runs, but its certificate has expired.
    Certificate,
    /// It runs, but nobody reaches it.
    Partition,
    // After the following, a second history may arise, or a write may seem never to have finished.
    Emptied,
    /// An operator has followed a wrong diagnosis.
    MovedAside,
    RolledBack,
    /// Bits have flipped, a block is bad, or a file is missing.
    Random,
}

/// The kinds of damage that one run draws from.
const DISASTERS: [&[Damage]; 8] = {
    use Damage::*;
    [
        &[None, Lost, Lost],
        &[None, Lost, Value, Value, Identity],
        &[None, Lost, Certificate, Partition, Identity],
        &[None, Emptied, Emptied, MovedAside],
        &[None, RolledBack, RolledBack],
        &[None, Random, Random, Lost],
        &[Value, Identity, MovedAside, Lost],
        &[
            None,
            Lost,
            Identity,
            Value,
            Certificate,
            Partition,
            Emptied,
            MovedAside,
            RolledBack,
            Random,
        ],
    ]
};

/// Runs a cluster through one disaster, and lets an operator follow all advice.
///
/// # Panics
/// If P11 or an invariant of `quorate_rescue` is broken; the message names it.
pub fn disaster(seed: u64, trace: Trace) -> AdmissionStats {
    let plan = Plan { chunk_keys: 16, ..Plan::draw(seed) };
    let size = [3, 3, 5, 3, 1][(seed % 5) as usize];
    let mut site = Site::new(plan, size, 20, trace);
    site.promise = Some(Promise::default());
    let has_join = site.rng.one_in(2);
    for index in (0..size).filter(|_| has_join) {
        site.install(index, SimDisk::new(), 0);
        let server = Server { name: format!("q-{index}"), seat: index, ..Server::default() };
        (site.hosts[index].server, site.deployment.founders) = (Some(server), size);
    }
    site.wait("a cluster forms", |site| site.hosts[..size].iter().all(|host| host.is_ready()));
    let history = site.hosts[0].history;
    // Each of these writes is a batch of its own on all members.
    for index in 0..size {
        site.settle(history);
        site.execute(history, &put(&format!("marker{index}"), 200));
    }
    site.settle(history);
    let copies = site.run_before_disaster(history);
    let servers = site.strike(DISASTERS[(seed / 5 % 8) as usize], copies);
    let leader = site.operate(servers);
    site.count(if leader.is_some() { "ends with a cluster" } else { "ends without a cluster" });
    site.check_promise(leader);
    site.stats.tally.ms = site.now_ms;
    site.stats
}

/// The value repeats the key, so that it can be found on a disk.
fn put(key: &str, value_bytes: u64) -> Operation {
    let value: Vec<_> = format!("<{key}>").bytes().cycle().take(value_bytes as usize).collect();
    Operation::Put(workload::put(key.to_owned(), Blob::new(value.into())))
}

impl Site {
    /// Sends a new key to a random host, if that serves clients.
    pub(super) fn write_somewhere(&mut self) {
        let index = self.rng.below(self.size as u64) as usize;
        self.write_at(index);
    }

    fn write_at(&mut self, index: usize) {
        if self.hosts[index].is_ready() {
            let (key, value_bytes) = (format!("w{}", self.next_number()), 1 + self.rng.below(300));
            self.submit(index, put(&key, value_bytes));
        }
    }

    pub(super) fn write_for(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            if self.rng.one_in(12) {
                self.write_somewhere();
            }
            self.repair_values();
            self.step();
        }
    }

    /// Does what `node::repair` does when a member meets a corrupt value.
    fn repair_values(&mut self) {
        let index = self.rng.below(8 * self.size as u64) as usize;
        let Some(host) =
            self.hosts.get(index).filter(|host| host.node.is_corrupt && host.node.is_serving())
        else {
            return;
        };
        for value in host.member().corrupt_values().into_iter().take(1) {
            let data =
                self.linked_hosts(index).find_map(|peer| self.hosts[peer].member().value(&value));
            data.into_iter()
                .for_each(|data| self.hosts[index].member_mut().repair(value.clone(), data));
        }
    }

    /// Makes the members differ. Returns an earlier copy of each directory.
    fn run_before_disaster(&mut self, history: u64) -> Vec<SimDisk> {
        let copy = |site: &Self| {
            (0..site.size)
                .map(|index| site.hosts[index].node.disk.survivors(Crash::Clean))
                .collect()
        };
        let (mut copies, mut stale): (Vec<_>, _) = (copy(self), Vec::new());
        for _ in 0..1 + self.rng.below(4) {
            let (leader, index) = (self.leader(history), self.rng.below(self.size as u64) as usize);
            let may_fail = 2 * (stale.len() + 1) < self.size;
            match (self.rng.below(6), leader) {
                (0, _) if may_fail => {
                    self.kill(index, NEVER);
                    stale.push(index);
                }
                (1, Some(leader)) if may_fail => {
                    (0..self.size).for_each(|other| self.cut(leader, other));
                    (0..60).for_each(|_| self.write_at(leader));
                    stale.push(leader);
                    self.run_for(2_500);
                }
                (2, Some(leader)) => {
                    self.kill(leader, self.now_ms + 1_500);
                    self.run_for(2_500);
                }
                (3, _) => copies = copy(self),
                (4, Some(leader)) if !stale.contains(&leader) => self.back_up(leader),
                _ => {}
            }
            let writing_ms = self.rng.below(5_000);
            self.write_for(writing_ms);
        }
        copies
    }

    /// Takes a full copy of this host's committed state.
    fn back_up(&mut self, index: usize) {
        let disk = self.hosts[index].node.disk.survivors(Crash::Clean);
        let (mut state_machine, values) = (self.read_state(&disk), DiskValues(disk));
        let repository = Repository(Rc::new(MemoryStore::default()));
        let (point, digest) =
            (Point::of(&state_machine, UnixMs(1)), state_machine.state().digest());
        let mut upload = CopyUpload::new(repository.clone(), point, digest, 1 << 16);
        let mut sending = Sending::begin(&mut state_machine, HoldPurpose::FullCopy);
        let (head, mut rows) = (sending.head(), Vec::new());
        while sending.frame(&state_machine, &values, (100, 1 << 16), &mut rows).expect("intact") {}
        for frame in [head, rows, sending.end().expect("nothing revokes it")] {
            upload.add(&frame).expect("a store in memory");
        }
        upload.finish(&|| {}).expect("a store in memory");
        let backed_up = (keys_of(&state_machine), self.hosts[index].identity().cluster);
        (self.promise().backup, self.promise().backed_up) = (Some(repository), backed_up);
    }

    /// Damages all hosts, and records what is left. Returns those that the operator can reach.
    fn strike(&mut self, kinds: &[Damage], mut copies: Vec<SimDisk>) -> Vec<usize> {
        let damages: Vec<_> = (0..self.size).map(|_| *self.rng.pick(kinds)).collect();
        self.note(format_args!("the disaster: {damages:?}"));
        let is_harmless = |damage: &Damage| (*damage as u8) < Damage::Emptied as u8;
        let (is_strict, mut flipped) = (damages.iter().all(is_harmless), Vec::new());
        (0..self.size).for_each(|index| self.kill(index, NEVER));
        self.cuts.clear();
        for (index, damage) in damages.iter().enumerate() {
            let (disk, starts_ms) =
                (self.hosts[index].node.disk.clone(), self.now_ms + self.rng.below(6_000));
            let keys = self.keys_on(&disk, is_strict);
            self.damage(index, *damage, std::mem::take(&mut copies[index]));
            let host = &mut self.hosts[index];
            (host.fate, host.node.starts_ms) =
                (Fate::MayStop, if *damage == Damage::Lost { NEVER } else { starts_ms });
            let promise = self.promise();
            match damage {
                Damage::None | Damage::Certificate | Damage::Identity if is_strict => {
                    promise.required.push((vec![index], keys))
                }
                Damage::None | Damage::Certificate | Damage::Partition | Damage::MovedAside => {
                    promise.kept.extend(keys)
                }
                Damage::Value if is_strict => flipped.push((index, keys)),
                _ => {}
            }
        }
        if let [(one, first), (other, second), ..] = &flipped[..] {
            self.promise().required.push((vec![*one, *other], first & second));
        }
        let is_reachable =
            |index: &usize| ![Damage::Lost, Damage::Partition].contains(&damages[*index]);
        let servers: Vec<_> = (0..self.size).filter(is_reachable).collect();
        // Writes that only a partition keeps from the rescue may be lost.
        if damages.contains(&Damage::Partition) {
            let promise = self.promise();
            let keys: Keys = promise.required.drain(..).flat_map(|(_, keys)| keys).collect();
            promise.required.extend((!servers.is_empty()).then(|| (servers.clone(), keys)));
        }
        self.write_for(6_000);
        servers
    }

    fn damage(&mut self, index: usize, damage: Damage, copy: SimDisk) {
        let disk = self.hosts[index].node.disk.clone();
        self.stats.tally.add(Fault::Disk, u64::from(damage != Damage::None));
        self.hosts[index].node.is_corrupt = [Damage::Value, Damage::Random].contains(&damage);
        match damage {
            Damage::None => {}
            Damage::Identity if self.rng.one_in(2) => {
                disk.remove("identity").and_then(|()| disk.sync_dir()).expect("it exists")
            }
            Damage::Identity => flip(&disk, "identity", self.rng.below(56) as usize),
            Damage::Value => {
                let marker = format!("<marker{index}>");
                for name in disk.list().expect("it has power") {
                    let content = disk.content(&name).filter(|_| name.ends_with(".segment"));
                    let found = content.and_then(|all| {
                        all.windows(marker.len()).position(|part| part == marker.as_bytes())
                    });
                    found.into_iter().for_each(|at| flip(&disk, &name, at));
                }
            }
            Damage::Certificate => self.hosts[index].has_expired_certificate = true,
            Damage::Partition => (0..self.size).for_each(|other| self.cut(index, other)),
            Damage::Lost => self.hosts[index].node.disk = SimDisk::new(),
            Damage::Emptied | Damage::MovedAside => {
                // Without --join, its flags make it an initial member again.
                let is_static = self.hosts[index].server.is_none();
                let empty = is_static
                    .then(|| self.create_directory(self.initial_cluster_id(), index as u64 + 1));
                let host = &mut self.hosts[index];
                host.move_aside(empty.unwrap_or_default());
                host.moved.retain(|_| damage == Damage::MovedAside);
            }
            Damage::RolledBack => self.hosts[index].node.disk = copy,
            Damage::Random => (0..1 + self.rng.below(3)).for_each(|_| self.damage_any_file(&disk)),
        }
    }

    fn damage_any_file(&mut self, disk: &SimDisk) {
        let mut names = disk.list().expect("it has power");
        names.retain(|name| name.ends_with(".segment") || name.ends_with(".checkpoint"));
        let Some(name) = (!names.is_empty()).then(|| self.rng.pick(&names)) else { return };
        let content = disk.content(name).expect("it is listed");
        let Some(last) = content.iter().rposition(|byte| *byte != 0) else { return };
        let at = self.rng.below(last as u64 + 1) as usize;
        match self.rng.below(5) {
            0 => disk.remove(name).and_then(|()| disk.sync_dir()).expect("it exists"),
            1 => disk.make_unreadable(name, at),
            _ => flip(disk, name, at),
        }
    }
}

fn flip(disk: &SimDisk, name: &str, at: usize) {
    let mut content = disk.content(name).expect("it exists");
    content[at] ^= 1;
    disk.put_file(name, content);
}

/// An object store without faults. Those of `crate::backup` test the writers.
#[derive(Default)]
struct MemoryStore(RefCell<BTreeMap<String, Bytes>>);

impl ObjectStore for MemoryStore {
    fn execute(&self, request: Request) -> StoreResult {
        let mut objects = self.0.borrow_mut();
        match request {
            Request::PutIfAbsent(name, _) if objects.contains_key(&name) => {
                return Ok(Response::AlreadyExists);
            }
            Request::Put(name, content) | Request::PutIfAbsent(name, content) => {
                drop(objects.insert(name, content.into()))
            }
            Request::Get(name) => return Ok(Response::Object(objects.get(&name).cloned())),
            Request::List(folder, after) => {
                let names = objects.range(after..).map(|(name, _)| name.clone());
                return Ok(Response::Names(
                    names.filter(|name| name.starts_with(&folder)).collect(),
                ));
            }
            Request::Delete(names) => objects.retain(|name, _| !names.contains(name)),
        }
        Ok(Response::Done)
    }
}

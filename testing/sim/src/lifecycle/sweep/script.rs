//! The fixed script that leads a member through each kind of state, and records its directory.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use quorate_driver::Work;
use quorate_log::{Disk as _, segment_name, segment_number};
use quorate_member::admission::QueueLimits;
use quorate_member::{Input, Monotonic, Now};
use quorate_store::command::Blob;
use quorate_store::{Operation, UnixMs};

use super::history::{
    AcknowledgedWrite, BEHIND, DAMAGED, INTACT, Image, LogEnd, Moment, SavedState, Writes,
};
use crate::disk::SimDisk;
use crate::lifecycle::host::{Host, NEVER, Response};
use crate::lifecycle::site::Site;
use crate::member::{Bootstrap, RecoveredState, SimMember, StopReason};
use crate::plan::Plan;
use crate::trace::Trace;
use crate::workload;

/// The shortest segments whose writes are padded to blocks of 4 KiB, as in production.
const SEGMENT_BYTES: u32 = 68 << 10;
/// Two such values fill a segment. They have the same key, so a compaction leaves only the last.
const BALLAST_BYTES: usize = 30 << 10;
/// Several batches with such a value share a block, and some span two.
const VALUE_BYTES: usize = 900;
/// Time limit for the whole script, in milliseconds.
const LIMIT_MS: u64 = 120_000;

/// The name of a state, and how to reach it from the previous one.
type Stage = (&'static str, fn(&mut Script));

const STAGES: &[Stage] = &[
    ("stopped in the first segment", Script::stop_after_writes),
    ("killed while idle", Script::idle_after_writes),
    ("killed while busy", Script::keep_busy),
    ("killed in a new segment", Script::begin_segment),
    ("killed in a checkpoint", Script::begin_checkpoint),
    ("stopped with values in old segments", Script::fill_segments),
    ("killed in a reclamation", Script::begin_reclamation),
    ("stopped in a reused segment", Script::reuse_segment),
    ("killed while idle in a reused segment", Script::idle_after_writes),
    ("killed while busy in a reused segment", Script::keep_busy),
];

/// These follow with three members.
const CLUSTER_STAGES: &[Stage] = &[
    ("killed as a busy leader", Script::lead),
    ("killed after a vote", Script::vote),
    ("killed while receiving a state", Script::receive_state),
    ("killed after installing a state", Script::install_state),
];

struct Script {
    site: Site,
    /// A replay records no moments, which take most of the time.
    is_replay: bool,
    moments: Vec<Moment>,
    /// The first segment that each file was, by inode.
    first_segments: BTreeMap<usize, u32>,
    /// The process and the number of disk operations at the last moment.
    recorded_effects: (u64, u64),
    writes: Writes,
    /// The keys and values of the puts in flight, by ticket.
    pending: BTreeMap<u64, (String, Bytes)>,
}

/// Runs the script with this many members, and returns its states.
pub(super) fn record(size: usize) -> Vec<SavedState> {
    let mut script = Script::new(size);
    script.form_cluster();
    let mut states = Vec::new();
    for (name, reach) in stages(size) {
        reach(&mut script);
        states.push(script.save(name));
    }
    states
}

/// Runs the script again, and returns the hosts as they run in this state.
pub(super) fn replay(state: &SavedState) -> Site {
    let mut script = Script { is_replay: true, ..Script::new(state.size()) };
    script.form_cluster();
    for (name, reach) in stages(state.size()) {
        reach(&mut script);
        if *name == state.name {
            break;
        }
    }
    assert_eq!(script.site.now_ms, state.now_ms, "the script is deterministic");
    script.site
}

fn stages(size: usize) -> impl Iterator<Item = &'static Stage> {
    STAGES.iter().chain(if size > 1 { CLUSTER_STAGES } else { &[] })
}

fn plan() -> Plan {
    Plan {
        segment_bytes: SEGMENT_BYTES,
        checkpoint_growth: 96 << 10,
        recent_bytes: 16 << 10,
        max_unsynced_bytes: 64 << 20,
        chunk_keys: 8,
        slice_keys: 2_048,
        purge_chunk: 64,
        sector_bytes: 512,
        history_bytes: u64::MAX,
        ..Plan::default()
    }
}

/// Opens a directory as a start does, without a server around it.
pub(super) fn open(disk: &SimDisk) -> Result<(SimMember, RecoveredState), StopReason> {
    let now = Now { monotonic: Monotonic(0), wall: UnixMs(0) };
    SimMember::open(disk, &plan(), now, &Bootstrap::default())
}

fn log_end(image: &Image) -> LogEnd {
    let (_, found) = open(&image.to_disk()).expect("SWEEP-3: an intact directory is accepted");
    LogEnd { last_index: found.last_index, hard: found.hard }
}

/// Hosts without faults or delays, none of which runs yet.
pub(super) fn new_site(size: usize) -> Site {
    let mut site = Site::new(plan(), size, 0, Trace::Silent);
    site.queue = QueueLimits::new(1_000, 1 << 20, 0);
    // Only the handshakes with this host are slow, and it never runs.
    site.slow_host = Some(size);
    site.hosts.iter_mut().for_each(|host| host.node.starts_ms = NEVER);
    site
}

/// Starts the server of a host. Its member publishes its start without a delay.
pub(super) fn start(site: &mut Site, index: usize) {
    site.hosts[index].node.starts_ms = site.now_ms;
    site.start(index);
    if let Some(process) = &mut site.hosts[index].process {
        process.startup_ms = site.now_ms;
    }
}

/// A put whose value is unique.
pub(super) fn put(site: &mut Site, key: &str, value_bytes: usize) -> (Operation, Bytes) {
    let pattern = format!("<{key} {}>", site.next_number());
    let value = Bytes::from(pattern.repeat(value_bytes / pattern.len()));
    (Operation::Put(workload::put(key.to_owned(), Blob::new(value.clone()))), value)
}

impl Script {
    fn new(size: usize) -> Self {
        Self {
            site: new_site(size),
            is_replay: false,
            moments: Vec::new(),
            first_segments: BTreeMap::new(),
            recorded_effects: (0, 0),
            writes: Writes::new(),
            pending: BTreeMap::new(),
        }
    }

    /// Ends with [`DAMAGED`] as a follower in its second start, and with [`BEHIND`] down.
    fn form_cluster(&mut self) {
        let size = self.site.size;
        (0..size).for_each(|index| start(&mut self.site, index));
        self.wait("a cluster", |script| script.site.hosts[..size].iter().all(Host::is_ready));
        if size > 1 {
            self.transfer_leadership(INTACT);
        }
        self.write_values(2);
        self.stop();
        self.restart();
        if size > 1 {
            self.site.kill(BEHIND, NEVER);
        }
    }

    fn save(&self, name: &'static str) -> SavedState {
        let hosts = &self.site.hosts[..self.site.size];
        let images: Vec<_> = hosts.iter().map(|host| Image::of(&host.node.disk)).collect();
        SavedState {
            name,
            now_ms: self.site.now_ms,
            log_ends: images.iter().map(log_end).collect(),
            images,
            moments: self.moments.clone(),
            writes: self.writes.clone(),
        }
    }

    fn stop_after_writes(&mut self) {
        self.write_values(5);
        self.stop();
    }

    fn idle_after_writes(&mut self) {
        self.restart();
        self.write_values(3);
        self.wait("an idle member", Self::is_idle);
    }

    /// The writes since the member was idle span more than a block.
    fn keep_busy(&mut self) {
        let count = self.writes.len() + 7;
        while self.writes.len() < count || self.is_idle() {
            if self.pending.len() < 6 {
                self.submit_value();
            }
            self.step();
        }
    }

    fn begin_segment(&mut self) {
        (0..3).for_each(|_| self.write_ballast());
    }

    fn begin_checkpoint(&mut self) {
        while self.disk().len("checkpoint.tmp").is_err() {
            if self.pending.is_empty() {
                self.submit("ballast", BALLAST_BYTES);
            }
            self.step();
        }
    }

    /// Each segment gets a value that stays.
    fn fill_segments(&mut self) {
        for _ in 0..6 {
            self.submit_value();
            self.write_ballast();
            self.write_ballast();
        }
        self.stop();
    }

    fn begin_reclamation(&mut self) {
        self.restart();
        let values = self.member().logged();
        let revision = self.member().state_machine.store().revision().get() as i64;
        self.site.submit(self.leader(), Operation::Compact { revision });
        // Wait for the first copy.
        self.wait("a reclamation", |script| {
            let store = script.member().state_machine.store();
            values.iter().any(|value| {
                let version = store.version_written_at(&value.key, value.revision);
                version.is_some_and(|version| version.location() != Some(value.at))
            })
        });
        assert!(self.runs(Work::Reclaim), "some values are not copied yet");
    }

    fn reuse_segment(&mut self) {
        while !self.has_reused_segment() {
            self.write_ballast();
        }
        self.stop_after_writes();
    }

    fn lead(&mut self) {
        self.transfer_leadership(DAMAGED);
        self.keep_busy();
    }

    fn vote(&mut self) {
        self.wait("the last writes", |script| script.pending.is_empty() && script.is_idle());
        let term = self.member().consensus().hard().term;
        self.site.hosts[DAMAGED].member_mut().input(Input::Transfer { member: member_id(INTACT) });
        self.wait("a durable vote", |script| {
            let hard = script.member().consensus().hard();
            hard.term > term && hard.vote != 0 && script.member().log_is_idle()
        });
    }

    /// The others continue without the member, until their logs no longer reach back to its end.
    fn receive_state(&mut self) {
        start(&mut self.site, BEHIND);
        self.wait("three members", |script| script.site.hosts[BEHIND].is_ready());
        self.stop();
        // A checkpoint keeps some log from before its index.
        (0..3).for_each(|_| self.write_ballast());
        let index = self.site.hosts[INTACT].member().state_machine.applied().0;
        while self.newest_checkpoint(INTACT) <= index {
            self.write_ballast();
        }
        let revision = self.site.hosts[INTACT].state().store().revision().get() as i64;
        self.site.submit(self.leader(), Operation::Compact { revision });
        self.write_values(1);
        // A restart reads only the log since the last checkpoint.
        self.site.kill(INTACT, NEVER);
        start(&mut self.site, INTACT);
        self.wait("a restart", |script| script.site.hosts[INTACT].is_ready());
        self.transfer_leadership(INTACT);
        self.write_values(1);
        start(&mut self.site, DAMAGED);
        self.wait("a transfer", |script| script.runs(Work::ReceiveState));
        let effects = self.disk().effects();
        self.wait("received values", |script| script.disk().effects() > effects);
    }

    fn install_state(&mut self) {
        let applied = self.member().state_machine.applied();
        self.wait("a new state", |script| script.member().state_machine.applied() > applied);
    }

    fn member(&self) -> &SimMember {
        self.site.hosts[DAMAGED].member()
    }

    /// Without a leader, a host that will forward requests to the next one.
    fn leader(&self) -> usize {
        self.site.leader(0).unwrap_or(INTACT.min(self.site.size - 1))
    }

    fn disk(&self) -> &SimDisk {
        &self.site.hosts[DAMAGED].node.disk
    }

    fn newest_checkpoint(&self, host: usize) -> u64 {
        let names = self.site.hosts[host].node.disk.list().expect("an intact disk");
        let indexes =
            names.iter().filter_map(|name| name.strip_suffix(".checkpoint")?.parse().ok());
        indexes.max().expect("a member has a checkpoint")
    }

    fn runs(&self, work: Work) -> bool {
        self.member().driver().running().any(|running| running == work)
    }

    fn is_idle(&self) -> bool {
        let member = self.site.hosts[DAMAGED].node.member.as_ref();
        member.is_some_and(|member| member.log_queue() == (0, true))
    }

    /// Whether the newest value is in a file that was another segment before.
    fn has_reused_segment(&self) -> bool {
        let newest = self.member().logged().iter().map(|value| value.at.segment).max();
        let newest = newest.expect("there are values");
        self.first_segments[&self.disk().inode(&segment_name(newest))] != newest
    }

    fn transfer_leadership(&mut self, to: usize) {
        let leader = self.leader();
        if leader != to {
            self.site.hosts[leader].member_mut().input(Input::Transfer { member: member_id(to) });
            self.wait("a new leader", |script| script.site.leader(0) == Some(to));
        }
    }

    /// Stops the member as SIGTERM does.
    fn stop(&mut self) {
        self.wait("rest", |script| {
            script.pending.is_empty()
                && script.member().is_quiet()
                && !script.runs(Work::Checkpoint)
        });
        self.site.hosts[DAMAGED].member_mut().run_log(0).expect("an intact disk");
        self.record_moment();
        self.site.kill(DAMAGED, NEVER);
    }

    fn restart(&mut self) {
        start(&mut self.site, DAMAGED);
        self.record_moment();
        self.wait("a restart", |script| script.site.hosts[DAMAGED].is_ready());
    }

    fn write_values(&mut self, count: usize) {
        for _ in 0..count {
            self.submit_value();
            self.wait("a write", |script| script.pending.is_empty());
        }
    }

    fn write_ballast(&mut self) {
        self.wait("the earlier ballast", |script| {
            script.pending.values().all(|(key, _)| key != "ballast")
        });
        self.submit("ballast", BALLAST_BYTES);
        self.wait("a write", |script| script.pending.is_empty());
    }

    fn submit_value(&mut self) {
        let key = format!("key{}", self.site.next_number());
        self.submit(&key, VALUE_BYTES);
    }

    fn submit(&mut self, key: &str, value_bytes: usize) {
        let (operation, value) = put(&mut self.site, key, value_bytes);
        let ticket = self.site.submit(self.leader(), operation);
        self.pending.insert(ticket, (key.to_owned(), value));
        // Until the response, the key may have either value.
        self.writes.remove(key);
    }

    fn wait(&mut self, goal: &str, is_reached: impl Fn(&Self) -> bool) {
        while !is_reached(self) {
            assert!(self.site.now_ms < LIMIT_MS, "{goal}: timed out\n{}", self.site.describe());
            self.step();
        }
    }

    fn step(&mut self) {
        assert!(self.site.now_ms < LIMIT_MS, "the script has timed out");
        self.site.step();
        self.record_moment();
        let responses = &self.site.responses;
        let answered: Vec<_> =
            self.pending.extract_if(.., |ticket, _| responses.contains_key(ticket)).collect();
        for (ticket, (key, value)) in answered {
            if let Some(Response::Applied(outcome)) = self.site.responses.remove(&ticket) {
                assert!(outcome.result.is_ok(), "a put of the script is refused: {outcome:?}");
                let moment = self.moments.len().saturating_sub(1);
                self.writes.insert(key, AcknowledgedWrite { value, moment });
            } else {
                self.submit(&key, value.len());
            }
        }
    }

    /// Adds a moment if the directory has changed.
    fn record_moment(&mut self) {
        let node = &self.site.hosts[DAMAGED].node;
        let Some(member) = &node.member else { return };
        let effects = (node.life, node.disk.effects());
        let has_changed = std::mem::replace(&mut self.recorded_effects, effects) != effects;
        if has_changed {
            for name in node.disk.list().expect("a disk with power") {
                if let Some(segment) = segment_number(&name) {
                    self.first_segments.entry(node.disk.inode(&name)).or_insert(segment);
                }
            }
        }
        if self.is_replay {
            return;
        }
        if has_changed {
            let mut image = Image::of(&node.disk);
            let previous = self.moments.last().map(|moment| &*moment.image);
            if let Some(previous) = previous {
                image.share_with(previous);
            }
            if previous != Some(&image) {
                let incarnation = member.incarnation();
                self.moments.push(Moment { image: Rc::new(image), incarnation, is_idle: false });
            }
        }
        let is_idle = self.is_idle();
        self.moments.last_mut().expect("a start writes the identity").is_idle |= is_idle;
    }
}

fn member_id(host: usize) -> u64 {
    host as u64 + 1
}

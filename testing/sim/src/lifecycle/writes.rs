//! Clients that fill the quota or a disk, and then free space.

use bytes::Bytes;
use quorate_member::DiskSize;
use quorate_store::command::{DeleteRange, Operation};
use quorate_store::{AlarmKind, KeyRange};

use super::clients::put;
use super::flood::flood;
use super::host::{Host, NEVER, Response};
use super::site::{LifecycleStats, Site};
use crate::plan::Plan;
use crate::rng::Rng;
use crate::tally::Fault;
use crate::trace::Trace;

/// These runs have one cluster.
const HISTORY: u64 = 0;
/// Time limit for writes to succeed again once there is space, in milliseconds.
const RECOVERY_MS: u64 = 20_000;

/// Fills the quota or a disk of one or three members, and frees it again.
///
/// # Panics
/// If an invariant of `member::admission` is broken; the message names it.
pub fn write_admission(seed: u64, trace: Trace) -> LifecycleStats {
    if seed % 16 == 14 {
        return flood(seed, trace);
    }
    let mut rng = Rng::new(!seed);
    let segment_bytes: u32 = *rng.pick(&[16 << 10, 32 << 10]);
    let quota_bytes = seed.is_multiple_of(2).then(|| (8 << 10) + rng.below(8 << 10));
    let plan = Plan {
        segment_bytes,
        // As in the server.
        checkpoint_growth: u64::from(segment_bytes / 2),
        longest_value: u64::from(segment_bytes) / *rng.pick(&[8, 16]),
        chunk_keys: 16 + rng.below(48) as usize,
        quota_bytes,
        ..Plan::draw(seed)
    };
    let size = [1, 3][(seed / 2 % 2) as usize];
    let mut site = Site::new(plan, size, *rng.pick(&[2, 20]), trace);
    // Otherwise the lines of the others would break the assumption of ADMISSION-1.
    if quota_bytes.is_some() || size == 1 {
        site.queue.max_line_bytes = 8 * u64::from(segment_bytes);
    }
    site.settle(HISTORY);
    match quota_bytes {
        Some(quota_bytes) => {
            site.write_after_compaction(quota_bytes);
            (0..1 + rng.below(2)).for_each(|_| site.overrun_quota(quota_bytes));
        }
        None => site.overrun_disk(),
    }
    if quota_bytes.is_none() && rng.one_in(4) {
        site.outgrow_disk_with_history();
    } else if quota_bytes.is_none() && rng.one_in(3) {
        site.overrun_memory();
    }
    site.end()
}

impl Site {
    /// ADMISSION-3: a write right after a compaction fits, although nothing is purged yet.
    fn write_after_compaction(&mut self, quota_bytes: u64) {
        let leader = self.leader(HISTORY).expect("it has settled");
        while self.hosts[leader].state().store().live_bytes() < quota_bytes - 1_000 {
            self.execute(HISTORY, &put(0, 300));
        }
        self.compact();
        let response = self.call(leader, put(0, quota_bytes / 2));
        assert!(is_written(&response), "ADMISSION-3: {response:?} after a compaction");
    }

    fn overrun_quota(&mut self, quota_bytes: u64) {
        let index = self.rng.below(self.size as u64) as usize;
        let response = self.call(index, put(0, quota_bytes));
        assert!(!is_written(&response), "a write is larger than the quota");
        let max_burst = *self.rng.pick(&[6, 150]);
        self.fill(max_burst);
        // One member misses that space is freed. It may be the one that has raised the alarm.
        let leader = self.leader(HISTORY).unwrap_or(0);
        let alarms = self.hosts[leader].state().store().alarms();
        let raiser = alarms.keys().next().map_or(0, |alarm| alarm.member as usize - 1);
        let absent = *self.rng.pick(&[raiser, raiser, index]);
        match self.rng.below(3) {
            _ if self.size == 1 => self.kill(absent, self.now_ms),
            0 => self.kill(absent, NEVER),
            _ => {
                self.hosts[absent].node.paused_ms = NEVER;
                self.stats.tally.add(Fault::Pause, 1);
            }
        }
        self.delete_all();
        self.await_recovery();
        let node = &mut self.hosts[absent].node;
        (node.paused_ms, node.starts_ms) = (0, self.now_ms);
        if self.hosts[absent].process.is_some() {
            // ADMISSION-3: its state still has the alarm.
            self.call(absent, put(0, 8));
        }
        self.wait("a restart", |site| site.hosts[absent].is_ready());
        self.await_recovery();
    }

    /// ADMISSION-1: the member with the full disk must not stop.
    fn overrun_disk(&mut self) {
        let index = self.rng.below(self.size as u64) as usize;
        let segment_bytes = u64::from(self.plan.segment_bytes);
        let disk = &self.hosts[index].node.disk;
        disk.set_capacity(
            disk.used_bytes() + 4 * segment_bytes + self.rng.below(3 * segment_bytes),
        );
        self.stats.tally.add(Fault::Disk, 1);
        self.fill(150);
        if self.rng.one_in(3) {
            self.kill(index, self.now_ms);
            self.wait("a restart", |site| site.hosts[index].is_ready());
        }
        if self.rng.one_in(4) {
            self.hosts[index].node.disk.set_capacity(u64::MAX);
        } else {
            self.delete_all();
        }
        self.wait("ADMISSION-5: disk space", |site| !site.hosts[index].member().is_low_on_space());
        self.await_recovery();
    }

    /// MAINTENANCE-6: one key is overwritten with three times the size of a member's disk.
    fn outgrow_disk_with_history(&mut self) {
        for host in &self.hosts {
            host.node.disk.set_capacity(u64::MAX);
        }
        self.delete_all();
        let index = self.rng.below(self.size as u64) as usize;
        let segment_bytes = u64::from(self.plan.segment_bytes);
        let total_bytes = self.hosts[index].node.disk.used_bytes().max(16 * segment_bytes);
        self.hosts[index].node.disk.set_capacity(total_bytes);
        for _ in 0..3 * total_bytes / (segment_bytes / 8) {
            let free_bytes = total_bytes - self.hosts[index].node.disk.used_bytes();
            self.hosts[index].member_mut().resources.disk =
                Some(DiskSize { free_bytes, total_bytes });
            // If the checkpoints are too slow, the alarm is raised for a moment.
            if !is_written(&self.call(index, put(0, segment_bytes / 8))) {
                self.await_recovery();
            }
            self.run_for(100);
        }
        let store = self.hosts[index].state().store();
        let history = store.revision().get() - store.oldest().get();
        assert!(history > 30, "MAINTENANCE-6: only {history} revisions are left");
    }

    /// MAINTENANCE-7: one member has memory for a few keys.
    fn overrun_memory(&mut self) {
        // Otherwise a small disk may raise the alarm once more.
        for host in &self.hosts {
            host.node.disk.set_capacity(u64::MAX);
        }
        self.delete_all();
        self.run_for(2_000);
        self.await_recovery();
        let index = self.rng.below(self.size as u64) as usize;
        let state_bytes = 2_500;
        self.hosts[index].member_mut().resources.state_bytes = Some(state_bytes);
        for _ in 0..100 {
            let outcome = self.execute(HISTORY, &put(0, 8));
            assert!(outcome.result.is_ok(), "MAINTENANCE-7: {outcome:?}");
        }
        self.wait("MAINTENANCE-7: a compaction", |site| {
            site.hosts[index].state().store().history_memory_bytes() < state_bytes + state_bytes / 8
        });
        for key in 0..30 {
            self.call(index, put(key, 8));
        }
        self.wait("MAINTENANCE-7: the alarm", |site| {
            site.hosts[0].state().store().is_raised(AlarmKind::NoSpace)
        });
        self.delete_all();
        self.await_recovery();
    }

    /// Sends bursts of puts to all members until the alarm is raised, and for a while after that.
    fn fill(&mut self, max_burst: u64) {
        let mut rounds_left = 10;
        for _ in 0..2_000 {
            let index = self.rng.below(self.size as u64) as usize;
            // Small bursts move the point at which a large one meets the full disk.
            let max_burst = *self.rng.pick(&[max_burst, max_burst.min(8)]);
            // The members share the reserve, so bursts at several of them matter.
            for offset in 0..=self.rng.below(self.size as u64) as usize {
                for _ in 0..=self.rng.below(max_burst) {
                    let put = self.random_put(self.plan.longest_value);
                    self.submit((index + offset) % self.size, put);
                }
            }
            self.run_for(50);
            if self.size > 1 && self.plan.quota_bytes.is_none() {
                self.await_alarm_of_full_disk();
            }
            rounds_left -=
                u32::from(self.hosts[index].state().store().is_raised(AlarmKind::NoSpace));
            if rounds_left == 0 {
                return self.wait("the responses", |site| {
                    let mut processes = site.hosts.iter().flat_map(|host| &host.process);
                    processes.all(|one| one.writes.is_empty() && one.proposals.is_empty())
                });
            }
        }
        panic!("ADMISSION-4: no alarm is raised");
    }

    /// The assumption of ADMISSION-1: an alarm is committed before the other members fill a
    /// segment, which one burst can do.
    fn await_alarm_of_full_disk(&mut self) {
        self.wait("ADMISSION-4: the alarm of a full disk", |site| {
            let hosts = &site.hosts[..site.size];
            let applied = |host: &Host| host.member().state_machine.applied();
            let has_alarm = hosts[0].state().store().is_raised(AlarmKind::NoSpace);
            hosts.iter().all(|host| {
                host.process().proposals.is_empty()
                    && applied(host) == applied(&hosts[0])
                    && (has_alarm || !host.member().is_low_on_space())
            })
        });
    }

    /// ADMISSION-2
    fn delete_all(&mut self) {
        let range = KeyRange::from_parts(Bytes::from("k"), Bytes::from("l"));
        let prev_kv = false;
        let outcome =
            self.execute(HISTORY, &Operation::DeleteRange(DeleteRange { range, prev_kv }));
        assert!(outcome.result.is_ok(), "ADMISSION-2: {outcome:?}");
        self.compact();
    }

    /// Compacts all history. If it is repeated after a timeout, it is refused as compacted.
    fn compact(&mut self) {
        let revision = self.execute(HISTORY, &Operation::Tick).revision;
        let compact = Operation::Compact { revision: revision.to_wire() };
        self.execute(HISTORY, &compact);
        let oldest = self.leader(HISTORY).map(|leader| self.hosts[leader].state().store().oldest());
        assert!(oldest.is_none_or(|oldest| oldest == revision), "ADMISSION-2: not compacted");
    }

    /// ADMISSION-5
    fn await_recovery(&mut self) {
        let deadline_ms = self.now_ms + RECOVERY_MS;
        loop {
            let response = self.leader(HISTORY).map(|leader| self.call(leader, put(0, 8)));
            if response.as_ref().is_some_and(is_written) {
                return self.count("recovers");
            }
            assert!(self.now_ms < deadline_ms, "ADMISSION-5: {response:?} although there is space");
            self.run_for(300);
        }
    }
}

fn is_written(response: &Response) -> bool {
    matches!(response, Response::Applied(outcome) if outcome.result.is_ok())
}

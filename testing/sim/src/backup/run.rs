//! The phases of a run: writes with faults, catching up without them, and then one more incident.

use quorate_backup::{Event, MemberRole, RecoveryTarget, verify};

use super::audit::empty_journal;
use super::bucket::MAX_LATE_ROUNDS;
use super::member::{BackupMember, ORIGINAL_KEY};
use super::stats::BackupStats;
use super::world::BackupWorld;
use crate::tally::Fault;
use crate::trace::Trace;
use crate::workload;

/// The backup must catch up within this number of rounds. It includes the backoff of a slow copy.
pub(super) const MAX_CATCH_UP_ROUNDS: u64 = 1_000;
/// A follower must report a wrong key within this number of rounds. The leader may first have to
/// write a deleted record again.
const MAX_TAKEOVER_ROUNDS: u64 = 30;

/// Simulates the backup of one cluster, or two that have the same location.
///
/// # Panics
/// If an invariant is broken; the message names it.
pub fn backup(seed: u64, trace: Trace) -> BackupStats {
    let mut world = BackupWorld::draw(seed, trace);
    world.write_with_faults();
    world.audit(3);
    world.heal();
    world.catch_up();
    // Some runs restore every promised revision.
    let count = *world.rng.pick(&[4, 4, 4, 4, 4, 4, 4, usize::MAX]);
    world.audit(count);
    world.acknowledge_gaps();
    world.restart_follower_with_other_key();
    match world.rng.below(8) {
        0 => world.corrupt_copies(),
        1 => world.roll_back_cluster(),
        2 => world.clone_cluster(),
        3 => world.lose_clusters(),
        4 if world.plan.writer.is_directory && !world.plan.has_rival => world.unmount(),
        4 => world.hang_copy(),
        5 => world.shorten_listings(),
        6 => world.refuse_record(),
        _ => world.fill_store(),
    }
    world.final_stats()
}

impl BackupWorld {
    pub(super) fn final_stats(&self) -> BackupStats {
        let (mut stats, bucket) = (self.stats, self.bucket.borrow());
        (stats.tally.ms, stats.late_writes) = (self.now, bucket.late_writes);
        stats.tally.add(Fault::ObjectStore, bucket.injected_faults);
        stats
    }

    /// Runs the threads of all members until a time.
    pub(super) fn run_until(&mut self, end: u64) {
        loop {
            let members = self.members.iter().enumerate();
            // Of two clusters that find a location unused, both would write.
            let is_waiting = |member: &BackupMember| {
                self.plan.has_rival && member.cluster == 1 && !self.is_location_used
            };
            let awake = members.filter(|(_, member)| !member.is_asleep && !is_waiting(member));
            let threads = awake.flat_map(|(id, member)| {
                let jobs = member.process.jobs.iter().enumerate();
                let jobs = jobs.map(move |(position, (at, ..))| (*at, id, Some(position)));
                jobs.chain([(member.process.wakes_at, id, None)])
            });
            let (at, id, job) = threads.min().unwrap_or((u64::MAX, 0, None));
            if self.raft.is_some() && self.now < at.min(end) {
                self.step_cluster();
                continue;
            }
            self.now = self.now.max(at.min(end));
            self.bucket.borrow_mut().advance(self.now);
            match (at <= end, job) {
                (false, _) => return,
                (true, Some(position)) => self.continue_job(id, position),
                (true, None) => self.continue_writer(id),
            }
        }
    }

    fn write_with_faults(&mut self) {
        let round_ms = self.plan.round_ms;
        while self.now < self.plan.rounds * round_ms {
            // Bursts alternate with idle periods.
            let max_pause_ms = match self.rng.below(40) {
                0 => 8 * round_ms,
                1..=15 => round_ms / 10,
                _ => round_ms,
            };
            let pause_ms = 1 + self.rng.below(max_pause_ms);
            self.run_until(self.now + pause_ms);
            match self.rng.below(50) {
                0 => self.audit(1),
                1..=4 => self.inject_fault(),
                _ => self.write(),
            }
        }
    }

    /// Commits a request that a random member has received. Some members apply it at once.
    pub(super) fn write(&mut self) {
        // The other cluster needs only a few.
        let cluster = match self.owner() {
            Some(owner) if !self.rng.one_in(10) => owner,
            Some(_) | None => self.rng.below(self.histories.len() as u64) as usize,
        };
        let members = self.members.iter_mut();
        let members: Vec<_> = members.filter(|member| member.cluster == cluster).collect();
        let (history, wall) =
            (&mut self.histories[cluster], self.rng.pick(&members).wall(self.now));
        let operation = workload::request(&mut self.rng, &history.model, &self.plan.workload);
        history.commit(&operation, self.now, wall);
        for member in members {
            if !self.rng.one_in(4) {
                member.catch_up(history, self.now);
            }
        }
        let (index, revision) = (history.last_index(), history.model.revision);
        self.stats.tally.operations += 1;
        self.note(format_args!("cluster {cluster}: entry {index}, revision {revision}, {wall:?}"));
    }

    /// Runs for some rounds, in which the members apply everything.
    pub(super) fn run_rounds(&mut self, rounds: u64) {
        for _ in 0..rounds {
            for member in &mut self.members {
                member.catch_up(&self.histories[member.cluster], self.now);
            }
            self.run_until(self.now + self.plan.round_ms);
        }
    }

    /// BACKUP-9.
    pub(super) fn catch_up(&mut self) {
        if self.is_damage_recent {
            // Deleted objects are noticed by the first check that begins after the last late write.
            let check_ms = self.plan.writer.check_interval.1.as_millis() as u64;
            self.run_rounds(MAX_LATE_ROUNDS + 5 + check_ms / self.plan.round_ms);
        }
        for round in 0.. {
            if round < 3 {
                self.write();
            }
            self.run_rounds(1);
            if round >= 3 && self.has_caught_up() {
                break;
            }
            let statuses =
                || self.members.iter().map(|member| member.status(self.now)).collect::<Vec<_>>();
            assert!(round < MAX_CATCH_UP_ROUNDS, "BACKUP-9: {:?}", statuses());
        }
        self.is_damage_recent = false;
        self.restore_latest();
    }

    /// Checks that the backup has the last write.
    pub(super) fn restore_latest(&mut self) {
        let history = &self.histories[self.owner().expect("it has caught up")];
        let revision = history.entry(history.last_index()).revision;
        self.record_status(history.leader);
        let catalog = self.repository().catalog().expect("no faults");
        let latest = self.restore(&catalog, RecoveryTarget::Latest);
        let is_complete = latest.as_ref().is_ok_and(|found| *found == revision);
        assert!(is_complete, "BACKUP-9: {latest:?} instead of {revision}");
    }

    /// Whether the owner has backed up all writes and has a recent copy, and the other cluster
    /// reports an error.
    fn has_caught_up(&self) -> bool {
        let max_age_ms = self.plan.writer.copy_interval.as_millis() as u64 + 3 * self.plan.round_ms;
        let is_settled = |member: &BackupMember| {
            let (status, history) = (member.status(self.now), &self.histories[member.cluster]);
            match (member.leads_until == u64::MAX, self.owner() == Some(member.cluster)) {
                (true, true) => {
                    status.error.is_empty()
                        && status.end.index == history.last_index()
                        && self.now - history.entry(status.copy.index).time_ms <= max_age_ms
                }
                (true, false) if status.other_timeline.is_some() => true,
                (true, false)
                    if member.cluster == 1 && self.plan.has_rival && !self.is_location_used =>
                {
                    true
                }
                (true, false) => status.error.contains("backups of another cluster"),
                // BACKUP-14: no false alarm outlasts the faults.
                (false, true) if !status.error.is_empty() => false,
                (false, _) => member.role(self.now) == MemberRole::Follower,
            }
        };
        self.members.iter().all(is_settled) && !self.bucket.borrow().has_delayed_writes()
    }

    /// BACKUP-14: the follower must report its key before it ever leads.
    fn restart_follower_with_other_key(&mut self) {
        let cluster = self.owner().expect("it has caught up");
        let is_follower = |id: &usize| {
            self.members[*id].cluster == cluster && self.histories[cluster].leader != *id
        };
        let Some(id) = (0..self.members.len()).find(is_follower) else {
            return;
        };
        self.members[id].key_on_disk = !ORIGINAL_KEY;
        self.restart(id);
        let mut rounds = 0;
        while !self.members[id].status(self.now).error.contains("another key") {
            assert!(rounds < MAX_TAKEOVER_ROUNDS, "BACKUP-14: a wrong key is not reported");
            self.run_rounds(1);
            rounds += 1;
        }
        self.members[id].key_on_disk = ORIGINAL_KEY;
        self.restart(id);
    }

    /// Corrupts all full copies. Once a verification has found that, the leader takes a new one.
    fn corrupt_copies(&mut self) {
        // Otherwise the copy in progress would fail its trial, or be the only intact one.
        while self.members.iter().any(|member| !member.process.jobs.is_empty()) {
            self.run_until(self.now + self.plan.round_ms / 10);
        }
        for (name, object) in &mut self.bucket.borrow_mut().objects {
            object.content.take_if(|_| name.contains("parts/"));
        }
        (self.is_damaged, self.is_damage_recent) = (true, true);
        self.promises.clear();
        self.stats.tally.add(Fault::Corruption, 1);
        let verified = verify(&self.repository(), &mut empty_journal()).expect("no faults");
        assert!(!verified.problems.is_empty(), "BACKUP-1: not noticed");
        let leader = self.histories[self.owner().expect("it has caught up")].leader;
        self.members[leader].process.notify(Event::Damaged(verified.intact_from), self.now);
        self.catch_up();
        self.audit(1);
    }

    /// The store stops listing the last uploads. No restore may end before them in silence, and the
    /// leader must notice (BACKUP-3).
    fn shorten_listings(&mut self) {
        let cluster = self.owner().expect("it has caught up");
        let leader = self.histories[cluster].leader;
        self.plan.is_lossless = false;
        // A record that has arrived late may have cut the chain of end markers, up to the next one.
        self.write_marker(cluster);
        self.catch_up();
        let last_end_marker = self.end_markers().pop();
        self.write_marker(cluster);
        let index = self.histories[cluster].last_index();
        self.catch_up();
        self.is_damaged = true;
        self.is_damage_recent = true;
        self.promises.clear();
        self.is_location_used = false;
        self.bucket.borrow_mut().unlisted_from = Some(index);
        // A short retention may have deleted that marker, and the chain with it.
        let oldest_end_marker = self.end_markers().into_iter().next();
        self.bucket.borrow_mut().last_listed_marker = last_end_marker.max(oldest_end_marker);
        let catalog = self.repository().catalog().expect("no faults");
        let restored = self.restore(&catalog, RecoveryTarget::Latest);
        assert!(restored.is_err(), "BACKUP-3: {restored:?} lacks entry {index}");
        let survey = self.location(false).survey();
        assert!(survey.is_err(), "BACKUP-3: {survey:?} lacks entry {index}");
        let has_noticed = (0..MAX_CATCH_UP_ROUNDS).any(|_| {
            self.run_rounds(1);
            self.members[leader].status(self.now).error.contains("does not list")
        });
        assert!(has_noticed, "BACKUP-3: the leader does not report a short listing");
        self.bucket.borrow_mut().unlisted_from = None;
        self.bucket.borrow_mut().last_listed_marker = None;
        self.catch_up();
        self.stats.short_listings += 1;
    }
}

//! The faults of members, clocks and operators. Those of single requests are in `bucket`.

use std::mem;

use quorate_backup::{Event, FOLDERS, prefix_of};

use super::member::{BackupMember, JobStage, ORIGINAL_KEY, Process};
use super::plan::{BackupFault, STALL_ROUNDS, StoreFaults};
use super::world::BackupWorld;
use crate::tally::Fault;

impl BackupWorld {
    pub(super) fn inject_fault(&mut self) {
        if self.plan.faults.is_empty() {
            return;
        }
        let fault = *self.rng.pick(&self.plan.faults);
        // Most faults hit a leader.
        let id = if self.rng.one_in(3) {
            self.rng.below(self.members.len() as u64) as usize
        } else {
            self.rng.pick(&self.histories).leader
        };
        let until = self.within_rounds(8);
        self.note(format_args!("{fault:?} at member {id}, until {until}"));
        let cluster = self.members[id].cluster;
        match fault {
            BackupFault::ClockJump => self.move_clock(id, until),
            BackupFault::StoreOutage => self.bucket.borrow_mut().down_until = until,
            // Before there is an owner, any key is as good as the original one.
            // Only the record and the full copies show a wrong key.
            BackupFault::ReplacedKey if !self.has_object("record") => {}
            BackupFault::ReplacedKey => self.members[id].key_on_disk ^= 3,
            BackupFault::LeaderChange => self.change_leader(cluster),
            BackupFault::Quarantine => {
                let member = &mut self.members[id];
                (member.quarantined_until, member.isolated_until) = (until, until);
                self.change_leader(cluster);
            }
            BackupFault::Kill => self.restart(id),
            BackupFault::Shutdown => self.members[id].process.notify(Event::Stop, self.now),
            BackupFault::ReclaimedLog => {
                // The segment with the last entry is never reclaimed.
                let member = &mut self.members[id];
                let index = member.state_machine.applied().0.saturating_sub(1 + self.rng.below(3));
                member.reclaimed_index = member.reclaimed_index.max(index);
            }
            BackupFault::HungJob => {
                let until = self.within_rounds(8 * STALL_ROUNDS);
                if let Some((at, ..)) = self.members[id].process.jobs.last_mut() {
                    *at = until.max(*at);
                }
            }
            BackupFault::DeletedObjects => self.delete_objects(),
        }
    }

    fn move_clock(&mut self, id: usize, until: u64) {
        let error_ms = *self.rng.pick(&[10_000, 60_000, 3_600_000]) * *self.rng.pick(&[-1, 1]);
        let until = *self.rng.pick(&[until, until, until, u64::MAX]);
        self.members[id].clock_error = (error_ms, until);
        self.stats.tally.add(Fault::Clock, 1);
    }

    /// Elects any member. The former leader may not learn of that for some rounds.
    pub(super) fn change_leader(&mut self, cluster: usize) {
        let candidates = (0..self.members.len()).filter(|id| self.members[*id].cluster == cluster);
        let leader = *self.rng.pick(&candidates.collect::<Vec<_>>());
        let (isolated_until, now) = (self.within_rounds(6), self.now);
        let former = &mut self.members[self.histories[cluster].leader];
        former.leads_until = *self.rng.pick(&[now, isolated_until]);
        former.isolated_until = former.isolated_until.max(former.leads_until);
        self.members[leader].leads_until = u64::MAX;
        self.histories[cluster].elect(leader, now);
        self.stats.tally.add(Fault::Transfer, 1);
        self.note(format_args!("member {leader} leads"));
    }

    /// Ends the writer and the jobs of a member, and creates a new writer.
    pub(super) fn end_process(&mut self, id: usize) {
        let member = &mut self.members[id];
        let sender = member.sender();
        let new = Process::new(&self.plan, self.now, member.key_on_disk, self.rng.next());
        let Process { writer, jobs, .. } = mem::replace(&mut member.process, new);
        let mut tasks: Vec<_> = writer.into_iter().collect();
        for (_, _, stage) in jobs {
            match stage {
                JobStage::Expire(task) => tasks.push(task),
                JobStage::Copy(copy) => copy.client.is_killed.set(true),
                JobStage::Propose(..) | JobStage::Search(_) => {}
            }
        }
        // Requests that were already sent may still take effect.
        for request in tasks.iter().filter_map(|task| task.link.in_flight.take()) {
            self.bucket.borrow_mut().abandon(request, sender);
        }
    }

    /// Ends the process of a member without Raft, and starts another one.
    pub(super) fn restart(&mut self, id: usize) {
        self.end_process(id);
        let member = &mut self.members[id];
        let cluster = member.cluster;
        let replayed_entries = *self.rng.pick(&[0, 3, 30, u64::MAX]);
        let checkpoint_index = member.state_machine.applied().0.saturating_sub(replayed_entries);
        member.replay_log(&self.histories[cluster], checkpoint_index);
        member.leads_until = 0;
        self.stats.tally.add(Fault::Crash, 1);
        self.note(format_args!("member {id} restarts"));
        if self.histories[cluster].leader == id {
            self.change_leader(cluster);
        }
    }

    /// Whether the name of an object in the audited folder begins with `start`.
    fn has_object(&self, start: &str) -> bool {
        let bucket = self.bucket.borrow();
        let start = prefix_of(bucket.timeline()) + start;
        self.owner().is_some() && bucket.objects.keys().any(|name| name.starts_with(&start))
    }

    /// Deletes the record, and some or all objects of one folder.
    fn delete_objects(&mut self) {
        let folder = *self.rng.pick(&FOLDERS);
        let one_in = *self.rng.pick(&[1, 5]);
        let has_wrong_key = |member: &BackupMember| {
            member.key_on_disk != ORIGINAL_KEY || member.sender().key != ORIGINAL_KEY
        };
        if self.members.iter().any(has_wrong_key) && (folder != "log" || !self.has_object("full/"))
        {
            return;
        }
        let mut bucket = self.bucket.borrow_mut();
        let prefix = bucket.prefix(folder);
        bucket.objects.retain(|name, _| {
            let is_drawn = name.starts_with(&prefix) && self.rng.one_in(one_in);
            !(is_drawn || name.ends_with("record"))
        });
        drop(bucket);
        (self.is_damaged, self.is_damage_recent) = (true, true);
        self.promises.clear();
        self.is_location_used = false;
        self.stats.tally.add(Fault::Corruption, 1);
    }

    /// Ends all faults. The operator puts the original key back.
    pub(super) fn heal(&mut self) {
        self.note(format_args!("the faults end"));
        self.bucket.borrow_mut().faults = StoreFaults::default();
        for id in 0..self.members.len() {
            let member = &mut self.members[id];
            (member.clock_error, member.key_on_disk) = ((0, 0), ORIGINAL_KEY);
            if member.sender().key != ORIGINAL_KEY {
                self.restart(id);
            }
        }
    }
}

//! Runs the writers and their jobs, as `quorate_node::backup` does with threads.

use std::mem;
use std::sync::Arc;

use quorate_backup::{
    Backlog, BackupError, BackupJob, CopyUpload, Event, MemberRole, MemberView, Point, Progress,
    Repository, Request, StoreResult, write_backup,
};
use quorate_member::transfer::Sending;
use quorate_member::{BackupPeers, HoldPurpose, StateMachine};
use quorate_store::command::{FIRST_FORMAT, FORMAT};
use quorate_store::{Requester, TimelineId, Values};

use super::history::MemberLog;
use super::host::{SimHost, no_quorum};
use super::member::{Confirmation, CopyJob, JobStage};
use super::raft::member_id;
use super::task::{Suspension, Task};
use super::world::BackupWorld;
use crate::cluster::Barrier;
use crate::member::SimMember;

impl BackupWorld {
    /// Continues the writer's thread of a member.
    pub(super) fn continue_writer(&mut self, id: usize) {
        let process = &mut self.members[id].process;
        let config = process.config;
        let mut writer = process.writer.take().unwrap_or_else(|| {
            Task::new(async move |link| write_backup(config, SimHost { link }).await)
        });
        let Some(at) = self.continue_task(id, &mut writer) else {
            return self.restart(id);
        };
        let process = &mut self.members[id].process;
        process.writer = Some(writer);
        process.wakes_at = at;
        if mem::take(&mut process.has_ended_round) {
            self.check_round(id);
        }
    }

    /// Runs a thread of a member, and returns when it continues; `None` if it has ended.
    fn continue_task(&mut self, id: usize, task: &mut Task) -> Option<u64> {
        self.running_member = id;
        loop {
            match task.resume()? {
                Suspension::Call(call) => call(self),
                Suspension::Until(at) => return Some(at),
            }
        }
    }

    /// Whether the member has caught up with its cluster; `None` while it waits.
    pub(super) fn confirm(
        &mut self,
        id: usize,
        barrier: &Barrier,
        wait: &mut Confirmation,
    ) -> Option<bool> {
        if self.raft.is_some() {
            return self.confirm_by_raft(id, barrier, wait);
        }
        let (now, member) = (self.now, &mut self.members[id]);
        let history = &mut self.histories[member.cluster];
        // The leader may be deposed before the command is committed.
        if matches!(barrier, Barrier::Branch(_)) && self.rng.one_in(4) {
            return Some(false);
        }
        if let Some(operation) = barrier.operation()
            && now >= member.isolated_until
        {
            history.commit_as(&Requester::Member, &operation, now, member.wall(now));
        }
        Some(member.catch_up(history, now))
    }

    /// The state of a member, and the log with its values.
    fn state(&mut self, id: usize) -> (&mut StateMachine, &dyn Values) {
        let member = &mut self.members[id];
        match &mut self.raft {
            Some(cluster) => {
                let real = cluster.running(member_id(id));
                (&mut real.state_machine, &real.values)
            }
            None => (&mut member.state_machine, &self.histories[member.cluster]),
        }
    }

    /// In a run with Raft, the member that has the state and the log.
    fn real(&mut self, id: usize) -> Option<&SimMember> {
        Some(self.raft.as_mut()?.running(member_id(id)))
    }

    fn backlog(&mut self, id: usize) -> Arc<Backlog> {
        let backlog = self.real(id).and_then(|real| real.backlog.clone());
        backlog.unwrap_or_else(|| self.members[id].process.backlog.clone())
    }

    pub(super) fn view(&mut self, id: usize) -> MemberView {
        let backlog = self.backlog(id);
        let peers = self.peers(id);
        let real = self.raft.as_mut().map(|cluster| &*cluster.running(member_id(id)));
        let member = &self.members[id];
        let history = &self.histories[member.cluster];
        let role = member.role(self.now);
        let state_machine = real.map_or(&member.state_machine, |real| &real.state_machine);
        MemberView {
            now: member.process.uptime(self.now),
            role,
            applied: Point::of(state_machine, member.wall(self.now)),
            // If a quarantined member uploads this, restores fail.
            digest: state_machine.state().digest() ^ u64::from(role == MemberRole::Quarantined),
            cluster_time: state_machine.time(),
            format: if self.now >= self.plan.upgrade_ms { FORMAT } else { FIRST_FORMAT },
            has_leader: self.now >= member.isolated_until,
            cluster_id: history.cluster_id,
            ancestry: history.ancestry(state_machine),
            location_use: member.location_use,
            backed_up: real.map_or(history.backed_up, |real| real.consensus().backed_up()),
            peers: real.map_or(peers, |real| real.consensus().backup_peers()),
            backlog,
        }
    }

    /// What a member hears from the others, in a run without Raft.
    fn peers(&self, id: usize) -> BackupPeers {
        let cluster = self.members[id].cluster;
        let leader = self.histories[cluster].leader;
        let mut followers: Vec<_> = (0..self.members.len()).collect();
        followers.retain(|other| self.members[*other].cluster == cluster && *other != leader);
        let notice = self.members.get(leader).map(|leader| leader.process.progress.notice);
        let mut request = notice.and_then(|notice| notice.upload_request);
        request.take_if(|request| followers.iter().cycle().nth(request.attempt) != Some(&id));
        BackupPeers {
            voters: followers.len(),
            leader_location: None,
            upload_request: request.map(|request| request.index),
        }
    }

    pub(super) fn read_entry(&mut self, id: usize, index: u64) -> Option<(u64, Vec<u8>)> {
        let backlog = self.backlog(id);
        if let Some(real) = self.real(id) {
            return backlog.read(index, &real.values);
        }
        let member = &self.members[id];
        let history = &self.histories[member.cluster];
        backlog.read(index, &MemberLog { history, reclaimed_index: member.reclaimed_index })
    }

    pub(super) fn publish(&mut self, id: usize, progress: Progress) {
        if let Some(real) = self.real(id) {
            real.uploaded.set(progress.uploaded());
            real.backup_notice.set(progress.notice);
        }
        let cluster = self.members[id].cluster;
        let history = &mut self.histories[cluster];
        history.backed_up = history.backed_up.max(progress.uploaded());
        self.members[id].process.progress = progress;
        if !self.is_superseded(cluster) {
            self.record_status(id);
        }
    }

    /// When a message that is sent now arrives.
    pub(super) fn arrival(&self) -> u64 {
        self.now + self.bucket.borrow_mut().latency_ms()
    }

    pub(super) fn execute(&mut self, id: usize, request: Request) -> StoreResult {
        let sender = self.members[id].sender();
        match &request {
            Request::Put(name, _) => {
                let is_stale = self.histories[sender.cluster].leader != id;
                self.stats.stale_uploads += u64::from(is_stale && name.contains("log/"));
                self.note(format_args!("member {id}: put {name}"));
                self.check_write_rate(id, name);
            }
            Request::Delete(names) => {
                let copies = names.iter().filter(|name| name.contains("full/"));
                self.stats.expired_copies += copies.count() as u64;
                self.note(format_args!("member {id}: delete {names:?}"));
            }
            Request::Get(_)
            | Request::GetAtMost(..)
            | Request::List(..)
            | Request::ListPage(..)
            | Request::ListFolders(_) => {
                self.note(format_args!("member {id}: {request:?}"));
            }
        }
        let response = self.bucket.borrow_mut().execute(request, sender);
        if let Err(error) = &response {
            self.note(format_args!("member {id}: {error}"));
        }
        response
    }

    /// Continues the background thread of a member that has this position.
    pub(super) fn continue_job(&mut self, id: usize, position: usize) {
        let (_, job, stage) = self.members[id].process.jobs.remove(position);
        if !matches!(stage, JobStage::Propose(Confirmation { ticket: Some(_), .. }, _)) {
            job.advance();
        }
        let next = match stage {
            JobStage::Propose(mut wait, timeline) => {
                match self.confirm(id, &Barrier::Write, &mut wait) {
                    Some(true) => self.begin_copy(id, &job, wait.began_ms, timeline),
                    Some(false) => self.end_copy(id, &job, wait.began_ms, Err(no_quorum())),
                    None => Some((self.now + 1, JobStage::Propose(wait, timeline))),
                }
            }
            JobStage::Copy(copy) => self.copy_frame(id, &job, copy),
            JobStage::Search(timeline) => {
                let location = job.attach(Repository(self.client(self.members[id].sender(), true)));
                let result = location.timeline(timeline).find_missing_entry();
                self.members[id].process.notify(Event::SearchEnded(job.clone(), result), self.now);
                None
            }
            JobStage::Expire(mut task) => {
                self.continue_task(id, &mut task).map(|at| (at, JobStage::Expire(task)))
            }
        };
        if let Some((at, stage)) = next {
            self.members[id].process.jobs.insert(position, (at, job, stage));
        }
    }

    fn begin_copy(
        &mut self,
        id: usize,
        job: &BackupJob,
        began_ms: u64,
        timeline: TimelineId,
    ) -> Option<(u64, JobStage)> {
        let client = self.client(self.members[id].sender(), true);
        let wall = self.members[id].wall(self.now);
        let (state_machine, _) = self.state(id);
        let (point, digest) = (Point::of(state_machine, wall), state_machine.state().digest());
        let sending = Sending::begin(state_machine, HoldPurpose::FullCopy);
        job.revoke_if_abandoned(sending.revoker());
        let (repository, part_bytes) =
            (job.attach(Repository(client.clone())), self.plan.writer.object_bytes);
        let mut copy = CopyJob {
            began_ms,
            sending,
            upload: CopyUpload::new(repository.timeline(timeline), point, digest, part_bytes),
            client,
        };
        let added = copy.upload.add(&copy.sending.head());
        added.expect("the first frame is only buffered");
        self.note(format_args!("member {id}: copies {point:?}"));
        Some((self.arrival(), JobStage::Copy(Box::new(copy))))
    }

    /// Adds one frame. After the last one, finishes the copy.
    fn copy_frame(
        &mut self,
        id: usize,
        job: &BackupJob,
        mut copy: Box<CopyJob>,
    ) -> Option<(u64, JobStage)> {
        let (max_versions, max_bytes) = self.plan.frame_limits;
        let mut frame = Vec::new();
        let (state_machine, values) = self.state(id);
        let read = copy.sending.frame(state_machine, values, max_versions, max_bytes, &mut frame);
        let has_more = matches!(read, Ok(true));
        let added = match (read, self.members[id].role(self.now)) {
            (Err(error), _) => {
                assert!(self.has_disk_fault(id), "P6: a full copy cannot read {error}");
                Err(BackupError::Member(error.into()))
            }
            (Ok(_), MemberRole::Leader) => copy.upload.add(&frame),
            (Ok(_), MemberRole::Follower | MemberRole::Quarantined) => Err(BackupError::NotLeader),
        };
        if added.is_ok() && has_more {
            return Some((self.arrival(), JobStage::Copy(copy)));
        }
        let CopyJob { began_ms, sending, mut upload, .. } = *copy;
        let added = added.and_then(|()| upload.add(&sending.end().ok_or(BackupError::NotLeader)?));
        let finished = added.and_then(|()| upload.finish(&|| {}));
        self.stats.split_copies += u64::from(finished.as_ref().is_ok_and(|copy| copy.parts > 1));
        self.end_copy(id, job, began_ms, finished.map(|copy| copy.point.index))
    }

    fn end_copy(
        &mut self,
        id: usize,
        job: &BackupJob,
        began_ms: u64,
        result: Result<u64, BackupError>,
    ) -> Option<(u64, JobStage)> {
        self.note(format_args!("member {id}: copy has ended: {result:?}"));
        let process = &mut self.members[id].process;
        match result {
            Ok(_) => process.last_copy_ms = Some(began_ms),
            Err(_) => self.stats.failed_copies += 1,
        }
        process.notify(Event::CopyEnded(job.clone(), result), self.now);
        None
    }
}

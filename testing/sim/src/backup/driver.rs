//! Performs the effects of the writers, as `quorate_node::backup` does with threads.

use std::mem;

use quorate_backup::{
    BackupError, BackupJob, CopyUpload, Effect, Exchange, Expiry, Input, MemberRole, Point,
    Repository, Request, Response, StoreResult,
};
use quorate_member::transfer::Sending;
use quorate_member::{HoldPurpose, StateMachine};
use quorate_store::TimelineId;
use quorate_store::{Requester, Values};

use super::member::{Call, Confirmation, CopyJob, JobStage, WriterEvent};
use super::raft::member_id;
use super::world::BackupWorld;
use crate::cluster::Barrier;

impl BackupWorld {
    /// Continues the writer's thread of a member.
    pub(super) fn continue_writer(&mut self, id: usize) {
        let (now, member) = (self.now, &mut self.members[id]);
        let (_, event) = mem::replace(&mut member.process.next, (now, WriterEvent::Wake));
        let input = match event {
            WriterEvent::Wake => member.process.inbox.pop_front().unwrap_or(Input::Tick),
            WriterEvent::Call(Call::Sent(request)) => {
                let (at, call) = self.execute(id, request);
                self.members[id].process.next = (at, WriterEvent::Call(call));
                return;
            }
            WriterEvent::Call(Call::Returning(response)) => Input::Response(response),
            WriterEvent::Confirm(barrier, mut wait) => {
                match self.confirm(id, &barrier, &mut wait) {
                    Some(true) => Input::Response(Ok(Response::Done)),
                    Some(false) => Input::Response(Err(no_quorum())),
                    None => {
                        self.members[id].process.next =
                            (now + 1, WriterEvent::Confirm(barrier, wait));
                        return;
                    }
                }
            }
        };
        self.step_writer(id, input);
    }

    /// Whether the member has caught up with its cluster; `None` while it waits.
    fn confirm(&mut self, id: usize, barrier: &Barrier, wait: &mut Confirmation) -> Option<bool> {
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

    fn step_writer(&mut self, id: usize, input: Input) {
        let (now, member) = (self.now, &mut self.members[id]);
        let real = (self.raft.as_mut()).map(|cluster| &*cluster.running(member_id(id)));
        let effect = member.step_writer(input, &self.histories[member.cluster], real, now);
        let backed_up = &mut self.histories[member.cluster].backed_up;
        *backed_up = member.process.writer.progress().uploaded().max(*backed_up);
        let wait = Confirmation { began_ms: now, ticket: None };
        if !self.is_superseded(self.members[id].cluster) {
            self.record_status(id);
        }
        self.members[id].process.next = match effect {
            Effect::Store(request) => (self.arrival(), WriterEvent::Call(Call::Sent(request))),
            Effect::CreateFolder(timeline) => {
                self.bucket.borrow_mut().create_folder(timeline);
                return self.step_writer(id, Input::Response(Ok(Response::Done)));
            }
            Effect::RecordUse(location_use) => {
                self.members[id].location_use = location_use;
                return self.step_writer(id, Input::Response(Ok(Response::Done)));
            }
            Effect::SearchLog(job, timeline) => {
                return self.start_job(id, job, JobStage::Search(timeline));
            }
            Effect::ReadIndex => (self.arrival(), WriterEvent::Confirm(Barrier::Read, wait)),
            Effect::Branch(change) => {
                (self.arrival(), WriterEvent::Confirm(Barrier::Branch(change), wait))
            }
            Effect::CheckKey => {
                let result = self.members[id].check_key().map(|()| Response::Done);
                self.step_writer(id, Input::Response(result));
                return self.check_round(id);
            }
            Effect::TakeFullCopy(job, timeline) => {
                self.check_copy_is_due(id);
                return self.start_job(id, job, JobStage::Propose(wait, timeline));
            }
            Effect::Expire(job, expiry) => {
                let start = Call::Returning(Ok(Response::Done));
                return self.start_job(id, job, JobStage::Expire(expiry, start));
            }
            Effect::Wait(time) if self.members[id].process.inbox.is_empty() => {
                (now + time.as_millis() as u64, WriterEvent::Wake)
            }
            Effect::Wait(_) => (now, WriterEvent::Wake),
            Effect::Exit => return self.restart(id),
        };
    }

    fn start_job(&mut self, id: usize, job: BackupJob, stage: JobStage) {
        let at = self.arrival();
        self.members[id].process.jobs.push((at, job, stage));
        self.step_writer(id, Input::Tick);
    }

    /// When a message that is sent now arrives.
    fn arrival(&self) -> u64 {
        self.now + self.bucket.borrow_mut().latency_ms()
    }

    fn execute(&mut self, id: usize, request: Request) -> (u64, Call) {
        let sender = self.members[id].sender();
        match &request {
            Request::Put(name, _) => {
                let is_stale = self.histories[sender.cluster].leader != id;
                self.stats.stale_uploads += u64::from(is_stale && name.contains("log/"));
                self.note(format_args!("member {id}: put {name}"));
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
        (self.arrival(), Call::Returning(response))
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
                self.members[id].process.notify(Input::SearchEnded(job.clone(), result), self.now);
                None
            }
            JobStage::Expire(expiry, Call::Sent(request)) => {
                let (at, call) = self.execute(id, request);
                Some((at, JobStage::Expire(expiry, call)))
            }
            JobStage::Expire(expiry, Call::Returning(response)) => {
                self.expire(id, &job, expiry, response)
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
        process.notify(Input::CopyEnded(job.clone(), result), self.now);
        None
    }

    fn expire(
        &mut self,
        id: usize,
        job: &BackupJob,
        mut expiry: Expiry,
        response: StoreResult,
    ) -> Option<(u64, JobStage)> {
        let result = match expiry.step(response) {
            Ok(Exchange::Send(request)) => {
                return Some((self.arrival(), JobStage::Expire(expiry, Call::Sent(request))));
            }
            Ok(Exchange::Done(())) => Ok(()),
            Err(error) => Err(error),
        };
        let process = &mut self.members[id].process;
        process.notify(Input::ExpiryEnded(job.clone(), result), self.now);
        self.audit_oldest();
        None
    }
}

fn no_quorum() -> BackupError {
    BackupError::Member("no quorum".into())
}

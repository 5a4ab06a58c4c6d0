//! A simulated member as the host of the production driver and its jobs.

use std::mem::take;
use std::panic::RefUnwindSafe;
use std::sync::mpsc::{Receiver, TryRecvError};

use bytes::Bytes;
use quorate_driver::{
    BackgroundJob, ConnectionId, Event, Host, JobPoll, Purpose, Shared, Traffic, TransferError,
    Work, Worker,
};
use quorate_log::{Disk as _, ReserveState, segment_name};
use quorate_member::{
    BackupNotice, Committed, Effect, Halt, Input, LiveValue, LogRequest, Member, Now, Purged,
    Quarantine, Resources, Space, StateMachine,
};
use quorate_store::{ValueAt, ValueError, Values};

use super::sockets::OFFER;
use super::{IMPATIENT_EVERY, MemberEvent, SimMember, StopReason};
use crate::disk::SimDisk;
use crate::network::{Dial, Socket};

/// A member during a turn of its driver, or a step of a job.
struct SimHost<'a> {
    member: &'a mut SimMember,
    out: &'a mut Vec<MemberEvent>,
    /// The connection of the job.
    connection: Option<ConnectionId>,
}

impl SimMember {
    /// Runs one iteration of the event loop.
    pub(crate) fn turn(
        &mut self,
        now: Now,
        ticked: bool,
        out: &mut Vec<MemberEvent>,
    ) -> Result<(), StopReason> {
        self.now = now;
        self.run_clients(out);
        self.finish_repair();
        let mut turn = take(&mut self.turn);
        turn.is_tick = ticked;
        self.sockets.poll(&mut turn);
        let mut driver = self.driver.take().expect("no turn is running");
        let result = driver.turn(&mut self.host(out), turn);
        self.driver = Some(driver);
        Ok(result.map(drop)?)
    }

    fn host<'a>(&'a mut self, out: &'a mut Vec<MemberEvent>) -> SimHost<'a> {
        SimHost { member: self, out, connection: None }
    }

    /// Runs one step of each job of this work.
    pub(crate) fn work_on(&mut self, work: Work) {
        if !self.jobs.is_empty() && self.hung_work != Some(work) {
            self.step_jobs(|other| other == work);
        }
    }

    /// Runs one step of each job whose work is selected. Returns whether any has made progress.
    pub(crate) fn step_jobs(&mut self, is_selected: impl Fn(Work) -> bool) -> bool {
        let (mut jobs, mut events) = (take(&mut self.jobs), Vec::new());
        let mut has_progress = false;
        jobs.retain_mut(|job| {
            if !is_selected(job.work()) {
                return true;
            }
            let mut host = self.host(&mut events);
            host.connection = job.connection();
            let poll = job.step(&mut host);
            has_progress |= !matches!(poll, JobPoll::Wait);
            let JobPoll::Done(finished) = poll else {
                return true;
            };
            self.turn.finished.push(finished);
            false
        });
        self.jobs = jobs;
        has_progress
    }
}

impl SimHost<'_> {
    fn socket(&self, id: ConnectionId) -> &Socket {
        &self.member.sockets.open[&id].socket
    }

    /// The job's connection, unless the driver has closed it.
    fn job_socket(&self) -> Result<&Socket, TransferError> {
        let open = self.connection.and_then(|id| self.member.sockets.open.get(&id));
        let open = open.ok_or_else(|| TransferError::Connection("it is closed".into()))?;
        Ok(&open.socket)
    }

    fn has_disk_fault(&self) -> bool {
        self.member.is_corrupt || self.member.values.0.is_without_power()
    }
}

impl Shared for SimHost<'_> {
    type Disk = SimDisk;

    fn member<T>(&mut self, work: impl FnOnce(&mut Member, Now) -> T + RefUnwindSafe) -> T {
        work(&mut self.member.member, self.member.now)
    }

    fn read<T>(&mut self, work: impl FnOnce(&StateMachine) -> T) -> T {
        work(&self.member.state_machine)
    }

    fn write<T>(&mut self, work: impl FnOnce(&mut StateMachine) -> T) -> T {
        work(&mut self.member.state_machine)
    }

    fn log(&mut self, request: LogRequest) {
        if let LogRequest::PositionFor { applied, .. } = request {
            for request in &self.member.requests {
                if let LogRequest::Persist(persist) = request {
                    assert!(
                        persist.entries.iter().all(|entry| entry.index > applied),
                        "CONSENSUS-4: a checkpoint at {applied} has unsynced entries"
                    );
                }
            }
        }
        self.member.requests.push_back(request);
    }
}

impl Host for SimHost<'_> {
    fn view<T>(
        &mut self,
        work: impl FnOnce(&StateMachine, &Member, Now) -> T + RefUnwindSafe,
    ) -> T {
        let member = &*self.member;
        work(&member.state_machine, &member.member, member.now)
    }

    fn apply(&mut self, batch: Vec<Committed>, effects: &mut Vec<Effect>) -> Result<(), Halt> {
        self.member.run_clients(self.out);
        let now = self.member.now;
        self.member.apply_all(now, batch, effects, self.out)
    }

    fn purge(&mut self, max_changes: usize) -> Purged {
        self.member.state_machine.purge(max_changes)
    }

    fn replace_state(&mut self, state_machine: StateMachine) {
        self.out.push(MemberEvent::Installed(state_machine.applied().0));
        self.member.state_machine.replace(state_machine);
        (self.member.snapshot, self.member.has_diverged) = (None, false);
    }

    fn segment_bytes(&self, segment: u32) -> u64 {
        self.member.values.0.len(&segment_name(segment)).unwrap_or(0)
    }

    fn uploaded(&self) -> Option<u64> {
        self.member.backlog.as_ref().map(|_| self.member.uploaded.get())
    }

    fn backup_notice(&self) -> BackupNotice {
        self.member.backup_notice.get()
    }

    fn backlog_start(&self) -> u64 {
        self.member.backlog.as_ref().map_or(0, |backlog| backlog.first_index())
    }

    fn reserve(&self) -> ReserveState {
        self.member.log.files().reserve_state
    }

    fn resources(&self) -> Resources {
        self.member.resources
    }

    fn has_refusals(&self) -> bool {
        self.member.refusals.has_refused()
    }

    fn take_refusals(&mut self) -> Option<Space> {
        Some(Space {
            is_low_on_space: self.member.is_low_on_space(),
            ..take(&mut self.member.refusals)
        })
    }

    fn is_awaited(&mut self, counter: u64) -> bool {
        !counter.is_multiple_of(IMPATIENT_EVERY)
    }

    fn fetch(&mut self, first: u64, locations: Vec<ValueAt>) {
        let values = &self.member.values;
        let read = |at| Some(Bytes::from(values.read(at).ok()?.into_owned()));
        let entries = locations.iter().map(read).collect();
        self.member.input(Input::Fetched { first, entries });
        self.out.push(MemberEvent::ReadsBack);
    }

    fn spawn(&mut self, job: BackgroundJob<SimDisk>) {
        let saves_state = job.work() == Work::ReceiveState && job.connection().is_none();
        let mut works = self.member.jobs.iter().map(BackgroundJob::work);
        assert!(
            !saves_state || !works.any(|work| work == Work::Checkpoint),
            "two checkpoints are written at once"
        );
        let has_lost_log =
            matches!(self.member.consensus().quarantine(), Some(Quarantine::Lost { .. }));
        assert!(
            !has_lost_log || job.work() != Work::Checkpoint,
            "MEMBER-3: a member that has lost entries takes a checkpoint"
        );
        self.member.jobs.push(job);
    }

    fn dial(&mut self, member: u64, url: &str, purpose: Purpose) -> ConnectionId {
        let socket = Socket::default();
        self.out.push(MemberEvent::Dials(Dial {
            member,
            url: url.to_owned(),
            purpose,
            socket: socket.clone(),
        }));
        self.member.sockets.add(socket, member, purpose, false)
    }

    fn close(&mut self, connection: ConnectionId, last_frame: Option<Bytes>) {
        let open = self.member.sockets.open.remove(&connection);
        let open = open.expect("a connection is closed once");
        if let Some(frame) = last_frame {
            open.socket.write(frame);
        }
    }

    fn traffic(&mut self, connection: ConnectionId) -> Traffic {
        let mut buffers = self.socket(connection).buffers();
        // The job has not taken these frames yet, so the host does not read.
        buffers.traffic.heard += u64::from(!buffers.incoming.is_empty());
        buffers.traffic
    }

    fn signal(&mut self, connection: ConnectionId, frame: Bytes) {
        if self.socket(connection).has_room() {
            self.socket(connection).write(frame);
        }
    }

    fn set_link(&mut self, member: u64, connection: Option<ConnectionId>) {
        let links = &mut self.member.sockets.links;
        match connection {
            Some(id) => links.insert(member, id),
            None => links.remove(&member),
        };
    }

    fn send(&mut self, member: u64, frame: Bytes) {
        if !self.member.is_muted {
            self.member.sockets.send(member, frame);
        }
    }

    fn offer_state(&mut self, member: u64) {
        Host::send(self, member, OFFER);
    }

    fn report(&mut self, event: Event) {
        self.member.run_clients(self.out);
        let event = match event {
            Event::ReadReady { last } => {
                let member = &mut *self.member;
                let ready = std::iter::from_fn(|| member.reads.pop_front_if(|id| *id <= last));
                return member.ready_reads.extend(ready);
            }
            Event::NotDone { counter, .. } => MemberEvent::NotDone(counter),
            Event::Quarantine(Some(_)) => MemberEvent::Quarantined,
            Event::Diverged { members, index } => MemberEvent::Diverged { members, index },
            Event::DiskStalled { to } => MemberEvent::DiskStalled(to),
            Event::Propose(operation) => MemberEvent::Proposes(operation),
            Event::CheckpointTaken(checkpoint) => MemberEvent::CheckpointTaken(checkpoint.index),
            Event::Reclaimed => MemberEvent::Reclaimed,
            Event::Sending { peer, .. } => MemberEvent::SendsState(peer),
            Event::Failed { ref reason, .. } if reason.starts_with("the received data") => {
                panic!("TRANSFER-1: a member sends a valid state, but {reason}")
            }
            Event::Failed { .. }
            | Event::DiskProbeFailed(_)
            | Event::Stuck(_)
            | Event::PriorityTransfer { .. }
            | Event::Sent { .. }
            | Event::Disconnected { .. } => MemberEvent::Logs(event),
            Event::Resources { kinds, memory, .. } => {
                self.member.kinds = kinds;
                self.member.memory_use = memory;
                return;
            }
            Event::Quarantine(None) | Event::DialFailed { .. } | Event::Throttled => return,
        };
        self.out.push(event);
    }
}

impl Worker for SimHost<'_> {
    fn disk(&self) -> SimDisk {
        self.member.values.0.clone()
    }

    fn response<T>(&mut self, receiver: &Receiver<T>) -> Result<T, TryRecvError> {
        receiver.try_recv()
    }

    fn read_values<T>(
        &mut self,
        mut attempt: impl FnMut(&StateMachine, &dyn Values) -> Result<T, ValueError>,
    ) -> Result<T, ValueError> {
        let result = attempt(&self.member.state_machine, &self.member.values);
        assert!(result.is_ok() || self.has_disk_fault(), "P6: a value of the state can be read");
        result
    }

    /// Waits until the cluster has repaired the value, or it was purged.
    fn repair(&mut self, value: &LiveValue) -> Option<bool> {
        let store = self.member.state_machine.store();
        let version = store.version_written_at(&value.key, value.revision);
        if version.is_none_or(|version| version.location() != Some(value.at)) {
            return Some(true);
        }
        assert!(self.has_disk_fault(), "RECLAIM-1: a live value is where the state says");
        None
    }

    fn can_send(&self) -> bool {
        self.job_socket().map_or(true, Socket::has_room)
    }

    fn send(&mut self, frame: Bytes, _is_last: bool) -> Result<(), TransferError> {
        let socket = self.job_socket()?;
        socket.write(frame);
        socket.buffers().traffic.progress += 1;
        Ok(())
    }

    fn receive(&mut self) -> Result<Option<Bytes>, TransferError> {
        Ok(self.job_socket()?.buffers().incoming.pop_front())
    }

    fn keep_files(&mut self) -> Result<(), quorate_log::LogError> {
        let copy = self.member.values.0.survivors(crate::disk::Crash::Clean);
        self.member.kept_disks.push(copy);
        Ok(())
    }

    fn report_receiving(&mut self, _index: u64) {}
}

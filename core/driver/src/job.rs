//! Background work as state machines. A step does a bounded amount of work.

mod defrag;
mod receive;
mod reclaim;
mod save;
mod send;

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_log::{Disk, LogError};
use quorate_member::{Checkpoint, Defragged, Reclaimed, StateMachine};

use crate::network::ConnectionId;
use crate::pacer::Pacer;
use crate::work::{JobHandle, Progress, Work};
use crate::worker::{TransferError, Worker};
pub(crate) use defrag::DefragJob;
pub(crate) use receive::ReceiveJob;
pub(crate) use reclaim::ReclaimJob;
pub use reclaim::Relocation;
pub(crate) use save::SaveJob;
pub(crate) use send::SendJob;

/// Work that the host runs beside the driver, by calling [`BackgroundJob::step`] until it is done.
#[derive(Debug)]
pub struct BackgroundJob<D: Disk> {
    progress: Arc<Progress>,
    kind: Box<Kind<D>>,
}

#[derive(Debug)]
pub(crate) enum Kind<D: Disk> {
    Checkpoint(SaveJob<D>),
    /// The checkpoint of this received state. The job returns the state at its end.
    SaveState(SaveJob<D>, Box<StateMachine>),
    Reclaim(ReclaimJob),
    Defrag(Box<DefragJob<D>>),
    Send(SendJob, ConnectionId),
    Receive(Box<ReceiveJob>, ConnectionId),
}

/// The result of one step.
#[derive(Debug)]
pub enum JobPoll {
    /// The job has made progress.
    Progress,
    /// The job has made progress, and leaves the disk to clients for [`Pacer::pause`].
    Yield,
    /// The job waits for the log, its connection or another job.
    Wait,
    /// The job has ended.
    Done(Finished),
}

/// The result of a job, for the driver.
#[derive(Debug)]
pub struct Finished(pub(crate) Outcome);

#[derive(Debug)]
pub(crate) enum Outcome {
    Checkpoint(Result<Checkpoint, LogError>),
    SaveState(Result<Checkpoint, LogError>, Box<StateMachine>),
    Reclaim(Reclaimed),
    Defrag(Defragged),
    Send(ConnectionId, Result<(), TransferError>),
    /// The state, unless this member does not need it, and the bytes that were received.
    Receive(Result<Option<Box<StateMachine>>, TransferError>, u64),
}

impl<D: Disk> BackgroundJob<D> {
    pub(crate) fn new(handle: &JobHandle, kind: Kind<D>) -> Self {
        Self { progress: handle.progress.clone(), kind: Box::new(kind) }
    }

    /// The work that it belongs to.
    pub fn work(&self) -> Work {
        match *self.kind {
            Kind::Checkpoint(_) => Work::Checkpoint,
            Kind::Reclaim(_) | Kind::Defrag(_) => Work::Reclaim,
            Kind::Send(..) => Work::SendState,
            Kind::Receive(..) | Kind::SaveState(..) => Work::ReceiveState,
        }
    }

    /// The connection for [`Worker::send`] or [`Worker::receive`], if it uses one.
    pub fn connection(&self) -> Option<ConnectionId> {
        match *self.kind {
            Kind::Send(_, connection) | Kind::Receive(_, connection) => Some(connection),
            Kind::Checkpoint(_) | Kind::SaveState(..) | Kind::Reclaim(_) | Kind::Defrag(_) => None,
        }
    }

    /// Does the next piece of work. Must not be called again after [`JobPoll::Done`].
    pub fn step(&mut self, worker: &mut impl Worker<Disk = D>) -> JobPoll {
        match self.advance(worker) {
            Continue(true) => {
                self.progress.steps.fetch_add(1, Relaxed);
                if self.should_yield(worker) { JobPoll::Yield } else { JobPoll::Progress }
            }
            Continue(false) => JobPoll::Wait,
            Break(outcome) => JobPoll::Done(Finished(outcome)),
        }
    }

    fn should_yield(&mut self, worker: &mut impl Worker<Disk = D>) -> bool {
        let pacer: &mut Pacer = match &mut *self.kind {
            Kind::Checkpoint(job) | Kind::SaveState(job, _) => &mut job.pacer,
            Kind::Reclaim(job) => &mut job.pacer,
            Kind::Defrag(job) => job.pacer(),
            // A transfer has the pace of its connection.
            Kind::Send(..) | Kind::Receive(..) => return false,
        };
        pacer.end_step(worker.member(|member, _| member.entry_bytes()))
    }

    /// Like the step of each kind of job, continues with whether it has made progress.
    fn advance(&mut self, worker: &mut impl Worker<Disk = D>) -> ControlFlow<Outcome, bool> {
        let is_cancelled = self.progress.is_cancelled.load(Relaxed);
        match &mut *self.kind {
            Kind::Checkpoint(job) => {
                job.step(worker, None, is_cancelled).map_break(Outcome::Checkpoint)
            }
            Kind::SaveState(job, state) => job
                .step(worker, Some(state), is_cancelled)
                .map_break(|result| Outcome::SaveState(result, std::mem::take(state))),
            Kind::Reclaim(job) => job.step(worker, is_cancelled).map_break(Outcome::Reclaim),
            Kind::Defrag(job) => job.step(worker, is_cancelled).map_break(Outcome::Defrag),
            Kind::Send(job, connection) => job
                .step(worker, is_cancelled)
                .map_break(|result| Outcome::Send(*connection, result)),
            Kind::Receive(job, _) => job
                .step(worker, is_cancelled)
                .map_break(|result| Outcome::Receive(result, job.bytes)),
        }
    }
}

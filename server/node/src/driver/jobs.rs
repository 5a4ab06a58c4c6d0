//! Runs the driver's jobs, each on a thread of its own.

use std::panic::{AssertUnwindSafe, RefUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_backup_io::compression::{decompress, is_compressed};
use quorate_driver::{
    BackgroundJob, Finished, JobPoll, Pacer, Shared, TransferError, Work, Worker,
};
use quorate_log::LogError;
use quorate_member::{LiveValue, LogRequest, Member, Now, StateMachine};
use quorate_store::{CorruptValue, ValueError, Values};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::data_dir::aside;
use crate::disk::{FsDisk, refused};
use crate::peer::Pipe;
use crate::reader::Reader;
use crate::spool::Spool;
use crate::throttle::RequestThrottle;
use crate::unlocked::{Unlocked, spawn_thread};
use crate::wire;

/// How long a thread waits for a response before it checks whether its job was cancelled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between the log lines about the progress of a transfer.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Jobs {
    reader: Arc<Reader>,
    disk: FsDisk,
    /// The same directory, with separate timing for checkpoints.
    checkpoints: FsDisk,
    /// The threads that use the data directory.
    threads: Vec<JoinHandle<()>>,
}

impl Jobs {
    pub(crate) fn new(reader: Arc<Reader>, disk: FsDisk, checkpoints: FsDisk) -> Self {
        Self { reader, disk, checkpoints, threads: Vec::new() }
    }

    /// `pipe` is the job's connection, if it has one.
    pub(super) fn spawn(&mut self, job: BackgroundJob<FsDisk>, pipe: Option<Pipe>) {
        let work = job.work();
        let has_pipe = pipe.is_some();
        let disk = if work == Work::Reclaim { &self.disk } else { &self.checkpoints };
        let reader = self.reader.clone();
        let disk = disk.clone();
        let runtime = Handle::current();
        let run = move |thread: &mut Unlocked| {
            // Jobs spawn tasks and block on futures, both of which need a runtime context.
            let _runtime = runtime.enter();
            let run = || JobThread::new(&reader, thread, disk, pipe).run(job);
            match catch_unwind(AssertUnwindSafe(run)) {
                Ok(finished) => reader.base.inbox.finished(finished),
                // The driver would otherwise wait forever for the job's result.
                Err(_) => reader.base.inbox.halt(format!("the {work} job panicked; see the log")),
            }
        };
        let thread = spawn_thread(work.name(), run).expect("a thread can be started");
        self.threads.retain(|thread| !thread.is_finished());
        // A transfer may wait for the runtime, so the runtime must not wait for it.
        if !has_pipe {
            self.threads.push(thread);
        }
    }

    /// Waits for the jobs that use the data directory. Drop the driver first: that cancels them.
    pub(super) fn join(self) {
        for thread in self.threads {
            // The result no longer matters: an unfinished checkpoint is never used.
            let _ = thread.join();
        }
    }
}

struct JobThread<'a> {
    reader: &'a Arc<Reader>,
    thread: &'a mut Unlocked,
    disk: FsDisk,
    /// Takes the frames of a state that is sent.
    spool: Option<Spool>,
    /// The frames of a state that is received.
    frames: Option<mpsc::Receiver<Bytes>>,
    /// The bytes of these frames.
    bytes: u64,
    /// The result of the repair that is in progress.
    repair: Option<Receiver<bool>>,
}

impl<'a> JobThread<'a> {
    fn new(
        reader: &'a Arc<Reader>,
        thread: &'a mut Unlocked,
        disk: FsDisk,
        pipe: Option<Pipe>,
    ) -> Self {
        let (spool, frames) = match pipe {
            Some(Pipe::Send(sender)) => (Some(Spool::new(reader, sender)), None),
            Some(Pipe::Receive(frames)) => (None, Some(frames)),
            None => (None, None),
        };
        Self { reader, thread, disk, spool, frames, bytes: 0, repair: None }
    }

    fn run(mut self, mut job: BackgroundJob<FsDisk>) -> Finished {
        let throttle = RequestThrottle::new(self.reader.base.process.metrics());
        let work = job.work();
        let mut reported = Instant::now();
        loop {
            let began = Instant::now();
            match job.step(&mut self) {
                JobPoll::Done(finished) => return finished,
                JobPoll::Wait => sleep(Duration::from_millis(1)),
                JobPoll::Yield => sleep(Pacer::pause(began.elapsed())),
                JobPoll::Progress if work == Work::SendState => throttle.pause(),
                JobPoll::Progress => {}
            }
            if self.bytes > 0 && began > reported + PROGRESS_INTERVAL {
                reported = began;
                let verb = if work == Work::SendState { "sending" } else { "receiving" };
                tracing::info!(bytes = self.bytes, "{verb} the state");
            }
        }
    }
}

impl Shared for JobThread<'_> {
    type Disk = FsDisk;

    fn member<T>(&mut self, work: impl FnOnce(&mut Member, Now) -> T + RefUnwindSafe) -> T {
        self.reader.base.cluster.with_member(work)
    }

    fn read<T>(&mut self, work: impl FnOnce(&StateMachine) -> T) -> T {
        work(&self.reader.base.state.read(self.thread))
    }

    fn write<T>(&mut self, work: impl FnOnce(&mut StateMachine) -> T) -> T {
        work(&mut self.reader.base.state.write(self.thread))
    }

    fn log(&mut self, request: LogRequest) {
        if let LogRequest::Copy(copies, _) = &request {
            let bytes = copies.iter().map(|copy| copy.data.len() as u64).sum();
            self.reader.base.process.metrics().bytes_moved.add(bytes);
        }
        self.reader.base.state.log.request(request);
    }
}

impl Worker for JobThread<'_> {
    fn disk(&self) -> FsDisk {
        self.disk.clone()
    }

    fn response<T>(&mut self, receiver: &Receiver<T>) -> Result<T, TryRecvError> {
        receiver.recv_timeout(POLL_INTERVAL).map_err(|error| match error {
            RecvTimeoutError::Timeout => TryRecvError::Empty,
            RecvTimeoutError::Disconnected => TryRecvError::Disconnected,
        })
    }

    fn read_values<T>(
        &mut self,
        attempt: impl FnMut(&StateMachine, &dyn Values) -> Result<T, ValueError>,
    ) -> Result<T, ValueError> {
        self.reader.read_blocking(self.thread, attempt)
    }

    fn repair(&mut self, value: &LiveValue) -> Option<bool> {
        // The job calls this until it gets a result. Only the first call starts the repair.
        let result = self.repair.take().unwrap_or_else(|| {
            let key = value.key.clone();
            let revision = value.revision;
            let at = value.at;
            let corrupt = CorruptValue { key, revision, at };
            let repairer = self.reader.repairer.clone();
            let (sender, result) = channel();
            // Do not block on the runtime: when the member stops, it waits for this thread.
            tokio::spawn(async move { sender.send(repairer.repair_value(&corrupt).await) });
            result
        });
        match self.response(&result) {
            Err(TryRecvError::Empty) => {
                self.repair = Some(result);
                None
            }
            response => Some(response == Ok(true)),
        }
    }

    fn can_send(&self) -> bool {
        // The spool waits, or writes the frame to a file.
        true
    }

    fn send(&mut self, frame: Bytes, is_last: bool) -> Result<(), TransferError> {
        self.bytes += frame.len() as u64;
        let mut spool = self.spool.take().expect("the job sends a state");
        let connection_error = |error: std::io::Error| TransferError::Connection(error.to_string());
        if is_last {
            return spool.finish(frame).map_err(connection_error);
        }
        // After an error, the spool is dropped, which frees its file.
        spool.send(frame).map_err(connection_error)?;
        self.spool = Some(spool);
        Ok(())
    }

    fn receive(&mut self) -> Result<Option<Bytes>, TransferError> {
        let frames = self.frames.as_mut().expect("the job receives a state");
        // The driver closes the connection when it cancels the job, and that ends this wait.
        let frame = frames.blocking_recv();
        let frame = frame.ok_or_else(|| TransferError::Connection("connection closed".into()))?;
        self.bytes += frame.len() as u64;
        // No item of a state begins as a compressed frame does.
        if !is_compressed(&frame) {
            return Ok(Some(frame));
        }
        // Bound the output: a small frame could otherwise expand without limit.
        let content = decompress(&frame, wire::MAX_BYTES as u64);
        let content = content.map_err(|error| TransferError::Invalid(error.to_string()))?;
        Ok(Some(content.into()))
    }

    fn keep_files(&mut self) -> Result<(), LogError> {
        let copy =
            aside::keep_copy(self.disk.path()).map_err(|error| refused("copy", ".", &error))?;
        tracing::warn!(directory = %copy.display(), "kept a copy of the data that the received state replaces");
        Ok(())
    }

    fn report_receiving(&mut self, index: u64) {
        tracing::info!(index, "receiving the state from another member");
    }
}

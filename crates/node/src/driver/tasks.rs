//! Runs the `Member`'s tasks on separate threads.
//!
//! A task reads the state in chunks under the state machine's read lock, and waits for the disk
//! without that lock.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use quorate_log::{DirectoryId, LogError, Position};
use quorate_member::{
    Checkpoint, CheckpointJob, Done, LiveValue, LogRequest, Purged, Reclaim, Reclaimed,
    StateMachine, Task, Walk,
};
use quorate_store::CorruptValue;
use tokio::runtime::Handle;

use crate::disk::FsDisk;
use crate::inbox::Inbox;
use crate::process::Process;
use crate::reader::Reader;
use crate::repair::Repairer;
use crate::state::State;
use crate::unlocked::{Unlocked, spawn_thread};

/// Keys read per lock of the state machine.
const CHUNK_KEYS: usize = 512;
/// Versions examined per lock of the state machine.
const CHUNK_VERSIONS: usize = 2_000;
/// Bytes of values copied per chunk (approximate).
const CHUNK_BYTES: u64 = 128 << 10;
/// After each chunk of values the thread sleeps twice as long as the chunk took, up to this limit,
/// so that a stopping member does not wait long for it.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// What tasks use on their threads.
#[derive(Clone)]
pub(crate) struct TaskContext {
    pub(crate) process: Arc<Process>,
    pub(crate) state: Arc<State>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) repairer: Arc<Repairer>,
}

pub(crate) struct Tasks {
    context: TaskContext,
    disk: FsDisk,
    /// The same directory, with separate timing for checkpoints.
    checkpoints: FsDisk,
    directory: DirectoryId,
    segment_bytes: u32,
    cancelled: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Tasks {
    pub(crate) fn new(
        context: TaskContext,
        disk: FsDisk,
        checkpoints: FsDisk,
        directory: DirectoryId,
        segment_bytes: u32,
    ) -> Self {
        Self {
            context,
            disk,
            checkpoints,
            directory,
            segment_bytes,
            cancelled: Arc::default(),
            threads: Vec::new(),
        }
    }

    /// `received` is the state that [`Task::SaveState`] saves.
    pub(super) fn start(
        &mut self,
        unlocked: &mut Unlocked,
        reader: &Reader,
        task: Task,
        received: Option<&mut Arc<StateMachine>>,
    ) {
        let context = &self.context;
        match task {
            Task::Purge(max) => {
                let purged = reader.purge(unlocked, max);
                context.inbox.done(Done::Purge(purged));
                // A reader that blocks the purge wakes the driver when it ends. Garbage is freed at
                // ticks.
                if matches!(purged, Purged::All | Purged::Part) {
                    context.inbox.wake();
                }
            }
            Task::Checkpoint { recent_bytes } => {
                let walk = Walk::begin(&mut context.state.write(unlocked));
                let (response, position) = channel();
                context.state.log.request(LogRequest::PositionFor {
                    applied: walk.index(),
                    recent_bytes,
                    response,
                });
                let save = self.save(walk, position);
                self.spawn("checkpoint", move |context, thread, cancelled| {
                    Done::Checkpoint(save.run(context, thread, cancelled, None))
                });
            }
            Task::Reclaim {
                value_segments,
                min_bytes,
            } => {
                let (segments, size) = (value_segments.into_iter(), self.segment_bytes);
                let state_machine = context.state.read(unlocked);
                let round = Reclaim::choose(state_machine.store(), segments, size, min_bytes);
                drop(state_machine);
                let disk = self.disk.clone();
                match round {
                    Some(round) => self.spawn("reclaim", move |context, thread, cancelled| {
                        Done::Reclaim(reclaim(context, thread, &disk, round, cancelled))
                    }),
                    None => context.inbox.done(Done::Reclaim(Reclaimed::Nothing)),
                }
            }
            Task::SaveState { hard } => {
                let state_machine = received.expect("a state was received");
                let walk =
                    Walk::begin(Arc::get_mut(state_machine).expect("no other task reads it"));
                let (response, position) = channel();
                context.state.log.request(LogRequest::Install {
                    index: walk.index(),
                    hard,
                    response,
                });
                let save = self.save(walk, position);
                let state_machine = state_machine.clone();
                self.spawn("save-state", move |context, thread, cancelled| {
                    let saved = save.run(context, thread, cancelled, Some(&state_machine));
                    // Afterwards, the driver must have the only reference.
                    drop(state_machine);
                    Done::SaveState(saved)
                });
            }
        }
    }

    /// Cancels running checkpoints and copies.
    pub(super) fn cancel(&mut self) {
        self.cancelled.store(true, Ordering::Relaxed);
        // Tasks that start later are not cancelled.
        self.cancelled = Arc::default();
    }

    /// Cancels all tasks, and waits for them.
    pub(super) fn finish(mut self) {
        self.cancel();
        for thread in self.threads {
            // The result no longer matters: an unfinished checkpoint is never used.
            let _ = thread.join();
        }
    }

    fn save(&self, walk: Walk, position: Receiver<Position>) -> Save {
        Save {
            disk: self.checkpoints.clone(),
            directory: self.directory,
            walk,
            position,
        }
    }

    fn spawn(
        &mut self,
        name: &str,
        work: impl FnOnce(&TaskContext, &mut Unlocked, &AtomicBool) -> Done + Send + 'static,
    ) {
        let (context, cancelled) = (self.context.clone(), self.cancelled.clone());
        let runtime = Handle::current();
        let run = move |thread: &mut Unlocked| {
            let _runtime = runtime.enter();
            match catch_unwind(AssertUnwindSafe(|| work(&context, thread, &cancelled))) {
                Ok(done) => context.inbox.done(done),
                Err(_) => context
                    .inbox
                    .halt("a background task panicked; the panic is in the log".into()),
            }
            context.inbox.wake();
        };
        let thread = spawn_thread(name, run);
        self.threads.retain(|thread| !thread.is_finished());
        self.threads.push(thread.expect("a thread can be started"));
    }
}

/// A checkpoint of this member's state, or of a received state that replaces it.
struct Save {
    disk: FsDisk,
    directory: DirectoryId,
    walk: Walk,
    position: Receiver<Position>,
}

impl Save {
    fn run(
        self,
        context: &TaskContext,
        thread: &mut Unlocked,
        cancelled: &AtomicBool,
        received: Option<&StateMachine>,
    ) -> Result<Checkpoint, LogError> {
        // The log thread answers after the sync in flight, or not at all if it has ended.
        let mut position = self.position.recv().map_err(|_| LogError::Poisoned)?;
        {
            // Copies that were durable before the position are in the state now; later ones follow
            // it in the log.
            let _copies = context.state.copies();
            // Nothing is purged during the checkpoint, so the values that it needs stay the same.
            match received {
                Some(state_machine) => state_machine.keep_needed(&mut position),
                None => context.state.read(thread).keep_needed(&mut position),
            }
        }
        let mut job = CheckpointJob::begin(self.disk, self.directory, self.walk, position)?;
        loop {
            let more = match received {
                Some(state_machine) => job.gather(state_machine, CHUNK_KEYS),
                None => job.gather(&context.state.read(thread), CHUNK_KEYS),
            };
            job.write()?;
            if cancelled.load(Ordering::Relaxed) {
                return Err(LogError::Poisoned);
            }
            if !more {
                return job.finish(received.is_some());
            }
        }
    }
}

/// Copies live values out of sparse segments.
fn reclaim(
    context: &TaskContext,
    thread: &mut Unlocked,
    disk: &FsDisk,
    mut round: Reclaim,
    cancelled: &AtomicBool,
) -> Reclaimed {
    let (mut more, metrics) = (true, context.process.metrics());
    while more {
        let began = Instant::now();
        let mut chunk = Vec::new();
        let bounds = (CHUNK_VERSIONS, CHUNK_BYTES);
        more = round.gather(context.state.read(thread).store(), bounds, &mut chunk);
        let (mut copied, mut moved) = (Vec::new(), Vec::new());
        for live in chunk {
            if let Some(value) = live.read(disk) {
                metrics.bytes_moved.add(live.at.len.into());
                copied.push(live);
                moved.push(value);
            } else if !repair(context, &live, cancelled) {
                return match cancelled.load(Ordering::Relaxed) {
                    true => Reclaimed::Nothing,
                    false => Reclaimed::Unreadable(live.at.segment),
                };
            }
        }
        let is_copied = moved.is_empty() || context.state.relocate(thread, copied, moved).is_some();
        if !is_copied || cancelled.load(Ordering::Relaxed) {
            return Reclaimed::Nothing;
        }
        sleep((began.elapsed() * 2).min(LONGEST_PAUSE));
    }
    Reclaimed::Emptied
}

/// Replaces a corrupt value with another member's copy, at a new place. Returns whether that
/// succeeded.
fn repair(context: &TaskContext, live: &LiveValue, cancelled: &AtomicBool) -> bool {
    let LiveValue {
        key, revision, at, ..
    } = live.clone();
    let (repairer, corrupt) = (context.repairer.clone(), CorruptValue { key, revision, at });
    let (done, repaired) = channel();
    // Do not block on the runtime: when the member stops, it waits for this thread.
    Handle::current().spawn(async move { done.send(repairer.repair_value(&corrupt).await) });
    while !cancelled.load(Ordering::Relaxed) {
        match repaired.recv_timeout(LONGEST_PAUSE) {
            Ok(is_repaired) => return is_repaired,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return false,
        }
    }
    false
}

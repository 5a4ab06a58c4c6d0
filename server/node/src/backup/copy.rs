//! Takes a full copy: reads the member's state frame by frame, and passes it to a [`CopyUpload`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_backup::{BackupError, BackupJob, CopyUpload, MemberRole, Point, Repository};
use quorate_driver::Pacer;
use quorate_member::HoldPurpose;
use quorate_member::transfer::Sending;
use quorate_store::{Operation, Requester};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::Backups;
use crate::process::wall_clock;
use crate::spool::Spool;
use crate::throttle::RequestThrottle;
use crate::unlocked::{Unlocked, spawn_thread};

/// Maximum number of versions and bytes that are read under one lock of the state machine.
const FRAME_VERSIONS: usize = 512;
const FRAME_BYTES: usize = 512 << 10;
/// Number of frames that wait in memory for their upload.
const QUEUED_FRAMES: usize = 4;

/// Returns the log index of the copy. Blocks.
pub(super) fn take_full_copy(
    backups: &Arc<Backups>,
    repository: Repository,
    job: &BackupJob,
    part_bytes: usize,
    runtime: &Handle,
    unlocked: &mut Unlocked,
) -> Result<u64, BackupError> {
    let began = Instant::now();
    let config = backups.base.process.config().backup.as_ref();
    let is_directory = config.is_some_and(|config| config.location.is_directory());
    // Even in an idle cluster, each copy gets an index of its own, and the current cluster time.
    let tick = backups.proposer.propose(&Requester::Member, Operation::Tick);
    runtime.block_on(tick).map_err(BackupError::member)?;
    // Under one lock, so that the position, the digest and the walk describe the same state.
    let mut state_machine = backups.base.state.write(unlocked);
    let point = Point::of(&state_machine, wall_clock());
    let digest = state_machine.state().digest();
    let sending = Sending::begin(&mut state_machine, HoldPurpose::FullCopy);
    drop(state_machine);
    job.revoke_if_abandoned(sending.revoker());
    let mut upload = CopyUpload::new(repository, point, digest, part_bytes);
    let (sender, mut frames) = mpsc::channel(QUEUED_FRAMES);
    // Another thread reads the state, so that a slow store does not block purging.
    let source = backups.clone();
    let runtime = runtime.clone();
    let timeout = job.timeout();
    let reader = spawn_thread("backup-read", move |unlocked| {
        let _runtime = runtime.enter();
        read_state(&source, sending, sender, timeout, unlocked)
    });
    let reader = reader.map_err(BackupError::member)?;
    let mut pacer = Pacer::new(part_bytes as u64);
    let added = std::iter::from_fn(|| frames.blocking_recv()).try_for_each(|frame| {
        job.advance();
        let began = Instant::now();
        upload.add(&frame)?;
        pacer.add(frame.len() as u64);
        // A directory may be on the disk of the log.
        if is_directory
            && pacer.end_step(backups.base.cluster.member.with(|member| member.entry_bytes()))
        {
            std::thread::sleep(Pacer::pause(began.elapsed()));
        }
        Ok(())
    });
    // After an error, this stops the reader.
    drop(frames);
    // Report the upload's error first: the reader's may be just a consequence of it.
    added.and(reader.join().expect("reading the state does not panic"))?;
    let throttle = RequestThrottle::new(backups.base.process.metrics());
    let copy = upload.finish(&|| throttle.pause())?;
    tracing::info!(
        revision = copy.point.revision,
        bytes = copy.bytes,
        took_ms = began.elapsed().as_millis() as u64,
        "backed up a full copy and verified it with a trial restore"
    );
    Ok(copy.point.index)
}

fn read_state(
    backups: &Backups,
    mut sending: Sending,
    sender: mpsc::Sender<Bytes>,
    timeout: Duration,
    unlocked: &mut Unlocked,
) -> Result<(), BackupError> {
    let mut spool = Spool::new(&backups.reader, sender);
    // An upload that hangs must keep neither the walk nor the spool's file.
    spool.limit_time(timeout, None);
    let spool_error = |error| BackupError::member(format!("cannot take a full copy: {error}"));
    let throttle = RequestThrottle::new(backups.base.process.metrics());
    spool.send(sending.head().into()).map_err(spool_error)?;
    let mut has_more = true;
    while has_more {
        let mut frame = Vec::new();
        let read = backups.reader.read_blocking(unlocked, |state_machine, values| {
            // This runs again if a value was not in memory.
            frame.clear();
            sending.frame(state_machine, values, FRAME_VERSIONS, FRAME_BYTES, &mut frame)
        });
        has_more = read.map_err(BackupError::member)?;
        // Only the leader writes the backup, and a long copy can outlast its term.
        if backups.role(unlocked) != MemberRole::Leader {
            return Err(BackupError::NotLeader);
        }
        spool.send(frame.into()).map_err(spool_error)?;
        throttle.pause();
    }
    let end = sending.end().ok_or(BackupError::NotLeader)?;
    spool.finish(end.into()).map_err(spool_error)
}

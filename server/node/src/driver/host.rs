//! The server as the driver's [`Host`].

use std::panic::RefUnwindSafe;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_driver::{
    BackgroundJob, ConnectionId, Driver, Event, Host, Purpose, Shared, Traffic, Turn,
};
use quorate_log::ReserveState;
use quorate_member::{
    BackupNotice, Committed, Effect, Halt, Input, LogRequest, Member, Now, Purged, Resources,
    Space, StateMachine,
};
use quorate_store::ValueAt;
use quorate_store::command::LOGOUT_FORMAT;

use super::EventLoop;
use crate::disk::FsDisk;
use crate::links::{OFFER_STATE, REPLICA};
use crate::unlocked::{Unlocked, spawn_blocking};

/// The event loop during one turn.
struct Server<'a> {
    parts: &'a mut EventLoop,
    unlocked: &'a mut Unlocked,
}

impl EventLoop {
    /// Runs a turn of the driver.
    pub(super) fn drive(
        &mut self,
        driver: &mut Driver,
        unlocked: &mut Unlocked,
        turn: Turn,
    ) -> Result<bool, Halt> {
        driver.turn(&mut Server { parts: self, unlocked }, turn)
    }
}

impl Shared for Server<'_> {
    type Disk = FsDisk;

    fn member<T>(&mut self, work: impl FnOnce(&mut Member, Now) -> T + RefUnwindSafe) -> T {
        self.parts.base.cluster.with_member(work)
    }

    fn read<T>(&mut self, work: impl FnOnce(&StateMachine) -> T) -> T {
        work(&self.parts.base.state.read(self.unlocked))
    }

    fn write<T>(&mut self, work: impl FnOnce(&mut StateMachine) -> T) -> T {
        work(&mut self.parts.base.state.write(self.unlocked))
    }

    fn log(&mut self, request: LogRequest) {
        // The backlog points into segments, and must not refer to files that are about to be
        // reused.
        if let LogRequest::Free(checkpoints) = &request {
            let segment = quorate_member::last_freed_segment(checkpoints);
            self.parts.backups.backlog.forget_segment(segment);
        }
        self.parts.base.state.log.request(request);
    }
}

impl Host for Server<'_> {
    fn view<T>(
        &mut self,
        work: impl FnOnce(&StateMachine, &Member, Now) -> T + RefUnwindSafe,
    ) -> T {
        let state_machine = self.parts.base.state.read(self.unlocked);
        let state_machine = &*state_machine;
        self.parts.base.cluster.with_member(|member, now| work(state_machine, member, now))
    }

    fn apply(&mut self, batch: Vec<Committed>, effects: &mut Vec<Effect>) -> Result<(), Halt> {
        self.parts.apply(self.unlocked, batch, effects)
    }

    fn purge(&mut self, max_changes: usize) -> Purged {
        self.parts.reader.purge(self.unlocked, max_changes)
    }

    fn replace_state(&mut self, state_machine: StateMachine) {
        let parts = &mut *self.parts;
        let (index, _) = state_machine.applied();
        let old = {
            let mut current = parts.base.state.write(self.unlocked);
            let old = current.replace(state_machine);
            // Under the write lock, so that a multi-step read notices the swap at its next step.
            parts.base.state.installs.fetch_add(1, Ordering::Relaxed);
            parts.publish_replacement(current.store());
            // The skipped entries may include logouts, and the state has no tokens (TOKEN-2).
            if current.format() >= LOGOUT_FORMAT {
                parts.base.published.identities.end_all_logins();
            }
            old
        };
        // Dropping an index of millions of keys takes a while.
        std::thread::spawn(move || drop(old));
        // The received state may include the effects of waiting proposals.
        parts.base.inbox.lock().waiters.give_up();
        parts.link(self.unlocked);
        tracing::info!(index, "installed the state received from another member");
    }

    fn reserve(&self) -> ReserveState {
        self.parts.base.space.reserve().unwrap_or_default()
    }

    fn uploaded(&self) -> Option<u64> {
        self.parts.backups.uploaded()
    }

    fn backup_notice(&self) -> BackupNotice {
        self.parts.backups.notice()
    }

    fn backlog_start(&self) -> u64 {
        self.parts.backups.backlog.first_index()
    }

    fn segment_bytes(&self, segment: u32) -> u64 {
        self.parts.base.state.segments.segment_bytes(segment)
    }

    fn resources(&self) -> Resources {
        self.parts.base.space.shortages.resources()
    }

    fn has_refusals(&self) -> bool {
        self.parts.base.space.has_refused()
    }

    fn take_refusals(&mut self) -> Option<Space> {
        self.parts.base.space.take()
    }

    fn is_awaited(&mut self, counter: u64) -> bool {
        self.parts.base.inbox.lock().waiters.is_awaited(counter)
    }

    fn fetch(&mut self, first: u64, locations: Vec<ValueAt>) {
        let segments = self.parts.base.state.segments.clone();
        let inbox = self.parts.base.inbox.clone();
        // Old entries may not be in the page cache, and the event loop must not wait for the disk.
        spawn_blocking(move |thread| {
            let read = |at| segments.copy(thread, at).ok().map(Bytes::from);
            let entries = locations.into_iter().map(read).collect();
            inbox.step(Input::Fetched { first, entries });
        });
    }

    fn spawn(&mut self, job: BackgroundJob<FsDisk>) {
        let pipe = job.connection().map(|id| self.parts.sockets.pipe(id));
        self.parts.jobs.spawn(job, pipe);
    }

    fn dial(&mut self, member: u64, url: &str, purpose: Purpose) -> ConnectionId {
        self.parts.sockets.dial(member, url.to_owned(), purpose)
    }

    fn close(&mut self, connection: ConnectionId, last_frame: Option<Bytes>) {
        self.parts.sockets.close(connection, last_frame);
    }

    fn traffic(&mut self, connection: ConnectionId) -> Traffic {
        self.parts.sockets.traffic(connection)
    }

    fn signal(&mut self, connection: ConnectionId, frame: Bytes) {
        self.parts.sockets.signal(connection, frame);
    }

    fn set_link(&mut self, member: u64, connection: Option<ConnectionId>) {
        self.parts.sockets.set_link(member, connection);
    }

    fn send(&mut self, member: u64, frame: Bytes) {
        self.parts.base.links.send(member, REPLICA, frame);
    }

    fn offer_state(&mut self, member: u64) {
        self.parts.base.links.send(member, OFFER_STATE, Bytes::new());
    }

    fn report(&mut self, event: Event) {
        self.parts.report(event);
    }
}

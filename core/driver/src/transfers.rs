//! State transfers, from the request to the response. Their jobs move the data.
//!
//! A member sends to any number of peers at once, but receives one state at a time. The receiver
//! responds with one frame: `done`, or the reason for its refusal.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_member::transfer::Sending;
use quorate_member::{HoldPurpose, Input, LogRequest, StateMachine};
use quorate_planted::{planted, test_assert};

use crate::connections::Connections;
use crate::host::{Event, Host};
use crate::job::{BackgroundJob, Kind, ReceiveJob, SendJob};
use crate::network::{CONNECT_TIMEOUT_MS, ConnectionId, Purpose};
use crate::settings::Settings;
use crate::work::{Failures, JobHandle, Work};
use crate::worker::TransferError;

/// Time without progress after which a transfer is given up, in milliseconds.
const GIVE_UP_MS: u64 = 60_000;
/// Minimum pause after a failed transfer, in milliseconds.
const MIN_PAUSE_MS: u64 = 200;
/// The receiver's response if it has installed the state or does not need it.
const DONE: &[u8] = b"done";
/// Tells the sender that the receiver is making progress, also while it writes its checkpoint.
const PROGRESS: &[u8] = &[1];

/// What transfers need of the driver.
pub(crate) struct Context<'a, H> {
    pub(crate) host: &'a mut H,
    pub(crate) settings: &'a Settings,
    pub(crate) connections: &'a mut Connections,
    pub(crate) failures: &'a mut Failures,
    /// Input for the `Member`.
    pub(crate) inputs: &'a mut Vec<Input>,
}

impl<H: Host> Context<'_, H> {
    fn fail(&mut self, work: Work, peer: u64, reason: String) {
        self.failures.add(work, peer, reason.clone());
        self.host.report(Event::Failed { work, peer, reason });
    }

    fn respond(&mut self, id: ConnectionId, response: &[u8]) {
        let response = Bytes::copy_from_slice(response);
        self.connections.close(self.host, id, Some(response));
    }
}

fn stalled() -> String {
    format!("it made no progress for {} s", GIVE_UP_MS / 1_000)
}

/// The states that this member is sending, by receiver.
#[derive(Debug, Default)]
pub(crate) struct Outgoing(BTreeMap<u64, Attempt>);

#[derive(Debug)]
struct Attempt {
    stage: Stage,
    handle: JobHandle,
    age_ticks: u64,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    /// This member cannot dial the peer, so it has asked the peer to dial.
    Offered,
    /// The connection is being dialled, or the state is being sent on it.
    Connected(ConnectionId),
    /// It has failed. The `Member` learns of that at this age, in ticks, and then tries again.
    Failed(u64),
}

impl Outgoing {
    /// The receivers, and their ticks without progress.
    pub(crate) fn idle_ticks(&self) -> impl Iterator<Item = (u64, u64)> {
        let attempts = self.0.iter();
        attempts.map(|(peer, attempt)| (*peer, attempt.handle.idle.ticks))
    }

    /// Begins a transfer, unless one is in progress: its result then answers this request, too.
    pub(crate) fn begin(&mut self, context: &mut Context<impl Host>, peer: u64, is_up: bool) {
        if self.0.contains_key(&peer) {
            return;
        }
        let connections = &mut *context.connections;
        let dialled = connections.dial_beside_link(context.host, peer, Purpose::SendState);
        let attempt = Attempt {
            stage: dialled.map_or(Stage::Offered, Stage::Connected),
            handle: JobHandle::default(),
            age_ticks: 0,
        };
        self.0.insert(peer, attempt);
        match dialled {
            Some(_) => {}
            None if is_up => context.host.offer_state(peer),
            None => self.fail(context, peer, "the peer is not connected".into()),
        }
    }

    /// Starts to send on a new connection, or closes it if no transfer waits for it.
    pub(crate) fn opened(&mut self, context: &mut Context<impl Host>, id: ConnectionId, peer: u64) {
        let is_expected = |stage| stage == Stage::Offered || stage == Stage::Connected(id);
        let attempt = self.0.get_mut(&peer);
        let Some(attempt) = attempt.filter(|attempt| is_expected(attempt.stage)) else {
            context.connections.close(context.host, id, None);
            return;
        };
        let sending = (context.host).write(|state| Sending::begin(state, HoldPurpose::Transfer));
        let index = sending.index();
        attempt.stage = Stage::Connected(id);
        attempt.handle = JobHandle::with_hold(sending.revoker());
        let job = Kind::Send(SendJob::new(sending, context.settings.chunks), id);
        context.host.spawn(BackgroundJob::new(&attempt.handle, job));
        context.host.report(Event::Sending { peer, index });
    }

    /// Ends the transfer on a connection with the receiver's response.
    pub(crate) fn response(
        &mut self,
        context: &mut Context<impl Host>,
        id: ConnectionId,
        response: &[u8],
    ) {
        if response != DONE {
            let reason = String::from_utf8_lossy(response);
            return self.abort(context, id, format!("the receiver rejected it: {reason}"));
        }
        let Some(peer) = self.peer_on(id) else {
            return;
        };
        let attempt = self.0.remove(&peer).expect("it has this connection");
        context.connections.close(context.host, id, None);
        context.failures.clear(Work::SendState, |other| other == peer);
        context.inputs.push(Input::StateSent { member: peer, ok: true });
        let took_ms = attempt.age_ticks * context.settings.tick_ms;
        context.host.report(Event::Sent { peer, took_ms });
    }

    /// Fails the transfer on a connection, if it is still in progress.
    pub(crate) fn abort(
        &mut self,
        context: &mut Context<impl Host>,
        id: ConnectionId,
        reason: String,
    ) {
        if let Some(peer) = self.peer_on(id) {
            self.fail(context, peer, reason);
        }
    }

    /// Fails all transfers that are in progress.
    pub(crate) fn abort_all(&mut self, context: &mut Context<impl Host>, reason: &str) {
        let attempts = self.0.iter();
        let running = attempts.filter(|(_, attempt)| !matches!(attempt.stage, Stage::Failed(_)));
        for peer in running.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            self.fail(context, peer, reason.into());
        }
    }

    pub(crate) fn tick(&mut self, context: &mut Context<impl Host>) {
        let settings = context.settings;
        let mut failed = Vec::new();
        self.0.retain(|&member, attempt| {
            test_assert!(
                !matches!(attempt.stage, Stage::Failed(_)) || attempt.handle.is_cancelled(),
                "DRIVER-4: a failed transfer has no hold on the state"
            );
            attempt.age_ticks += 1;
            match attempt.stage {
                Stage::Offered if attempt.age_ticks >= settings.ticks(CONNECT_TIMEOUT_MS) => {
                    failed.push((member, "the peer did not connect to receive it".into()));
                }
                Stage::Offered => {}
                Stage::Connected(id) => {
                    let traffic = context.connections.progress(context.host, id);
                    attempt.handle.tick(traffic);
                    if attempt.handle.idle.ticks >= settings.ticks(GIVE_UP_MS) {
                        failed.push((member, stalled()));
                    }
                }
                // If the job hangs, another one would probably hang, too.
                Stage::Failed(_) if attempt.handle.is_running() => attempt.handle.idle.ticks += 1,
                Stage::Failed(retry_age) if attempt.age_ticks >= retry_age => {
                    context.inputs.push(Input::StateSent { member, ok: false });
                    return false;
                }
                Stage::Failed(_) => {}
            }
            true
        });
        for (peer, reason) in failed {
            self.fail(context, peer, reason);
        }
    }

    fn peer_on(&self, id: ConnectionId) -> Option<u64> {
        let mut attempts = self.0.iter();
        let found = attempts.find(|(_, attempt)| attempt.stage == Stage::Connected(id));
        found.map(|(peer, _)| *peer)
    }

    fn fail(&mut self, context: &mut Context<impl Host>, peer: u64, reason: String) {
        let attempt = self.0.get_mut(&peer).expect("a transfer is in progress");
        if let Stage::Connected(id) = attempt.stage {
            context.connections.close(context.host, id, None);
        }
        attempt.handle.cancel();
        // Pause for as long as the attempt took, so that failures leave time for other work. But
        // the quorum may need this peer, so do not pause for longer than an election takes.
        let settings = context.settings;
        let pause_ticks = attempt.age_ticks.min(settings.ticks(settings.election_ms));
        let pause_ticks = pause_ticks.max(settings.ticks(MIN_PAUSE_MS));
        attempt.stage = Stage::Failed(attempt.age_ticks + pause_ticks);
        context.fail(Work::SendState, peer, reason);
    }
}

/// The state that this member is receiving or installing.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) connection: ConnectionId,
    pub(crate) peer: u64,
    pub(crate) handle: JobHandle,
    /// Why the driver has cancelled its job.
    abort_reason: Option<String>,
    /// All of it has arrived. From then on, it is installed even if the sender disappears.
    pub(crate) is_complete: bool,
    /// The complete state, except while a job writes its checkpoint.
    pub(crate) state: Option<Box<StateMachine>>,
    bytes: u64,
}

impl Incoming {
    /// Starts to receive on a new connection.
    pub(crate) fn begin(context: &mut Context<impl Host>, id: ConnectionId, peer: u64) -> Self {
        let handle = JobHandle::default();
        let job = ReceiveJob::new(context.settings.chunks.unsynced_bytes);
        let job = BackgroundJob::new(&handle, Kind::Receive(Box::new(job), id));
        context.host.spawn(job);
        Self {
            connection: id,
            peer,
            handle,
            abort_reason: None,
            is_complete: false,
            state: None,
            bytes: 0,
        }
    }

    /// Refuses another state. If the current sender seems to be gone, its transfer ends, so that
    /// the new sender succeeds at its next attempt.
    pub(crate) fn refuse(&mut self, context: &mut Context<impl Host>, id: ConnectionId, peer: u64) {
        let current = context.connections.get(self.connection);
        let silent_ticks = current.map_or(0, |connection| connection.silence.ticks);
        if peer == self.peer || silent_ticks >= context.settings.silence_ticks() / 3 {
            self.abort(context, "superseded by a newer transfer".into());
        }
        context.respond(id, b"another transfer is in progress");
    }

    /// Closes the connection, and cancels the job unless the state is complete.
    pub(crate) fn abort(&mut self, context: &mut Context<impl Host>, reason: String) {
        (context.connections).close(context.host, self.connection, None);
        if !self.is_complete {
            self.handle.cancel();
            self.abort_reason.get_or_insert(reason);
        }
    }

    pub(crate) fn tick(&mut self, context: &mut Context<impl Host>) {
        let id = self.connection;
        self.handle.tick(context.connections.progress(context.host, id));
        let sender = context.connections.get(id).and_then(|open| open.peer);
        if self.handle.idle.ticks == 0 && sender.is_some() {
            context.host.signal(id, Bytes::from_static(PROGRESS));
        } else if self.handle.idle.ticks >= context.settings.ticks(GIVE_UP_MS) {
            self.abort(context, stalled());
        }
    }

    /// Takes the result of the job that has received `bytes` bytes. Returns `None` unless there is
    /// a state to install.
    pub(crate) fn received(
        mut self,
        context: &mut Context<impl Host>,
        result: Result<Option<Box<StateMachine>>, TransferError>,
        bytes: u64,
    ) -> Option<Self> {
        test_assert!(!self.is_complete, "a transfer delivers its state once");
        self.bytes = bytes;
        match result {
            Ok(Some(state)) => {
                let (index, term) = state.applied();
                context.host.member(|member, _| member.received_state(index, term));
                self.state = Some(state);
                self.is_complete = true;
                return Some(self);
            }
            Ok(None) => self.discard(context),
            Err(error) => {
                let reason = self.abort_reason.take();
                let reason = reason.unwrap_or_else(|| error.to_string());
                self.free_values(context.host);
                context.respond(self.connection, reason.as_bytes());
                context.fail(Work::ReceiveState, self.peer, reason);
            }
        }
        None
    }

    /// Ends the transfer of a state that this member does not need.
    pub(crate) fn discard(self, context: &mut Context<impl Host>) {
        self.free_values(context.host);
        self.succeed(context);
    }

    pub(crate) fn succeed(self, context: &mut Context<impl Host>) {
        context.failures.clear(Work::ReceiveState, |_| true);
        context.respond(self.connection, DONE);
    }

    /// Removes the values of a state that will not be installed from the log (DRIVER-3).
    fn free_values(&self, host: &mut impl Host) {
        if planted!(KeepsFailedTransfer) {
            return;
        }
        if self.bytes > 0 {
            host.log(LogRequest::DiscardReceived);
            let bytes = self.bytes;
            host.member(|member, _| member.discarded_state(bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_member::handshake::PROTOCOL;

    #[test]
    fn the_responses_of_a_receiver_keep_their_bytes() {
        quorate_encodings::check(PROTOCOL, "state transfer", |section| {
            section.bytes("done", super::DONE);
            section.bytes("progress", super::PROGRESS);
        });
    }
}

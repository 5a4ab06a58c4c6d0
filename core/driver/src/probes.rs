//! Probes: a large frame to a peer, which responds with a small probe; and a write to the disk.
//!
//! DRIVER-7: a probe has a connection of its own. On a path that loses large packets, it would
//!     block the link, and so stop a cluster whose writes are all small.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use bytes::Bytes;
use quorate_log::DiskError;
use quorate_member::{Input, LogRequest, ProbeSize};

use crate::host::{Event, Host};
use crate::network::{ConnectionId, Purpose};
use crate::transfers::Context;

/// The length of a small probe, in bytes. It fills more than one jumbo frame.
const SMALL_BYTES: usize = 12 << 10;
/// The length of a large probe, in bytes. A new TCP connection needs four round trips for it.
const LARGE_BYTES: usize = 128 << 10;
const FILLER: u8 = 0x5a;

/// The probes in progress.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    /// Those of this member and of its peers.
    connections: BTreeMap<ConnectionId, Probe>,
    disk: Option<Receiver<Result<(), DiskError>>>,
    /// The last probe of the disk has failed, so its successors need not report their errors.
    has_failed_disk: bool,
}

#[derive(Debug)]
struct Probe {
    /// What this member sends once the connection is open; `None` for a peer's probe.
    size: Option<ProbeSize>,
    /// The age of the current stage. The dial and the exchange may each take an election timeout.
    ticks: u64,
}

impl Probes {
    pub(crate) fn begin(
        &mut self,
        context: &mut Context<'_, impl Host>,
        member: u64,
        size: ProbeSize,
    ) {
        match context.connections.dial_beside_link(context.host, member, Purpose::Probe) {
            Some(id) => _ = self.connections.insert(id, Probe { size: Some(size), ticks: 0 }),
            // The link uses a connection that the peer has dialled, so the peer probes the path.
            None => context.inputs.push(Input::Probed { member, ok: true }),
        }
    }

    pub(crate) fn begin_disk(&mut self, host: &mut impl Host) {
        let (response, receiver) = channel();
        host.log(LogRequest::Probe(response));
        self.disk = Some(receiver);
    }

    /// The result of the disk's probe, if it has just ended.
    pub(crate) fn poll_disk(&mut self, host: &mut impl Host) -> Option<Input> {
        let response = self.disk.as_ref()?.try_recv();
        if response == Err(TryRecvError::Empty) {
            return None;
        }
        self.disk = None;
        if let Ok(Err(error)) = &response
            && !self.has_failed_disk
        {
            host.report(Event::DiskProbeFailed(error.clone()));
        }
        let ok = response == Ok(Ok(()));
        self.has_failed_disk = !ok;
        Some(Input::DiskProbed { ok })
    }

    pub(crate) fn opened(&mut self, context: &mut Context<'_, impl Host>, id: ConnectionId) {
        let probe = self.connections.entry(id).or_insert(Probe { size: None, ticks: 0 });
        probe.ticks = 0;
        if let Some(size) = probe.size {
            context.host.signal(id, payload(size));
        }
    }

    /// Responds to a peer's probe, or ends this member's.
    pub(crate) fn receive(
        &mut self,
        context: &mut Context<'_, impl Host>,
        id: ConnectionId,
        frame: Bytes,
    ) {
        let is_accepted = context.connections.get(id).is_some_and(|open| open.url.is_none());
        let is_intact = frame.len() >= SMALL_BYTES && frame.iter().all(|byte| *byte == FILLER);
        if is_accepted && is_intact {
            self.connections.remove(&id);
            context.connections.close(context.host, id, Some(payload(ProbeSize::Small)));
        } else {
            self.end(context, id, is_intact);
        }
    }

    /// Closes the connection of a probe, and reports the result if the probe is this member's.
    pub(crate) fn end(&mut self, context: &mut Context<'_, impl Host>, id: ConnectionId, ok: bool) {
        self.connections.remove(&id);
        if let Some(connection) = context.connections.close(context.host, id, None)
            && connection.url.is_some()
        {
            context.inputs.push(Input::Probed { member: connection.member, ok });
        }
    }

    pub(crate) fn has(&self, id: ConnectionId) -> bool {
        self.connections.contains_key(&id)
    }

    pub(crate) fn tick(&mut self, context: &mut Context<'_, impl Host>) {
        let max_ticks = context.settings.ticks(context.settings.election_ms);
        let mut expired = Vec::new();
        for (id, probe) in &mut self.connections {
            probe.ticks += 1;
            if probe.ticks > max_ticks {
                expired.push(*id);
            }
        }
        for id in expired {
            self.end(context, id, false);
        }
    }
}

fn payload(size: ProbeSize) -> Bytes {
    let bytes = match size {
        ProbeSize::Small => SMALL_BYTES,
        ProbeSize::Large => LARGE_BYTES,
    };
    vec![FILLER; bytes].into()
}

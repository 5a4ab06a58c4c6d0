//! Probes: a large frame to a peer, which sends it back.
//!
//! DRIVER-7: a probe has a connection of its own. On a path that loses large packets, it would
//!     block the link, and so stop a cluster whose writes are all small.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_member::Input;

use crate::host::Host;
use crate::network::{ConnectionId, Purpose};
use crate::transfers::Context;

/// The length of a probe, in bytes. It fills more than one jumbo frame.
pub const PROBE_BYTES: usize = 12 << 10;
static PROBE: [u8; PROBE_BYTES] = [0x5a; PROBE_BYTES];

/// The probes of this member and of its peers, with the ticks of their current stage. The dial and
/// the echo may each take an election timeout.
#[derive(Debug, Default)]
pub(crate) struct Probes(BTreeMap<ConnectionId, u64>);

impl Probes {
    pub(crate) fn begin(&mut self, context: &mut Context<'_, impl Host>, member: u64) {
        match context.connections.dial_beside_link(context.host, member, Purpose::Probe) {
            Some(id) => _ = self.0.insert(id, 0),
            // The link uses a connection that the peer has dialled, so the peer probes the path.
            None => context.inputs.push(Input::Probed { member, ok: true }),
        }
    }

    pub(crate) fn opened(&mut self, context: &mut Context<'_, impl Host>, id: ConnectionId) {
        let is_own = self.0.insert(id, 0).is_some();
        if is_own {
            context.host.signal(id, Bytes::from_static(&PROBE));
        }
    }

    /// Sends a peer's probe back, or ends this member's.
    pub(crate) fn receive(
        &mut self,
        context: &mut Context<'_, impl Host>,
        id: ConnectionId,
        frame: Bytes,
    ) {
        let is_accepted = context.connections.get(id).is_some_and(|open| open.url.is_none());
        let is_intact = frame[..] == PROBE;
        if is_accepted && is_intact {
            self.0.remove(&id);
            context.connections.close(context.host, id, Some(frame));
        } else {
            self.end(context, id, is_intact);
        }
    }

    /// Closes the connection of a probe, and reports the result if the probe is this member's.
    pub(crate) fn end(&mut self, context: &mut Context<'_, impl Host>, id: ConnectionId, ok: bool) {
        self.0.remove(&id);
        if let Some(connection) = context.connections.close(context.host, id, None)
            && connection.url.is_some()
        {
            context.inputs.push(Input::Probed { member: connection.member, ok });
        }
    }

    pub(crate) fn has(&self, id: ConnectionId) -> bool {
        self.0.contains_key(&id)
    }

    pub(crate) fn tick(&mut self, context: &mut Context<'_, impl Host>) {
        let max_ticks = context.settings.ticks(context.settings.election_ms);
        let mut expired = Vec::new();
        for (id, ticks) in &mut self.0 {
            *ticks += 1;
            if *ticks > max_ticks {
                expired.push(*id);
            }
        }
        for id in expired {
            self.end(context, id, false);
        }
    }
}

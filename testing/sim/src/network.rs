//! Connections between members: what TCP, and the network below it, do to frames.
//!
//! A connection delivers frames in order. It can break, which both ends notice. It can also go
//! silent, temporarily or permanently, without an error at either end. A frame that was in flight
//! when an end closed may still arrive, also after frames of the next connection.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::rc::Rc;

use bytes::Bytes;
use quorate_driver::{Peer, Purpose, Traffic};

use crate::rng::Rng;

/// Maximum number of frames of a state in each buffer of a connection.
const WINDOW: usize = 4;

/// The first bytes of the frames of the health checks. These frames, and probes, have no random
/// delay. So they take no random numbers, and leave the runs of the known seeds as they were.
const HEALTH_FRAMES: RangeInclusive<u8> = 21..=24;

/// The machine that dials, and the one that accepts.
pub(crate) type Pair = (u64, u64);

/// One end of a connection, shared between its member and the network.
#[derive(Clone, Debug, Default)]
pub(crate) struct Socket(Rc<RefCell<Buffers>>);

#[derive(Debug, Default)]
pub(crate) struct Buffers {
    /// The result of a successful dial, until the member takes it.
    pub(crate) connected: Option<Peer>,
    /// Frames that the network has not looked at yet.
    outgoing: VecDeque<Bytes>,
    /// Frames on their way to the other end, with their times of arrival.
    in_flight: VecDeque<(u64, Bytes)>,
    pub(crate) incoming: VecDeque<Bytes>,
    pub(crate) traffic: Traffic,
    /// A frame was too large for the path. TCP retries it for ever, and delivers no later one.
    is_blocked: bool,
    /// Why nothing more will arrive.
    pub(crate) error: Option<&'static str>,
    /// Its member has closed it, or has died.
    pub(crate) is_closed: bool,
}

impl Socket {
    pub(crate) fn buffers(&self) -> RefMut<'_, Buffers> {
        self.0.borrow_mut()
    }

    pub(crate) fn write(&self, frame: Bytes) {
        self.buffers().outgoing.push_back(frame);
    }

    /// Takes the frames that were written, for a socket that is not part of a [`Network`].
    pub(crate) fn take_outgoing(&self) -> VecDeque<Bytes> {
        std::mem::take(&mut self.buffers().outgoing)
    }

    /// Whether a writer that respects backpressure may write.
    pub(crate) fn has_room(&self) -> bool {
        let buffers = self.buffers();
        buffers.outgoing.len() + buffers.in_flight.len() < WINDOW
    }

    /// Ends a dial or a connection with an error.
    pub(crate) fn fail(&self, error: &'static str) {
        self.buffers().error.get_or_insert(error);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.buffers().is_closed
    }
}

/// A member's attempt to connect.
#[derive(Debug)]
pub(crate) struct Dial {
    pub(crate) member: u64,
    pub(crate) url: String,
    pub(crate) purpose: Purpose,
    pub(crate) socket: Socket,
}

/// A dial on its way from the machine `from`.
#[derive(Debug)]
pub(crate) struct PendingDial {
    pub(crate) from: u64,
    pub(crate) dial: Dial,
    /// When it arrives.
    pub(crate) due_ms: u64,
}

impl Dial {
    /// What the connection is for at the end that accepts it.
    pub(crate) fn remote_purpose(&self) -> Purpose {
        match self.purpose {
            Purpose::Link => Purpose::Link,
            Purpose::Probe => Purpose::Probe,
            Purpose::SendState => Purpose::ReceiveState,
            Purpose::ReceiveState => Purpose::SendState,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) pair: Pair,
    /// At the end that has dialled.
    pub(crate) purpose: Purpose,
    ends: [Socket; 2],
    /// A firewall drops its packets for good.
    pub(crate) is_forgotten: bool,
    is_broken: bool,
    /// Frames other than keepalives that the accepting end has received.
    pub(crate) delivered: u64,
}

impl Connection {
    /// Whether both members still use it.
    pub(crate) fn is_open(&self) -> bool {
        !self.is_broken && !self.ends.iter().any(Socket::is_closed)
    }

    /// The machine that sends its state on it, if any does.
    pub(crate) fn state_sender(&self) -> Option<u64> {
        match self.purpose {
            Purpose::Link | Purpose::Probe => None,
            Purpose::SendState => Some(self.pair.0),
            Purpose::ReceiveState => Some(self.pair.1),
        }
    }

    /// Breaks it. Each end first gets some of the frames that are in flight.
    pub(crate) fn reset(&mut self, rng: &mut Rng) {
        if !std::mem::replace(&mut self.is_broken, true) && self.purpose != Purpose::Probe {
            for end in &self.ends {
                let in_flight = &mut end.buffers().in_flight;
                in_flight.truncate(rng.below(in_flight.len() as u64 + 1) as usize);
            }
        }
    }

    /// Moves frames from one end to the other.
    fn carry(&mut self, from: usize, now_ms: u64, path: Path, rng: &mut Rng) {
        let (mut sender, mut receiver) = (self.ends[from].buffers(), self.ends[1 - from].buffers());
        while let Some(frame) = sender.outgoing.pop_front() {
            sender.is_blocked |= frame.len() >= path.max_frame_bytes;
            if !self.is_broken && !sender.is_blocked {
                let is_check = match self.purpose {
                    Purpose::Link => frame.first().is_some_and(|kind| HEALTH_FRAMES.contains(kind)),
                    Purpose::Probe => true,
                    Purpose::SendState | Purpose::ReceiveState => false,
                };
                let jitter_ms = if is_check { 0 } else { rng.below(path.max_jitter_ms + 1) };
                let previous_ms = sender.in_flight.back().map_or(0, |(at_ms, _)| *at_ms);
                let at_ms = previous_ms.max(now_ms + path.lag_ms + jitter_ms);
                sender.in_flight.push_back((at_ms, frame));
            }
        }
        let is_limited = self.purpose != Purpose::Link && !receiver.is_closed;
        while !(is_limited && receiver.incoming.len() >= WINDOW)
            && let Some((_, frame)) = sender.in_flight.pop_front_if(|(at, _)| *at <= now_ms)
        {
            receiver.traffic.heard += 1;
            if !frame.is_empty() && !receiver.is_closed {
                receiver.traffic.progress += 1;
                receiver.incoming.push_back(frame);
                self.delivered += u64::from(from == 0);
            }
        }
        let has_ended = sender.is_closed && !sender.is_blocked;
        if (has_ended || self.is_broken) && sender.in_flight.is_empty() {
            receiver.error.get_or_insert("the connection has ended");
        }
    }
}

/// What happens to the frames in one direction of a connection.
#[derive(Clone, Copy)]
struct Path {
    lag_ms: u64,
    max_jitter_ms: u64,
    max_frame_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(crate) connections: Vec<Connection>,
    /// Pairs whose connections break, and whose dials fail.
    cut: BTreeSet<Pair>,
    /// Pairs whose connections and dials are silent.
    stalled: BTreeSet<Pair>,
    max_delay_ms: u64,
    /// Further delays by sender and receiver, in milliseconds.
    pub(crate) lags: BTreeMap<Pair, u64>,
    /// By sender and receiver: frames of this many bytes or more are lost. With 0, dials fail, too.
    pub(crate) max_frame_bytes: BTreeMap<Pair, usize>,
    /// A member whose links drop frames of this many bytes or more, and deliver the others.
    pub(crate) lossy_receiver: Option<(u64, usize)>,
    /// The number of connections for probes so far.
    pub(crate) probe_count: u64,
}

impl Network {
    pub(crate) fn new(max_delay_ms: u64) -> Self {
        Self { max_delay_ms, ..Self::default() }
    }

    /// Connects the socket of a dial to a new one, and returns that.
    pub(crate) fn connect(&mut self, pair: Pair, dial: &Dial) -> Socket {
        let accepted = Socket::default();
        self.probe_count += u64::from(dial.purpose == Purpose::Probe);
        self.connections.push(Connection {
            pair,
            purpose: dial.purpose,
            ends: [dial.socket.clone(), accepted.clone()],
            is_forgotten: false,
            is_broken: false,
            delivered: 0,
        });
        accepted
    }

    /// Cuts the connections that one machine opens to another. If `silent`, neither notices.
    pub(crate) fn cut(&mut self, pair: Pair, silent: bool) {
        if silent {
            self.stalled.insert(pair);
        } else {
            self.cut.insert(pair);
        }
    }

    /// Cuts both directions. Both ends notice.
    pub(crate) fn cut_both(&mut self, (from, to): Pair) {
        self.cut.extend([(from, to), (to, from)]);
    }

    /// Ends all partitions. Connections that were forgotten stay silent.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.stalled.clear();
        self.max_frame_bytes.clear();
        self.lossy_receiver = None;
    }

    pub(crate) fn is_cut(&self, pair: Pair) -> bool {
        self.cut.contains(&pair)
    }

    pub(crate) fn is_connected(&self, pair: Pair) -> bool {
        let mut directions = [pair, (pair.1, pair.0)].into_iter();
        let is_blocked = directions.any(|path| self.max_frame_bytes.get(&path) == Some(&0));
        !self.is_cut(pair) && !self.stalled.contains(&pair) && !is_blocked
    }

    /// Delivers the frames that are due.
    pub(crate) fn run(&mut self, now_ms: u64, rng: &mut Rng) {
        self.connections.retain_mut(|connection| {
            if self.cut.contains(&connection.pair) {
                connection.reset(rng);
            }
            if !connection.is_forgotten && !self.stalled.contains(&connection.pair) {
                // With a window of a few frames, long delays would make a transfer take minutes.
                let limit_ms = connection.state_sender().map_or(u64::MAX, |_| 20);
                let (dialer, acceptor) = connection.pair;
                for (from, pair) in [(0, (dialer, acceptor)), (1, (acceptor, dialer))] {
                    let path = Path {
                        lag_ms: self.lags.get(&pair).copied().unwrap_or(0),
                        max_jitter_ms: self.max_delay_ms.min(limit_ms),
                        max_frame_bytes: *self.max_frame_bytes.get(&pair).unwrap_or(&usize::MAX),
                    };
                    if let Some((receiver, max_bytes)) = self.lossy_receiver
                        && pair.1 == receiver
                        && connection.purpose == Purpose::Link
                    {
                        let outgoing = &mut connection.ends[from].buffers().outgoing;
                        outgoing.retain(|frame| frame.len() < max_bytes);
                    }
                    connection.carry(from, now_ms, path, rng);
                }
            }
            !connection.ends.iter().all(Socket::is_closed)
        });
    }
}

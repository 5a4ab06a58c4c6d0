//! The connections that the driver knows by their ids, each served by a task of its thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_driver::{ConnectionId, NetworkInput, Peer, Purpose, Traffic};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::AbortHandle;

use super::connect::CONNECT_TIMEOUT;
use super::connection::{Connection, Order};
use super::peers::Peers;
use crate::inbox::Connected;
use crate::wire::TrafficCounters;

/// Maximum number of orders that wait for a task. Signals may use only half of them.
const MAX_ORDERS: usize = 8;
/// Maximum number of frames of a state between a job and its connection.
const QUEUED_FRAMES: usize = 4;

/// Dropping this closes all connections.
pub(crate) struct Sockets {
    peers: Arc<Peers>,
    last_id: u64,
    open: BTreeMap<ConnectionId, Socket>,
}

struct Socket {
    task: AbortHandle,
    orders: Sender<Order>,
    traffic: Arc<TrafficCounters>,
    /// The frames of a state that arrives here, until a job takes them.
    frames: Option<Receiver<Bytes>>,
}

/// A job's end of a connection.
pub(crate) enum Pipe {
    Send(Sender<Bytes>),
    Receive(Receiver<Bytes>),
}

impl Sockets {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        Self { peers, last_id: 0, open: BTreeMap::new() }
    }

    pub(crate) fn dial(&mut self, member: u64, url: String, purpose: Purpose) -> ConnectionId {
        self.spawn(purpose, |connection, orders| async move {
            let id = connection.id;
            let peers = connection.peers.clone();
            match peers.dial(member, &url, purpose).await {
                Ok((connected, peer)) => {
                    peers.base.inbox.network(NetworkInput::Connected(id, peer));
                    connection.serve(connected, peer, orders).await;
                }
                Err(error) => {
                    (peers.base.inbox).network(NetworkInput::Closed(id, error.to_string()))
                }
            }
        })
    }

    pub(crate) fn accept(
        &mut self,
        connected: Connected,
        purpose: Purpose,
        peer: Peer,
    ) -> NetworkInput {
        let id =
            self.spawn(purpose, |connection, orders| connection.serve(connected, peer, orders));
        NetworkInput::Accepted(id, purpose, peer)
    }

    pub(crate) fn close(&mut self, id: ConnectionId, last_frame: Option<Bytes>) {
        let socket = self.open.remove(&id).expect("a connection is closed once");
        let Some(frame) = last_frame else {
            return socket.task.abort();
        };
        // The task ends when the peer closes its end. If this end closed first, with unread data,
        // the kernel would reset the connection, and the peer might lose the frame.
        let _ = socket.orders.try_send(Order::Finish(frame));
        let task = socket.task;
        quorate_net::task::spawn(async move {
            tokio::time::sleep(CONNECT_TIMEOUT).await;
            task.abort();
        });
    }

    pub(crate) fn traffic(&self, id: ConnectionId) -> Traffic {
        self.open[&id].traffic.read()
    }

    pub(crate) fn signal(&self, id: ConnectionId, frame: Bytes) {
        // Drop the signal if the task is backed up, to leave room for orders that must not be lost.
        if self.open[&id].orders.capacity() > MAX_ORDERS / 2 {
            self.order(id, Order::Signal(frame));
        }
    }

    pub(crate) fn set_link(&self, member: u64, connection: Option<ConnectionId>) {
        // If the member was just removed, the driver learns of that in its next turn.
        let Some(outbox) = self.peers.base.links.outbox(member) else {
            return;
        };
        if let Some(id) = connection {
            outbox.up();
            self.order(id, Order::WriteLink(outbox));
            tracing::info!(peer = format!("{member:x}"), "connected to peer");
        } else {
            outbox.down();
            self.peers.base.process.metrics().peers.broke(member);
        }
    }

    /// Connects a job to a connection.
    pub(crate) fn pipe(&mut self, id: ConnectionId) -> Pipe {
        let socket = self.open.get_mut(&id).expect("the connection is open");
        if let Some(frames) = socket.frames.take() {
            return Pipe::Receive(frames);
        }
        let (sender, frames) = channel(QUEUED_FRAMES);
        self.order(id, Order::WriteState(frames));
        Pipe::Send(sender)
    }

    fn order(&self, id: ConnectionId, order: Order) {
        // This fails only if the task has ended, which it reports to the driver.
        let _ = self.open[&id].orders.try_send(order);
    }

    fn spawn<F>(
        &mut self,
        purpose: Purpose,
        task: impl FnOnce(Connection, Receiver<Order>) -> F,
    ) -> ConnectionId
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.last_id += 1;
        let id = ConnectionId(self.last_id);
        let traffic = Arc::<TrafficCounters>::default();
        let (orders, received_orders) = channel(MAX_ORDERS);
        let (sender, frames) = channel(QUEUED_FRAMES);
        let connection = Connection {
            peers: self.peers.clone(),
            id,
            purpose,
            traffic: traffic.clone(),
            frames: sender,
        };
        let socket = Socket {
            task: tokio::spawn(task(connection, received_orders)).abort_handle(),
            orders,
            traffic,
            frames: (purpose == Purpose::ReceiveState).then_some(frames),
        };
        self.open.insert(id, socket);
        id
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        self.open.values().for_each(|socket| socket.task.abort());
        self.peers.base.links.set(std::iter::empty());
    }
}

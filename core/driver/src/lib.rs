//! Performs the effects of a member. No clocks, files, sockets or threads.
//!
//! [`quorate_member::Member`] decides what must happen: write these entries, take a checkpoint,
//! send the state to that peer. Carrying this out takes further decisions. A checkpoint waits for
//! the log and can be cancelled. A state needs a connection, which may go silent halfway. Whatever
//! a failed attempt has written must be freed. The [`Driver`] makes these decisions, and the server
//! and the simulator both run it. They differ only in their [`Host`], which has the locks, the
//! disk, the sockets and the threads.
//!
//! # A turn
//!
//! The host collects everything that has arrived in a [`Turn`], and calls [`Driver::turn`]. The
//! driver passes it to the `Member`, performs the effects in order, and starts the work that is
//! due. Its only clock is the tick. It counts ticks instead of reading the time, so a process that
//! was suspended does not blame its peers or its disk for the pause.
//!
//! # Connections
//!
//! A member dials each peer, and writes its frames to that connection: the *link*. A state travels
//! on a connection of its own. TCP does not report a firewall that has forgotten a connection, or a
//! machine that has disappeared, for many minutes. So both ends send keepalives on every
//! connection, and close one on which nothing arrives. Any byte counts, so a slow connection stays
//! open.
//!
//! # Background work
//!
//! Long work is a [`BackgroundJob`], which the host runs one step at a time: on a thread of its
//! own, or between the other events of a simulation. All [`Work`] has the same shape:
//!
//! 1. It counts its progress, and the driver reads the counter at each tick.
//! 2. Without progress, it becomes a [`Problem`], and is given up where that is possible.
//! 3. It owns its [`quorate_member::Hold`] on the state, and frees what it has written if it fails.
//! 4. It is retried after a bounded pause. Repeated failures are a [`Problem`], too.
//!
//! # Invariants
//!
//! DRIVER-2: a connection on which nothing arrives for three election timeouts is closed, if its
//!     peer sends keepalives.
//! DRIVER-3: the values of a received state leave the log again unless that state is installed.
//! DRIVER-4: work that was given up does not block the purge, even if its thread hangs.
//! DRIVER-5: while the purge is blocked, a state that exceeds its memory by half stops growing, for
//!     up to five seconds.
//!
//! The reasons are in docs/decisions/021-driver.md.

mod connections;
mod driver;
mod growth;
mod host;
mod job;
mod joins;
mod links;
mod network;
mod pacer;
mod probes;
mod settings;
mod throttle;
mod transfers;
mod work;
mod worker;

pub use driver::Driver;
pub use host::{Event, Host, Turn};
pub use job::{BackgroundJob, Finished, JobPoll, Relocation};
pub use network::{CONNECT_TIMEOUT_MS, ConnectionId, NetworkInput, Peer, Purpose, Traffic};
pub use pacer::Pacer;
pub use settings::{Chunks, Settings};
pub use work::{Problem, Work};
pub use worker::{Shared, TransferError, Worker};

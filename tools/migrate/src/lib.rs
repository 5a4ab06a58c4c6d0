//! `quorate migrate`: copies a running etcd, the *source*, into a new cluster, the *target*, and
//! moves the clients there or back.
//!
//! # How it works
//!
//! The target is a *mirror* (`quorate_store::mirror`): it repeats each write of the source at the
//! same revision, and refuses the writes of clients. A migration has these phases:
//!
//! | phase | module | source | target |
//! |---|---|---|---|
//! | copy a snapshot | `copy` | writable | refuses reads and writes |
//! | repeat the events of a watch | `follow` | writable | read-only |
//! | `--verify`: compare meanwhile | `verify` | writable | read-only |
//! | stop the source, catch up, compare | `cut_over`, `compare` | read-only | read-only |
//! | end the mirror: "Switch now" | `cut_over` | read-only | writable |
//! | `--back`: repeat the target's writes | `back` | written by us | writable |
//! | `--back --cut-over`: freeze, compare | `back` | writable | read-only |
//!
//! The source may be a prefix of an etcd that other clients keep using.
//!
//! The program keeps no state. Each attempt reads the status of both clusters, and continues from
//! there. So a retry after an error and a new process after a kill take the same path.
//!
//! The hard case is a request without a response: it may take effect later. A late write is
//! harmless, because it names the revision that it follows. A late `End` is not, because it makes
//! the target writable. So a failed cut-over first *fences* it with a higher attempt number, and
//! only then lets the source accept writes again (`release`).
//!
//! # No I/O
//!
//! The protocol is sequential, so it is written as `async` functions. They reach clocks, clusters
//! and the terminal only through [`Host`] and [`Cluster`], and need no runtime. The feature `io`
//! implements both traits with tokio; the simulator implements them with virtual time, and polls
//! [`migrate`] itself.
//!
//! # Invariants
//!
//! The simulator (`sim::migration`) asserts these, and those of the modules.
//!
//! MIGRATE-1: a lock never has two holders, whichever cluster they use.
//! MIGRATE-2: "equal" is printed only if both clusters have the same keys and history.
//! MIGRATE-3: after a cut-over, both clusters accept writes only during `--back`.
//! MIGRATE-4: the cluster that takes over has every write that the other one has acknowledged.
//! MIGRATE-5: a mirror that serves reads has exactly the keys that the source had at its revision.
//!
//! Source: docs/decisions/013-migrate.md.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod alarm;
mod back;
mod backoff;
mod certificates;
mod client;
mod command;
mod compare;
mod copy;
mod cut_over;
mod env;
mod follow;
mod host;
#[cfg(feature = "io")]
mod io;
mod limits;
mod migration;
mod pair;
mod prefix;
mod progress;
mod release;
mod request;
mod source;
mod stop;
mod target;
mod users;
mod v2;
mod verify;
mod watchdog;
mod window;

pub use command::Migrate;
pub use host::{Chunk, Cluster, Host, Side, Snapshot, Watch};
#[cfg(feature = "io")]
pub use io::run;
pub use limits::CopyLimits;
pub use migration::migrate;
pub use request::{Request, Response};
pub use stop::{RequestError, Stop};

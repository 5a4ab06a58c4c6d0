//! Starts real members and programs for tests, injects faults, and compares with recordings.
//!
//! ```no_run
//! let [mut member] = quorate_testkit::cluster(&[]);
//! member.put("greeting", "hello");
//! member.restart(); // With SIGKILL.
//! member.wait_ready();
//! assert_eq!(member.get("greeting").as_deref(), Some("hello"));
//! ```
//!
//! [`Member`] and [`Process`] block, and panic if a step that a test relies on fails. Dropping
//! either kills the process and its children, and fails the test if its log has a panic. The
//! clients in [`http`] and [`grpc`] return errors, because tests with faults expect some.
//!
//! | variable | effect |
//! |---|---|
//! | `QUORATE_DIMENSIONS` | the states of the memory sweep, such as `Leases,Users`; default: all |
//! | `QUORATE_PROGRAMS` | a directory with the programs to test, instead of a debug build |
//! | `QUORATE_SANDBOX` | runs members under the system call filter of the systemd units |
//! | `QUORATE_SEED` | repeats the random choices of a run |
//! | `QUORATE_SOAK` | selects the long form of tests; minutes for those that have no other limit |

/// Builds a message with these fields, and defaults for the others.
macro_rules! message {
    ($type:ty; $($field:ident: $value:expr),+) => {{
        let mut message = <$type>::default();
        $(message.$field = $value.into();)+
        message
    }};
}

/// Like `message!`, but returns the encoded message.
macro_rules! encode {
    ($($token:tt)+) => { prost::Message::encode_to_vec(&message!($($token)+)) };
}

pub mod applications;
pub mod certificates;
pub mod chaos;
pub mod damage;
mod gate;
pub mod golden;
pub mod grpc;
pub mod hostile;
pub mod http;
mod init;
mod member;
pub mod minio;
pub mod os;
mod port;
mod process;
pub mod recording;
mod rest;
pub mod sandbox;
pub mod states;
pub mod stored;
pub mod sweep;
mod wait;

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use tempfile::TempDir;

pub use crate::http::Response;
pub use gate::Gate;
pub use init::{InitCluster, suggested_flag, suggestion};
pub use member::{Member, cluster, etcd_cluster, single, start_all, three, wait_for_rest};
pub use port::{Port, url};
pub use process::{Output, Process, ProcessGroup, program, program_path, run, server, tail};
pub use rustix::process::Signal;
pub use wait::{TIMEOUT, try_wait_for, wait_for, wait_until};

/// Creates a directory that is deleted with the returned value, and also if this program is killed.
pub fn scratch() -> TempDir {
    TempDir::new_in(process::temporary_root()).expect("a temporary directory")
}

/// Returns `QUORATE_SEED` or a random number, and prints it for the report of a failed test.
pub fn seed() -> u64 {
    seed_or(fastrand::u64(..1 << 48))
}

/// Like [`seed`], with a fixed default.
pub fn seed_or(default: u64) -> u64 {
    let seed = number_in("QUORATE_SEED").unwrap_or(default);
    println!("QUORATE_SEED={seed}");
    seed
}

/// Returns how long a soak injects random faults; `None` unless this is a soak.
pub fn soak_time() -> Option<Duration> {
    number_in("QUORATE_SOAK").map(Duration::from_mins)
}

/// Returns the size of a test: `quick`, or `soak` in a soak.
pub fn size<T>(quick: T, soak: T) -> T {
    if soak_time().is_some() { soak } else { quick }
}

fn number_in(variable: &str) -> Option<u64> {
    let number = std::env::var(variable).ok()?.parse();
    Some(number.unwrap_or_else(|error| panic!("{variable} must be a number: {error}")))
}

/// Encodes a key or a value for the JSON gateway.
pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Decodes a bytes field of the JSON gateway. A missing field is empty.
pub fn bytes(field: &Value) -> Vec<u8> {
    let text = field.as_str().unwrap_or_default();
    STANDARD.decode(text).expect("base64")
}

/// Decodes a 64-bit field of the JSON gateway, which is a string. A missing field is 0.
pub fn int(field: &Value) -> i64 {
    let text = field.as_str().unwrap_or("0");
    text.parse().expect("a signed number")
}

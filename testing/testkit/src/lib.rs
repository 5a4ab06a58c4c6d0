//! Starts real members and programs for the tests in `testing/e2e`.
//!
//! Everything blocks, and panics if a step that a test relies on fails. Dropping a [`Member`] or a
//! [`Process`] kills it, and fails the test if its log has a panic.

mod http;
mod member;
mod port;
mod process;
pub mod recording;

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

pub use http::{Response, request};
pub use member::{Member, cluster, etcd_cluster};
pub use port::Port;
pub use process::{Output, Process, program, run};
pub use rustix::process::Signal;

/// Timeout of every wait. It only ends tests that fail, so it is generous.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// Calls `poll` until it returns a value.
///
/// # Panics
/// After [`TIMEOUT`], with a message that names `subject`.
#[track_caller]
pub fn wait_for<T>(subject: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out: {subject}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Calls `condition` until it is true, like [`wait_for`].
#[track_caller]
pub fn wait_until(subject: &str, mut condition: impl FnMut() -> bool) {
    wait_for(subject, || condition().then_some(()));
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

//! Measures the cost of sending each put to 100 watchers.

use anyhow::{Result, ensure};
use prost::Message;
use quorate_load::{Keys, Pace, Spread, TIME, Template, Until, Work};

use super::cases::{KEYS, VALUE_BYTES, put_of};
use super::pair::{Side, run};
use super::results::Figures;
use super::rounds::{Length, alternate};
use quorate_testkit::grpc;

/// Each has its own connection. All watch the same prefix.
const WATCHERS: usize = 100;
/// Constant rate, independent of response times.
const PUTS_PER_SECOND: u32 = 500;
/// One connection with concurrent puts.
const ONE: Spread = Spread { connections: 1, clients: 10 };

/// Measures both servers. A round ends when every watcher has received every put.
pub(super) fn measure(sides: &[Side], length: Length) -> Result<Vec<Figures>> {
    let mut value = vec![b'v'; VALUE_BYTES];
    value[..TIME.len()].copy_from_slice(TIME.as_bytes());
    let put = put_of(value);
    let mut generators = Vec::new();
    for side in sides {
        let mut generator = side.connect(ONE, &put)?;
        generator.watch(WATCHERS, &watch())?;
        generators.push(generator);
    }
    alternate(sides, length, |at, time| {
        let work = Work {
            pace: Pace::Open(PUTS_PER_SECOND),
            ..Work::closed(put.clone(), Keys::Any(KEYS), Until::Elapsed(time))
        };
        let report = run(&sides[at], &mut generators[at], &work)?;
        let is_right = report.events == report.done * WATCHERS as u64;
        ensure!(is_right, "an event was sent twice");
        Ok(report.of_events())
    })
}

/// A watch of all keys.
fn watch() -> Template {
    let message = grpc::watch(grpc::watcher_between("/bench/", "/bench0"));
    Template::grpc("/etcdserverpb.Watch/Watch", &message.encode_to_vec(), 0)
}

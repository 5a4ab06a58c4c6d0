//! Counters, histograms, and the text format in which Prometheus reads them.
//!
//! Each layer of the server owns its counters; the handler of `/metrics` passes their values to
//! [`Text`]. Counting is one relaxed atomic addition.
//!
//! `prometheus-client` is not used, because it appends `_total` to the name of every counter.
//! Several of etcd's counters have names without it.

mod counter;
mod histogram;
mod text;

pub use counter::{Counter, Open};
pub use histogram::{Bounds, Doubling, Histogram};
pub use text::Text;

//! The recent events and load of a cluster, for `quoratectl` and the console.
//!
//! A member observes itself a few times a second. Its [`EventLog`] finds events by comparing each
//! [`Observation`] with the previous one, and its [`Samples`] keep the load of the last hour.
//! [`take_events`] combines the events of all members into one list.
//!
//! No clocks or I/O: [`super::Activity`] makes the observations, and asks the other members.

mod events;
mod merge;
mod samples;

pub(crate) use events::{EventLog, Observation, name_of};
pub(crate) use merge::take_events;
pub(crate) use samples::{Samples, Totals};

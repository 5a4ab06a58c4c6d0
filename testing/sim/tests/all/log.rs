//! The log on a simulated disk.

mod crash_points;
mod deferred;
mod golden;
mod member;
mod received;
mod rot;
